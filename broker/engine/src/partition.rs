//! One partition of a topic: its offsets, and the sizes and times of its messages. Computes which
//! messages retention no longer keeps; a `Trim` command removes them.

mod compacted;
mod first;
mod milestones;
mod mirrored;
mod passes;
mod produced;
mod skips;
mod undecided;

use alloc::boxed::Box;
use alloc::format;
use core::ops::Range;

use millrace_types::{
    Address, COMPACTION_LEVEL, JOINED_SPANS_LEVEL, LIVE_LEVEL, LogId, Offset, RESTORE_LEVEL,
    Refusal, Stamp, TRANSACTIONS_LEVEL, Wall,
};
use serde::{Deserialize, Serialize};

use crate::balance::Intake;
use crate::chunks::Chunks;
use crate::codec::DecodeError;
use crate::codec::fields::numbered;
use crate::command::BatchHeader;
use crate::dedup::Seen;
use crate::log::{self, Log, check_batch};
use crate::mirror::{LINKS_LEVEL, LogLink};
use crate::outcome::{BodyChange, Outcome};
use crate::queue::{ArrivalRefusal, Arrivals};
use crate::refusal;
use crate::restored::RENUMBER_LEVEL;
use crate::shard::Changes;
use crate::spans::{PageSize, Spans};
use crate::spec::PartitionSpec;
use compacted::Compacted;
use skips::Skips;
use undecided::OpenRange;

pub(crate) use first::PartitionV1;
pub use milestones::Milestones;
pub use passes::{CompactionWork, Pass, Uncounted};
pub use produced::ProducedSpan;

/// Upper bound of the time between the first and last message of a span. Retention by age removes a
/// span as a whole.
const SPAN_AGE_MS_MAX: u64 = 600_000;
/// Lower bound of the time that a span may cover, because more spans would only cost memory.
const SPAN_AGE_MS_MIN: u64 = 1_000;
/// A span covers at most the declared retention age divided by this number.
const SPAN_AGE_PARTS: u64 = 64;
/// A partition with fewer spans does not join its old ones.
const JOIN_SPANS_MIN: usize = 512;

/// The state of a partition.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Partition {
    log: LogId,
    topic: Address,
    partition: u32,
    revision: u64,
    spec: PartitionSpec,
    frozen: bool,
    first: Offset,
    end: Offset,
    spans: Spans,
    seen: Seen,
    /// Offsets that have no messages, because a restore skipped them.
    #[serde(skip)]
    skips: Skips,
    #[serde(skip)]
    compacted: Compacted,
    /// The numbers that have arrived from the outboxes of shards.
    #[serde(skip)]
    arrivals: Arrivals,
    /// The time of a restore. Retention by age waits while it has messages that were too old then.
    #[serde(skip)]
    kept_since: Option<Wall>,
    /// The messages of open transactions, by their first offsets.
    #[serde(skip)]
    undecided: Chunks<Offset, OpenRange>,
    /// `None` unless a link has given it a role.
    #[serde(skip)]
    pub(crate) link: Option<Box<LogLink>>,
    /// The number of spans at which old ones are joined again; 0 before the first time.
    #[serde(skip)]
    join_at: usize,
}

numbered! { struct Partition {
    1: spec,
    2: skips since RESTORE_LEVEL,
    90: spans,
    130: compacted since COMPACTION_LEVEL,
    240: arrivals since LIVE_LEVEL,
    341: kept_since since RENUMBER_LEVEL,
    500: undecided since TRANSACTIONS_LEVEL,
    600: link since LINKS_LEVEL,
    970: join_at since JOINED_SPANS_LEVEL,
} }

/// The declared state of a partition, as in `Command::ConfigurePartition`.
pub(crate) struct PartitionConfiguration<'a> {
    pub(crate) topic: &'a Address,
    pub(crate) partition: u32,
    pub(crate) revision: u64,
    pub(crate) spec: &'a PartitionSpec,
}

