//! Counts what the commands of a leader do to each queue and partition, for samples. Runs once for
//! each command, not for each message.

use millrace_engine::Way;
use millrace_engine::command::{Command, Settle, Settlement};
use millrace_engine::mirror::MirrorChange;
use millrace_engine::outcome::Outcome;
use millrace_types::{ErrorCode, LogId, Refusal};
use tokio::sync::oneshot;

use super::DataShard;
use crate::activity::counts::Counted;
use crate::activity::tallies::ShardTallies;
use crate::catalogue::placement::load::work_of_command;
use crate::node::figures::LeaseEnd;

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
            self.node.add_work(self.id, work);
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
            self.node.figures.settled(end, 1);
        }
        counts[Counted::Accepted] += accepted;
        self.node.figures.settled(LeaseEnd::Accepted, accepted);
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
