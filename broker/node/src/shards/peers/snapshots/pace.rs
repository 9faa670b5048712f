//! Limits the speed of all snapshots that a node sends: a bucket of tokens. The caller passes the
//! time.

use std::time::{Duration, Instant};

/// Amount that may be sent at once after a pause, as the time that it takes at full speed: a few
/// chunks, so that short snapshots are not delayed.
const BURST: Duration = Duration::from_millis(50);

/// The bucket of tokens.
#[derive(Debug)]
pub(super) struct Pace {
    bytes_per_second: u64,
    /// When everything that was taken will have been sent.
    free_at: Instant,
}

impl Pace {
    /// A full bucket; 0 bytes per second mean no limit.
    pub(super) const fn new(bytes_per_second: u64, now: Instant) -> Self {
        Self {
            bytes_per_second,
            free_at: now,
        }
    }

    /// Takes this many bytes. Returns the time after which they may be sent.
    pub(super) fn take(&mut self, bytes: u64, now: Instant) -> Duration {
        if self.bytes_per_second == 0 {
            return Duration::ZERO;
        }
        let nanos = u128::from(bytes) * 1_000_000_000 / u128::from(self.bytes_per_second);
        let takes = Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
        let free_at = self.free_at.max(now);
        self.free_at = free_at + takes;
        let ahead = free_at.saturating_duration_since(now);
        ahead.saturating_sub(BURST)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_takes_as_much_as_it_may() {
        let start = Instant::now();
        let mut pace = Pace::new(1_000, start);
        let mut now = start;
        for _ in 0..50 {
            now += pace.take(100, now);
        }
        let took = now - start;
        assert!(took >= Duration::from_millis(4_800), "{took:?}");
        assert!(took <= Duration::from_millis(5_000), "{took:?}");
        // Tokens do not accumulate during a longer pause.
        now += Duration::from_secs(60);
        assert_eq!(pace.take(100, now), Duration::ZERO);
        assert_eq!(pace.take(100, now), Duration::from_millis(50));
        assert_eq!(Pace::new(0, now).take(u64::MAX, now), Duration::ZERO);
    }
}
