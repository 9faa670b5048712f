//! The two clocks of a shard, wall time and shard time, as its leader reads them. Neither goes
//! back.
//!
//! The wall time of a shard is ahead of the time of day if an earlier leader's clock was ahead. It
//! then runs at half speed until the time of day has caught up: messages keep the order of their
//! times, and age slowly instead of not at all. Queues go by the time of day itself.

mod skips;
mod wall_clock;
mod witnesses;

use std::time::{Duration, Instant};

use millrace_types::{Elapsed, Stamp, Wall};

pub(crate) use skips::Skips;
pub(crate) use wall_clock::{TimeOfDay, WallClock};

/// Makes the stamps for the commands of one shard.
#[derive(Debug)]
pub(crate) struct Clock {
    /// Wall time at `wall_at`, when it last agreed with the time of day.
    wall: Wall,
    wall_at: Instant,
    started: Instant,
    wall_at_start: Wall,
    elapsed_at_start: Elapsed,
    /// Time since the start that does not count as shard time.
    left_out: Duration,
    /// Shard time of the latest stamp.
    stamped: Elapsed,
}

impl Clock {
    /// Continues from the times in the shard's state.
    pub(crate) const fn new(wall: Wall, elapsed: Elapsed, started: Instant) -> Self {
        Self {
            wall,
            wall_at: started,
            started,
            wall_at_start: wall,
            elapsed_at_start: elapsed,
            left_out: Duration::ZERO,
            stamped: elapsed,
        }
    }

    /// The stamp of a command proposed now.
    pub(crate) fn stamp(&mut self, now: Instant, time: TimeOfDay) -> Stamp {
        let slow = millis(now.saturating_duration_since(self.wall_at)) / 2;
        let mut wall = self.wall.plus_millis(slow);
        if time.wall >= wall {
            wall = time.wall;
            (self.wall, self.wall_at) = (wall, now);
        }
        let elapsed = self.elapsed(now);
        self.stamped = self.stamped.max(elapsed);
        Stamp { wall, elapsed }
    }

    /// Takes a freeze that has just ended out of shard time, like a time without a leader.
    /// Otherwise a lease could end before the answer that grants it has left.
    pub(crate) fn leave_out(&mut self, freeze: Duration, now: Instant) {
        let unstamped = self.elapsed(now).millis_since(self.stamped);
        self.left_out += freeze.min(Duration::from_millis(unstamped));
    }

    /// Milliseconds that the shard's wall time is ahead of the time of day.
    pub(crate) const fn ahead_ms(&self, time: TimeOfDay) -> u64 {
        self.wall.millis_since(time.wall)
    }

    /// The time at which to judge how old messages are, when the oldest was stored at `oldest`. If
    /// the system's clock has jumped ahead, messages from before the jump are not as old as it
    /// says, so the skipped time is subtracted while there are such messages. The same holds for
    /// the time that the node was down, until the clock is proven.
    pub(crate) fn time_for(&self, oldest: Wall, now: Instant, time: TimeOfDay) -> Wall {
        let mut wall = time.wall;
        if !time.is_proven && oldest <= self.wall_at_start {
            let led_for = millis(now.saturating_duration_since(self.started));
            wall = wall.min(self.wall_at_start.plus_millis(led_for));
        }
        if let Some(leap) = time.leap
            && oldest <= leap.before
        {
            let without = time.wall.as_millis().saturating_sub(leap.ms);
            wall = wall.min(Wall::from_millis(without));
        }
        wall
    }

    /// Shard time at `now`.
    pub(crate) fn elapsed(&self, now: Instant) -> Elapsed {
        let counted = now.saturating_duration_since(self.started + self.left_out);
        self.elapsed_at_start.plus_millis(millis(counted))
    }

    /// The moment at which shard time has passed `elapsed`. One millisecond is added, because a
    /// thread that is woken a little early would find nothing to do and wake again.
    pub(crate) fn instant(&self, elapsed: Elapsed) -> Instant {
        let ahead = elapsed.millis_since(self.elapsed_at_start);
        self.started + self.left_out + Duration::from_millis(ahead.saturating_add(1).min(FAR_MS))
    }
}

