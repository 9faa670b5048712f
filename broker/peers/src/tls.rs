//! TLS between nodes. Both sides prove themselves by certificates of a trusted authority.
//!
//! A node encrypts every connection for which both sides have a certificate, and takes connections
//! without TLS from nodes that have none. So a cluster can get its certificates one by one. A
//! connection that could be encrypted by now is replaced. Somebody who can change packets can
//! prevent encryption, unless [`NodeTls::require`] is set.

mod authorities;
mod certificate;
mod connector;
mod node_name;
#[cfg(test)]
mod tests;
mod verifier;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

use millrace_types::NodeId;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

pub use authorities::{Untrusted, expires_at};
pub use certificate::{CertificateRefused, NodeCertificate};
pub use connector::Connector;
pub(crate) use connector::is_unproven;
pub use node_name::{NodeName, ProvenNode};
pub use verifier::handshake_error;

/// The certificate that a node uses for its connections with other nodes. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct NodeTls(Arc<TlsState>);

#[derive(Debug, Default)]
struct TlsState {
    is_required: AtomicBool,
    certificate: RwLock<Option<Arc<NodeCertificate>>>,
    /// Nodes that have used a certificate since this node has started.
    encrypting: Mutex<BTreeSet<NodeId>>,
    /// Counts the changes of the certificate and of `encrypting`.
    changes: watch::Sender<u64>,
}

impl NodeTls {
    /// Uses this certificate for all new connections, and replaces connections without TLS.
    pub fn install(&self, certificate: NodeCertificate) {
        // The value is only replaced as a whole, so a panic cannot damage it.
        let installed = self.0.certificate.write();
        *installed.unwrap_or_else(PoisonError::into_inner) = Some(Arc::new(certificate));
        self.0.changes.send_modify(|changes| *changes += 1);
    }

    /// The certificate in use; `None` if the node has none yet.
    #[must_use]
    pub fn certificate(&self) -> Option<Arc<NodeCertificate>> {
        let installed = self.0.certificate.read();
        installed.unwrap_or_else(PoisonError::into_inner).clone()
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
        // The set is valid after each statement.
        let encrypting = self.0.encrypting.lock();
        encrypting.unwrap_or_else(PoisonError::into_inner)
    }
}
