//! The bodies that a shard holds outside of queues and partitions: last values, the messages in the
//! inboxes of clients, wills and the outbox. They share one log, and each has a count of
//! references. A body is stored once however many refer to it, and is discarded with its last
//! reference.

use core::ops::Range;

use millrace_types::{LogId, Offset};
use serde::{Deserialize, Serialize};

use crate::chunks::Chunks;
use crate::codec::DecodeError;
use crate::outcome::BodyChange;
use crate::shard::Changes;

/// The log of the held bodies in the store of each shard. No queue or partition has this id.
pub const HELD_LOG: LogId = LogId::new(0);

/// The sizes and references of the bodies in `HELD_LOG`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct HeldBodies {
    /// The offset of the next body.
    end: Offset,
    bodies: Chunks<Offset, Body>,
    /// Size of all bodies. Computed, not stored.
    #[serde(skip)]
    bytes: u64,
    /// The first body of the entry that is being applied; `None` between entries.
    #[serde(skip)]
    fresh: Option<Offset>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Body {
    references: u32,
    bytes: u32,
}

impl HeldBodies {
    /// Number of bodies.
    #[must_use]
    pub fn len(&self) -> usize {
        self.bodies.len()
    }

    /// True if the shard holds no body.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.bodies.is_empty()
    }

    /// Size of all bodies, each counted once.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The offset of the next body.
    #[must_use]
    pub const fn end(&self) -> Offset {
        self.end
    }

    /// Size of a body; `None` if it is not held.
    #[must_use]
    pub fn size(&self, offset: Offset) -> Option<u32> {
        self.bodies.get(&offset).map(|body| body.bytes)
    }

    /// The offset of each body and its number of references, in the order of the offsets.
    pub fn references(&self) -> impl Iterator<Item = (Offset, u32)> {
        let bodies = self.bodies.iter();
        bodies.map(|(offset, body)| (*offset, body.references))
    }

    /// Stores all records of the entry, which have these sizes, and returns the offset of the
    /// first. An entry does this at most once, and calls `drop_unheld` before it ends. Until then
    /// the new bodies stay, even without references.
    pub(crate) fn append(
        &mut self,
        sizes: impl IntoIterator<Item = u32>,
        changes: &mut Changes,
    ) -> Offset {
        debug_assert!(self.fresh.is_none(), "an entry appends bodies twice");
        let first = self.end;
        for bytes in sizes {
            let references = 0;
            self.bodies.insert(self.end, Body { references, bytes });
            self.bytes += u64::from(bytes);
            self.end = self.end.plus(1);
        }
        if first < self.end {
            self.fresh = Some(first);
            let (log, offsets) = (HELD_LOG, first..self.end);
            changes.bodies.push(BodyChange::Store { log, offsets });
        }
        first
    }

    /// Adds a reference to a body.
    pub(crate) fn hold(&mut self, offset: Offset) {
        let body = self.bodies.get_mut(&offset);
        debug_assert!(body.is_some(), "body {offset} is gone");
        if let Some(body) = body {
            body.references = body.references.saturating_add(1);
        }
    }

    /// Removes a reference to a body, and discards the body if that was its last one.
    pub(crate) fn release(&mut self, offset: Offset, changes: &mut Changes) {
        let Some(body) = self.bodies.get_mut(&offset) else {
            return;
        };
        body.references = body.references.saturating_sub(1);
        if body.references == 0 && self.fresh.is_none_or(|fresh| offset < fresh) {
            self.discard(offset, changes);
        }
    }

    /// Discards the bodies that the entry has appended at these offsets and that have no reference.
    pub(crate) fn drop_unheld(&mut self, offsets: Range<Offset>, changes: &mut Changes) {
        self.fresh = None;
        for offset in (offsets.start.get()..offsets.end.get()).map(Offset::new) {
            let body = self.bodies.get(&offset);
            if body.is_some_and(|body| body.references == 0) {
                self.discard(offset, changes);
            }
        }
    }

    /// True unless an entry is between `append` and `drop_unheld`.
    pub(crate) const fn is_settled(&self) -> bool {
        self.fresh.is_none()
    }

    /// Checks a decoded value, and computes the fields that are not stored.
    pub(crate) fn thaw(mut self) -> Result<Self, DecodeError> {
        if self.bodies.last_key().is_some_and(|last| last >= self.end) {
            return Err(DecodeError::Inconsistent("a held body is behind the end"));
        }
        let sizes = self.bodies.values().map(|body| u64::from(body.bytes));
        self.bytes = sizes.sum();
        Ok(self)
    }

    fn discard(&mut self, offset: Offset, changes: &mut Changes) {
        let Some(body) = self.bodies.remove(&offset) else {
            return;
        };
        self.bytes -= u64::from(body.bytes);
        match changes.bodies.last_mut() {
            Some(BodyChange::Discard { log, offsets })
                if *log == HELD_LOG && offsets.end == offset =>
            {
                offsets.end = offset.plus(1);
            }
            _ => changes.bodies.push(BodyChange::Discard {
                log: HELD_LOG,
                offsets: offset..offset.plus(1),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(start: u64, end: u64) -> Range<Offset> {
        Offset::new(start)..Offset::new(end)
    }

    fn discard(start: u64, end: u64) -> BodyChange {
        let (log, offsets) = (HELD_LOG, range(start, end));
        BodyChange::Discard { log, offsets }
    }

    #[test]
    fn a_body_goes_with_its_last_reference() {
        let (mut held, mut changes) = (HeldBodies::default(), Changes::default());
        let first = held.append([10, 20, 30], &mut changes);
        held.hold(first);
        held.hold(first);
        held.drop_unheld(range(0, 3), &mut changes);
        let (log, offsets) = (HELD_LOG, range(0, 3));
        let stored = BodyChange::Store { log, offsets };
        assert_eq!(changes.bodies, [stored, discard(1, 3)]);

        changes.bodies.clear();
        held.release(first, &mut changes);
        assert_eq!((held.bytes(), changes.bodies.len()), (10, 0));
        held.release(first, &mut changes);
        assert_eq!(changes.bodies, [discard(0, 1)]);
        assert_eq!((held.len(), held.bytes()), (0, 0));
        assert_eq!(held.append([1], &mut changes), Offset::new(3));
    }

    #[test]
    fn a_new_body_can_be_held_again_within_its_entry() {
        let (mut held, mut changes) = (HeldBodies::default(), Changes::default());
        let body = held.append([10], &mut changes);
        held.hold(body);
        held.release(body, &mut changes);
        held.hold(body);
        held.drop_unheld(range(0, 1), &mut changes);
        assert!(held.references().eq([(body, 1)]));
        assert_eq!(changes.bodies.len(), 1, "nothing is discarded");
    }
}
