//! Counts what the commands of a leader do to each queue and partition, for samples. Runs once for
//! each command, not for each message.

use millrace_engine::balance::Fate;
use millrace_engine::command::{Command, Settle, Settlement};
use millrace_engine::mirror::MirrorChange;
use millrace_engine::outcome::Outcome;
use millrace_engine::spec::DeadLetters;
use millrace_engine::{Queue, Way};
use millrace_proto::v1::verdict::Kind;
use millrace_types::{ErrorCode, LogId, Refusal};
use tokio::sync::oneshot;

use super::DataShard;
use crate::model::activity::counts::{Counted, LEFTOVERS_MAX};
use crate::model::activity::tallies::ShardTallies;
use crate::shards::core::figures::LeaseEnd;
use crate::shards::hooks::Job;
use crate::shards::placement::load::work_of_command;

impl DataShard {
    /// Sends the events since the last call, if this replica leads. Unsent events stay.
    pub(crate) fn send_tallies(&mut self, to: oneshot::Sender<ShardTallies>) {
        if self.log.leads()
            && let Err(unsent) = to.send(self.work.tallies.take(&self.state.shard))
        {
            self.work.tallies = unsent;
        }
    }

    /// Adds a command to the load of the shard, if this replica leads.
    pub(super) fn count_work(&self, command: &Command, body_bytes: usize) {
        if self.log.leads() {
            let work = work_of_command(command, body_bytes);
            self.core.add_work(self.id, work);
        }
    }

    /// Counts a command that was just applied.
    pub(super) fn count(&mut self, command: &Command, outcome: &Outcome) {
        if let Some(step) = command.commit_step() {
            return self.note_commit(step, outcome);
        }
        let tallies = &mut self.work.tallies;
        match (command, outcome) {
            (Command::Publish { log, batch, .. }, _) => {
                count_publish(tallies, *log, batch.count, outcome);
            }
            (Command::PublishMany { parts }, Outcome::Several(outcomes)) => {
                for (part, outcome) in parts.iter().zip(outcomes) {
                    count_publish(tallies, part.log, part.batch.count, outcome);
                }
            }
            (
                Command::Transfer {
                    queue, partition, ..
                },
                Outcome::Appended(offsets),
            ) => {
                let (tally, copies) = (tallies.of(*queue), offsets.start.until(offsets.end));
                tally.counts[Counted::Copied] += copies;
                *tally.copies.entry(*partition).or_default() += copies;
            }
            (Command::AcceptDead { queue, source, .. }, Outcome::Appended(offsets)) => {
                let event = match Way::of_source(*source) == Way::Copy {
                    true => Counted::Published,
                    false => Counted::Arrived,
                };
                tallies.add(*queue, event, offsets.start.until(offsets.end));
            }
            (Command::AcceptDead { queue, source, .. }, Outcome::Refused(refusal))
                if refusal.code == ErrorCode::QueueFull && Way::of_source(*source) == Way::Copy =>
            {
                tallies.add(*queue, Counted::Deferred, 1);
            }
            (Command::Mirror { .. }, Outcome::Done) => {
                if let Some(MirrorChange::Append(it)) = command.mirror_change() {
                    let copies = it.runs.iter().map(|run| u64::from(run.batch.count));
                    tallies.add(it.log, Counted::Arrived, copies.sum());
                }
            }
            (Command::Acquire { queue, .. }, Outcome::Acquired(deliveries)) => {
                tallies.delivered(*queue, deliveries);
            }
            (Command::Settle { queue, settlements }, Outcome::Settled(results)) => {
                self.count_settled(*queue, settlements, results);
            }
            (
                Command::ConfigureQueue { log, .. }
                | Command::Freeze { log, .. }
                | Command::Remove { log, .. }
                | Command::Purge { queue: log, .. }
                | Command::Manage { queue: log, .. }
                | Command::NoteUse { queue: log, .. },
                _,
            ) => tallies.touch(*log),
            _ => {}
        }
    }

    /// Counts the dead letters below a number by their cause, before a command removes them.
    #[cold]
    pub(super) fn count_dead(&mut self, log: LogId, below: u64) {
        let Some(queue) = self.state.shard.queue(log) else {
            return;
        };
        let first = queue.first_dead_letter();
        let count = usize::try_from(below.saturating_sub(first)).unwrap_or(0);
        for letter in queue.dead_letters(first, count) {
            let cause = Counted::of_death(letter.cause);
            self.work.tallies.add(log, cause, 1);
        }
    }

