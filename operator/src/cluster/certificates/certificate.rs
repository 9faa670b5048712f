//! Reads certificates, and converts them from and to PEM.

use std::fmt;
use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k8s_openapi::jiff::Timestamp;
use sha2::{Digest as _, Sha256};

use super::der::{
    DNS_NAME, EXTENSIONS, Element, Elements, GENERALIZED_TIME, INTEGER, IP_ADDRESS, SEQUENCE,
    UTC_TIME, VERSION,
};
use crate::hash;

const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const END: &str = "-----END CERTIFICATE-----";
/// Characters in a line of PEM.
const LINE: usize = 64;
/// Beginning of the extension with the alternative names: its object identifier, 2.5.29.17.
const ALTERNATIVE_NAMES: [u8; 5] = [0x06, 0x03, 0x55, 0x1d, 0x11];
/// Tag of the value of an extension.
const OCTET_STRING: u8 = 0x04;

/// A certificate, with the fields that the operator decides by. Nothing in it is verified.
#[derive(Clone, PartialEq, Eq)]
pub struct Certificate {
    der: Vec<u8>,
    /// Name of the authority that has signed it, as encoded.
    issuer: Vec<u8>,
    /// Name of its owner, as encoded.
    subject: Vec<u8>,
    /// Time from which on it is valid.
    pub begins: Timestamp,
    /// Time at which it ends.
    pub ends: Timestamp,
}

impl Certificate {
    /// Reads a certificate; `None` if the bytes are something else.
    #[must_use]
    pub fn from_der(der: &[u8]) -> Option<Self> {
        let mut fields = Elements(der).enter()?.enter()?;
        let first = fields.next()?;
        if first.tag == VERSION {
            fields.expect(INTEGER)?;
        }
        let _algorithm = fields.expect(SEQUENCE)?;
        let issuer = fields.expect(SEQUENCE)?.whole.to_vec();
        let mut validity = fields.enter()?;
        Some(Self {
            der: der.to_vec(),
            issuer,
            begins: time(validity.next()?)?,
            ends: time(validity.next()?)?,
            subject: fields.expect(SEQUENCE)?.whole.to_vec(),
        })
    }

    /// Reads all certificates in PEM text, and skips everything else.
    #[must_use]
    pub fn all_in(pem: &str) -> Vec<Self> {
        let blocks = pem.split(BEGIN).skip(1);
        let blocks = blocks.filter_map(|block| Some(block.split_once(END)?.0));
        let certificates = blocks.filter_map(|block| {
            let text: String = block.split_whitespace().collect();
            Self::from_der(&STANDARD.decode(text).ok()?)
        });
        certificates.collect()
    }

    /// Writes the certificate as PEM text, which ends with a new line.
    #[must_use]
    pub fn pem(&self) -> String {
        let text = STANDARD.encode(&self.der);
        let mut pem = format!("{BEGIN}\n");
        let mut rest = text.as_str();
        while !rest.is_empty() {
            let (line, after) = rest.split_at(rest.len().min(LINE));
            pem.extend([line, "\n"]);
            rest = after;
        }
        pem.extend([END, "\n"]);
        pem
    }

    /// The certificate as DER.
    #[must_use]
    pub fn der(&self) -> &[u8] {
        &self.der
    }

    /// SHA-256 of the certificate.
    #[must_use]
    pub fn fingerprint(&self) -> Vec<u8> {
        Sha256::digest(&self.der).to_vec()
    }

    /// The fingerprint as hexadecimal digits, for status and logs.
    #[must_use]
    pub fn fingerprint_text(&self) -> String {
        hash::hex(&self.fingerprint())
    }

    /// Whether this authority has signed the certificate, by its name. Each authority has a name of
    /// its own, which is made from its key.
    #[must_use]
    pub fn is_signed_by(&self, authority: &Self) -> bool {
        self.issuer == authority.subject
    }

    /// True if a DNS name or an IP address is one of the alternative names.
    #[must_use]
    pub fn has_host(&self, host: &str) -> bool {
        let (tag, content) = match host.parse() {
            Ok(IpAddr::V4(address)) => (IP_ADDRESS, address.octets().to_vec()),
            Ok(IpAddr::V6(address)) => (IP_ADDRESS, address.octets().to_vec()),
            Err(_) => (DNS_NAME, host.as_bytes().to_vec()),
        };
        let is_host = |name: &Element<'_>| name.tag == tag && name.content == content;
        let names = self.alternative_names();
        names.is_some_and(|mut names| names.find(is_host).is_some())
    }

    fn alternative_names(&self) -> Option<Elements<'_>> {
        let mut fields = Elements(&self.der).enter()?.enter()?;
        let extensions = fields.find(|it| it.tag == EXTENSIONS)?;
        let mut extensions = Elements(extensions.content).enter()?;
        let names = extensions.find(|it| it.content.starts_with(&ALTERNATIVE_NAMES))?;
        let value = Elements(names.content).find(|it| it.tag == OCTET_STRING)?;
        Elements(value.content).enter()
    }

    /// Whether the owner's name ends with this text.
    pub(super) fn is_named(&self, name: &str) -> bool {
        self.subject.ends_with(name.as_bytes())
    }
}

impl fmt::Debug for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fingerprint = self.fingerprint_text();
        write!(f, "Certificate({}, until {})", &fingerprint[..8], self.ends)
    }
}

/// Reads a time in the form that certificates must have: to the second, in UTC.
fn time(element: Element<'_>) -> Option<Timestamp> {
    let text = std::str::from_utf8(element.content).ok()?;
    let text = match element.tag {
        // As RFC 5280 defines the century.
        UTC_TIME if text < "50" => format!("20{text}"),
        UTC_TIME => format!("19{text}"),
        GENERALIZED_TIME => text.to_owned(),
        _ => return None,
    };
    let digits = text.strip_suffix('Z')?;
    if digits.len() != 14 || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let (date, time) = digits.split_at(8);
    let date = format!("{}-{}-{}", &date[..4], &date[4..6], &date[6..]);
    let time = format!("{}:{}:{}", &time[..2], &time[2..4], &time[4..]);
    format!("{date}T{time}Z").parse().ok()
}
