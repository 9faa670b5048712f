//! Finds the leaders of the shards of which this node has no replica, by asking the other nodes.
//! This node takes no part in those elections, and would keep sending clients to a lost leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::join_all;
use millrace_engine::catalogue::{Replicas, Roster};
use millrace_types::{NodeId, ShardId, Term};

use crate::shards::core::Core;
use crate::view::leaders::Led;

/// Pause between two rounds. It adds to the time that a failover takes.
const AGAIN: Duration = Duration::from_millis(500);
/// How long a round waits for a silent node.
const SILENCE_MAX: Duration = Duration::from_secs(1);

/// Starts the task that asks for the leaders.
pub(crate) fn start(core: &Arc<Core>) {
    core.spawn(locate(Arc::downgrade(core)));
}

/// Asks until the node ends. Does not keep the node alive between two rounds.
async fn locate(weak: Weak<Core>) {
    while let Some(core) = weak.upgrade() {
        let mut views = core.catalogue.view.subscribe();
        let roster = core.roster();
        if roster.nodes().count() > 1 {
            ask(&core, &roster).await;
            let pause = core.host.sleep(AGAIN);
            drop(core);
            pause.await;
            continue;
        }
        drop(core);
        if views.changed().await.is_err() {
            return;
        }
    }
}

/// Stores each shard's leader of the latest term. If no node leads a shard, its entry stays.
async fn ask(core: &Core, roster: &Roster) {
    let elsewhere = roster.shards().filter(|(shard, _)| !core.hosts(*shard));
    let mut others: BTreeSet<NodeId> = elsewhere.flat_map(|(_, it)| it.nodes()).collect();
    others.remove(&core.id());
    let asked = others.into_iter().map(|node| async move {
        let led = core.probe_standing(node, SILENCE_MAX).await;
        (node, led.unwrap_or_default())
    });
    let mut latest: BTreeMap<ShardId, (Term, NodeId)> = BTreeMap::new();
    for (node, led) in join_all(asked).await {
        // A removed replica can still believe that it leads.
        let is_member = |replicas: &Replicas| replicas.nodes().any(|it| it == node);
        for it in led {
            if roster.shard(it.shard).is_some_and(is_member) {
                let known = latest.entry(it.shard).or_insert((it.term, node));
                *known = (it.term, node).max(*known);
            }
        }
    }
    for (shard, (_, node)) in latest {
        if !core.hosts(shard) {
            core.peers.leaders.set(shard, Led::There(node));
        }
    }
}
