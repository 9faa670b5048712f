//! The authorities whose certificates nodes accept.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use webpki::{EndEntityCert, KeyUsage, anchor_from_trusted_cert};

/// Trusted authorities, with their certificates as they were given.
#[derive(Clone, Debug)]
pub(crate) struct Authorities {
    certificates: Vec<CertificateDer<'static>>,
    anchors: Vec<TrustAnchor<'static>>,
}

/// Why a certificate is not accepted.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Untrusted {
    /// The certificate cannot be decoded.
    #[error("the certificate cannot be read: {0}")]
    Unreadable(webpki::Error),
    /// The certificate is not one of a server by a trusted authority.
    #[error("no trusted authority has signed the certificate for this use: {0}")]
    Unsigned(webpki::Error),
    /// The certificate names another node or none.
    #[error("{0}")]
    Name(String),
}

impl Authorities {
    /// Reads the certificates of authorities.
    ///
    /// # Errors
    /// If one of them cannot be read.
    pub(crate) fn new(certificates: Vec<CertificateDer<'static>>) -> Result<Self, Untrusted> {
        let anchors = certificates.iter().map(|certificate| {
            let anchor = anchor_from_trusted_cert(certificate);
            anchor.map(|anchor| anchor.to_owned())
        });
        let anchors = anchors
            .collect::<Result<_, _>>()
            .map_err(Untrusted::Unreadable)?;
        Ok(Self {
            certificates,
            anchors,
        })
    }

    pub(crate) fn certificates(&self) -> &[CertificateDer<'static>] {
        &self.certificates
    }

    /// Checks that one of the authorities has signed the certificate for a server. Returns whether
    /// it is valid at this time. An expired one is accepted between nodes, because the date of a
    /// certificate must not cost a cluster its quorum. A wrong clock must not, either.
    ///
    /// # Errors
    /// If the certificate is not accepted.
    pub(crate) fn check(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<bool, Untrusted> {
        let read = EndEntityCert::try_from(certificate).map_err(Untrusted::Unreadable)?;
        let algorithms = aws_lc_rs::default_provider().signature_verification_algorithms;
        let mut at = now;
        // The times of each certificate in the chain can move the time once in each direction.
        for _ in 0..=2 * (intermediates.len() + 1) {
            let anchors = &self.anchors;
            // Nodes accept connections of clients with the same certificate. Certificates that are
            // only for clients do not pass for one of a node.
            let usage = KeyUsage::server_auth();
            let checked = read.verify_for_usage(
                algorithms.all,
                anchors,
                intermediates,
                at,
                usage,
                None,
                None,
            );
            match checked {
                Ok(_) => return Ok(at == now),
                Err(webpki::Error::CertExpired { not_after, .. }) => at = not_after,
                Err(webpki::Error::CertNotValidYet { not_before, .. }) => at = not_before,
                Err(error) => return Err(Untrusted::Unsigned(error)),
            }
        }
        Err(Untrusted::Unsigned(webpki::Error::InvalidCertValidity))
    }
}

/// The end of a certificate's validity.
///
/// # Errors
/// If the certificate cannot be read.
pub fn expires_at(certificate: &CertificateDer<'_>) -> Result<SystemTime, Untrusted> {
    let read = EndEntityCert::try_from(certificate).map_err(Untrusted::Unreadable)?;
    // `webpki` tells the date only in this error. It checks it before it looks for an authority.
    let never = UnixTime::since_unix_epoch(Duration::from_secs(u64::MAX));
    let usage = KeyUsage::server_auth();
    match read.verify_for_usage(&[], &[], &[], never, usage, None, None) {
        Err(webpki::Error::CertExpired { not_after, .. }) => {
            Ok(UNIX_EPOCH + Duration::from_secs(not_after.as_secs()))
        }
        Err(error) => Err(Untrusted::Unreadable(error)),
        Ok(_) => Err(Untrusted::Unreadable(webpki::Error::InvalidCertValidity)),
    }
}
