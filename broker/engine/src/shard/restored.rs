//! Makes a shard whose state was restored from a backup, or lost, ready for new messages.

use alloc::sync::Arc;
use alloc::vec::Vec;

use millrace_types::{BALANCE_LEVEL, Offset, Wall};

use super::{Changes, Shard};
use crate::client_sessions::{AWAITED_LEVEL, Farewell};
use crate::outcome::{BodyChange, Outcome};
use crate::partition::Partition;
use crate::producers::OrderedProducers;
use crate::queue::Queue;
use crate::restored::Expired;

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
    pub(super) fn begin_anew(&mut self, at: Wall, changes: &mut Changes) -> Outcome {
        self.skip_known_numbers(at, changes);
        self.on_all_queues(changes, |queue| queue.begin_anew(offset_at(at).get()));
        for (_, deleted) in self.deleted.iter_mut() {
            deleted.begin_anew(offset_at(at).get());
        }
        Outcome::Done
    }

    /// Applies `Command::Renumber`.
    pub(super) fn renumber(
        &mut self,
        at: Wall,
        expired: Expired,
        changes: &mut Changes,
    ) -> Outcome {
        if offset_at(at) <= self.first_offset {
            return Outcome::Done;
        }
        self.skip_and_keep(at, expired, changes);
        self.begin_anew(at, changes)
    }

    /// Adds to `begin_from_backup` what `Command::Renumber` adds to `Command::BeginAnew`. The shard
    /// must be on hold, so that no body is discarded.
    pub fn renumber_backup(&mut self, at: Wall, expired: Expired) {
        self.skip_and_keep(at, expired, &mut Changes::default());
    }

    /// Number of expired messages that a restore has kept. Examines every queue and partition.
    #[must_use]
    pub fn kept_expired(&self) -> u64 {
        let of_queues = self.queues().map(Queue::kept_expired);
        of_queues
            .chain(self.partitions().map(Partition::kept_expired))
            .sum()
    }

    /// Applies `Command::ExpireRestored`.
    pub(super) fn expire_restored(&mut self, changes: &mut Changes) -> Outcome {
        let kept = self.kept_expired();
        self.keep_expired(None, changes);
        Outcome::Numbered(kept)
    }

    fn skip_and_keep(&mut self, at: Wall, expired: Expired, changes: &mut Changes) {
        let first = self.first_offset.max(offset_at(at));
        self.first_offset = first;
        // Last values in other shards may have the epochs of lost sessions.
        self.clients.skip_epochs(at);
        if expired == Expired::Keep {
            self.keep_expired(Some(at), changes);
        }
        self.on_all_queues(changes, |queue| queue.skip_offsets(first));
    }

    fn keep_expired(&mut self, by: Option<Wall>, changes: &mut Changes) {
        self.on_all_queues(changes, |queue| queue.keep_expired(by));
        self.on_all_partitions(|partition| partition.keep_expired(by));
    }

    /// Skips the numbers that clients may know, and those of messages that are not in a lane yet.
    fn skip_known_numbers(&mut self, at: Wall, changes: &mut Changes) {
        // Producers have counted the messages that are lost, and have to go on from there.
        self.producers = OrderedProducers::new();
        self.schedule_producers();
        self.groups.begin_anew(self.stamp.elapsed);
        self.transactions.begin_anew(at, changes);
        self.outbox.begin_anew(at);
        // Only its balance tells a shard that the cluster has reached `AWAITED_LEVEL`.
        const { assert!(BALANCE_LEVEL >= AWAITED_LEVEL) };
        let farewell = match self.balances.is_open() {
            true => Farewell::Restart,
            false => Farewell::Drain,
        };
        self.on_clients(changes, |it, work| it.begin_anew(at, farewell, work));
        self.on_all_partitions(|partition| partition.begin_anew(offset_at(at)));
    }

    fn on_all_partitions(&mut self, operation: impl Fn(&mut Partition)) {
        for (_, partition) in self.partitions.iter_mut() {
            operation(Arc::make_mut(partition));
        }
    }
}

const fn offset_at(at: Wall) -> Offset {
    Offset::new(at.as_millis().saturating_mul(NUMBERS_PER_MS))
}
