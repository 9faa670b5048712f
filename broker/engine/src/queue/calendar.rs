//! Messages by the time of day at which they become ready or expire. A message costs 32 bytes.
//! Neighbours with the same time and priority share an entry.

use alloc::vec::Vec;
use core::ops::Range;

use millrace_types::{Offset, Wall};
use serde::{Deserialize, Serialize};

use crate::chunks::{ChunkSet, Chunks};
use crate::codec::DecodeError;
use crate::counter::Counter as _;

/// The times of messages, by offset and by time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Calendar {
    by_first: Chunks<Offset, Packed>,
    /// Computed, not stored.
    #[serde(skip)]
    by_time: ChunkSet<(Wall, Offset)>,
    /// Number of messages. Computed, not stored.
    #[serde(skip)]
    len: u64,
}

/// Neighbouring messages with the same time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Appointment {
    pub(crate) at: Wall,
    pub(crate) priority: u8,
    pub(crate) count: u64,
}

/// An `Appointment` in 8 bytes: 44 bits for the time, 4 for the priority, 16 for the count. A
/// priority that needs a fifth bit stands for a single message, and has 0 in place of the count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Appointment", into = "Appointment")]
struct Packed(u64);

/// Stands for an appointment that no calendar has, so that `restore` refuses it.
const INVALID: Packed = Packed(0);

const COUNT_BITS: u32 = 16;
const PRIORITY_BITS: u32 = 4;
const COUNT_MAX: u64 = (1 << COUNT_BITS) - 1;
const PRIORITY_MASK: u64 = (1 << PRIORITY_BITS) - 1;
/// The last time that a calendar knows, in the year 2527. Later times count as this one.
const AT_MAX: u64 = (1 << (u64::BITS - COUNT_BITS - PRIORITY_BITS)) - 1;
/// Number of entries after which `restore` frees the part of its list that it has indexed: 1 MiB.
const SHRINK_EVERY: usize = 1 << 16;

impl From<Appointment> for Packed {
    fn from(from: Appointment) -> Self {
        let at = from.at.as_millis().min(AT_MAX) << (COUNT_BITS + PRIORITY_BITS);
        let priority = u64::from(from.priority) & PRIORITY_MASK;
        match (u64::from(from.priority) > PRIORITY_MASK, from.count) {
            (false, 1..) => Self(at | priority << COUNT_BITS | from.count.min(COUNT_MAX)),
            (true, 1) => Self(at | priority << COUNT_BITS),
            _ => INVALID,
        }
    }
}

impl From<Packed> for Appointment {
    fn from(Packed(bits): Packed) -> Self {
        let (priority, count) = match (bits >> COUNT_BITS & PRIORITY_MASK, bits & COUNT_MAX) {
            (low, 0) if bits != INVALID.0 => (low | 1 << PRIORITY_BITS, 1),
            whole => whole,
        };
        Self {
            at: Wall::from_millis(bits >> (COUNT_BITS + PRIORITY_BITS)),
            priority: u8::try_from(priority).unwrap_or_default(),
            count,
        }
    }
}

impl Calendar {
    /// Number of messages.
    pub(crate) const fn len(&self) -> u64 {
        self.len
    }

    /// Number of messages whose time has come. Looks at all entries.
    pub(crate) fn count_due(&self, now: Wall) -> u64 {
        let runs = self.by_first.iter().map(|(_, run)| Appointment::from(*run));
        runs.filter(|run| run.at <= now).map(|run| run.count).sum()
    }

    /// Adds a message that has no appointment yet.
    pub(crate) fn add(&mut self, offset: Offset, at: Wall, priority: u8) {
        self.len = self.len.saturating_add(1);
        let count = 1;
        let new = Packed::from(Appointment {
            at,
            priority,
            count,
        });
        let new = Appointment::from(new);
        if let Some((first, packed)) = self.by_first.last_mut() {
            let last = Appointment::from(*packed);
            let joined = Appointment {
                count: last.count.saturating_add(1),
                ..last
            };
            let alike = (last.at, last.priority) == (new.at, new.priority);
            let fits = joined.count <= COUNT_MAX && u64::from(last.priority) <= PRIORITY_MASK;
            if alike && first.plus(last.count) == offset && fits {
                *packed = joined.into();
                return;
            }
        }
        self.put(offset, new);
    }

    /// Adds neighbours that have no appointment yet.
    pub(crate) fn add_run(&mut self, first: Offset, run: Appointment) {
        self.len = self.len.saturating_add(run.count);
        self.put(first, run);
    }

