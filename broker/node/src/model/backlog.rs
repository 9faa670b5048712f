//! Remembers which messages of a partition its readers could not read when they were stored: behind
//! an open transaction, on their way through a link, while a disk was full, or without a leader.
//!
//! Retention and compaction treat such messages as if they had been stored when they became
//! readable, and begin that time anew for as long as the slowest reader catches up. So they wait
//! for a healthy reader however long the delay was, and for a stalled one no longer than usual.
//! Only the leader has this; a new one assumes that everything has just become readable.

use std::ops::Range;

use millrace_engine::Partition;
use millrace_types::{Elapsed, Offset, Stamp, Wall};

use super::retention::{self, LAG_FACTOR};

/// How long a new leader waits for readers that make no progress, and for a link to show itself.
const ELECTION_PATIENCE_MS: u64 = 60_000;
/// When a disk becomes full, the messages of this time wait for their readers. Older ones belong to
/// a queue that was stalled before, and their removal is what frees the disk.
const BEFORE_FULL_MS: u64 = 60_000;
/// A link's copy that is older than this when it arrives was held up.
const LATE_COPY_MS: u64 = 5_000;
/// Upper bound of the releases of a partition. With more, the two closest in time become one.
const RELEASES_MAX: usize = 16;

/// How far the readers that retention waits for have come.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AwaitedReaders {
    /// The first offset that some bound queue has not read.
    pub(crate) queues: Option<Offset>,
    /// The first offset that a link to another cluster has not read.
    pub(crate) link: Option<Offset>,
    /// True while bindings copy nothing because of a disk.
    pub(crate) is_disk_full: bool,
}

impl AwaitedReaders {
    fn slowest(&self) -> Option<Offset> {
        self.queues.into_iter().chain(self.link).min()
    }
}

/// The messages of one partition that became readable late.
#[derive(Debug)]
pub(crate) struct ReaderBacklog {
    /// The last stable offset and the end, at the last look.
    undecided: Range<Offset>,
    /// In the order of their times, but for the first, which a reader's progress renews.
    releases: Vec<Release>,
    /// The shortest distance of the slowest reader from the end, since there are releases.
    least_lag: u64,
    /// While a disk is full: the first message that waits for room.
    stopped_from: Option<Offset>,
    /// Until this time, a link may be reading that this leader has not heard of.
    unsure_until: Elapsed,
}

/// Messages that became readable together.
#[derive(Debug)]
struct Release {
    offsets: Range<Offset>,
    at: Elapsed,
    patience_ms_max: u64,
}

impl ReaderBacklog {
    /// True if a bound of the partition can overtake a reader.
    pub(crate) fn is_needed(partition: &Partition) -> bool {
        let spec = partition.spec();
        spec.has_bounds() || spec.compaction.is_some_and(|it| it.lag_ms_max.is_some())
    }

    pub(crate) fn new(partition: &Partition) -> Self {
        Self {
            undecided: partition.stable_end()..partition.end(),
            releases: Vec::new(),
            least_lag: u64::MAX,
            stopped_from: None,
            unsure_until: Elapsed::default(),
        }
    }

    pub(crate) fn at_election(partition: &Partition, now: Elapsed) -> Self {
        let everything = Release {
            offsets: partition.first()..partition.stable_end(),
            at: now,
            patience_ms_max: ELECTION_PATIENCE_MS,
        };
        Self {
            releases: vec![everything],
            unsure_until: now.plus_millis(ELECTION_PATIENCE_MS),
            ..Self::new(partition)
        }
    }