impl Partition {
    pub(crate) fn new(log: LogId, configuration: &PartitionConfiguration<'_>) -> Self {
        Self {
            log,
            topic: configuration.topic.clone(),
            partition: configuration.partition,
            revision: configuration.revision,
            spec: configuration.spec.clone(),
            frozen: false,
            first: Offset::default(),
            end: Offset::default(),
            spans: Spans::default(),
            seen: Seen::default(),
            skips: Skips::default(),
            compacted: Compacted::default(),
            arrivals: Arrivals::default(),
            kept_since: None,
            undecided: Chunks::new(),
            link: None,
            join_at: 0,
        }
    }

    /// Gives the next message an offset of at least `next`, because messages after the present end
    /// may have been lost.
    pub(crate) fn begin_anew(&mut self, next: Offset) {
        if !self.link.as_mut().is_some_and(|it| it.defers_jump(next)) {
            self.skips.skip(self.end, next);
        }
    }

    /// Keeps the messages that are too old at this time, or none.
    pub(crate) fn keep_expired(&mut self, by: Option<Wall>) {
        self.kept_since = by.filter(|by| self.expired_by(*by) > 0);
    }

    fn expired_by(&self, wall: Wall) -> u64 {
        let end = self.spec.age_ms_max.map(|age| self.first_within(age, wall));
        end.map_or(0, |end| self.count(self.first..end))
    }

    /// Applies a configuration, unless the partition has a newer one. An orphan is in use again.
    pub(crate) fn configure(&mut self, configuration: &PartitionConfiguration<'_>) {
        if configuration.revision >= self.revision {
            self.topic = configuration.topic.clone();
            self.partition = configuration.partition;
            self.revision = configuration.revision;
            self.spec = configuration.spec.clone();
            self.frozen = false;
        }
    }

    /// Appends messages of a shard's outbox, unless one of their numbers has arrived before.
    pub(crate) fn accept_numbered(
        &mut self,
        source: LogId,
        number: u64,
        batch: &BatchHeader,
        stamp: Stamp,
        changes: &mut Changes,
    ) -> Outcome {
        // A cluster has far fewer shards than a log may have sources.
        if let Err(ArrivalRefusal::Before(arrived)) = self.arrivals.check(source, number) {
            return Outcome::Numbered(arrived);
        }
        let role = self
            .link
            .as_ref()
            .map_or(Ok(()), |it| it.role.check_reachable(&self.topic));
        if let Err(refusal) = role.and_then(|()| self.check_usable(batch)) {
            return Outcome::Refused(refusal);
        }
        let end = number.saturating_add(batch.count.into());
        self.arrivals.take(source, end);
        self.store(Intake::Forwarded, batch, stamp, changes)
    }

    fn store(
        &mut self,
        intake: Intake,
        batch: &BatchHeader,
        stamp: Stamp,
        changes: &mut Changes,
    ) -> Outcome {
        let held = cfg!(debug_assertions).then(|| self.messages());
        let copied_at = self.link.as_ref().map_or(stamp.wall, |it| it.stored_at);
        let first = self.push(batch, stamp.wall.max(copied_at));
        self.bound_spans(changes);
        changes.enter(self.topic.namespace(), intake, batch.count.into());
        if let Some(held) = held {
            changes.explain(held, self.messages());
        }
        log::stored(self.log, first..self.end, changes)
    }

    #[inline]
    fn check_usable(&self, batch: &BatchHeader) -> Result<(), Refusal> {
        check_batch(batch)?;
        if self.frozen {
            return Err(refusal::orphaned(&self.topic));
        }
        Ok(())
    }

    /// Gives a batch the next offsets, and returns the first of them.
    #[inline]
    fn push(&mut self, batch: &BatchHeader, wall: Wall) -> Offset {
        let age_ms_max = self.spec.age_ms_max.map_or(SPAN_AGE_MS_MAX, |age_ms| {
            (age_ms / SPAN_AGE_PARTS).clamp(SPAN_AGE_MS_MIN, SPAN_AGE_MS_MAX)
        });
        let first = self.next();
        debug_assert!(first >= self.end, "a partition gives an offset twice");
        self.spans.append(first, batch, wall, age_ms_max);
        self.end = first.plus(u64::from(batch.count));
        first
    }

