//! The outboxes of deleted queues. Each ends with its last letter, or when a person discards it.

use millrace_types::{LogId, Offset};

use super::{Changes, Shard};
use crate::balance::Fate;
use crate::limits::DELETED_QUEUES_MAX;
use crate::outcome::{BodyChange, Effect, Outcome};
use crate::queue::{DeletedQueue, OutboxTarget, Queue, merge};

impl Shard {
    /// The outbox of a deleted queue; `None` once it is empty.
    #[must_use]
    pub fn deleted_queue(&self, log: LogId) -> Option<&DeletedQueue> {
        self.deleted.get(&log)
    }

    /// The deleted queues that still have dead letters, in order of log id, starting after one.
    pub fn deleted_queues(
        &self,
        after: Option<LogId>,
    ) -> impl Iterator<Item = (LogId, &DeletedQueue)> {
        self.deleted.after(after).map(|(log, it)| (*log, it))
    }

    /// Number of the messages of a queue that a `Command::Remove` with this target would keep.
    #[must_use]
    pub fn letters_to_keep(&self, queue: &Queue, target: Option<&OutboxTarget>) -> u64 {
        let target = target.filter(|it| self.has_room_for(it));
        target.map_or(0, |_| queue.letters_to_keep())
    }

    fn has_room_for(&self, target: &OutboxTarget) -> bool {
        !target.was_missing || self.deleted.len() < DELETED_QUEUES_MAX
    }

    /// Keeps the dead letters of a queue that is removed, and discards its other bodies.
    pub(super) fn keep_outbox(&mut self, queue: &Queue, to: &OutboxTarget, changes: &mut Changes) {
        if !self.has_room_for(to) {
            return;
        }
        let Some(deleted) = queue.to_deleted(to, self.stamp.wall) else {
            return;
        };
        let (log, mut from) = (queue.log(), Offset::default());
        for kept in merge(&deleted.bodies()).chain(core::iter::once(queue.end()..queue.end())) {
            if from < kept.start {
                let offsets = from..kept.start;
                changes.bodies.push(BodyChange::Discard { log, offsets });
            }
            from = kept.end;
        }
        self.deleted.insert(log, deleted);
        changes.effects.push(Effect::DeadLettersDue { queue: log });
    }

    /// Removes the dead letters below `number` from a queue, which may have been deleted. Those in
    /// `dropped` had no target.
    pub(super) fn confirm_dead(
        &mut self,
        log: LogId,
        number: u64,
        dropped: &[u64],
        changes: &mut Changes,
    ) -> Outcome {
        let Some(deleted) = self.deleted.get(&log) else {
            return self.on_queue(log, changes, |queue, _| queue.confirm_dead(number, dropped));
        };
        let (first, address) = (deleted.first(), deleted.address().clone());
        let gone = first..first + self.free_deleted(log, number, changes);
        let lost = (gone.clone()).filter(|it| dropped.binary_search(it).is_ok());
        let lost = lost.count() as u64;
        changes.leave(&address, Fate::DeadLetterUnroutable, lost);
        changes.leave(&address, Fate::DeadLettered, gone.end - first - lost);
        Outcome::Numbered(gone.end)
    }

    /// Applies `OutboxChange::RedirectDeleted`.
    pub(super) fn redirect_deleted(
        &mut self,
        log: LogId,
        arrived: core::ops::Range<u64>,
        to: LogId,
        changes: &mut Changes,
    ) -> Outcome {
        if self.deleted.get(&log).map(DeletedQueue::first) == Some(arrived.start) {
            self.confirm_dead(log, arrived.end, &[], changes);
            if let Some(rest) = self.deleted.get_mut(&log) {
                rest.redirect(to);
            }
        }
        Outcome::Done
    }

    /// Applies `OutboxChange::DiscardDeleted`.
    pub(super) fn discard_deleted(&mut self, log: LogId, changes: &mut Changes) -> Outcome {
        let Some(deleted) = self.deleted.remove(&log) else {
            return Outcome::Numbered(0);
        };
        changes.bodies.push(BodyChange::DiscardAll { log });
        changes.leave(deleted.address(), Fate::Discarded, deleted.messages());
        // The pump finds nothing, and so forgets why it was blocked.
        changes.effects.push(Effect::DeadLettersDue { queue: log });
        Outcome::Numbered(deleted.messages())
    }

    /// Removes the letters below a number, and returns how many these were.
    fn free_deleted(&mut self, log: LogId, number: u64, changes: &mut Changes) -> u64 {
        let Some(deleted) = self.deleted.get_mut(&log) else {
            return 0;
        };
        let mut gone = deleted.confirm(number, self.stamp.wall);
        if deleted.messages() == 0 {
            self.deleted.remove(&log);
            changes.bodies.push(BodyChange::DiscardAll { log });
        } else {
            gone.sort_unstable();
            let discard = |offsets| BodyChange::Discard { log, offsets };
            changes.bodies.extend(merge(&gone).map(discard));
        }
        gone.len() as u64
    }
}