    /// Moves all appointments to a later time. Looks at all entries.
    pub(crate) fn postpone(&mut self, millis: u64) {
        let before = core::mem::take(self);
        for (first, run) in before.by_first.iter() {
            let run = Appointment::from(*run);
            let at = run.at.plus_millis(millis).min(Wall::from_millis(AT_MAX));
            self.add_run(*first, Appointment { at, ..run });
        }
    }

    /// Removes the appointment of one message and returns it.
    pub(crate) fn take(&mut self, offset: Offset) -> Option<Appointment> {
        let (first, run) = self.run_of(offset)?;
        self.remove(first);
        let before = first.until(offset);
        let after = run.count.minus(before).minus(1);
        for (first, count) in [(first, before), (offset.plus(1), after)] {
            if count > 0 {
                self.len = self.len.saturating_add(count);
                self.put(first, Appointment { count, ..run });
            }
        }
        Some(Appointment { count: 1, ..run })
    }

    /// Removes the appointments of all messages in a range.
    pub(crate) fn clear(&mut self, range: &Range<Offset>) {
        let runs = self.by_first.from(range.start).map(|(first, _)| *first);
        let within: Vec<Offset> = runs.take_while(|first| *first < range.end).collect();
        let around = self.run_of(range.start).map(|(first, _)| first);
        for first in around.into_iter().chain(within) {
            let Some(run) = self.remove(first) else {
                continue;
            };
            let end = first.plus(run.count);
            let kept = [(first, range.start.min(end)), (range.end.max(first), end)];
            for (first, end) in kept {
                let count = first.until(end);
                if count > 0 {
                    self.len = self.len.saturating_add(count);
                    self.put(first, Appointment { count, ..run });
                }
            }
        }
    }

    /// Removes the run that starts with an offset.
    pub(crate) fn remove(&mut self, first: Offset) -> Option<Appointment> {
        let run = Appointment::from(self.by_first.remove(&first)?);
        self.by_time.remove(&(run.at, first));
        self.len = self.len.minus(run.count);
        Some(run)
    }

    pub(crate) fn get(&self, offset: Offset) -> Option<Appointment> {
        self.run_of(offset).map(|(_, run)| run)
    }

    /// The messages with the earliest time, if that time has come.
    pub(crate) fn due(&self, now: Wall) -> Option<(Offset, Appointment)> {
        let (at, first) = self.by_time.first_key()?;
        let run = self.by_first.get(&first)?;
        (at <= now).then_some((first, (*run).into()))
    }

    /// Number of messages whose time is not after `end`, in at most `entries_max` entries.
    pub(crate) fn count_until(&self, end: Wall, entries_max: usize) -> u64 {
        let entries = self.by_time.keys().take(entries_max);
        let due = entries.take_while(|(at, _)| *at <= end);
        let runs = due.filter_map(|(_, first)| self.by_first.get(first));
        runs.map(|run| Appointment::from(*run).count).sum()
    }

    /// The earliest time in the calendar.
    pub(crate) fn next(&self) -> Option<Wall> {
        self.by_time.first_key().map(|(at, _)| at)
    }

    /// The earliest time from `from` on, and a message that has it.
    pub(crate) fn first_from(&self, from: Wall) -> Option<(Wall, Offset)> {
        let mut later = self.by_time.from((from, Offset::default()));
        later.next().map(|(key, ())| *key)
    }

    /// The latest time in the calendar, and a message that has it.
    pub(crate) fn last(&self) -> Option<(Wall, Offset)> {
        self.by_time.last_key()
    }

    /// The lowest offset.
    pub(crate) fn first(&self) -> Option<Offset> {
        self.by_first.first_key()
    }

    /// All offsets, in order.
    pub(crate) fn offsets(&self) -> impl Iterator<Item = Offset> {
        self.by_first.iter().flat_map(|(first, run)| {
            let count = Appointment::from(*run).count;
            (0..count).map(|n| first.plus(n))
        })
    }

