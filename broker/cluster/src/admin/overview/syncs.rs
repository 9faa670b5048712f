//! Tells how long the journal's syncs took in the last minutes, from counts since the node's start.

use std::time::{Duration, Instant};

use millrace_node::TimesSeen;

/// The window is between one and two steps long.
const STEP: Duration = Duration::from_secs(120);

#[derive(Debug, Default)]
pub(super) struct SyncWindow {
    /// The counts at the beginning of the window.
    older: TimesSeen,
    /// The counts with which the next window begins.
    newer: Option<(Instant, TimesSeen)>,
}

impl SyncWindow {
    /// Moves the window on, if a step has passed.
    pub(super) fn note(&mut self, seen: TimesSeen, now: Instant) {
        if self.newer.as_ref().is_none_or(|(at, _)| now >= *at + STEP)
            && let Some((_, older)) = self.newer.replace((now, seen))
        {
            self.older = older;
        }
    }

    /// The 99th percentile, interpolated within its bucket; `None` without syncs in the window.
    pub(super) fn p99(&self, seen: &TimesSeen) -> Option<Duration> {
        let before = |at: usize| self.older.buckets.get(at).map_or(0, |(_, count)| *count);
        let total = seen.count().saturating_sub(self.older.count());
        let (mut rank, mut lower) = (total - total / 100, Duration::ZERO);
        for (at, (bound, count)) in seen.buckets.iter().enumerate() {
            let count = count.saturating_sub(before(at));
            let upper = bound.map_or(seen.longest, |bound| bound.min(seen.longest));
            if count >= rank && count > 0 {
                let part = rank as f64 / count as f64;
                return Some(lower + upper.saturating_sub(lower).mul_f64(part));
            }
            (rank, lower) = (rank.saturating_sub(count), upper);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn seen(quick: u64, slow: u64) -> TimesSeen {
        TimesSeen {
            buckets: vec![(Some(ms(2)), quick), (Some(ms(10)), 0), (None, slow)],
            total: Duration::ZERO,
            longest: ms(510),
        }
    }

    #[test]
    fn slow_syncs_count_until_they_leave_the_window() {
        let (mut window, start) = (SyncWindow::default(), Instant::now());
        assert_eq!(window.p99(&seen(0, 0)), None);
        window.note(seen(0, 0), start);
        assert_eq!(window.p99(&seen(98, 2)), Some(ms(260)));

        window.note(seen(98, 2), start + STEP);
        assert_eq!(window.p99(&seen(98, 2)), Some(ms(260)));
        window.note(seen(98, 2), start + 2 * STEP);
        assert_eq!(window.p99(&seen(98, 2)), None);
        assert_eq!(window.p99(&seen(99, 2)), Some(ms(2)));
    }
}
