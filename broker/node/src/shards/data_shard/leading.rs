//! Begins and ends the leadership of a data shard. Only a leader has connections, waiting calls and
//! pumps. It creates them from the state, and ends them when it loses the leadership.

use std::time::Instant;

use millrace_engine::Ahead;
use millrace_engine::command::Command;
use millrace_engine::outbox::OutboxChange;
use millrace_engine::outcome::Outcome;
use millrace_types::Refusal;

use super::DataShard;
use super::waking::Waking;
use crate::model::activity::tallies::ShardTallies;
use crate::shards::consumer::connection::Notice;
use crate::shards::worker::input::{Caller, Proposal};

impl DataShard {
    /// Starts everything that only a leader has.
    pub(super) fn begin_leading(&mut self, now: Instant) {
        let time = self.core.time_of_day();
        self.work.tallies = ShardTallies::new(time.wall(), self.shard());
        let ahead_seconds = self.clock.ahead_ms(time) / 1000;
        if ahead_seconds > 0 {
            tracing::warn!(shard = %self.id, ahead_seconds,
                "the shard's time is ahead of the clock, as an earlier leader's was; the stored \
                 times of topics go half as fast until the clock has caught up");
        }
        self.log_kept_expired();
        self.work.tick = false;
        (self.work.upgrading, self.work.opening_balance) = (false, false);
        self.work.skips = self.skips_at_election(now);
        self.work.has_logged_overdue = false;
        self.work.trims = 0;
        self.work.trimmed = None;
        self.work.sweep.begin(now);
        self.work.noted = self.clock.elapsed(now);
        self.work.led_since = self.work.noted;
        self.work.backlogs = self.backlogs_at_election();
        self.work.unheard.clear();
        // Shard time resumes at the last entry, which can be long before this bound.
        self.work.unheard_upto = None;
        self.work.waking = Waking::default();
        self.work.ahead = Ahead::default();
        self.hooks.lead(self.id);
        // This is the first command of a leader: it detaches all sessions, whose connections are
        // gone.
        self.propose(Proposal::silent(self.id, Command::Lead), now);
        self.begin_coordinating(now);
    }

    /// Ends connections, waiting calls and pumps.
    pub(super) fn stop_leading(&mut self, refusal: &Refusal) {
        for connection in std::mem::take(&mut self.work.connections).into_values() {
            connection.tell(Notice::Closed(refusal.clone()));
        }
        for waiter in self.work.waiters.take_all() {
            Caller::Receiver(waiter).refuse(refusal.clone());
        }
        self.stop_coordinating(refusal);
        self.work.unrecorded.clear();
        self.work.backlogs.clear();
        self.work.tallies = ShardTallies::default();
        self.forget_dedup_ids();
        self.hooks.follow(self.id);
        self.core.peers.snapshots.follow(self.id);
    }

    /// Checks the fence again for a command that has stored messages: the process may have been
    /// frozen since it admitted them.
    pub(super) fn check_may_confirm(&self, command: &Command, now: Instant) -> Result<(), Refusal> {
        match command {
            Command::Publish { .. }
            | Command::PublishMany { .. }
            | Command::AcceptDead { .. }
            | Command::Transaction { .. }
            | Command::LastValues { .. }
            | Command::Clients { .. } => self.core.check_fence(self.id, now),
            Command::Outbox {
                outbox_change: Some(change),
            } if matches!(**change, OutboxChange::Delay(_) | OutboxChange::Commit(_)) => {
                self.core.check_fence(self.id, now)
            }
            _ => Ok(()),
        }
    }

    /// Answers the caller of a command that this replica proposed as leader and applies after it
    /// lost the leadership.
    pub(super) fn answer_late(&self, caller: Caller, outcome: Outcome) {
        let answer = match outcome {
            Outcome::Refused(refusal) => Err(refusal),
            outcome => Ok(outcome),
        };
        match (caller, answer) {
            (Caller::Reply(reply), answer) => reply.answer(answer),
            (Caller::Publisher(publishing), answer) => {
                publishing.decided(answer, self.log.voters());
            }
            (Caller::Publishers(all), Ok(Outcome::Several(outcomes))) => {
                for (one, outcome) in all.into_iter().zip(outcomes) {
                    self.answer_late(Caller::Publisher(one), outcome);
                }
            }
            // The session exists, but only the new leader can serve it.
            (Caller::Connection(_, reply), Ok(_)) => {
                reply.answer(Err(self.log.not_leader().unknown()));
            }
            (Caller::Receiver(waiter), Ok(Outcome::Acquired(deliveries)))
                if !deliveries.is_empty() =>
            {
                // If the caller is gone, the messages return to the queue when their leases end.
                waiter.reply.send(Ok(deliveries)).ok();
            }
            (caller, Err(refusal)) => caller.refuse(refusal),
            (caller, Ok(_)) => caller.refuse(self.log.not_leader()),
        }
    }
}