    /// Joins old spans each time that their number has grown by a quarter. A shard has
    /// `JOINED_SPANS_LEVEL` from the entry on that opens its balance.
    #[inline]
    pub(crate) fn bound_spans(&mut self, changes: &Changes) {
        if self.spans.len() >= self.join_at.max(JOIN_SPANS_MIN) && changes.keeps_balance() {
            self.join_old_spans();
        }
    }

    /// No joined span has skipped offsets, or lies partly in a range that an abort may remove.
    #[cold]
    fn join_old_spans(&mut self) {
        let (skips, undecided) = (&self.skips, &self.undecided);
        self.spans.join_old(|offsets| {
            let open = undecided.last_upto(&Offset::new(offsets.end.get() - 1));
            let splits = open.is_some_and(|(first, it)| it.splits(*first, offsets));
            !splits && skips.lost_until(offsets).is_none()
        });
        self.join_at = self.spans.len() + self.spans.len() / 4;
    }

    /// Removes all messages below `first`. It is no error if they were removed before.
    pub(crate) fn trim(&mut self, first: Offset, changes: &mut Changes) -> Outcome {
        if self.frozen {
            return Outcome::Refused(refusal::orphaned(&self.topic));
        }
        let more = u64::from(millrace_types::mutant!(TrimOffByOne) && first < self.end);
        let first = first.plus(more);
        if first > self.trimmable_end() {
            let (topic, partition, end) = (&self.topic, self.partition, self.trimmable_end());
            return Outcome::Refused(refusal::invalid(format!(
                "partition {partition} of {topic} ends at {end} and cannot be trimmed to {first}"
            )));
        }
        if first > self.first {
            let (log, offsets) = (self.log, self.first..first);
            match self.compacted.removed {
                0 => self.spans.trim(first),
                _ => self.trim_among_gaps(first),
            }
            self.first = first;
            changes.bodies.push(BodyChange::Discard { log, offsets });
        }
        Outcome::Done
    }

    fn trimmable_end(&self) -> Offset {
        match self.spec.passes_transactions {
            Some(true) => self.end,
            Some(false) | None => self.stable_end(),
        }
    }

    /// Checks a state read from disk and computes the fields that are not stored. Fails if the
    /// state contradicts itself.
    pub(crate) fn restore(&mut self) -> Result<(), DecodeError> {
        self.seen.restore()?;
        if millrace_types::mutant!(OpenRangesForgotten) {
            self.undecided = Chunks::new();
        }
        let is_sound = self.are_undecided_sound() && self.skips.are_sound(self.end);
        if !is_sound || self.spans.iter().any(|(first, _)| first < self.first) {
            return Err(DecodeError::Inconsistent(
                "offsets of a partition are out of order",
            ));
        }
        self.spans.check(self.end, self.count(self.first..self.end))
    }
}

impl Log for Partition {
    fn life(&mut self) -> (&mut u64, &mut bool) {
        (&mut self.revision, &mut self.frozen)
    }

    fn seen(&self) -> (&Address, &Seen) {
        (&self.topic, &self.seen)
    }

    fn seen_mut(&mut self) -> (&Address, &mut Seen) {
        (&self.topic, &mut self.seen)
    }

    fn dedup_ms(&self) -> u64 {
        self.spec.dedup_ms
    }

    fn next(&self) -> Offset {
        self.skips.next(self.end)
    }

    fn check_publish(&self, batch: &BatchHeader) -> Result<(), Refusal> {
        if let Some(link) = &self.link {
            link.role.check_writable(&self.topic)?;
        }
        self.check_usable(batch)
    }

