//! Makes the cluster's own authority, and signs certificates by it.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use der::asn1::BitStringRef;
use k8s_openapi::ByteString;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, SanType, SerialNumber, SignatureAlgorithm,
};
use sha2::{Digest as _, Sha256};

use crate::certificate::{Certificate, elements, signed_fields};
use crate::{hash, names};

/// Life of an authority: ten years.
const AUTHORITY_LIFE: SignedDuration = SignedDuration::from_hours(24 * 3652);
/// Life of a broker's certificate. A cluster without an operator can renew none.
const BROKER_LIFE: SignedDuration = SignedDuration::from_hours(24 * 180);
/// Certificates begin this much before they are made, for machines whose clocks are behind.
const CLOCKS_APART: SignedDuration = SignedDuration::from_hours(1);

/// ECDSA on the curve P-256, as encoded in a signing request.
const P256: [u8; 19] = [
    0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d,
    0x03, 0x01, 0x07,
];
/// ECDSA on the curve P-384.
const P384: [u8; 16] = [
    0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06, 0x05, 0x2b, 0x81, 0x04, 0x00, 0x22,
];

/// Why a certificate could not be made.
#[derive(Debug, thiserror::Error)]
pub enum SignError {
    /// The broker sent something else than a signing request for an ECDSA key.
    #[error("the broker's signing request has no ECDSA key on the curve P-256 or P-384")]
    Request,
    /// A name does not fit into a certificate, or the key cannot sign.
    #[error("cannot sign a certificate")]
    Sign(#[from] rcgen::Error),
    /// The operating system provided no random bytes.
    #[error("cannot make a serial number")]
    Random(#[from] getrandom::Error),
}

/// The broker that a certificate is for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerIdentity {
    /// DNS names and IP addresses at which the broker is reached.
    pub names: Vec<String>,
    /// Id of the cluster.
    pub cluster_id: String,
    /// Id of the node, as the broker reports it.
    pub node_id: String,
}

/// An authority with its private key, which `Debug` does not print.
#[derive(Clone, PartialEq, Eq)]
pub struct Authority {
    /// Its own certificate.
    pub certificate: Certificate,
    /// Private key, as PEM.
    key: String,
}

impl Authority {
    /// Makes an authority with a new key.
    ///
    /// # Errors
    /// When the operating system provides no random bytes.
    pub fn new(now: Timestamp) -> Result<Self, SignError> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let mut own = own(&key);
        set_validity(&mut own, now - CLOCKS_APART, now + AUTHORITY_LIFE);
        own.serial_number = Some(serial_number()?);
        let made = own.self_signed(&key)?;
        Ok(Self {
            certificate: Certificate::from_der(made.der()).expect("rcgen writes certificates"),
            key: key.serialize_pem(),
        })
    }

    /// Reads the authority from a Secret's data; `None` if it has none, or a key that does not fit
    /// the certificate.
    #[must_use]
    pub fn from_secret(data: &BTreeMap<String, ByteString>) -> Option<Self> {
        let text = |key: &str| std::str::from_utf8(&data.get(key)?.0).ok();
        let certificate = Certificate::all_in(text(names::TLS_CERTIFICATE_KEY)?);
        let certificate = certificate.into_iter().next()?;
        let key = text(names::TLS_PRIVATE_KEY)?.to_owned();
        let fits = certificate.is_named(&name(&KeyPair::from_pem(&key).ok()?));
        fits.then_some(Self { certificate, key })
    }

    /// The data of the Secret that keeps the authority.
    #[must_use]
    pub fn secret_data(&self) -> BTreeMap<String, ByteString> {
        let pem = self.certificate.pem();
        let data = [
            (names::TLS_CERTIFICATE_KEY, pem.as_str()),
            (names::TLS_PRIVATE_KEY, &self.key),
        ];
        let data = data.map(|(key, text)| (key.to_owned(), ByteString(text.as_bytes().to_vec())));
        data.into()
    }

