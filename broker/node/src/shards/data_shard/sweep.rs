//! Finds outstanding work whose effects were lost, for example by a restart. The sweep asks the
//! engine for outstanding work, and compares connections with the engine's leases. So messages move
//! on even if every effect is lost. A new leader checks all logs once without a pause, some in each
//! step, and then continues slowly.
//!
//! Lost deliveries are found by comparing the leases of a session with the messages that its
//! connection knows. Waiting for the leases to end would delay the messages. A connection is told
//! only of messages that it does not know, so none is delivered twice.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use millrace_engine::Queue;
use millrace_engine::command::Command;
use millrace_engine::outcome::Effect;
use millrace_types::{Address, LogId, LogIndex};

use super::DataShard;
use crate::shards::consumer::connection::Connection;
use crate::shards::hooks::Job;
use crate::shards::worker::input::Proposal;

/// Upper bound of queues and partitions that one step checks. This takes well under a millisecond
/// if nothing is outstanding.
const LOGS_MAX: usize = 4_096;
/// Approximate upper bound of bound queues that one step checks, which takes well under a
/// millisecond, too.
const BOUND_MAX: usize = 10_000;
/// Approximate upper bound of leases that one step compares. The rest follows a second later.
const LEASES_MAX: usize = 10_000;
/// Upper bound of removed queues that one step checks. There are rarely any.
const DEPARTED_MAX: usize = 64;

/// Position of the sweep. It goes round all logs again and again. It pauses when a round has found
/// nothing and no entry was applied since the round began.
#[derive(Debug, Default)]
pub(super) struct Sweep {
    after: Option<LogId>,
    /// Start of a new leader's first round; `None` after that round.
    first: Option<Instant>,
    /// The last applied entry at the beginning of the round.
    began: LogIndex,
    found: bool,
    /// The last applied entry at the beginning of a round that has found nothing.
    quiet: Option<LogIndex>,
    /// The last topology revision for which queues have forgotten removed sources.
    forgotten: u64,
    forgetting: Option<u64>,
}

impl Sweep {
    /// Starts over for a new leader, because anything may be outstanding.
    pub(super) fn begin(&mut self, now: Instant) {
        *self = Self {
            first: Some(now),
            ..Self::default()
        };
    }

    /// When a new leader's first round must continue; `None` if the sweep can wait for
    /// housekeeping.
    pub(super) const fn next(&self) -> Option<Instant> {
        self.first
    }

    /// Whether anything may be outstanding.
    pub(super) fn is_due(&self, applied: LogIndex) -> bool {
        self.quiet != Some(applied)
    }
}

impl DataShard {
    /// Checks some logs and all connections.
    pub(super) fn sweep(&mut self, now: Instant) {
        self.align_connections(now);
        self.look_around(now);
    }

    /// Checks some logs.
    pub(super) fn look_around(&mut self, now: Instant) {
        let applied = self.shard().applied();
        if self.work.sweep.after.is_none() {
            if !self.work.sweep.is_due(applied) {
                self.work.sweep.first = None;
                return;
            }
            self.work.sweep.began = applied;
            self.work.sweep.found = false;
            self.work.sweep.forgetting = self.settled_revision();
        }
        if self.log.leads() {
            self.forget();
            self.remove_ghosts(now);
            if !self.shard().commits().is_idle() {
                self.work.sweep.found = true;
                self.hooks.ensure_running(Job::Commits { shard: self.id });
            }
        }
        let (effects, mut last) = self.shard().outstanding(self.work.sweep.after, LOGS_MAX);
        let mut left = BOUND_MAX;
        for effect in effects {
            if let Effect::Appended { log, .. } = effect {
                if left == 0 {
                    // The limit of this step is reached, so the next step begins with this log.
                    last = Some(LogId::new(log.get().saturating_sub(1)));
                    break;
                }
                left = left.saturating_sub(self.core.catalogue.logs.bound_len(log));
            }
            self.work.sweep.found |= self.find(effect, now);
        }
        self.work.sweep.after = last;
        if last.is_none() {
            self.work.sweep.first = None;
            self.work.sweep.quiet = (!self.work.sweep.found).then_some(self.work.sweep.began);
            let sweep = &mut self.work.sweep;
            sweep.forgotten = sweep.forgetting.unwrap_or(sweep.forgotten);
        }
    }

