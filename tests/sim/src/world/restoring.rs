//! All disks come back from copies that were made at different moments. A person orders each shard
//! to go on from its latest copy, as `millrace restore` does.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use millrace_storage::{Crash, Reached, RecoveryOrder};
use millrace_types::{ShardId, Wall};

use super::past::{ELECTED_MS, first_offset};
use super::{EndOfRun, World};
use crate::facts::Beginning;

/// For each shard, how far its latest copy has come, and the node that has it.
type LatestCopies = BTreeMap<ShardId, (Reached, usize)>;

impl World<'_> {
    /// Rolls back all disks to their copies, and goes on from them.
    pub(super) fn restore(&mut self) -> Result<(), EndOfRun> {
        self.state.watch.with(|state| {
            state.facts.damage.restored = true;
            state.facts.doubt_interventions();
            // Below feature level 5, queues give the offsets of lost messages to new ones.
            state.facts.seen.clear();
        });
        for node in 0..self.nodes.len() {
            if let Some(copy) = self.nodes[node].copy.take() {
                self.put_back(node, copy);
            }
        }
        self.net.forget();
        for node in 0..self.nodes.len() {
            self.start(node)?;
        }
        self.wait(ELECTED_MS)?;
        self.stop_at_violation()?;
        let latest = self.latest_copies()?;
        if let Some(shard) = latest
            .keys()
            .find(|shard| self.net.leader(shard.get()).is_some())
        {
            let what = format!("shard {shard} has a leader though all its replicas are outdated");
            return Err(self.violated("restore", what));
        }
        let mut first = u64::MAX;
        for node in 0..self.nodes.len() {
            let shards = latest.iter().filter(|(_, (_, at))| *at == node);
            let shards: Vec<ShardId> = shards.map(|(shard, _)| *shard).collect();
            if !shards.is_empty() {
                first = first.min(first_offset(self.go_on_from(node, shards)?));
            }
        }
        self.wait(ELECTED_MS)?;
        // The copies may be of a time when a node was to have no replicas.
        self.take_back()?;
        self.wait_caught_up()?;
        let finals = self.final_shapes();
        self.declare(finals)?;
        if let Some(client) = self.client(0) {
            // The queues keep their expired messages until then.
            let broker = client.broker.clone();
            client.run(async move {
                while broker.resume_all().await.is_err() {
                    broker.host().sleep(Duration::from_secs(1)).await;
                }
            });
        }
        self.state.watch.with(|state| {
            let (next, events) = (first, state.facts.events);
            state.facts.beginning = Some(Beginning { next, events });
        });
        self.publish_anew()
    }

    fn latest_copies(&mut self) -> Result<LatestCopies, EndOfRun> {
        let latest: Arc<Mutex<LatestCopies>> = Arc::default();
        for (node, client) in self.clients().enumerate() {
            let (broker, latest) = (client.broker.clone(), Arc::clone(&latest));
            client.run(async move {
                let replicas = broker.replicas().await;
                let Ok(mut latest) = latest.lock() else {
                    return;
                };
                for (shard, facts) in replicas {
                    let copy = (facts.reached, node);
                    let best = latest.entry(shard).or_insert(copy);
                    *best = copy.max(*best);
                }
            });
        }
        self.wait(1)?;
        let latest = latest.lock().map(|latest| latest.clone());
        Ok(latest.unwrap_or_default())
    }

    /// Restarts a node that goes on from its replicas of some shards. Returns the order's time.
    fn go_on_from(&mut self, node: usize, shards: Vec<ShardId>) -> Result<Wall, EndOfRun> {
        let Some(broker) = self.client(node).map(|client| client.broker.clone()) else {
            return Err(EndOfRun);
        };
        let at = broker.wall();
        let ordered = broker.recover_at_next_start(&RecoveryOrder { shards, at });
        if let Err(refusal) = ordered {
            return Err(self.violated("restore", refusal.to_string()));
        }
        self.stop(node, Crash::KeepAll, "it restarts to go on from its disk");
        self.nodes[node]
            .is_old
            .store(true, std::sync::atomic::Ordering::Relaxed);
        self.start(node)?;
        Ok(at)
    }
}
