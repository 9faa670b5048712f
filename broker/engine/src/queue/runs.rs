//! Sets of offsets, kept as runs of neighbours: a million messages that were published together and
//! are treated alike take one entry.

use millrace_types::Offset;
use serde::{Deserialize, Serialize};

use crate::chunks::Chunks;
use crate::codec::DecodeError;
use crate::counter::Counter as _;

/// One set of offsets for each lane. Lanes are priorities or order keys.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(bound(deserialize = "L: Copy + Ord + Deserialize<'de>"))]
pub(crate) struct Runs<L> {
    /// The length of each run, by lane and first offset.
    by_first: Chunks<(L, Offset), u64>,
    /// Number of offsets in all lanes. Computed, not stored.
    #[serde(skip)]
    len: u64,
}

impl<L> Default for Runs<L> {
    fn default() -> Self {
        Self {
            by_first: Chunks::new(),
            len: 0,
        }
    }
}

impl<L: Copy + Ord> Runs<L> {
    /// Number of offsets in all lanes.
    pub(crate) const fn len(&self) -> u64 {
        self.len
    }

    /// Number of runs, to which the memory of the set is proportional.
    pub(crate) fn runs(&self) -> usize {
        self.by_first.len()
    }

    /// Adds `count` neighbours, none of which is in the lane.
    pub(crate) fn add(&mut self, lane: L, first: Offset, count: u64) {
        if count == 0 {
            return;
        }
        self.len = self.len.saturating_add(count);
        let after = self.by_first.remove(&(lane, first.plus(count)));
        let count = count.saturating_add(after.unwrap_or(0));
        let before = self.by_first.last_upto(&(lane, first));
        let before = before.map(|(key, length)| (*key, *length));
        match before {
            Some(((at, start), length)) if at == lane && start.plus(length) == first => {
                let joined = length.saturating_add(count);
                self.by_first.insert((lane, start), joined);
            }
            _ => {
                self.by_first.insert((lane, first), count);
            }
        }
    }

    /// Removes an offset and returns whether it was in the lane.
    pub(crate) fn take(&mut self, lane: L, offset: Offset) -> bool {
        let Some((first, count)) = self.run_of(lane, offset) else {
            return false;
        };
        let before = first.until(offset);
        let after = count.minus(before).minus(1);
        if before == 0 {
            self.by_first.remove(&(lane, first));
        } else {
            self.by_first.insert((lane, first), before);
        }
        if after > 0 {
            self.by_first.insert((lane, offset.plus(1)), after);
        }
        self.len = self.len.minus(1);
        true
    }

    /// Removes the run that starts with an offset, and returns its length.
    pub(crate) fn take_run(&mut self, lane: L, first: Offset) -> u64 {
        let count = self.by_first.remove(&(lane, first)).unwrap_or(0);
        self.len = self.len.minus(count);
        count
    }

    pub(crate) fn contains(&self, lane: L, offset: Offset) -> bool {
        self.run_of(lane, offset).is_some()
    }

    /// The lowest offset in the lowest lane.
    pub(crate) fn first(&self) -> Option<(L, Offset)> {
        self.by_first.first_key()
    }

    /// The lowest offset in a lane.
    pub(crate) fn first_in(&self, lane: L) -> Option<Offset> {
        let ((at, first), _) = self.by_first.from((lane, Offset::default())).next()?;
        (*at == lane).then_some(*first)
    }

    /// The first offset at or after one, in its lane or a later lane.
    pub(crate) fn first_from(&self, from: (L, Offset)) -> Option<(L, Offset)> {
        match self.contains(from.0, from.1) {
            true => Some(from),
            false => self.by_first.from(from).next().map(|it| *it.0),
        }
    }

    /// All offsets, in order of their lanes.
    pub(crate) fn offsets(&self) -> impl Iterator<Item = Offset> {
        let runs = self.by_first.iter();
        runs.flat_map(|((_, first), count)| (0..*count).map(|n| first.plus(n)))
    }

    /// The first offset of each run, in order of their lanes.
    pub(crate) fn firsts(&self) -> impl Iterator<Item = (L, Offset)> {
        self.by_first.keys().copied()
    }

    /// The run that contains an offset.
    pub(crate) fn run_of(&self, lane: L, offset: Offset) -> Option<(Offset, u64)> {
        let ((at, first), count) = self.by_first.last_upto(&(lane, offset))?;
        (*at == lane && offset < first.plus(*count)).then_some((*first, *count))
    }

    /// Checks runs read from disk, which must lie below `end`, and counts their offsets.
    pub(crate) fn restore(&mut self, end: Offset) -> Result<(), DecodeError> {
        self.len = 0;
        let mut last = None;
        for ((lane, first), count) in self.by_first.iter() {
            let overlaps = last.is_some_and(|(at, reached)| at == *lane && reached > *first);
            if *count == 0 || overlaps || first.until(end) < *count {
                return Err(DecodeError::Inconsistent("runs of messages overlap"));
            }
            last = Some((*lane, first.plus(*count)));
            self.len = self.len.saturating_add(*count);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn runs_do_what_a_set_does(
            steps in prop::collection::vec((any::<bool>(), 0..3_u8, 0..30_u64, 1..6_u64), 1..60),
        ) {
            let (mut runs, mut set) = (Runs::default(), BTreeSet::new());
            for (adds, lane, first, count) in steps {
                let offsets = (first..first + count).map(|at| (lane, Offset::new(at)));
                for (lane, offset) in offsets {
                    if adds && set.insert((lane, offset)) {
                        runs.add(lane, offset, 1);
                    } else if !adds {
                        prop_assert_eq!(runs.take(lane, offset), set.remove(&(lane, offset)));
                    }
                }
                prop_assert_eq!(runs.len(), set.len() as u64);
                prop_assert_eq!(runs.first(), set.first().copied());
                let all: BTreeSet<_> = set.iter().map(|(_, offset)| *offset).collect();
                prop_assert_eq!(runs.offsets().collect::<BTreeSet<_>>(), all);
                for at in 0..40 {
                    let offset = Offset::new(at);
                    prop_assert_eq!(runs.contains(lane, offset), set.contains(&(lane, offset)));
                }
                // Neighbours are always in one run.
                let starts = set.iter().filter(|(lane, at)| {
                    at.get() == 0 || !set.contains(&(*lane, Offset::new(at.get() - 1)))
                });
                prop_assert_eq!(runs.runs(), starts.count());
                let bytes = postcard::to_vec(&runs).unwrap();
                let mut read: Runs<u8> = postcard::from_bytes(&bytes).unwrap();
                prop_assert_eq!(read.restore(Offset::new(40)), Ok(()));
                prop_assert_eq!(&read, &runs);
            }
        }
    }

    #[test]
    fn overlapping_runs_are_refused() {
        let mut runs = Runs::default();
        runs.by_first.insert(((), Offset::new(0)), 3);
        runs.by_first.insert(((), Offset::new(2)), 3);
        assert!(runs.restore(Offset::new(9)).is_err(), "they overlap");
        runs.by_first.remove(&((), Offset::new(0)));
        assert!(runs.restore(Offset::new(5)).is_ok());
        assert!(runs.restore(Offset::new(4)).is_err(), "beyond the end");
    }
}
