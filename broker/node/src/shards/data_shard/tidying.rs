//! Lets the leader remove what nobody needs any more: last values that have expired or whose
//! exchange was deleted, the delayed messages of such an exchange, and the queues of shared
//! subscriptions that no session has.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::{Arc, Weak};
use std::time::Instant;

use bytes::Bytes;
use millrace_engine::command::Command;
use millrace_engine::last_values::{ExchangeLife, LastValueChange, REMOVED_MAX};
use millrace_engine::outbox::OutboxChange;
use millrace_engine::outcome::Outcome;
use millrace_types::{Address, Elapsed, LogId, Refusal, ShardId};

use super::DataShard;
use crate::shards::core::Core;
use crate::shards::shared_groups::UnusedGroup;

/// Upper bound of the exchanges, and of the queues, that one call checks.
const CHECKED_MAX: usize = 1_024;
/// How long the queue of a group is left alone without a consumer, so that its first member can
/// join it, and how long the leader pauses between two rounds of these queues.
const GROUP_PATIENCE_MS: u64 = 3_000;
/// How long delayed messages outlast their exchange, which a client that restarts declares anew.
const EXCHANGE_PATIENCE_MS: u64 = 60_000;

#[derive(Debug, Default)]
pub(super) struct Tidying {
    /// The task that removes values holds this until it ends.
    removing: Weak<()>,
    /// The exchange that was checked last; `None` at the end of a round.
    exchange: Option<Arc<ExchangeLife>>,
    /// The queues of all groups in the shard.
    groups: BTreeSet<LogId>,
    /// The task that asks about groups holds this until it ends.
    asking: Weak<()>,
    /// The queue that was checked last; `None` at the end of a round.
    group: Option<LogId>,
    next_round: Elapsed,
    /// Since when exchanges with delayed messages have been missing.
    missing: BTreeMap<Address, Elapsed>,
}

impl DataShard {
    /// Whether `tidy` may have anything to do.
    pub(super) fn has_tidying(&self) -> bool {
        !self.shard().last_values().is_empty()
            || !self.work.tidying.groups.is_empty()
            || self.shard().delays().exchanges().next().is_some()
    }

    /// Notes whether a log that was configured or removed is the queue of a group.
    pub(super) fn note_group(&mut self, log: LogId) {
        let queue = self.state.shard.queue(log);
        match queue.is_some_and(|queue| queue.spec().rules.is_of_group()) {
            true => self.work.tidying.groups.insert(log),
            false => self.work.tidying.groups.remove(&log),
        };
    }

    pub(super) fn tidy(&mut self, now: Instant) {
        if self.work.tidying.removing.strong_count() == 0 {
            self.remove_values();
        }
        let elapsed = self.clock.elapsed(now);
        self.remove_delayed(elapsed);
        let tidying = &self.work.tidying;
        if tidying.asking.strong_count() == 0 && tidying.next_round <= elapsed {
            self.remove_groups(elapsed);
        }
    }

    fn remove_delayed(&mut self, now: Elapsed) {
        let before = std::mem::take(&mut self.work.tidying.missing);
        let (state, view) = (&self.state.shard, self.core.view());
        if state.is_on_hold() || view.topology().is_err() {
            return;
        }
        for (exchange, _) in state
            .delays()
            .exchanges()
            .filter(|(it, _)| !view.is_exchange(it))
        {
            let (since, exchange) = (*before.get(exchange).unwrap_or(&now), exchange.clone());
            if now < since.plus_millis(EXCHANGE_PATIENCE_MS) {
                self.work.tidying.missing.insert(exchange, since);
                continue;
            }
            let (core, shard) = (Arc::clone(&self.core), self.id);
            self.core.spawn(async move {
                if let Err(refusal) = core.forget_delayed(shard, &exchange).await {
                    tracing::debug!(%shard, %refusal, "delayed messages are removed later");
                }
            });
        }
    }

