//! The cluster's own authority, and the certificates that it signs for the brokers.
//!
//! A broker makes its private key itself and hands out a signing request. The key of the authority
//! is in a Secret, so that every later operator signs by the same one. `plan` decides who gets a
//! certificate, and when.

use std::collections::{BTreeMap, BTreeSet};

mod apply;
mod authority;
mod certificate;
mod observe;

pub use authority::{Authority, BrokerIdentity, SignError};
pub use certificate::Certificate;

pub(super) use apply::apply;
pub(super) use observe::observe;

/// Authority and certificates of a cluster, as last read.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Certificates {
    /// State of the Secret with the authority. Read only if a broker can have a certificate.
    pub authority: AuthorityState,
    /// Result of [`crate::labels::missing_prune_guards`] for that Secret.
    pub missing_guards: BTreeMap<String, String>,
    /// The authorities that clients trust, as in the ConfigMap for them.
    pub trusted: Vec<Certificate>,
    /// The brokers by the names of their pods. A pod without an address has no entry.
    pub brokers: BTreeMap<String, BrokerCertificate>,
}

/// State of the Secret that holds the cluster's own authority.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum AuthorityState {
    /// The Secret does not exist.
    #[default]
    Missing,
    /// The Secret is being deleted, or belongs to another owner.
    Taken,
    /// The Secret has no key, or one that does not fit the certificate.
    Unusable {
        /// Uid of the Secret.
        uid: String,
    },
    /// The Secret holds an authority.
    Present {
        /// Uid of the Secret.
        uid: String,
        /// The authority's certificate.
        certificate: Certificate,
    },
}

/// What a broker reports of its certificate.
#[derive(Clone, Debug, PartialEq)]
pub enum BrokerCertificate {
    /// The broker did not answer.
    Unknown,
    /// The broker takes no certificate from the operator: its version knows none, or somebody else
    /// provides it.
    Unsupported,
    /// The broker can have a certificate.
    Supported {
        /// Signing request for the next certificate (PKCS #10, DER).
        request: Vec<u8>,
        /// The certificate in use; `None` if there is none.
        certificate: Option<Certificate>,
        /// Fingerprints of the authorities that the broker trusts. Empty without a certificate.
        trusted: BTreeSet<Vec<u8>>,
        /// The connections with other brokers.
        peers: PeerEncryption,
    },
}

/// How the connections of a broker with the others are encrypted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerEncryption {
    /// Number of brokers with encrypted connections.
    pub encrypted: u32,
    /// Number of brokers with connections that are not encrypted.
    pub plain: u32,
    /// Whether the operator has told the broker to refuse the latter.
    pub is_required: bool,
}

impl Certificates {
    /// Whether a broker of the cluster can have a certificate.
    #[must_use]
    pub fn are_supported(&self) -> bool {
        let can_have = |it: &BrokerCertificate| matches!(it, BrokerCertificate::Supported { .. });
        self.brokers.values().any(can_have)
    }
}
