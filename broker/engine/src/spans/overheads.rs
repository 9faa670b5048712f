//! The bytes of each message beside its body, in a queue whose limit counts only bodies.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use millrace_types::Offset;

use super::{Span, Spans};

fn index(at: u64) -> usize {
    usize::try_from(at).unwrap_or(usize::MAX)
}

impl Span {
    /// Clears the overheads of `count` neighbours, and returns their sum.
    pub(super) fn take_overhead(&mut self, at: u64, count: u64) -> u64 {
        let Some(all) = &mut self.overheads else {
            return 0;
        };
        let gone = Arc::make_mut(all).iter_mut().skip(index(at));
        gone.take(index(count))
            .map(|it| u64::from(mem::take(it)))
            .sum()
    }

    /// The list in which only the messages at these positions are left.
    pub(super) fn overheads_of(&self, kept: impl Iterator<Item = u64>) -> Option<Arc<Vec<u32>>> {
        let all = self.overheads.as_ref()?;
        let mut left = alloc::vec![0; all.len()];
        for at in kept.map(index).filter(|at| *at < all.len()) {
            left[at] = all[at];
        }
        Some(Arc::new(left))
    }
}

impl Spans {
    /// Adds the overheads of the batch that was appended last.
    pub(crate) fn add_overheads(&mut self, overheads: &[u32]) {
        if !overheads.is_empty()
            && let Some((_, span)) = self.by_first.last_mut()
        {
            let before = span.width.saturating_sub(overheads.len() as u64);
            let all = Arc::make_mut(span.overheads.get_or_insert_default());
            all.resize(index(before), 0);
            all.extend_from_slice(overheads);
            self.overhead += overheads.iter().copied().map(u64::from).sum::<u64>();
        }
    }

    /// The overhead of all messages that are left.
    pub(crate) const fn overhead(&self) -> u64 {
        self.overhead
    }

    pub(crate) fn overhead_of(&self, offset: Offset) -> u64 {
        if self.overhead == 0 {
            return 0;
        }
        let found = self.span_of(offset).and_then(|(first, span)| {
            let all = span.overheads.as_ref()?;
            all.get(index(first.until(offset))).copied()
        });
        found.map_or(0, u64::from)
    }
}
