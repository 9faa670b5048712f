//! Verifies certificates of clients by the authorities of the access file, and determines the user
//! or ServiceAccount that each certificate names.
//!
//! Promises: the authority that has signed a certificate decides what its names mean. Only one with
//! a trust domain can name a ServiceAccount, and only by an id of that domain. All other names get
//! the prefix of their authority, so that they are neither those of Kubernetes nor those of another
//! authority.

use std::time::Duration;

use millrace_crds::access::ClientAuthority;
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use webpki::{EndEntityCert, Error, KeyUsage, anchor_from_trusted_cert};

use crate::certificate::ClientCertificate;
use crate::distinguished_name::{COMMON_NAME, ORGANIZATION, values};
use crate::principal::{Principal, Proof};
use crate::verifier::{TOLERANCE, Unproven};

/// Beginning of user and group names that only Kubernetes and the broker itself may assign.
pub(crate) const RESERVED: &str = "system:";
/// Beginning of a SPIFFE id.
const SPIFFE: &str = "spiffe://";
/// Beginning of the URI in the certificate of a broker.
const BROKER: &str = "millrace://";
/// Upper bound for the name of a user or group in a certificate, as for users of the access file.
const NAME_BYTES_MAX: usize = 253;
/// Upper bound for the certificates between that of a client and its authority.
const INTERMEDIATES_MAX: usize = 8;

/// The authorities whose certificates clients can show.
#[derive(Debug, Default)]
pub(crate) struct Authorities(Vec<Authority>);

#[derive(Debug)]
struct Authority {
    anchors: Vec<TrustAnchor<'static>>,
    trust_domain: Option<String>,
    prefix: String,
}

/// An error in an entry of the access file: its index, the path within it, and a message.
type Mistake = (usize, &'static str, &'static str);

impl Authorities {
    /// Reads the authorities. Entries with an error are left out and returned as mistakes.
    pub(crate) fn new(listed: &[ClientAuthority]) -> (Self, Vec<Mistake>) {
        let (mut all, mut mistakes) = (Self::default(), Vec::new());
        for (at, authority) in listed.iter().enumerate() {
            match all.read(authority) {
                Ok(authority) => all.0.push(authority),
                Err((field, message)) => mistakes.push((at, field, message)),
            }
        }
        (all, mistakes)
    }

    fn read(&self, listed: &ClientAuthority) -> Result<Authority, (&'static str, &'static str)> {
        let prefix = &listed.prefix;
        if !prefix.ends_with(':') || prefix.starts_with(RESERVED) {
            let message = "must end with a colon, and not begin with `system:`";
            return Err((".prefix", message));
        }
        let text = listed.authority.as_deref().unwrap_or_default();
        let certificates = CertificateDer::pem_slice_iter(text.as_bytes());
        let anchors = certificates.map(|der| {
            let der = der.ok()?;
            anchor_from_trusted_cert(&der).ok().map(|it| it.to_owned())
        });
        let anchors = anchors.collect::<Option<Vec<_>>>().unwrap_or_default();
        if anchors.is_empty() {
            return Err(("", "has no certificate of a CA in PEM"));
        }
        // Names can have colons: `CN=b:ann` behind the prefix `a:` is `CN=ann` behind `a:b:`.
        let overlaps =
            |other: &str| other.starts_with(prefix.as_str()) || prefix.starts_with(other);
        let is_other = |known: &Authority| overlaps(&known.prefix) && known.anchors != anchors;
        if self.0.iter().any(is_other) {
            return Err((".prefix", "overlaps with that of another CA"));
        }
        Ok(Authority {
            anchors,
            trust_domain: listed.trust_domain.clone(),
            prefix: prefix.clone(),
        })
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Identifies the principal of a certificate. Does not check whether the certificate has
    /// expired, which the caller checks at each use. `now` is in seconds since 1970.
    ///
    /// # Errors
    /// The reason why the certificate does not prove an identity.
    pub(crate) fn verify(
        &self,
        shown: &ClientCertificate,
        now: u64,
    ) -> Result<Principal, Unproven> {
        if shown.is_of_broker() {
            return Err(Unproven::OfBroker);
        }
        let own = EndEntityCert::try_from(shown.own()).map_err(|_| Unproven::Authority)?;
        let mut refused = Unproven::Authority;
        // An authority may be listed twice, with two trust domains.
        for authority in &self.0 {
            let until = match path(&own, shown.intermediates(), &authority.anchors, now) {
                Ok(until) => until,
                Err(Unproven::Authority) => continue,
                Err(why) => {
                    refused = why;
                    continue;
                }
            };
            match authority.principal(&own) {
                Ok(principal) => {
                    return Ok(Principal {
                        until: Some(until),
                        serial: Some(hex(own.serial())),
                        ..principal
                    });
                }
                Err(why) => refused = why,
            }
        }
        Err(refused)
    }
}

impl Authority {
    /// The principal that a certificate of this authority names.
    fn principal(&self, certificate: &EndEntityCert<'_>) -> Result<Principal, Unproven> {
        let has = |uri: &str, scheme: &str| {
            let begins = uri.get(..scheme.len());
            begins.is_some_and(|begins| begins.eq_ignore_ascii_case(scheme))
        };
        if certificate.valid_uri_names().any(|uri| has(uri, BROKER)) {
            return Err(Unproven::OfBroker);
        }
        let mut ids = certificate.valid_uri_names().filter(|uri| has(uri, SPIFFE));
        match (ids.next(), ids.next()) {
            (Some(id), None) => self.service_account(id),
            // The standard allows one id, and two would leave open which one counts.
            (Some(_), Some(_)) => Err(Unproven::Nameless),
            (None, _) => self.user(certificate.subject()),
        }
    }

