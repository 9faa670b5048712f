//! The positions of a shard have a fixed order: the checkpoint covers only applied entries, only
//! committed and synced entries are applied, and no position is beyond the end of the log.
//! Checkpoint, applied position and term never move backwards, even after a crash, because they
//! were synced. In a cluster, there are three exceptions: a replica that has just started may not
//! know yet which entries are committed, and applies them again; it may have lost a term that it
//! had only heard of, since its vote still waited for the disk; and a new replica in the place of
//! an old one starts from the beginning.

use std::collections::BTreeMap;

use super::Invariant;
use crate::event::{Event, ShardFigures};
use crate::facts::Facts;

#[derive(Default)]
pub(super) struct Pointers {
    /// Newest figures of each replica, by node and shard, with the number of events before their
    /// request.
    last: BTreeMap<(usize, u32), (u64, ShardFigures)>,
}

impl Invariant for Pointers {
    fn name(&self) -> &'static str {
        "pointers"
    }

    fn check(&mut self, facts: &Facts, event: &Event) -> Result<(), String> {
        if let (Event::Stopped { node, .. }, true) = (event, facts.is_cluster) {
            let replicas = self.last.iter_mut().filter(|((at, _), _)| at == node);
            replicas.for_each(|(_, (_, figures))| (figures.applied, figures.term) = (0, 0));
        }
        let Event::Figures {
            node,
            asked,
            shards,
        } = event
        else {
            return Ok(());
        };
        for now in shards.iter().filter(|now| now.unavailable.is_none()) {
            let reach = now.committed.min(now.synced);
            if now.applied > reach || now.committed > now.last || now.synced > now.last {
                return Err(format!(
                    "more is applied than committed and synced, or more of that than there is: \
                     {now:?}"
                ));
            }
            if now.checkpoint > now.applied {
                return Err(format!(
                    "a checkpoint is ahead of what was applied: {now:?}"
                ));
            }
            let before = self
                .last
                .insert((*node, now.shard), (facts.events, now.clone()));
            // Requests at the same time may be answered in any order.
            let before = before
                .filter(|(told, before)| told < asked && before.replica == now.replica)
                .map(|(_, before)| before);
            let back = before.as_ref().is_some_and(|before| {
                let ahead = before.term > now.term || before.applied > now.applied;
                ahead || before.checkpoint > now.checkpoint
            });
            if back {
                return Err(format!("a shard went back from {before:?} to {now:?}"));
            }
        }
        Ok(())
    }
}
