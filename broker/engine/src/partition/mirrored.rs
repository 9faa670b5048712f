//! A partition on either side of a link. A mirror gets its source's gaps and skips.

use alloc::vec::Vec;
use core::ops::Range;

use millrace_types::{Offset, Wall, mutant};

use super::{Partition, Skips};
use crate::command::BatchHeader;
use crate::mirror::{Demotion, KAFKA_LOGS, LinkRole, MirrorAppend, MirrorFacts, SourceMark};

impl Partition {
    /// The parts of a range that restores and forced promotions have skipped.
    #[must_use]
    pub fn skips_within(&self, offsets: Range<Offset>) -> Vec<Range<Offset>> {
        self.skips.within(&offsets).collect()
    }

    /// True while a link fills the partition.
    #[must_use]
    pub fn is_mirror(&self) -> bool {
        (self.link.as_ref()).is_some_and(|it| it.role.mirror().is_some())
    }

    /// True for a mirror, and for a source that has stopped for a planned promotion.
    pub(super) fn is_served_elsewhere(&self) -> bool {
        (self.link.as_ref()).is_some_and(|it| it.role.has_reached(Demotion::Stopped))
    }

    /// True while a link fills the partition from Kafka.
    #[must_use]
    pub fn copies_kafka(&self) -> bool {
        let mirror = self.link.as_ref().and_then(|it| it.role.mirror());
        let log = mirror.and_then(|it| it.logs.first());
        log.is_some_and(|it| it.get() & KAFKA_LOGS != 0)
    }

    /// The first offset of a mirror's source, if the mirror has older ones.
    #[must_use]
    pub fn source_first(&self) -> Option<Offset> {
        Some(self.link.as_ref()?.source.as_ref()?.first).filter(|it| *it > self.first)
    }

    pub(crate) fn mirror_facts(&self, now: Wall) -> MirrorFacts {
        // A pass removes tombstones before it records that.
        let kept_ms = self.spec.compaction.map_or(u64::MAX, |it| it.tombstones_ms);
        let passes = self.compacted.tombstones.iter();
        let over = passes.filter(|it| now.millis_since(it.since) >= kept_ms);
        MirrorFacts {
            mark: SourceMark {
                first: self.first,
                tombstones: over.fold(self.compacted.expired, |bound, it| bound.max(it.below)),
                ..SourceMark::default()
            },
            end: self.next(),
            stable_end: match mutant!(OpenRecordMirrored) {
                true => self.next(),
                false => self.stable_next(),
            },
            messages: self.count(self.first..self.end),
            is_unused: self.end == Offset::default(),
            is_drained: self.undecided.is_empty(),
            ..MirrorFacts::default()
        }
    }

    pub(crate) fn set_role(&mut self, role: Option<&LinkRole>, revision: u64) {
        if revision < self.revision {
            return;
        }
        let Some(role) = role else {
            self.link = None;
            return;
        };
        let (old, is_unused) = (self.next(), self.end == Offset::default());
        let next = self
            .link
            .get_or_insert_default()
            .set_role(role, old, is_unused);
        if next < old {
            self.skips = Skips::default();
        }
        self.skips.skip(self.end, next);
    }

    /// Applies an append that was checked.
    pub(crate) fn append_mirrored(&mut self, append: &MirrorAppend) {
        let (mut skips, removed) = (&append.skips[..], self.compacted.removed);
        for run in &append.runs {
            let mut left: u64 = run.messages().map(|it| it.start.until(it.end)).sum();
            let mut bytes_left = run.batch.bytes;
            for offsets in run.messages() {
                self.pass_to(offsets.start, &mut skips, append.source.first);
                let count = offsets.start.until(offsets.end);
                let part = BatchHeader {
                    count: count.try_into().unwrap_or(run.batch.count),
                    bytes: bytes_left * count / left,
                    produced: run.batch.produced,
                    ..BatchHeader::default()
                };
                (left, bytes_left) = (left - count, bytes_left - part.bytes);
                self.push(&part, run.stored_at);
            }
            let link = self.link.get_or_insert_default();
            link.stored_at = link.stored_at.max(run.stored_at);
        }
        self.pass_to(append.to, &mut skips, append.source.first);
        if self.spec.compaction.is_some() && self.compacted.removed > removed {
            self.join_spans(&(append.from..self.end));
        }
    }

    /// Passes offsets without messages, and the skips among them.
    fn pass_to(&mut self, to: Offset, skips: &mut &[Range<Offset>], source_first: Offset) {
        while let Some((skip, later)) = skips.split_first().filter(|(it, _)| it.end <= to) {
            self.pass_removed(skip.start, source_first);
            self.skips.skip(self.end, skip.end);
            *skips = later;
        }
        self.pass_removed(to, source_first);
    }

    /// Passes offsets whose messages the source has trimmed, compacted or aborted.
    fn pass_removed(&mut self, to: Offset, source_first: Offset) {
        let kept = to.min(source_first);
        if let lost @ 1.. = self.next().until(kept) {
            let link = self.link.get_or_insert_default();
            // What was gone before the link began is not its loss.
            if link
                .source
                .as_ref()
                .map_or(self.end.get() > 0, |it| it.first < kept)
            {
                link.lost = link.lost.saturating_add(lost);
            }
            self.skips.forget_below(self.first);
            match self.first == self.end {
                true => (self.first, self.end, self.skips) = (kept, kept, Skips::default()),
                false => self.skips.skip(self.end, kept),
            }
        }
        if let gaps @ 1.. = self.next().until(to) {
            self.compacted.removed += gaps;
            (self.compacted.gaps_end, self.end) = (to, to);
        }
    }
}
