//! Below feature level 6, a queue's dead letters are deleted with it, so its deletion waits until
//! they have left. Letters for a target that is full or away are handed over to the outbox of their
//! shard. From level 6 on nothing waits, because the shard keeps them.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use millrace_engine::outbox::{OUTBOX_LEVEL, OutboxChange};
use millrace_types::{Address, LogId, ShardId};

use super::Core;
use crate::shards::calls::log_facts::LOGS_SLICE;
use crate::view::catalogue_view::CatalogueView;

/// The wait ends when the outboxes have not shrunk for this long, which covers several elections.
/// Otherwise a queue whose own shard is away or out of space could never be deleted.
const STANDSTILL_MAX: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Interval at which a leader is told to hand over letters that still wait.
const EVACUATE_EVERY: Duration = Duration::from_secs(1);

impl Core {
    /// Waits until these queues hold no dead letters for other queues, or the letters stand still.
    pub(crate) async fn await_outboxes(&self, queues: &[Address]) {
        let by_shard = with_outside_target(&self.catalogue.view.borrow(), queues);
        let mut waits = Vec::new();
        for (shard, logs) in &by_shard {
            for slice in logs.chunks(LOGS_SLICE) {
                waits.push(self.await_outboxes_in(*shard, slice));
            }
        }
        join_all(waits).await;
    }

    async fn await_outboxes_in(&self, shard: ShardId, logs: &[LogId]) {
        let (mut fewest, mut since) = (None, self.host.now());
        let mut evacuate_at = since + LOOK_EVERY;
        loop {
            if let Ok(facts) = self.log_facts(shard, logs.to_vec()).await {
                let stats = facts.iter().filter_map(|(_, facts)| facts.queue());
                let letters: u64 = stats.map(|stats| stats.dying).sum();
                if letters == 0 {
                    return;
                }
                if self.host.now() >= evacuate_at && self.has_level(OUTBOX_LEVEL) {
                    evacuate_at = self.host.now() + EVACUATE_EVERY;
                    let mut orders = Vec::new();
                    for (log, facts) in &facts {
                        if facts.queue().is_some_and(|it| it.dying > 0) {
                            let command = OutboxChange::Evacuate(*log).into();
                            orders.push(self.soon(shard, self.order(shard, command, Bytes::new())));
                        }
                    }
                    join_all(orders).await;
                }
                if fewest.is_none_or(|fewest| letters < fewest) {
                    (fewest, since) = (Some(letters), self.host.now());
                }
            }
            if self.host.now() >= since + STANDSTILL_MAX {
                tracing::warn!(
                    %shard,
                    ?logs,
                    letters = fewest,
                    "queues are deleted although their dead letters may not have left"
                );
                return;
            }
            self.host.sleep(LOOK_EVERY).await;
        }
    }
}

/// The queues whose dead letters have a target that exists and outlasts them.
fn with_outside_target(view: &CatalogueView, queues: &[Address]) -> BTreeMap<ShardId, Vec<LogId>> {
    let mut by_shard: BTreeMap<ShardId, Vec<LogId>> = BTreeMap::new();
    for queue in queues {
        if view.passes_on_dead_letters(queue)
            && let Ok((shard, log)) = view.require_queue(queue)
        {
            by_shard.entry(shard).or_default().push(log);
        }
    }
    by_shard
}
