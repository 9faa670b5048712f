//! TLS between nodes. Both sides prove themselves by certificates of a trusted authority.
//!
//! A node uses this mutual TLS wherever both sides have a certificate, so a cluster can get its
//! certificates one by one. Other connections use [`TokenTls`] if possible, and are replaced once
//! both sides have a certificate. An attacker who can change packets can force plaintext, unless
//! [`NodeTls::require_token_tls`] was called or, for messages, [`NodeTls::require`] is set.

mod authorities;
mod certificate;
mod connector;
mod node_name;
#[cfg(test)]
mod tests;
mod verifier;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use millrace_types::NodeId;
use parking_lot::{Mutex, MutexGuard, RwLock};
use tokio::sync::watch;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::{TlsAcceptor, TlsConnector};

pub use authorities::{Untrusted, expires_at};
pub use certificate::{CertificateRefused, NodeCertificate};
pub use connector::Connector;
pub(crate) use connector::is_unproven;
pub use node_name::{NodeName, ProvenNode};
pub use verifier::handshake_error;

/// TLS in which the other node proves that it knows the cluster's token.
pub trait TokenTls: std::fmt::Debug + Send + Sync {
    /// The configuration for a new connection; `None` if the token has no certificate.
    fn connector(&self) -> Option<(TlsConnector, ServerName<'static>)>;
}

/// The certificate that a node uses for its connections with other nodes. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct NodeTls(Arc<TlsState>);

#[derive(Debug, Default)]
struct TlsState {
    is_required: AtomicBool,
    token_tls: Option<Arc<dyn TokenTls>>,
    is_token_tls_required: AtomicBool,
    certificate: RwLock<Option<Arc<NodeCertificate>>>,
    /// Nodes that have used a certificate since this node has started.
    encrypting: Mutex<BTreeSet<NodeId>>,
    /// Counts the changes of the certificate and of `encrypting`.
    changes: watch::Sender<u64>,
}

impl NodeTls {
    /// Uses `token_tls` while this node or the other one has no certificate.
    #[must_use]
    pub fn new(token_tls: Arc<dyn TokenTls>) -> Self {
        Self(Arc::new(TlsState {
            token_tls: Some(token_tls),
            ..TlsState::default()
        }))
    }

    /// Ends the fallback from [`TokenTls`] to plaintext, which nodes before version 0.4.0 need.
    pub fn require_token_tls(&self) {
        self.0.is_token_tls_required.store(true, Ordering::Relaxed);
    }

    /// Uses this certificate for all new connections, and replaces connections without TLS.
    pub fn install(&self, certificate: NodeCertificate) {
        *self.0.certificate.write() = Some(Arc::new(certificate));
        self.0.changes.send_modify(|changes| *changes += 1);
    }

    /// The certificate in use; `None` if the node has none yet.
    #[must_use]
    pub fn certificate(&self) -> Option<Arc<NodeCertificate>> {
        self.0.certificate.read().clone()
    }

    /// Sets whether messages and calls need an encrypted connection. Connections that are open stay
    /// open.
    pub fn require(&self, is_required: bool) {
        self.0.is_required.store(is_required, Ordering::Relaxed);
    }

    /// Whether messages and calls need an encrypted connection.
    #[must_use]
    pub fn is_required(&self) -> bool {
        self.0.is_required.load(Ordering::Relaxed)
    }

    /// Accepts TLS connections of other nodes; `None` if this node has no certificate yet.
    #[must_use]
    pub fn acceptor(&self) -> Option<TlsAcceptor> {
        let certificate = self.certificate()?;
        Some(TlsAcceptor::from(Arc::clone(certificate.for_nodes())))
    }

    /// Opens connections to a node. `None` stands for a node whose id is not known yet. Such a
    /// connection may be without TLS even if messages need it, because a new node gets its
    /// certificate only after it has joined.
    #[must_use]
    pub fn connector(&self, to: Option<NodeId>) -> Connector {
        Connector::new(self.clone(), to)
    }

    /// Records that a node has used its certificate. It can encrypt its connections from now on.
    pub(crate) fn met(&self, node: NodeId) {
        if self.encrypting().insert(node) {
            self.0.changes.send_modify(|changes| *changes += 1);
        }
    }

    fn encrypting(&self) -> MutexGuard<'_, BTreeSet<NodeId>> {
        self.0.encrypting.lock()
    }
}
