//! Decides when a partition is compacted, and how far. Changes nothing.
//!
//! A *pass* reads the keys of the *dirty* messages, which no pass has covered, and then removes the
//! older messages of these keys from the whole partition.

use core::ops::Range;

use millrace_types::{LogId, Offset, Wall};

use super::Partition;
use crate::spec::Compaction;

/// Least age of the messages that a pass covers, and least time between two passes, unless the
/// longest lag needs less. Readers that keep up see every message, and a small partition is not
/// read again for each new message.
const QUIET_MS: u64 = 30_000;
/// A pass waits for bound queues until their messages are this many times the longest lag old.
const LAG_FACTOR: u64 = 2;

/// Something that the leader has to find out by reading a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CompactionWork {
    /// Log id of the partition.
    pub log: LogId,
    /// For `CompactionStep::revision`.
    pub revision: u64,
    /// For `CompactionStep::number` of the first step.
    pub steps: u64,
    /// The offsets of the partition, up to its last stable message.
    pub offsets: Range<Offset>,
    /// The first offset that some bound queue has not read.
    pub cursor: Option<Offset>,
    /// `None` if no pass is due.
    pub pass: Option<Pass>,
    /// `None` if the figures of the partition are exact.
    pub uncounted: Option<Uncounted>,
}

/// The bounds of a pass.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pass {
    /// The dirty messages that the pass may cover.
    pub dirty: Range<Offset>,
    /// The pass ends before the first message that was stored later.
    pub stored_until: Wall,
    /// Tombstones below this offset are removed.
    pub expired: Offset,
    /// Whether the time of some tombstones has ended since the last pass.
    pub has_expired: bool,
}

/// A span that may count more than it has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Uncounted {
    /// One past its last offset.
    pub end: Offset,
    /// Number of messages that it counts.
    pub messages: u64,
    /// Number of bytes that it counts.
    pub bytes: u64,
}

impl Partition {
    /// Whether `compaction_work` can find any.
    #[must_use]
    pub fn may_need_compaction(&self) -> bool {
        let state = &self.compacted;
        let is_dirty =
            || state.clean.max(self.first) < self.compactable_end() || !state.tombstones.is_empty();
        !self.frozen && (state.is_uncounted || (self.spec.compaction.is_some() && is_dirty()))
    }

    /// The work that is due. `cursor` is the first offset that some bound queue has not read. `now`
    /// gives the present time for judging the age of something that happened at a given time.
    #[must_use]
    pub fn compaction_work(
        &self,
        cursor: Option<Offset>,
        now: impl Fn(Wall) -> Wall,
    ) -> Option<CompactionWork> {
        self.compaction_work_keeping(cursor, self.end, u64::MAX, now)
    }

    /// As `compaction_work`. The messages from `kept` on have not been readable for long, and wait
    /// for bound queues whatever their age. With `room` bytes of dirty messages, a pass is due
    /// however large the partition is.
    #[must_use]
    pub fn compaction_work_keeping(
        &self,
        cursor: Option<Offset>,
        kept: Offset,
        room: u64,
        now: impl Fn(Wall) -> Wall,
    ) -> Option<CompactionWork> {
        if !self.may_need_compaction() {
            return None;
        }
        let settings = self.spec.compaction.as_ref();
        let pass = settings.and_then(|settings| self.pass(settings, cursor, kept, room, &now));
        let uncounted = self.compacted.is_uncounted.then(|| self.uncounted());
        (pass.is_some() || uncounted.is_some()).then_some(CompactionWork {
            log: self.log,
            revision: self.revision,
            steps: self.compacted.steps,
            offsets: self.first..self.compactable_end(),
            cursor,
            pass,
            uncounted,
        })
    }

    fn uncounted(&self) -> Uncounted {
        let oldest = self.spans.iter().next();
        Uncounted {
            end: oldest.map_or(self.first, |(first, span)| first.plus(span.width)),
            messages: oldest.map_or(0, |(_, span)| span.live),
            bytes: oldest.map_or(0, |(_, span)| span.bytes),
        }
    }

    fn pass(
        &self,
        settings: &Compaction,
        cursor: Option<Offset>,
        kept: Offset,
        room: u64,
        now: &impl Fn(Wall) -> Wall,
    ) -> Option<Pass> {
        let (state, age_ms) = (&self.compacted, |at: Wall| now(at).millis_since(at));
        let quiet_ms = settings.lag_ms_max.map_or(QUIET_MS, |max| max / 2);
        let quiet_ms = quiet_ms.min(QUIET_MS);
        // The plain time of day is enough here, because a pause that ends early removes nothing.
        if now(Wall::from_millis(u64::MAX)).millis_since(state.finished) < quiet_ms {
            return None;
        }
        let clean = state.clean.max(self.first);
        let oldest = self.spans.from(clean).next();
        let dirty_since = oldest.map_or(Wall::default(), |(_, span)| span.wall_first);
        let dirty_since = dirty_since.max(state.dirty_since);
        let (wall, lag_ms) = (now(dirty_since), settings.lag_ms_min.max(quiet_ms));
        let stored_until = Wall::from_millis(wall.as_millis().saturating_sub(lag_ms));
        let end = self.released(settings, cursor, wall);
        let end = cursor.map_or(end, |cursor| end.min(cursor.max(kept)));
        let end = end.min(self.compactable_end());
        let dirty = clean..end.max(clean);
        let is_late = |max| age_ms(dirty_since) >= max;
        let is_due = !dirty.is_empty()
            && dirty_since <= stored_until
            && (settings.lag_ms_max.is_some_and(is_late)
                || self.is_dirty_enough(settings, &dirty, stored_until, room));
        let over = state.tombstones.iter();
        let over =
            over.take_while(|it| it.below <= end && age_ms(it.since) >= settings.tombstones_ms);
        let over = over.last().map(|time| time.below);
        let expired = match millrace_types::mutant!(TombstoneRemovedEarly) {
            true => end,
            false => over.unwrap_or(state.expired).min(end),
        };
        (is_due || over.is_some()).then_some(Pass {
            dirty,
            stored_until,
            expired,
            has_expired: over.is_some(),
        })
    }

    /// The offset below which no message is kept for a bound queue.
    fn released(&self, settings: &Compaction, cursor: Option<Offset>, wall: Wall) -> Offset {
        let Some(cursor) = cursor.filter(|cursor| *cursor < self.end) else {
            return self.end;
        };
        let waited = settings
            .lag_ms_max
            .map(|max| max.saturating_mul(LAG_FACTOR));
        let waited = waited.map(|age_ms| self.first_within(age_ms, wall));
        cursor.max(waited.unwrap_or_default())
    }

    /// Compares the dirty bytes that a pass would cover with all bytes that it would read.
    fn is_dirty_enough(
        &self,
        settings: &Compaction,
        dirty: &Range<Offset>,
        until: Wall,
        room: u64,
    ) -> bool {
        let (mut covered, mut all_dirty) = (0_u64, 0_u64);
        for (first, span) in self.spans.from(dirty.start) {
            // Dirty messages have no gaps between them.
            let messages = |end: Offset| first.max(dirty.start).until(end).min(span.live);
            let end = first.plus(span.width);
            all_dirty += span.bytes_of(messages(end));
            if span.wall_first <= until {
                covered += span.bytes_of(messages(end.min(dirty.end)));
            }
        }
        let read = self.spans.bytes().saturating_sub(all_dirty) + covered;
        covered >= room
            || u128::from(covered) * 100 >= u128::from(read) * u128::from(settings.dirty_percent)
    }
}