    /// Notes what has happened since the last call. Has to come before `trim_to`.
    pub(crate) fn observe(&mut self, partition: &Partition, readers: &AwaitedReaders, now: Stamp) {
        let (known, stable_end) = (self.undecided.start, partition.stable_end());
        if known < stable_end && (!self.undecided.is_empty() || is_late(partition, known, now)) {
            self.release(known..stable_end, now.elapsed);
        }
        self.undecided = stable_end..partition.end();
        if readers.is_disk_full {
            let since = Wall::from_millis(now.wall.as_millis().saturating_sub(BEFORE_FULL_MS));
            (self.stopped_from).get_or_insert_with(|| partition.offset_at(since));
        } else if let Some(from) = self.stopped_from.take() {
            self.release(from..stable_end, now.elapsed);
        }
        let slowest = readers.slowest();
        let passed = partition.first().max(slowest.unwrap_or_default());
        self.releases.retain(|it| it.offsets.end > passed);
        let lag = slowest.map_or(u64::MAX, |it| it.until(partition.end()));
        match self.releases.first_mut() {
            None => self.least_lag = u64::MAX,
            Some(first) if lag < self.least_lag => {
                (first.offsets.end, first.at, self.least_lag) = (stable_end, now.elapsed, lag);
            }
            Some(_) => {}
        }
    }

    /// The offset below which retention can remove messages now; `None` if there are none.
    pub(crate) fn trim_to(
        &self,
        partition: &Partition,
        readers: &AwaitedReaders,
        now: Stamp,
    ) -> Option<Offset> {
        let Some(slowest) = readers.slowest() else {
            return match now.elapsed < self.unsure_until {
                true => partition.trim_point(now.wall),
                false => partition.trim_point_unread(now.wall),
            };
        };
        let usual = retention::trim_to(partition, readers.queues, now.wall)?;
        // At time 0 no message is too old.
        let by_size = partition.trim_point_within(LAG_FACTOR, Wall::default());
        let by_size = by_size.unwrap_or_default();
        let Some(mut kept) = self.kept_from(partition.spec().age_ms_max, by_size, now.elapsed)
        else {
            return Some(usual);
        };
        if readers.is_disk_full {
            // Nothing is copied or published now, so only the bound of size can free the disk.
            kept = kept.max(by_size);
        }
        Some(usual.min(kept.max(slowest))).filter(|it| *it > partition.first())
    }

    /// The offset from which on compaction has to wait for bound queues, whatever its longest lag.
    pub(crate) fn kept_from_compaction(&self, of: &Partition, now: Elapsed) -> Option<Offset> {
        self.kept_from(of.spec().compaction?.lag_ms_max, Offset::default(), now)
    }

    /// The first message whose time since its release is within the patience for `age_ms`, and
    /// which later messages alone have not pushed below `by_size`.
    fn kept_from(&self, age_ms: Option<u64>, by_size: Offset, now: Elapsed) -> Option<Offset> {
        let patience_ms = age_ms.map_or(u64::MAX, |it| it.saturating_mul(LAG_FACTOR));
        let waiting = self.releases.iter().filter(|it| {
            now.millis_since(it.at) <= patience_ms.min(it.patience_ms_max)
                && it.offsets.end > by_size
        });
        // The transaction may have ended since the last look.
        let undecided = (!self.undecided.is_empty()).then_some(self.undecided.start);
        let starts = waiting.map(|it| it.offsets.start).chain(undecided);
        starts.chain(self.stopped_from).min()
    }

    fn release(&mut self, offsets: Range<Offset>, at: Elapsed) {
        self.releases.push(Release {
            offsets,
            at,
            patience_ms_max: u64::MAX,
        });
        if self.releases.len() > RELEASES_MAX {
            let distance =
                |at: &usize| self.releases[at + 1].at.millis_since(self.releases[*at].at);
            let closest = (1..RELEASES_MAX).min_by_key(distance).unwrap_or(1);
            let earlier = self.releases.remove(closest).offsets;
            let later = &mut self.releases[closest].offsets;
            *later = earlier.start.min(later.start)..earlier.end.max(later.end);
        }
    }
}

/// True if a link has just brought messages that its source stored a while ago.
fn is_late(partition: &Partition, from: Offset, now: Stamp) -> bool {
    let is_old = |at| now.wall.millis_since(at) > LATE_COPY_MS;
    partition.is_mirror() && partition.stored_at(from).is_some_and(is_old)
}

#[cfg(test)]
mod tests;
