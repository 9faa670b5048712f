//! Tells a link which messages a ledger has, and in which state.

use alloc::vec::Vec;
use core::ops::Range;

use millrace_types::{Offset, Wall};

use super::{DeliveryState, Exception, Ledger};
use crate::marks::Mark;
use crate::mirror::PAGE_RANGES_MAX;
use crate::queue::aside::LAST;

impl Ledger {
    /// The unsettled messages among these offsets, whose end is lowered if they are too much work
    /// for one page. Only a span that has lost messages is examined offset by offset.
    pub(in crate::queue) fn alive(&self, offsets: &mut Range<Offset>) -> Vec<Range<Offset>> {
        let (mut found, mut steps) = (Vec::<Range<Offset>>::new(), 0_u64);
        let mut add = |range: Range<Offset>| match found.last_mut() {
            Some(last) if last.end == range.start => last.end = range.end,
            _ => found.push(range),
        };
        for (first, span) in self.spans.from(offsets.start) {
            let mut within = first.max(offsets.start)..first.plus(span.width).min(offsets.end);
            if within.is_empty() {
                break;
            }
            steps += match span.has_gaps() {
                false => 1,
                true if self.aside.is_none() => span.live,
                true => span.width,
            };
            if steps > PAGE_RANGES_MAX as u64 {
                offsets.end = within.start;
                break;
            }
            if !span.has_gaps() {
                add(within);
                continue;
            }
            while let Some(offset) = self.first_unsettled(&within) {
                within.start = match self.aside.is_none() && offset >= self.next {
                    true => within.end,
                    false => offset.plus(1),
                };
                add(offset..within.start);
            }
        }
        found
    }

    pub(in crate::queue) fn first_unsettled(&self, offsets: &Range<Offset>) -> Option<Offset> {
        if self.aside.is_none() {
            let first = self.views(offsets.start).next()?.offset;
            return (first < offsets.end).then_some(first);
        }
        let mut covered = self
            .spans
            .offsets(offsets.start)
            .take_while(|it| *it < offsets.end);
        covered.find(|it| self.view(*it).is_some())
    }

    /// The messages that have failed or were put off. Of each key, only the one that holds it.
    pub(in crate::queue) fn failed(
        &self,
        offsets: Range<Offset>,
    ) -> impl Iterator<Item = (Offset, Exception)> {
        let touched = self
            .exceptions
            .from(offsets.start)
            .map(|(offset, it)| (*offset, *it));
        let within = touched.take_while(move |(offset, _)| *offset < offsets.end);
        within.filter(|(offset, it)| {
            let is_put_off = matches!(it.state, DeliveryState::Delayed { .. }) && it.acquired > 0;
            let is_first = it.place == 0 && (it.holds_key() || self.spans.key(*offset).is_none());
            is_first && (it.attempts > 0 || it.is_parked || is_put_off)
        })
    }

    /// A due time that has passed is included, because it decides the order within a key.
    pub(in crate::queue) fn mark_of(&self, offset: Offset) -> Mark {
        let mut mark = Mark {
            key: self.spans.key(offset),
            expires: self.expiry(offset),
            ..Mark::default()
        };
        if let Some(aside) = &self.aside {
            if let Some(due) = aside
                .delayed
                .get(offset)
                .or_else(|| aside.ripened.get(offset))
            {
                (mark.due, mark.priority) = (Some(due.at), due.priority);
            }
            let rank = aside.ranks().find(|it| aside.waiting.contains(*it, offset));
            mark.priority = rank.map_or(mark.priority, |it| LAST.abs_diff(it));
        }
        if let Some(exception) = self.exceptions.get(&offset) {
            mark.priority = exception.priority;
            mark.expires = exception.is_expired.then(Wall::default).or(mark.expires);
        }
        mark
    }
}