    /// The ServiceAccount with an id of the form `spiffe://DOMAIN/ns/NAMESPACE/sa/NAME`.
    fn service_account(&self, id: &str) -> Result<Principal, Unproven> {
        let (domain, path) = id[SPIFFE.len()..]
            .split_once('/')
            .ok_or(Unproven::Nameless)?;
        if self.trust_domain.as_deref() != Some(domain) {
            return Err(Unproven::TrustDomain);
        }
        let parts: Vec<&str> = path.split('/').collect();
        match parts.as_slice() {
            ["ns", namespace, "sa", name] if is_label(namespace) && is_label(name) => Ok(
                Principal::service_account(namespace, name, Proof::Certificate),
            ),
            _ => Err(Unproven::Nameless),
        }
    }

    /// The user with the common name of a certificate, in the groups that are its organizations.
    fn user(&self, subject: &[u8]) -> Result<Principal, Unproven> {
        let named = |oid| values(subject, oid).ok_or(Unproven::Nameless);
        let (names, groups) = (named(COMMON_NAME)?, named(ORGANIZATION)?);
        let [name] = names.as_slice() else {
            return Err(Unproven::Nameless);
        };
        if !groups.iter().chain([name]).all(|text| is_name(text)) {
            return Err(Unproven::Nameless);
        }
        let prefixed = |text: &String| format!("{}{text}", self.prefix);
        let groups = groups.iter().map(prefixed).collect();
        Ok(Principal {
            prefix_bytes: self.prefix.len(),
            ..Principal::new(prefixed(name), groups, Proof::Certificate)
        })
    }
}

/// Whether a text can be the name of a namespace or ServiceAccount.
fn is_label(text: &str) -> bool {
    let is_allowed = |c: u8| c.is_ascii_lowercase() || c.is_ascii_digit() || b"-.".contains(&c);
    !text.is_empty() && text.len() <= NAME_BYTES_MAX && text.bytes().all(is_allowed)
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.len() <= NAME_BYTES_MAX && !text.chars().any(char::is_control)
}

fn hex(bytes: &[u8]) -> String {
    // A positive number begins with a zero byte if its first bit is set.
    let bytes = bytes.strip_prefix(&[0]).unwrap_or(bytes);
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Finds the path from a certificate to an authority, for a client. Returns the earliest end of a
/// certificate on it, in seconds since 1970, which may be in the past.
fn path(
    own: &EndEntityCert<'_>,
    intermediates: &[CertificateDer<'_>],
    anchors: &[TrustAnchor<'_>],
    now: u64,
) -> Result<u64, Unproven> {
    if intermediates.len() > INTERMEDIATES_MAX {
        return Err(Unproven::Authority);
    }
    let algorithms = aws_lc_rs::default_provider().signature_verification_algorithms;
    let soon = UnixTime::since_unix_epoch(Duration::from_secs(now) + TOLERANCE);
    let (mut at, mut until) = (soon, u64::MAX);
    // Each certificate that has expired moves the time back once.
    for _ in 0..=intermediates.len() + 1 {
        let usage = KeyUsage::client_auth();
        let found = own.verify_for_usage(
            algorithms.all,
            anchors,
            intermediates,
            at,
            usage,
            None,
            None,
        );
        match found {
            Ok(path) => {
                let between = path.intermediate_certificates().map(|it| end(&it.der()));
                let ends = between.chain([end(&own.der())]);
                return Ok(ends.flatten().fold(until, u64::min));
            }
            Err(Error::CertExpired { not_after, .. }) => {
                at = not_after;
                until = until.min(not_after.as_secs());
            }
            Err(Error::CertNotValidYet { .. }) if at == soon => return Err(Unproven::Early),
            Err(_) => return Err(Unproven::Authority),
        }
    }
    Err(Unproven::Authority)
}

/// The end of a certificate, in seconds since 1970.
fn end(certificate: &CertificateDer<'_>) -> Option<u64> {
    let read = EndEntityCert::try_from(certificate).ok()?;
    // `webpki` tells the date only in this error, and checks it first.
    let never = UnixTime::since_unix_epoch(Duration::from_secs(u64::MAX));
    let usage = KeyUsage::client_auth();
    match read.verify_for_usage(&[], &[], &[], never, usage, None, None) {
        Err(Error::CertExpired { not_after, .. }) => Some(not_after.as_secs()),
        _ => None,
    }
}

/// Whether one of these authorities has signed a certificate, for whatever use and time.
pub(crate) fn has_signed(
    authorities: &[CertificateDer<'_>],
    own: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
) -> bool {
    let anchors = authorities.iter().map(anchor_from_trusted_cert);
    let anchors: Vec<TrustAnchor<'_>> = anchors.filter_map(Result::ok).collect();
    let Ok(read) = EndEntityCert::try_from(own) else {
        return false;
    };
    let Some(end) = end(own).filter(|_| !anchors.is_empty()) else {
        return false;
    };
    let algorithms = aws_lc_rs::default_provider().signature_verification_algorithms;
    let at = UnixTime::since_unix_epoch(Duration::from_secs(end));
    [KeyUsage::client_auth(), KeyUsage::server_auth()]
        .into_iter()
        .any(|usage| {
            let all = algorithms.all;
            let found = read.verify_for_usage(all, &anchors, intermediates, at, usage, None, None);
            found.is_ok()
        })
}

#[cfg(test)]
mod tests;