    fn append(&mut self, batch: &BatchHeader, stamp: Stamp, changes: &mut Changes) -> Outcome {
        self.store(Intake::Confirmed, batch, stamp, changes)
    }
}

/// Queries, which change nothing.
impl Partition {
    /// Id of the partition's log, which lasts from the declaration of the partition to its removal.
    #[must_use]
    pub const fn log(&self) -> LogId {
        self.log
    }

    /// Address of the topic that the partition belongs to.
    #[must_use]
    pub const fn topic(&self) -> &Address {
        &self.topic
    }

    /// Number of the partition in its topic, from 0.
    #[must_use]
    pub const fn partition(&self) -> u32 {
        self.partition
    }

    /// Topology revision that configured the partition last.
    #[must_use]
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// The declared settings.
    #[must_use]
    pub const fn spec(&self) -> &PartitionSpec {
        &self.spec
    }

    /// Whether the partition is an orphan: its resource was removed and its messages are kept.
    #[must_use]
    pub const fn is_frozen(&self) -> bool {
        self.frozen
    }

    /// Offset of the oldest message, unless compaction has removed that; the end of the partition
    /// if it is empty.
    #[must_use]
    pub const fn first(&self) -> Offset {
        self.first
    }

    /// The lowest offset from which on no message was trimmed. It is below `first` if only offsets
    /// lie between them that a restore has skipped.
    #[must_use]
    pub fn untrimmed_from(&self) -> Offset {
        self.skips.start_before(self.first)
    }

    /// Number of messages beyond the retention's age that a restore has kept.
    #[must_use]
    pub fn kept_expired(&self) -> u64 {
        self.kept_since.map_or(0, |since| self.expired_by(since))
    }

    /// One past the last offset that was written. Readers stop at `stable_end`.
    #[must_use]
    pub const fn end(&self) -> Offset {
        self.end
    }

    /// The offset that the next message gets. It is beyond the end after a restore.
    #[must_use]
    pub fn next(&self) -> Offset {
        self.skips.next(self.end)
    }

    /// The offset from which on a reader misses no message if it finds none at these offsets: a
    /// later one than their start if retention has removed messages there, or a restore has lost
    /// some. A message that compaction has removed is not missed.
    #[must_use]
    pub fn complete_from(&self, passed: Range<Offset>) -> Offset {
        let lost = self.skips.lost_until(&passed);
        lost.unwrap_or(passed.start).max(self.first)
    }

    /// The first offset from `from` on at which a restore may have lost a message.
    #[must_use]
    pub fn next_loss(&self, from: Offset) -> Option<Offset> {
        self.skips.next_loss(from)
    }

    /// Number of messages that were stored at these offsets, without those that compaction has
    /// removed. Where the range begins or ends among such gaps, the part of one span is estimated.
    #[must_use]
    pub fn count(&self, offsets: Range<Offset>) -> u64 {
        let stored = self.skips.count(&offsets);
        stored.saturating_sub(self.removed_within(&offsets))
    }

    /// Number of all messages, those of open transactions included.
    #[must_use]
    pub fn messages(&self) -> u64 {
        self.count(self.first..self.end)
    }

