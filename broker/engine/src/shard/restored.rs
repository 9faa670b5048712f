//! Makes a shard whose state was restored from a backup, or lost, ready for new messages.

use alloc::vec::Vec;

use millrace_types::{LogId, Offset, Wall};

use super::{Changes, Shard, own};
use crate::outcome::{BodyChange, Outcome};
use crate::producers::OrderedProducers;

/// After a restore, offsets and numbers of dead letters continue at the time of the restore in
/// milliseconds, times this factor. No log gets more messages per millisecond in the long run, so a
/// later restore begins with higher numbers, even if it uses the same backup.
pub(crate) const NUMBERS_PER_MS: u64 = 1_000;

impl Shard {
    /// Does what `Command::BeginAnew` does, for a backup that has all shards at one moment. Dead
    /// letters and moved messages keep their numbers, by which their targets recognise those that
    /// have arrived. Returns the bodies that are not needed any more.
    pub fn begin_from_backup(&mut self, at: Wall) -> Vec<BodyChange> {
        let mut changes = Changes::default();
        self.skip_known_numbers(at, &mut changes);
        changes.bodies
    }

    /// Skips all numbers that may have been given before the restore, also to shards that are from
    /// a later moment. Examines every queue and partition, which is acceptable because restores are
    /// rare.
    pub(super) fn begin_anew(&mut self, at: Wall, changes: &mut Changes) {
        self.skip_known_numbers(at, changes);
        let next = at.as_millis().saturating_mul(NUMBERS_PER_MS);
        let queues: Vec<LogId> = self.queues.keys().copied().collect();
        for log in queues {
            self.on_queue(log, changes, |queue, _| {
                queue.begin_anew(next);
                Outcome::Done
            });
        }
    }

    /// Applies `Command::BeginEmpty`.
    pub(super) fn begin_empty(&mut self, at: Wall, changes: &mut Changes) -> Outcome {
        let first = Offset::new(at.as_millis().saturating_mul(NUMBERS_PER_MS));
        if first > self.first_offset {
            self.first_offset = first;
            // Last values in other shards still have the epochs of the lost sessions.
            self.clients.skip_epochs(at);
            self.begin_anew(at, changes);
        }
        Outcome::Done
    }

    /// Skips the numbers that clients may know, and those of messages that are not in a lane yet.
    fn skip_known_numbers(&mut self, at: Wall, changes: &mut Changes) {
        let next = at.as_millis().saturating_mul(NUMBERS_PER_MS);
        // Producers have counted the messages that are lost, and have to go on from there.
        self.producers = OrderedProducers::new();
        self.schedule_producers();
        self.groups.begin_anew(self.stamp.elapsed);
        self.outbox.begin_anew(at);
        self.on_clients(changes, |clients, work| clients.begin_anew(at, work));
        let partitions: Vec<LogId> = self.partitions.keys().copied().collect();
        for log in partitions {
            if let Some(partition) = own(&mut self.partitions, log) {
                partition.begin_anew(Offset::new(next));
            }
        }
    }
}
