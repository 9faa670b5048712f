//! The state that all streams of a node share.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use millrace_types::NodeId;
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::caller::Caller;
use crate::error::{Reason, Refusal};
use crate::handshake::{Agreed, Identity};
use crate::inbound::{Credential, Inbound};
use crate::incoming::Incoming;
use crate::line::Line;
use crate::options::{QueueLimits, Timing};
use crate::tls::{NodeTls, ProvenNode};

/// The content of the handle `Peers`.
pub(crate) struct Shared {
    pub(crate) identity: Identity,
    pub(crate) queues: [QueueLimits; 3],
    pub(crate) timing: Timing,
    pub(crate) inbound: Arc<dyn Inbound>,
    pub(crate) credential: Arc<dyn Credential>,
    pub(crate) tls: NodeTls,
    pub(crate) incoming: Incoming,
    /// One permit for each incoming stream.
    pub(crate) places: Arc<Semaphore>,
    /// One permit for each question that is being answered.
    pub(crate) questions: Arc<Semaphore>,
    pub(crate) stop: CancellationToken,
    pub(crate) tasks: TaskTracker,
    pub(crate) runtime: Handle,
    pub(crate) peers: Mutex<BTreeMap<NodeId, Peer>>,
}

/// A node that this node dials.
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) address: watch::Sender<String>,
    pub(crate) lines: [Arc<Line>; 3],
    /// The connection for questions.
    pub(crate) caller: Arc<Caller>,
    /// Stops the tasks that dial this node.
    pub(crate) stop: CancellationToken,
}

impl Shared {
    pub(crate) fn peers(&self) -> MutexGuard<'_, BTreeMap<NodeId, Peer>> {
        self.peers.lock()
    }

    /// Refuses a node whose certificate is one of another node.
    pub(crate) fn prove(
        &self,
        theirs: &Identity,
        proof: Option<&ProvenNode>,
    ) -> Result<(), Refusal> {
        if let Some(proof) = proof {
            proof.check(theirs)?;
            self.tls.met(theirs.node);
        }
        Ok(())
    }

    /// Refuses a node that has started since from another disk.
    pub(crate) fn admit(&self, agreed: Agreed) -> Result<Agreed, Refusal> {
        let (us, node) = (self.identity.node, agreed.node);
        match self.inbound.admit(node, agreed.incarnation) {
            Ok(()) => Ok(agreed),
            Err(why) => {
                let text = format!("node {us} knows a later disk of node {node}: {why}");
                Err(Refusal::new(Reason::Outdated, text))
            }
        }
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared")
            .field("identity", &self.identity)
            .finish_non_exhaustive()
    }
}