    fn remove_values(&mut self) {
        let table = self.state.shard.last_values();
        if table.is_empty() {
            return;
        }
        let mut changes = Vec::new();
        let (now, skip) = (self.core.time_of_day().wall(), self.state.shard.skip());
        if table.has_expired(now, skip) && !self.state.shard.is_on_hold() {
            changes.push(LastValueChange::Expire);
        }
        let view = self.core.view();
        // A view that is older than an exchange says nothing about it.
        let is_deleted = |life: &ExchangeLife| {
            let known = view.topology().ok().filter(|it| it.revision() >= life.born);
            known.is_some_and(|it| it.born(&life.address) != Some(life.born))
        };
        let some = table.exchanges(self.work.tidying.exchange.take());
        let some: Vec<_> = some.take(CHECKED_MAX).collect();
        self.work.tidying.exchange = some.get(CHECKED_MAX - 1).copied().cloned();
        let deleted = some.into_iter().filter(|life| is_deleted(life));
        changes.extend(deleted.cloned().map(LastValueChange::Forget));
        if changes.is_empty() {
            return;
        }
        let (core, shard, running) = (Arc::clone(&self.core), self.id, Arc::new(()));
        self.work.tidying.removing = Arc::downgrade(&running);
        self.core.spawn(async move {
            if let Err(refusal) = remove_all(&core, shard, changes).await {
                tracing::debug!(%shard, %refusal, "last values are removed later");
            }
            drop(running);
        });
    }

    fn remove_groups(&mut self, now: Elapsed) {
        let tidying = &mut self.work.tidying;
        let after = tidying.group.map_or(Bound::Unbounded, Bound::Excluded);
        let some = tidying.groups.range((after, Bound::Unbounded));
        let some: Vec<LogId> = some.take(CHECKED_MAX).copied().collect();
        tidying.group = some.get(CHECKED_MAX - 1).copied();
        if tidying.group.is_none() {
            tidying.next_round = now.plus_millis(GROUP_PATIENCE_MS);
        }
        let state = &self.state.shard;
        let unused = some.iter().filter_map(|log| UnusedGroup::of(state, *log));
        let unused = unused.filter(|it| it.since.plus_millis(GROUP_PATIENCE_MS) <= now);
        let unused: Vec<UnusedGroup> = unused.collect();
        if unused.is_empty() {
            return;
        }
        let (core, shard, running) = (Arc::clone(&self.core), self.id, Arc::new(()));
        tidying.asking = Arc::downgrade(&running);
        self.core.spawn(async move {
            if let Err(refusal) = core.abandon_groups(shard, unused).await {
                tracing::debug!(%shard, %refusal, "unused shared subscriptions are checked later");
            }
            drop(running);
        });
    }
}

/// Proposes each change until it has nothing left to remove.
async fn remove_all(
    core: &Core,
    shard: ShardId,
    changes: Vec<LastValueChange>,
) -> Result<(), Refusal> {
    for change in changes {
        let values = Some(Box::new(change));
        let command = Command::LastValues { values };
        let propose = || core.start(shard, command.clone(), Bytes::new()).answer();
        while propose().await? == Outcome::Numbered(REMOVED_MAX as u64) {}
    }
    Ok(())
}

impl Core {
    /// Drops the delayed messages of an exchange, if the current catalogue does not have it.
    async fn forget_delayed(&self, shard: ShardId, exchange: &Address) -> Result<(), Refusal> {
        while !self.current_view().await?.is_exchange(exchange) {
            let command = OutboxChange::ForgetDelayed(exchange.clone()).into();
            let outcome = self.start(shard, command, Bytes::new()).answer().await?;
            let Outcome::Numbered(messages @ 1..) = outcome else {
                break;
            };
            self.figures.delayed_dropped.add(messages);
            tracing::warn!(%exchange, messages, "dropped delayed messages of a deleted exchange");
        }
        Ok(())
    }
}
