//! The facts about a leader's clock that its stamp lacks. The wall time of a stamp never goes back,
//! because the stored times of a topic must not. Queues go by the time of day, which may.

use millrace_types::Wall;
use serde::{Deserialize, Serialize};

/// The difference between the wall time of a stamp and the time that queues can rely on. The
/// default means that there is none, and takes no bytes in an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockGuard {
    /// Milliseconds that the stamp is ahead of the time of day, because an earlier clock was.
    pub ahead_ms: u64,
    /// Time that the clock has skipped and is not proven to have passed.
    pub skip: Option<Skip>,
}

/// Time that starts and jumps have added to the time of day since the clock was last proven.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Skip {
    /// The time of day after the last start or jump, without all skipped time.
    pub from: Wall,
    /// The sum of all skipped time, in milliseconds.
    pub ms: u64,
}

impl ClockGuard {
    /// The time of day of a stamp with this wall time.
    #[must_use]
    pub const fn time_of_day(&self, wall: Wall) -> Wall {
        Wall::from_millis(wall.as_millis().saturating_sub(self.ahead_ms))
    }
}

/// The time of day without the skipped time: it has come for certain.
pub(crate) fn proven(now: Wall, skip: Option<Skip>) -> Wall {
    let skipped_ms = skip.map_or(0, |skip| skip.ms);
    Wall::from_millis(now.as_millis().saturating_sub(skipped_ms))
}

impl Skip {
    /// Whether a message that has expired by `now` may have time left if the clock is wrong. One
    /// that entered after the skip has had its time, unless its expiry is that of an earlier copy.
    pub(crate) fn may_explain(self, entered: Wall, expires: Wall, now: Wall) -> bool {
        let resumed = self.from.plus_millis(self.ms);
        let is_older = entered < resumed || expires <= resumed;
        is_older && expires > proven(now, Some(self))
    }
}
