//! Decides which chunk of a snapshot is sent next, and what an answer of the receiver means. Pure.
//!
//! The receiver takes chunks only in order, and always answers with the position that it needs
//! next. If it repeats a position, the next chunk was lost, and everything from there on is sent
//! again, but only once until there is progress. A receiver may fall back to any position, because
//! it was restarted. It may also be ahead of what the sender knows, because an answer came late.

use std::ops::Range;

/// Size of a chunk.
pub(super) const CHUNK_BYTES: u64 = 256 << 10;
/// Upper bound of bytes in transit: what a network with 100 MB/s carries in the 40 ms that a busy
/// disk takes.
const WINDOW_BYTES: u64 = 4 << 20;

/// The progress of a transfer.
#[derive(Debug)]
pub(super) struct Window {
    total: u64,
    /// Bytes that the receiver has.
    acknowledged: u64,
    /// Start of the next chunk.
    next: u64,
    /// End of the furthest chunk that was ever sent.
    reached: u64,
    /// The position from which chunks were sent again since the last progress; `None` if none were.
    again: Option<u64>,
}

/// What an answer means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AckProgress {
    /// The receiver has more than before.
    Progress,
    /// The receiver has no more than before.
    Nothing,
}

impl Window {
    /// Starts a transfer of `total` bytes.
    pub(super) const fn new(total: u64) -> Self {
        Self {
            total,
            acknowledged: 0,
            next: 0,
            reached: 0,
            again: None,
        }
    }

    /// The next chunk, if one may be sent now.
    pub(super) fn next(&mut self) -> Option<Range<u64>> {
        let limit = (self.acknowledged + WINDOW_BYTES).min(self.total);
        let start = self.next;
        if start >= limit {
            return None;
        }
        let end = (start + CHUNK_BYTES).min(self.total);
        self.next = end;
        self.reached = self.reached.max(end);
        Some(start..end)
    }

    /// Notes that the receiver needs the bytes from `from` on.
    pub(super) fn heard(&mut self, from: u64) -> AckProgress {
        if from > self.reached {
            // The receiver cannot have bytes that were never sent.
            return AckProgress::Nothing;
        }
        if from > self.acknowledged {
            self.acknowledged = from;
            self.next = self.next.max(from);
            self.again = None;
            return AckProgress::Progress;
        }
        // A chunk was lost, or the receiver was restarted.
        if self.again != Some(from) {
            self.again = Some(from);
            self.acknowledged = from;
            self.next = from;
        }
        AckProgress::Nothing
    }

    /// Sends everything again that was not acknowledged.
    pub(super) const fn rewind(&mut self) {
        self.next = self.acknowledged;
        self.again = None;
    }

    /// Size of the whole snapshot, in bytes.
    pub(super) const fn total(&self) -> u64 {
        self.total
    }

    /// Whether the receiver has everything.
    pub(super) const fn is_done(&self) -> bool {
        self.acknowledged == self.total
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MANY: u64 = 100 * CHUNK_BYTES + 5;

    fn sent(window: &mut Window) -> Vec<u64> {
        std::iter::from_fn(|| window.next().map(|range| range.start / CHUNK_BYTES)).collect()
    }

    #[test]
    fn a_window_of_stretches_is_under_way() {
        let mut window = Window::new(MANY);
        assert_eq!(sent(&mut window), (0..16).collect::<Vec<_>>());
        assert_eq!(window.heard(2 * CHUNK_BYTES), AckProgress::Progress);
        assert_eq!(sent(&mut window), [16, 17]);
        assert!(!window.is_done());
        let mut short = Window::new(7);
        assert_eq!(short.next(), Some(0..7));
        assert_eq!(short.next(), None);
        short.heard(7);
        assert!(short.is_done());
    }

    #[test]
    fn what_was_lost_is_sent_again_once_until_there_is_progress() {
        let mut window = Window::new(MANY);
        sent(&mut window);
        window.heard(3 * CHUNK_BYTES);
        sent(&mut window);
        for _ in 0..5 {
            // The receiver answers every chunk after the lost one with the same position.
            assert_eq!(window.heard(3 * CHUNK_BYTES), AckProgress::Nothing);
            let again = sent(&mut window);
            assert!(again.is_empty() || again.first() == Some(&3));
        }
        assert_eq!(window.heard(9 * CHUNK_BYTES), AckProgress::Progress);
        window.rewind();
        assert_eq!(sent(&mut window).first(), Some(&9));
    }

    #[test]
    fn a_receiver_may_fall_back_and_be_ahead() {
        let mut window = Window::new(MANY);
        sent(&mut window);
        window.heard(10 * CHUNK_BYTES);
        window.heard(0);
        assert_eq!(window.next(), Some(0..CHUNK_BYTES));
        assert_eq!(window.heard(10 * CHUNK_BYTES), AckProgress::Progress);
        assert_eq!(
            window.next().map(|range| range.start / CHUNK_BYTES),
            Some(10)
        );
        assert_eq!(window.heard(u64::MAX), AckProgress::Nothing);
        assert_eq!(window.heard(MANY), AckProgress::Nothing);
        assert_eq!(
            window.next().map(|range| range.start / CHUNK_BYTES),
            Some(11)
        );
    }
}