    /// Counts what is lost with a queue, before a command removes it.
    #[cold]
    pub(super) fn count_removal(&self, command: &Command) {
        if let Command::Remove {
            log,
            revision,
            outbox,
        } = command
            && let Some(queue) = self.shard().queue(*log)
            && queue.revision() <= *revision
            && self.log.leads()
        {
            let kept = self.shard().letters_to_keep(queue, outbox.as_deref());
            let dying = queue.stats().dying;
            self.count_deleted_letters(queue, dying.saturating_sub(kept));
            self.count_expired_queue(queue, kept.saturating_sub(dying));
        }
    }

    fn count_deleted_letters(&self, queue: &Queue, letters: u64) {
        let (shard, log, address) = (&self.state.shard, queue.log(), queue.address());
        if letters == 0 {
            return;
        }
        // A queue's own dead-letter queue is deleted on purpose, and may have gone first.
        let is_deleted_too = |target: LogId| match shard.queue(target) {
            Some(target) => address.dead_letter().as_ref() == Some(target.address()),
            None => target != DeadLetters::ROUTED && matches!(self.core.home(target), Ok(None)),
        };
        if queue.dead_letter_target().is_some_and(is_deleted_too) {
            return;
        }
        let job = Job::Dead {
            shard: self.id,
            queue: log,
        };
        let cause = self.hooks.blocked(job).map_or_else(
            || "they had no valid target, or their shard could not move them in time".to_owned(),
            |problem| problem.message,
        );
        tracing::warn!(%address, letters, %cause, "dead letters are deleted with their queue");
        self.core.figures.deleted_dead_letters.add(letters);
        self.count_deletion_loss(queue, Fate::DeadLetterDeleted, letters);
    }

    /// Counts the messages of a queue that was unused for too long, apart from those that are kept.
    /// A queue that ends with its consumer or connection has no other reader.
    fn count_expired_queue(&self, queue: &Queue, kept: u64) {
        let (rules, stats) = (&queue.spec().rules, queue.stats());
        let unread = stats.ready + stats.delayed + stats.in_flight + queue.blocked();
        let unread = unread.saturating_sub(kept);
        let is_attached = rules.auto_delete || rules.owner.is_some();
        if unread > LEFTOVERS_MAX && !is_attached && queue.is_abandoned() {
            self.count_deletion_loss(queue, Fate::QueueExpired, unread);
        }
    }

    fn count_deletion_loss(&self, queue: &Queue, cause: Fate, messages: u64) {
        if queue.spec().rules.alerts.disabled & (1 << Kind::Dropping as u32) == 0 {
            let losses = &self.core.figures.deletion_losses;
            losses.add((queue.address().clone(), cause), messages);
        }
    }

    pub(super) fn count_settled(
        &mut self,
        queue: LogId,
        settlements: &[Settlement],
        results: &[Result<(), Refusal>],
    ) {
        let (mut accepted, counts) = (0, &mut self.work.tallies.of(queue).counts);
        for (one, _) in settlements.iter().zip(results).filter(|(_, r)| r.is_ok()) {
            let (event, end) = match one.settle {
                Settle::Accept => {
                    accepted += 1;
                    continue;
                }
                Settle::Extend => continue,
                Settle::Retry { .. } => (Counted::Retried, LeaseEnd::Retried),
                Settle::Reject { .. } => (Counted::Rejected, LeaseEnd::Rejected),
                Settle::Release { .. } => (Counted::Released, LeaseEnd::Released),
            };
            counts[event] += 1;
            self.core.figures.settled(end, 1);
        }
        counts[Counted::Accepted] += accepted;
        self.core.figures.settled(LeaseEnd::Accepted, accepted);
    }
}

fn count_publish(tallies: &mut ShardTallies, log: LogId, messages: u32, outcome: &Outcome) {
    let event = match outcome {
        Outcome::Appended(_) => Counted::Published,
        Outcome::Refused(refusal) if refusal.code == ErrorCode::QueueFull => Counted::Refused,
        _ => return,
    };
    tallies.add(log, event, messages.into());
}