impl TimeOfDay {
    /// Whether a deadline may have been reached too early: it passed while the node was down, and
    /// the system's clock is not proven yet.
    pub(crate) fn may_be_early(&self, due: Wall) -> bool {
        !self.is_proven && due <= self.started
    }

    /// The time of day.
    pub(crate) const fn wall(&self) -> Wall {
        self.wall
    }
}

/// Upper bound of a wait, one year: `Instant` cannot hold every number of milliseconds.
const FAR_MS: u64 = 365 * 24 * 3_600_000;

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::wall_clock::Leap;
    use super::*;

    const fn day(millis: u64) -> TimeOfDay {
        TimeOfDay {
            wall: Wall::from_millis(millis),
            started: Wall::from_millis(0),
            is_proven: true,
            leap: None,
        }
    }

    #[test]
    fn a_shard_that_is_ahead_goes_half_as_fast_until_the_time_of_day_has_caught_up() {
        let start = Instant::now();
        let mut clock = Clock::new(Wall::from_millis(5_000), Elapsed::from_millis(70), start);
        let mut wall = |after: u64| {
            // The time of day was 1000 at the start. Frequent calls do not slow the shard's clock
            // down.
            let (now, time) = (start + Duration::from_millis(after), day(1_000 + after));
            clock.stamp(now, time).wall.as_millis()
        };
        assert_eq!(wall(0), 5_000);
        let walls: Vec<u64> = (1..=10_000).map(&mut wall).collect();
        assert!(walls.is_sorted());
        assert_eq!((walls[3_999], walls[7_999]), (7_000, 9_000));
        assert_eq!(walls[9_999], 11_000);
        assert_eq!(wall(9_999), 11_000);
    }

    #[test]
    fn a_freeze_is_left_out_of_shard_time_but_never_what_was_stamped() {
        let (start, second) = (Instant::now(), Duration::from_secs(1));
        let mut clock = Clock::new(Wall::default(), Elapsed::default(), start);
        clock.leave_out(4 * second, start + 5 * second);
        assert_eq!(
            clock.elapsed(start + 5 * second),
            Elapsed::from_millis(1_000)
        );
        assert!(clock.instant(Elapsed::from_millis(2_000)) > start + 6 * second);

        let stamp = clock.stamp(start + 9 * second, day(0));
        clock.leave_out(4 * second, start + 10 * second);
        assert_eq!(clock.elapsed(start + 10 * second), stamp.elapsed);
    }

    #[test]
    fn shard_time_goes_on_from_where_the_state_stands() {
        let start = Instant::now();
        let mut clock = Clock::new(Wall::default(), Elapsed::from_millis(70), start);
        let later = start + Duration::from_millis(30);
        let stamp = clock.stamp(later, day(9));
        assert_eq!(stamp.elapsed, Elapsed::from_millis(100));
        assert!(clock.instant(stamp.elapsed) > later);
        assert!(clock.instant(Elapsed::from_millis(u64::MAX)) > later);
    }

    #[test]
    fn an_outage_counts_for_the_age_of_messages_once_the_clock_is_proven() {
        let start = Instant::now();
        let clock = Clock::new(Wall::from_millis(1_000), Elapsed::default(), start);
        let now = start + Duration::from_millis(50);
        let (old, new) = (Wall::from_millis(900), Wall::from_millis(80_010));
        let unproven = TimeOfDay {
            is_proven: false,
            ..day(80_050)
        };
        assert_eq!(clock.time_for(old, now, unproven).as_millis(), 1_050);
        assert_eq!(clock.time_for(new, now, unproven).as_millis(), 80_050);
        assert_eq!(clock.time_for(old, now, day(80_050)).as_millis(), 80_050);
    }

    #[test]
    fn messages_from_before_a_leap_are_not_older_by_it() {
        let start = Instant::now();
        let clock = Clock::new(Wall::default(), Elapsed::default(), start);
        let leap = Leap {
            before: Wall::from_millis(2_000),
            ms: 90_000,
        };
        let time = TimeOfDay {
            leap: Some(leap),
            ..day(92_500)
        };
        let judged = |oldest| clock.time_for(Wall::from_millis(oldest), start, time);
        assert_eq!(judged(1_990).as_millis(), 2_500);
        assert_eq!(judged(92_001).as_millis(), 92_500);
    }
}
