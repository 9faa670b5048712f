//! Keeps other nodes informed: waits until they know a revision of the topology, and reports a
//! nearly full disk.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use millrace_engine::catalogue::Hosting;
use millrace_types::NodeId;

use super::{encode, rpc};
use crate::shards::core::Core;

/// Upper bound of the wait for one node. The leader of the catalogue sends a change to all nodes at
/// once, so most have it before they are asked.
const AWAIT_MAX: Duration = Duration::from_millis(500);

rpc! {
    /// Reports that the caller has less free disk space than its reserve.
    10: ShortRpc { free_bytes: u64, reserve_bytes: u64 } -> () => |core: Core, request| {
        let (shortages, now) = (&core.peers.shortages, core.host.now());
        shortages.note(request.from, free_bytes, reserve_bytes, now);
        Ok(())
    };
    /// Waits until the node knows a revision of the topology, but not for long, and returns the one
    /// that it knows then. From `CLIENT_OBJECTS_LEVEL` on.
    16: AwaitRpc { revision: u64 } -> u64 => |core: Core| Ok(core.await_revision(revision).await);
}

impl Core {
    /// Returns when all other nodes that answer know a revision of the topology.
    pub(crate) async fn await_others(&self, revision: u64) {
        let roster = Arc::clone(self.catalogue.view.borrow().roster());
        let (own, now) = (self.id(), self.host.now());
        let serves = |hosting: Hosting| !matches!(hosting, Hosting::Replaced { .. });
        let others = roster.nodes().filter(|(node, known)| {
            *node != own && serves(known.hosting) && self.peers.informed.needs(*node, revision, now)
        });
        join_all(others.map(|(node, _)| self.await_other(node, revision))).await;
    }

    pub(super) async fn await_other(&self, node: NodeId, revision: u64) {
        let call = AwaitRpc { revision };
        let known = self.host.within(AWAIT_MAX, self.try_call(node, &call, &[]));
        let known = known.await.flatten().filter(|known| *known >= revision);
        self.peers.informed.note(node, known, self.host.now());
    }

    /// Waits until this node knows a revision of the topology, and returns the one that it knows.
    async fn await_revision(&self, revision: u64) -> u64 {
        let known = self.await_view(|view| view.revision() >= revision);
        self.host.within(AWAIT_MAX, known).await;
        self.catalogue.view.borrow().revision()
    }

    /// Counts an applied entry. In a burst, the regular report of a full disk would come too late.
    pub(crate) fn note_applied(&self, bytes: u64) {
        if self.disk.note_added(bytes) && self.is_disk_short() {
            self.tell_short();
        }
    }

    /// Tells all nodes that lead shards that this node's disk has less free space than the reserve.
    /// The report is repeated regularly, so it does no harm if one is lost.
    pub(crate) fn tell_short(&self) {
        let (free_bytes, reserve_bytes) = (self.disk_free_bytes(), self.disk_reserve_bytes());
        let call = ShortRpc {
            free_bytes,
            reserve_bytes,
        };
        let request = encode(&call, &[]);
        for leader in self.peers.leaders.others() {
            let told = self.peers.network.call(leader, request.clone());
            self.host.spawn(Box::pin(async move {
                if let Err(error) = told.await {
                    tracing::debug!(node = %leader, %error, "a leader did not get the report");
                }
            }));
        }
    }
}