    /// Bytes of all messages.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.spans.bytes()
    }

    /// Wall time at which the oldest message was stored, or slightly earlier.
    #[must_use]
    pub fn oldest(&self) -> Option<Wall> {
        self.spans.oldest()
    }

    /// About when the first kept message from an offset on was stored; `None` if there is none.
    #[must_use]
    pub fn stored_at(&self, from: Offset) -> Option<Wall> {
        self.spans.estimate_stored_at(from)
    }

    /// The offset at which to start reading messages that were stored at `wall` or later. It may
    /// lie up to one span before the first such message; the reader skips earlier ones by their own
    /// times.
    #[must_use]
    pub fn offset_at(&self, wall: Wall) -> Offset {
        let mut spans = self.spans.iter();
        spans
            .find(|(_, span)| span.wall_last >= wall)
            .map_or(self.end, |(first, _)| first)
            .min(self.stable_end())
    }

    /// The offset from which on a range has about one page of messages, whatever gaps compaction
    /// and restores have left in it.
    #[must_use]
    pub fn last_page(&self, offsets: Range<Offset>, size: PageSize) -> Offset {
        self.spans.last_page(offsets, size)
    }

    /// The offset below which retention no longer keeps messages at the time `wall`; `None` if all
    /// are kept. Retention by age removes whole spans, once their last message is too old. For
    /// retention by bytes, a message counts as the average of its span. A span that was joined or
    /// has gaps is only removed as a whole. An orphan keeps all messages.
    #[must_use]
    pub fn trim_point(&self, wall: Wall) -> Option<Offset> {
        self.trim_point_within(1, wall)
    }

    /// The same as `trim_point`, with every bound of the retention multiplied by `factor`.
    #[must_use]
    pub fn trim_point_within(&self, factor: u64, wall: Wall) -> Option<Offset> {
        self.trim_point_below(self.stable_end(), factor, wall)
    }

    /// The same as `trim_point`, for a partition without a bound queue or a link: it passes open
    /// transactions if the topic allows that.
    #[must_use]
    pub fn trim_point_unread(&self, wall: Wall) -> Option<Offset> {
        self.trim_point_below(self.trimmable_end(), 1, wall)
    }

    /// `end` is the last stable offset or the end. Only messages below it count.
    fn trim_point_below(&self, end: Offset, factor: u64, wall: Wall) -> Option<Offset> {
        if self.frozen {
            return None;
        }
        let times = |max: Option<u64>| max.map(|max| max.saturating_mul(factor));
        let by_count = times(self.spec.messages_max).map(|max| {
            let excess = self.count(self.first..end).saturating_sub(max);
            match self.compacted.removed {
                0 => self.skips.advance(self.first, excess),
                _ => self.spans.advance(excess).unwrap_or(self.end),
            }
        });
        let age_ms_max = self.spec.age_ms_max.filter(|_| self.kept_expired() == 0);
        let by_age = times(age_ms_max).map(|age| self.first_within(age, wall));
        let by_bytes = times(self.spec.bytes_max).map(|max| self.first_of_last(max, end));
        // A trim of the source waits for bound queues however far they are behind.
        let by_source = self.source_first().filter(|_| factor == 1);
        let points = [by_count, by_age, by_bytes, by_source]
            .into_iter()
            .flatten();
        // The side that serves may have another retention by now, and Kafka counts other bytes.
        let end = match self.is_served_elsewhere() {
            true => end.min(self.source_first().unwrap_or(self.first)),
            false => end,
        };
        let point = points.max().min(Some(end));
        let point = point.filter(|point| *point > self.first)?;
        match self.compacted.removed {
            0 => Some(point),
            // A reader in the gap before the first message that stays has missed nothing.
            _ => self.spans.end_below(point),
        }
    }

    /// Start of the first span whose last message is at most `age_ms` old.
    fn first_within(&self, age_ms: u64, wall: Wall) -> Offset {
        let mut spans = self.spans.iter();
        spans
            .find(|(_, span)| wall.millis_since(span.wall_last) <= age_ms)
            .map_or(self.end, |(first, _)| first)
    }

    /// Offset from which on the messages below `end` have at most `bytes_max` bytes together.
    fn first_of_last(&self, bytes_max: u64, end: Offset) -> Offset {
        let counted = self.spans.bytes().saturating_sub(self.bytes_from(end));
        let mut excess = counted.saturating_sub(bytes_max);
        for (first, span) in self.spans.iter() {
            if excess < span.bytes && (span.is_joined || span.has_gaps()) {
                return first;
            }
            if excess < span.bytes {
                let average = (span.bytes / span.live.max(1)).max(1);
                return first.plus(excess.div_ceil(average).min(span.live));
            }
            excess -= span.bytes;
        }
        self.end
    }
}