    /// Carries out outstanding work, unless it is in progress already. Returns whether there was
    /// any.
    fn find(&mut self, effect: Effect, now: Instant) -> bool {
        let shard = self.id;
        match effect {
            // Only leaders carry out effects, with one exception: this node may lead queues that
            // are bound to a partition which it only follows.
            effect if !self.log.leads() && !matches!(effect, Effect::Appended { .. }) => false,
            Effect::Available { queue, ready } => {
                let waited_for = self.work.waiters.waits(queue, ready);
                if waited_for {
                    self.carry_out(effect, now);
                }
                waited_for
            }
            Effect::TransferDue { queue } => {
                let behind = self.core.catalogue.logs.behind(queue).into_iter();
                let mut jobs: BTreeSet<Job> = behind.map(Job::from).collect();
                if (self.shard().queue(queue)).is_some_and(Queue::has_period_to_finish) {
                    jobs.insert(Job::Transfer { shard, queue });
                }
                jobs.iter().for_each(|job| self.hooks.ensure_running(*job));
                !jobs.is_empty()
            }
            Effect::DeadLettersDue { queue } => {
                self.hooks.ensure_running(Job::Dead { shard, queue });
                true
            }
            Effect::OutboxDue { lane } => {
                self.hooks.ensure_running(Job::Outbox { shard, lane });
                true
            }
            Effect::FinishDue(_) | Effect::ParticipationsOpen => {
                self.carry_out(effect, now);
                true
            }
            Effect::Abandoned { queue } => {
                self.hooks.ensure_running(Job::Remove { shard, queue });
                true
            }
            Effect::Appended { log, end } => {
                let lagging = self.core.catalogue.logs.lagging_shards(log, end);
                self.publish_extent(log);
                for bound in &lagging {
                    self.hooks.ensure_running(Job::from(*bound));
                }
                !lagging.is_empty()
            }
            // These are never outstanding: connections are compared with the engine's leases, and
            // configuration is published when it is applied.
            Effect::Deliver { .. }
            | Effect::LeasesLost { .. }
            | Effect::SessionClosed { .. }
            | Effect::Clients(_)
            | Effect::Reconfigured { .. } => false,
        }
    }

    /// The present topology revision; `None` unless all shards have applied it.
    fn settled_revision(&self) -> Option<u64> {
        let view = self.core.catalogue.view.borrow();
        let settled = view.revision() == view.applied_revision();
        settled.then(|| view.revision())
    }

    /// Starts pumps that make queues forget removed sources: for existing queues once per topology
    /// revision, for removed queues until nothing is left to forget.
    fn forget(&mut self) {
        let Some(revision) = self.work.sweep.forgetting else {
            // Not all shards have applied the topology. They may do so without any new entry in
            // this shard, so another round is needed.
            self.work.sweep.found = true;
            return;
        };
        let shard = self.id;
        let departed: Vec<LogId> = self.shard().departed().take(DEPARTED_MAX).collect();
        self.work.sweep.found |= !departed.is_empty();
        let after = self.work.sweep.after;
        let targets = if revision > self.work.sweep.forgotten {
            self.shard().targets(after, LOGS_MAX)
        } else {
            Vec::new()
        };
        for queue in departed.into_iter().chain(targets) {
            self.hooks.ensure_running(Job::Forget { shard, queue });
        }
    }

    /// Removes logs that the catalogue has removed before. A delayed command of an earlier
    /// catalogue leader may have created them again, before this shard was told of the revision
    /// without them. Done once per topology revision.
    fn remove_ghosts(&mut self, now: Instant) {
        let sweep = &self.work.sweep;
        let Some(revision) = sweep.forgetting.filter(|it| *it > sweep.forgotten) else {
            return;
        };
        let view = self.core.view();
        // A later revision may have removed a queue whose outbox this shard will be told to keep.
        if view.topology().is_err() || view.revision() != revision {
            return;
        }
        let owners = self.shard().owners(self.work.sweep.after, LOGS_MAX);
        // Skip logs that are newer than this node's view of the catalogue.
        let known = owners.filter(|(.., configured)| *configured <= view.revision());
        let is_ghost = |(log, address, _): &(LogId, &Address, u64)| {
            !view.lookup(address).is_some_and(|owner| owner.has(*log))
        };
        let ghosts: Vec<LogId> = known.filter(is_ghost).map(|(log, ..)| log).collect();
        let (shard, revision) = (self.id, view.revision());
        for log in ghosts {
            tracing::warn!(%shard, %log, "a log that was removed is removed again");
            self.work.sweep.found = true;
            let remove = Command::Remove {
                log,
                revision,
                outbox: None,
            };
            self.propose(Proposal::silent(shard, remove), now);
        }
    }

    /// Tells connections which deliveries and lost leases they have missed.
    fn align_connections(&mut self, now: Instant) {
        let (mut left, mut ended) = (LEASES_MAX, Vec::new());
        let mut connections: Vec<&Arc<Connection>> = self.work.connections.values().collect();
        connections.sort_unstable_by_key(|connection| connection.session);
        for connection in connections {
            let (session, queue) = (connection.session, self.shard().queue(connection.queue));
            let Some((queue, holds)) =
                queue.and_then(|queue| Some((queue, queue.session_holds(session)?)))
            else {
                ended.push(session);
                continue;
            };
            if holds == connection.holds() {
                continue;
            }
            connection.align(&queue.session_leases(session, self.shard().elapsed()), now);
            left = left.saturating_sub(holds);
            if left == 0 {
                break;
            }
        }
        for session in ended {
            self.session_closed(session);
        }
    }
}
