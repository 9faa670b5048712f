//! Waits until other nodes know a revision of the topology.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use millrace_engine::catalogue::Hosting;
use millrace_types::NodeId;

use super::{Question, decode_answer, encode};
use crate::catalogue::view::CatalogueView;
use crate::node::Node;

/// Upper bound of the wait for one node. The leader of the catalogue sends a change to all nodes at
/// once, so most have it before they are asked.
const AWAIT_MAX: Duration = Duration::from_millis(500);

impl Node {
    /// Returns when all other nodes that answer know a revision of the topology.
    pub(crate) async fn await_others(&self, revision: u64) {
        let roster = Arc::clone(self.catalogue.view.borrow().roster());
        let (own, now) = (self.disk.data_dir.node(), self.host.now());
        let serves = |hosting: Hosting| !matches!(hosting, Hosting::Replaced { .. });
        let others = roster.nodes().filter(|(node, known)| {
            *node != own && serves(known.hosting) && self.peers.informed.needs(*node, revision, now)
        });
        join_all(others.map(|(node, _)| self.await_other(node, revision))).await;
    }

    pub(super) async fn await_other(&self, node: NodeId, revision: u64) {
        let question = encode(&Question::Await { revision }, &[]);
        let answer = self.peers.network.call(node, question);
        let answer = self
            .host
            .within(AWAIT_MAX, answer)
            .await
            .and_then(Result::ok);
        let known = answer.and_then(|answer| decode_answer(&answer)?.0.ok());
        let known = known.filter(|known: &u64| *known >= revision);
        self.peers.informed.note(node, known, self.host.now());
    }

    /// Waits until this node knows a revision of the topology, and returns the one that it knows.
    pub(super) async fn await_revision(&self, revision: u64) -> u64 {
        let mut views = self.catalogue.view.subscribe();
        let knows = |view: &Arc<CatalogueView>| view.revision() >= revision;
        // The node owns the sender, so the channel is open.
        self.host.within(AWAIT_MAX, views.wait_for(knows)).await;
        self.catalogue.view.borrow().revision()
    }
}
