//! The cluster's own authority, and the certificates that it signs for the brokers.
//!
//! A broker makes its private key itself and hands out a signing request. The key of the authority
//! is in a Secret, so that every later operator signs by the same one. `plan` decides who gets a
//! certificate, and when.

use std::collections::BTreeMap;

mod apply;
mod authority;
mod observe;

pub use crate::brokers::facts::{BrokerCertificate, PeerEncryption};
pub use crate::certificate::Certificate;
pub use authority::{Authority, BrokerIdentity, SignError};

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

impl Certificates {
    /// Whether a broker of the cluster can have a certificate.
    #[must_use]
    pub fn are_supported(&self) -> bool {
        let can_have = |it: &BrokerCertificate| matches!(it, BrokerCertificate::Supported { .. });
        self.brokers.values().any(can_have)
    }
}
