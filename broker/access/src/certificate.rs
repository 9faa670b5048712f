//! The certificate that a client has shown in its TLS handshake.

use std::fmt;
use std::sync::Arc;

use sha2::{Digest as _, Sha256};
use tokio_rustls::rustls::pki_types::CertificateDer;

use crate::authorities::has_signed;

/// The certificate of a client, with those between it and its authority. The handshake has proven
/// that the client has the private key. Nothing else about it is verified yet.
#[derive(Clone)]
pub struct ClientCertificate(Arc<ShownCertificate>);

struct ShownCertificate {
    own: CertificateDer<'static>,
    intermediates: Vec<CertificateDer<'static>>,
    chain_hash: [u8; 32],
    /// Whether an authority of the brokers has signed it.
    is_of_broker: bool,
}

impl ClientCertificate {
    /// Takes the certificates of a handshake; `None` if there are none. `brokers` are the
    /// authorities by which brokers prove their identity to each other.
    #[must_use]
    pub fn new(shown: &[CertificateDer<'_>], brokers: &[CertificateDer<'_>]) -> Option<Self> {
        let (own, intermediates) = shown.split_first()?;
        let mut hash = Sha256::new();
        for der in shown {
            hash.update(der.len().to_le_bytes());
            hash.update(der);
        }
        Some(Self(Arc::new(ShownCertificate {
            chain_hash: hash.finalize().into(),
            is_of_broker: has_signed(brokers, own, intermediates),
            own: own.clone().into_owned(),
            intermediates: intermediates
                .iter()
                .map(|der| der.clone().into_owned())
                .collect(),
        })))
    }

    pub(crate) fn own(&self) -> &CertificateDer<'static> {
        &self.0.own
    }

    pub(crate) fn intermediates(&self) -> &[CertificateDer<'static>] {
        &self.0.intermediates
    }

    /// Identifies the certificate together with its intermediates, on which its authority and its
    /// end depend.
    pub(crate) fn chain_hash(&self) -> &[u8] {
        &self.0.chain_hash
    }

    pub(crate) fn is_of_broker(&self) -> bool {
        self.0.is_of_broker
    }
}

impl fmt::Debug for ClientCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClientCertificate")
    }
}

/// What a call shows to prove the identity of its client.
#[derive(Clone, Copy)]
pub enum Credential<'a> {
    /// Neither a token nor a certificate.
    Missing,
    /// The token, which counts even if there is a certificate, too.
    Token(&'a [u8]),
    /// The certificate of the connection.
    Certificate(&'a ClientCertificate),
}

impl Credential<'_> {
    /// The name in metrics.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Missing | Self::Token(_) => "token",
            Self::Certificate(_) => "certificate",
        }
    }

    /// The bytes that identify the credential; `None` if there is none.
    pub(crate) fn bytes(&self) -> Option<&[u8]> {
        match self {
            Self::Missing => None,
            Self::Token(token) => Some(token),
            Self::Certificate(certificate) => Some(certificate.own()),
        }
    }
}
