//! Reads certificates, and converts them from and to PEM.

use std::fmt;
use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use der::asn1::AnyRef;
use der::{Decode as _, SliceReader, Tag, TagNumber, Tagged as _};
use k8s_openapi::jiff::Timestamp;
use sha2::{Digest as _, Sha256};

use crate::hash;

const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const END: &str = "-----END CERTIFICATE-----";
/// Characters in a line of PEM.
const LINE: usize = 64;
/// Beginning of the extension with the alternative names: its object identifier, 2.5.29.17.
const ALTERNATIVE_NAMES: [u8; 5] = [0x06, 0x03, 0x55, 0x1d, 0x11];
/// Tags of the version and of the extensions in a certificate.
const VERSION: Tag = context_tag(0, true);
const EXTENSIONS: Tag = context_tag(3, true);
/// Tags of a DNS name and of an IP address among the alternative names.
const DNS_NAME: Tag = context_tag(2, false);
const IP_ADDRESS: Tag = context_tag(7, false);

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

const fn context_tag(number: u32, constructed: bool) -> Tag {
    let number = TagNumber(number);
    Tag::ContextSpecific {
        constructed,
        number,
    }
}

impl Certificate {
    /// Reads a certificate; `None` if the bytes are something else.
    #[must_use]
    pub fn from_der(der: &[u8]) -> Option<Self> {
        let mut fields = signed_fields(der)?;
        fields.retain(|field| field.tag() != VERSION);
        let [_serial, _algorithm, issuer, validity, subject] = *fields.first_chunk()?;
        let [begins, ends] = *elements(validity)?.first_chunk()?;
        let name = |it: AnyRef<'_>| (it.tag() == Tag::Sequence).then(|| it.value().to_vec());
        Some(Self {
            der: der.to_vec(),
            issuer: name(issuer)?,
            subject: name(subject)?,
            begins: time(begins)?,
            ends: time(ends)?,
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
        let is_host = |name: &AnyRef<'_>| name.tag() == tag && name.value() == content;
        let names = self.alternative_names();
        names.is_some_and(|names| names.iter().any(is_host))
    }

    fn alternative_names(&self) -> Option<Vec<AnyRef<'_>>> {
        let fields = signed_fields(&self.der)?;
        let extensions = fields.iter().find(|it| it.tag() == EXTENSIONS)?;
        let mut extensions = Vec::<AnyRef<'_>>::from_der(extensions.value())
            .ok()?
            .into_iter();
        let names = extensions.find(|it| it.value().starts_with(&ALTERNATIVE_NAMES))?;
        Vec::from_der(elements(names)?.last()?.value()).ok()
    }

    /// Whether the owner's name ends with this text.
    pub(crate) fn is_named(&self, name: &str) -> bool {
        self.subject.ends_with(name.as_bytes())
    }
}

impl fmt::Debug for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fingerprint = self.fingerprint_text();
        write!(f, "Certificate({}, until {})", &fingerprint[..8], self.ends)
    }
}

/// The fields of the signed part of a certificate or signing request. They are not decoded, so that
/// a CA is not refused for a field that nobody needs.
pub(crate) fn signed_fields(der: &[u8]) -> Option<Vec<AnyRef<'_>>> {
    let whole = AnyRef::decode(&mut SliceReader::new(der).ok()?).ok()?;
    elements(*elements(whole)?.first()?)
}

pub(crate) fn elements(sequence: AnyRef<'_>) -> Option<Vec<AnyRef<'_>>> {
    sequence.decode_as().ok()
}

/// Reads a time in the form that certificates must have: to the second, in UTC. The types of `der`
/// refuse times before 1970.
fn time(element: AnyRef<'_>) -> Option<Timestamp> {
    let text = std::str::from_utf8(element.value()).ok()?;
    let text = match element.tag() {
        // As RFC 5280 defines the century.
        Tag::UtcTime if text < "50" => format!("20{text}"),
        Tag::UtcTime => format!("19{text}"),
        Tag::GeneralizedTime => text.to_owned(),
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
