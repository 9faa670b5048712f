//! Adds up the time that starts and jumps have added to the time of day of a shard, for as long as
//! the node's clock is not proven. The sum is a part of the shard's state, so it outlasts a second
//! start and a change of leader. The time between two leaders adds nothing to it if the second has
//! seen that time pass.

use std::time::Instant;

use millrace_engine::Skip;
use millrace_types::Wall;

use super::TimeOfDay;
use super::wall_clock::{STEP_MS_MAX, difference, millis};

/// The unproven time of one shard, as its leader knows it.
#[derive(Debug, Default)]
pub(crate) struct Skips {
    /// The time of day that was seen last, and when; `None` for a shard without a past.
    last: Option<(Wall, Instant)>,
    skip: Option<Skip>,
}

impl Skips {
    /// Continues from the last entry of a shard.
    pub(crate) fn after(time_of_day: Wall, skip: Option<Skip>, now: Instant) -> Self {
        let last = (time_of_day > Wall::default()).then_some((time_of_day, now));
        Self { last, skip }
    }

    /// Continues from a leader that this node has followed on the same clock. That leader has
    /// recorded what its own start skipped, so only a jump since its last entry is new.
    pub(crate) fn unbroken(self, now: Instant, time: TimeOfDay) -> Self {
        let has_jumped = |(last, _): &(Wall, Instant)| {
            time.leap
                .is_some_and(|leap| leap.before.plus_millis(leap.ms) > *last)
        };
        let last = self.last.filter(has_jumped).or(Some((time.wall, now)));
        Self { last, ..self }
    }

    /// The time that is not proven to have passed at `now`.
    pub(crate) fn read(&mut self, now: Instant, time: TimeOfDay) -> Option<Skip> {
        let last = self.last.replace((time.wall, now));
        let Some((from, at)) = last.filter(|_| !time.is_proven) else {
            self.skip = None;
            return None;
        };
        let jump_ms = difference(time.wall, from.plus_millis(millis(now, at)));
        if jump_ms.unsigned_abs() > STEP_MS_MAX {
            let before = self.skip.map_or(0, |skip| skip.ms);
            let ms = before.saturating_add_signed(jump_ms);
            let from = Wall::from_millis(time.wall.as_millis().saturating_sub(ms));
            self.skip = (ms > 0).then_some(Skip { from, ms });
        }
        self.skip
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock::wall_clock::Leap;

    #[test]
    fn between_two_leaders_on_one_clock_only_a_jump_is_skipped_time() {
        let (now, at) = (Instant::now(), |seconds: u64| {
            Wall::from_millis(seconds * 1000)
        });
        let skipped = |earlier: Option<Skip>, leap| {
            let time = TimeOfDay {
                wall: at(900),
                started: at(50),
                is_proven: false,
                leap,
            };
            let mut skips = Skips::after(at(100), earlier, now).unbroken(now, time);
            skips.read(now, time)
        };
        let (before, ms) = (at(110), 700_000);
        let earlier = Some(Skip {
            from: at(20),
            ms: 30_000,
        });
        assert_eq!(skipped(None, None), None);
        assert_eq!(skipped(earlier, None), earlier);
        assert_eq!(
            skipped(None, Some(Leap { before, ms })).unwrap().ms,
            800_000
        );
    }

    #[test]
    fn skipped_time_adds_up_over_starts_until_the_clock_is_proven() {
        let now = Instant::now();
        let time = |seconds: u64, is_proven| TimeOfDay {
            wall: Wall::from_millis(seconds * 1000),
            started: Wall::default(),
            is_proven,
            leap: None,
        };
        let (mut last, mut skip) = (time(100, false).wall, None);
        let mut start = |time: TimeOfDay| {
            skip = Skips::after(last, skip, now).read(now, time);
            last = time.wall;
            skip.map(|skip| (skip.from.as_millis() / 1000, skip.ms / 1000))
        };
        assert_eq!(start(time(900, false)), Some((100, 800)));
        assert_eq!(start(time(900, false)), Some((100, 800)));
        assert_eq!(start(time(905, false)), Some((100, 805)));
        assert_eq!(start(time(110, false)), Some((100, 10)));
        assert_eq!(start(time(110, true)), None);
        assert_eq!(Skips::default().read(now, time(900, false)), None);
    }
}