    /// Checks a calendar read from disk, whose messages must lie below `end`, and computes what is
    /// not stored.
    pub(crate) fn restore(&mut self, end: Offset) -> Result<(), DecodeError> {
        (self.len, self.by_time) = (0, ChunkSet::new());
        let mut reached = Offset::default();
        let mut times = Vec::with_capacity(self.by_first.len());
        for (first, run) in self.by_first.iter() {
            let run = Appointment::from(*run);
            if run.count == 0 || *first < reached || first.until(end) < run.count {
                return Err(DecodeError::Inconsistent("times of messages overlap"));
            }
            reached = first.plus(run.count);
            self.len = self.len.saturating_add(run.count);
            times.push((run.at, *first));
        }
        // For millions of entries, sorting is many times faster than inserting one by one, and it
        // leaves the chunks full.
        times.sort_unstable_by(|a, b| b.cmp(a));
        while let Some(time) = times.pop() {
            self.by_time.push(time, ());
            if times.len() % SHRINK_EVERY == 0 {
                times.shrink_to_fit();
            }
        }
        Ok(())
    }

    fn put(&mut self, first: Offset, run: Appointment) {
        self.by_first.insert(first, run.into());
        self.by_time.add((run.at, first));
    }

    fn run_of(&self, offset: Offset) -> Option<(Offset, Appointment)> {
        let (first, run) = self.by_first.last_upto(&offset)?;
        let run = Appointment::from(*run);
        (offset < first.plus(run.count)).then_some((*first, run))
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Debug)]
    enum Step {
        Add { gap: u64, at: u64, priority: u8 },
        Take(u64),
        Clear(u64, u64),
        Pass(u64),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            6 => (0..2_u64, 0..3_u64, 0..2_u8)
                .prop_map(|(gap, at, priority)| Step::Add { gap, at, priority }),
            2 => (0..40_u64).prop_map(Step::Take),
            1 => (0..40_u64, 0..9_u64).prop_map(|(first, count)| Step::Clear(first, count)),
            1 => (0..3_u64).prop_map(Step::Pass),
        ]
    }

    proptest! {
        #[test]
        fn a_calendar_does_what_a_map_does(steps in prop::collection::vec(step(), 1..80)) {
            let (mut calendar, mut map) = (Calendar::default(), BTreeMap::new());
            let mut end = 0;
            for step in steps {
                match step {
                    Step::Add { gap, at, priority } => {
                        let (offset, at) = (Offset::new(end + gap), Wall::from_millis(at));
                        calendar.add(offset, at, priority);
                        map.insert(offset, (at, priority));
                        end += gap + 1;
                    }
                    Step::Take(at) => {
                        let taken = calendar.take(Offset::new(at)).map(|it| (it.at, it.priority));
                        prop_assert_eq!(taken, map.remove(&Offset::new(at)));
                    }
                    Step::Clear(first, count) => {
                        let range = Offset::new(first)..Offset::new(first + count);
                        calendar.clear(&range);
                        map.retain(|offset, _| !range.contains(offset));
                    }
                    Step::Pass(now) => {
                        let now = Wall::from_millis(now);
                        while let Some((first, run)) = calendar.due(now) {
                            prop_assert_eq!(calendar.remove(first), Some(run));
                            for n in 0..run.count {
                                let was = map.remove(&first.plus(n));
                                prop_assert_eq!(was, Some((run.at, run.priority)));
                            }
                        }
                        prop_assert!(map.values().all(|(at, _)| *at > now));
                    }
                }
                prop_assert_eq!(calendar.len(), map.len() as u64);
                prop_assert_eq!(calendar.next(), map.values().map(|(at, _)| *at).min());
                prop_assert!(calendar.offsets().eq(map.keys().copied()));
                for at in 0..end {
                    let got = calendar.get(Offset::new(at)).map(|it| (it.at, it.priority));
                    prop_assert_eq!(got, map.get(&Offset::new(at)).copied());
                }
                let bytes = postcard::to_vec(&calendar).unwrap();
                let mut read: Calendar = postcard::from_bytes(&bytes).unwrap();
                prop_assert_eq!(read.restore(Offset::new(end)), Ok(()));
                prop_assert_eq!(&read, &calendar);
            }
        }
    }

    #[test]
    fn messages_of_one_batch_share_entries_of_bounded_length() {
        let mut calendar = Calendar::default();
        let at = Wall::from_millis(u64::MAX);
        for offset in 0..100_000 {
            calendar.add(Offset::new(offset), at, 9);
        }
        assert_eq!(calendar.by_first.len(), 2);
        let run = calendar.get(Offset::new(70_000)).unwrap();
        assert_eq!((run.priority, run.count), (9, 100_000 - COUNT_MAX));
        assert_eq!(run.at, Wall::from_millis(AT_MAX));
    }
}
