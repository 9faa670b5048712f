//! Joins the old spans of a partition. A joined span is small beside all that was stored after it,
//! so retention with any bounds, also with later ones, keeps little more than it would without
//! joins. It never keeps less: the span has the latest of its times, and retention by bytes does
//! not cut it.

use alloc::vec::Vec;
use core::ops::Range;

use millrace_types::Offset;

use super::gaps::JoinBounds;
use super::{Span, Spans};

/// A joined span has at most this part of the messages, bytes and time that follow it.
const PARTS: u64 = 32;
/// Upper bound of a joined span, because a recount or a search by the producer's time reads it.
const BYTES_MAX: u64 = 64 << 20;
/// A joined span may always cover this time, because retention looks only once a second.
const AGE_MS_MIN: u64 = 1_000;

impl Span {
    /// This span together with the next one, which begins `distance` offsets later.
    fn joined(&self, next: &Self, distance: u64) -> Self {
        let mut joined = self.clone();
        joined.join(next, distance);
        // The clock may have gone back.
        joined.wall_first = self.wall_first.min(next.wall_first);
        joined.wall_last = self.wall_last.max(next.wall_last);
        joined.is_joined = true;
        joined
    }

    fn is_within(&self, bounds: JoinBounds) -> bool {
        self.live <= bounds.messages
            && self.bytes <= bounds.bytes
            && self.wall_last.millis_since(self.wall_first) <= bounds.age_ms
    }
}

impl Spans {
    pub(crate) fn len(&self) -> usize {
        self.by_first.len()
    }

    /// Visits all spans, and never joins the newest. `may_cover` says whether one span may have
    /// these offsets.
    pub(crate) fn join_old(&mut self, may_cover: impl Fn(&Range<Offset>) -> bool) {
        let newest = self.by_first.last().map(|(_, span)| span.wall_last);
        let newest = newest.unwrap_or_default();
        // The newest first, and the sums of all but the last of them.
        let (mut kept, mut messages, mut bytes) = (Vec::<(Offset, Span)>::new(), 0_u64, 0_u64);
        for (&first, span) in self.by_first.iter().rev() {
            if let Some((start, next)) = kept.last_mut() {
                let joined = span.joined(next, first.until(*start));
                let bounds = JoinBounds {
                    messages: messages / PARTS,
                    bytes: (bytes / PARTS).min(BYTES_MAX),
                    age_ms: (newest.millis_since(joined.wall_last) / PARTS).max(AGE_MS_MIN),
                };
                if joined.is_within(bounds) && may_cover(&(first..first.plus(joined.width))) {
                    (*start, *next) = (first, joined);
                    continue;
                }
                messages = messages.saturating_add(next.live);
                bytes = bytes.saturating_add(next.bytes);
            }
            kept.push((first, span.clone()));
        }
        self.by_first = kept.into_iter().rev().collect();
    }
}