    /// Signs a certificate for a broker. Only the public key is taken from the request: the names
    /// are those that the operator knows. The request's own signature is not checked, since the
    /// certificate is given to nobody but the broker that asked, and is useless without the key.
    ///
    /// # Errors
    /// When the request has no usable key.
    pub fn sign(
        &self,
        request: &[u8],
        broker: &BrokerIdentity,
        now: Timestamp,
    ) -> Result<Certificate, SignError> {
        let broker_key = RequestedKey::read(request).ok_or(SignError::Request)?;
        let key = KeyPair::from_pem(&self.key)?;
        let mut wanted = CertificateParams::new(broker.names.clone())?;
        let uri = format!("millrace://{}/{}", broker.cluster_id, broker.node_id);
        wanted.subject_alt_names.push(SanType::URI(uri.try_into()?));
        wanted.distinguished_name = common_name(&broker.node_id);
        let ends = (now + BROKER_LIFE).min(self.certificate.ends);
        set_validity(&mut wanted, now - CLOCKS_APART, ends);
        wanted.serial_number = Some(serial_number()?);
        wanted.is_ca = IsCa::ExplicitNoCa;
        wanted.use_authority_key_identifier_extension = true;
        wanted.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        wanted.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        let signed = wanted.signed_by(&broker_key, &Issuer::new(own(&key), key))?;
        Ok(Certificate::from_der(signed.der()).expect("rcgen writes certificates"))
    }
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority")
            .field("certificate", &self.certificate)
            .finish_non_exhaustive()
    }
}

/// The public key in a signing request.
struct RequestedKey {
    algorithm: &'static SignatureAlgorithm,
    point: Vec<u8>,
}

impl RequestedKey {
    fn read(request: &[u8]) -> Option<Self> {
        let [_version, _subject, key] = *signed_fields(request)?.first_chunk()?;
        let [algorithm, point] = *elements(key)?.first_chunk()?;
        let algorithm = match algorithm.value() {
            curve if curve == P256 => &rcgen::PKCS_ECDSA_P256_SHA256,
            curve if curve == P384 => &rcgen::PKCS_ECDSA_P384_SHA384,
            _ => return None,
        };
        let point = point.decode_as::<BitStringRef<'_>>().ok()?.as_bytes()?;
        Some(Self {
            algorithm,
            point: point.to_vec(),
        })
    }
}

impl PublicKeyData for RequestedKey {
    fn der_bytes(&self) -> &[u8] {
        &self.point
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.algorithm
    }
}

/// What the certificate of the authority with this key says, except for times and number.
fn own(key: &KeyPair) -> CertificateParams {
    let mut own = CertificateParams::default();
    own.distinguished_name = common_name(&name(key));
    own.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    own.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    own
}

/// Name of the authority with this key. No two authorities have the same, so that a certificate's
/// issuer says which key has signed it.
fn name(key: &KeyPair) -> String {
    /// Enough to tell authorities apart; a name has at most 64 characters.
    const BYTES: usize = 16;
    let digest = Sha256::digest(key.der_bytes());
    format!("Millrace authority {}", hash::hex(&digest[..BYTES]))
}

fn common_name(text: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, text);
    name
}

/// A random number: one key may get several certificates.
fn serial_number() -> Result<SerialNumber, getrandom::Error> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes)?;
    // Positive, and without a leading zero.
    bytes[0] = (bytes[0] & 0x7f) | 0x40;
    Ok(SerialNumber::from_slice(&bytes))
}

/// Sets the time for which a certificate is valid, to the second.
fn set_validity(wanted: &mut CertificateParams, begins: Timestamp, ends: Timestamp) {
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    let since = |at: Timestamp| Duration::from_secs(at.as_second().unsigned_abs());
    wanted.not_before = epoch + since(begins);
    wanted.not_after = epoch + since(ends);
}
