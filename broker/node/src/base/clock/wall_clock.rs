//! The time of day that a node uses: the system's clock, unless that has jumped.
//!
//! A jump is followed at once if the clocks of most nodes show it. If no majority decides and no
//! other node shows the old time, a jump is followed when the system's clock has kept it for ten
//! minutes; until then, the node continues from the old time. A wrong time server or a mistaken
//! change of the clock is usually corrected sooner, and messages that retention had removed because
//! of it would be lost. At a start, the time since the last command is unknown, so the system's
//! clock is trusted at once. But retention and expiry wait for ten minutes before they remove
//! messages that aged while the node was down.

use std::time::{Duration, Instant, SystemTime};

use millrace_types::{NodeId, Wall};
use parking_lot::{Mutex, MutexGuard};
use tracing::{info, warn};

use super::witnesses::{Witnesses, is_near};

/// Larger differences are jumps. Time servers correct a clock by less than this at once, and
/// retention times are longer.
pub(super) const STEP_MS_MAX: u64 = 1_000;
/// How long the system's clock has to keep a time after a jump or a start before it is trusted.
const TRIAL: Duration = Duration::from_secs(600);
/// Jumps that last no longer than this are not logged: a thread that is suspended between reading
/// the monotonic clock and the system's clock also sees a jump.
const SILENT: Duration = Duration::from_secs(1);
/// Interval at which the clocks of the other nodes are compared.
const COMPARE_EVERY: Duration = Duration::from_secs(1);

/// The time of day for all shards of a node.
#[derive(Debug)]
pub(crate) struct WallClock(Mutex<ClockState>);

#[derive(Debug)]
struct ClockState {
    /// The time of day at `at`.
    wall: Wall,
    at: Instant,
    /// The time of the system's clock when the node started.
    started: Wall,
    /// Since when the system's clock has shown the time that the node uses.
    agrees_since: Instant,
    jump: Option<Jump>,
    leap: Option<Leap>,
    witnesses: Witnesses,
    compare_at: Instant,
    /// Whether the system's clock differs from those of most nodes.
    is_outvoted: bool,
}

/// A jump of the system's clock that is not trusted yet.
#[derive(Clone, Copy, Debug)]
struct Jump {
    /// Milliseconds that the system's clock is ahead; negative if it is behind.
    ahead_ms: i64,
    since: Instant,
    is_logged: bool,
}

/// A jump ahead that the node has accepted. Messages that were stored shortly before it have the
/// old time, and look older than they are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Leap {
    /// The last moment of the old time.
    pub(super) before: Wall,
    /// Milliseconds that the jump skipped.
    pub(super) ms: u64,
}

/// The time of day, and how far it can be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TimeOfDay {
    pub(crate) wall: Wall,
    /// The time of the system's clock when the node started.
    pub(super) started: Wall,
    /// Whether the system's clock has kept its time for long enough to remove messages that aged
    /// while the node was down.
    pub(super) is_proven: bool,
    /// The last jump ahead that the node has accepted.
    pub(super) leap: Option<Leap>,
}

impl WallClock {
    /// Starts with the time of the system's clock.
    pub(crate) fn new(now: Instant, system: SystemTime) -> Self {
        let wall = wall(system);
        Self(Mutex::new(ClockState {
            wall,
            at: now,
            started: wall,
            agrees_since: now,
            jump: None,
            leap: None,
            witnesses: Witnesses::default(),
            compare_at: now,
            is_outvoted: false,
        }))
    }

    /// Notes the time of another node's clock.
    pub(crate) fn heard(&self, node: NodeId, wall: Wall, now: Instant) {
        self.lock().witnesses.note(node, wall, now);
    }

    /// The other nodes that have reported their clocks lately.
    pub(crate) fn witnesses(&self, now: Instant) -> Vec<NodeId> {
        self.lock().witnesses.nodes(now).collect()
    }

    /// True if a node has reported its clock at this time or later.
    pub(crate) fn has_heard(&self, node: NodeId, since: Instant) -> bool {
        self.lock().witnesses.has_heard(node, since)
    }

    /// Whether the clocks of most nodes show this time. A node alone has no such proof.
    pub(crate) fn is_shared(&self, time: TimeOfDay, now: Instant) -> bool {
        let majority = self.lock().witnesses.majority(time.wall, now);
        majority.is_some_and(|majority| is_near(majority, time.wall))
    }

    /// The time of day now, while the system's clock shows `system`.
    pub(crate) fn read(&self, now: Instant, system: SystemTime) -> TimeOfDay {
        let mut state = self.lock();
        let wall = state.read(now, wall(system));
        let proven_for = now.saturating_duration_since(state.agrees_since);
        TimeOfDay {
            wall,
            started: state.started,
            is_proven: state.jump.is_none() && proven_for >= TRIAL,
            leap: state.leap,
        }
    }

    fn lock(&self) -> MutexGuard<'_, ClockState> {
        self.0.lock()
    }
}

impl ClockState {
    fn read(&mut self, now: Instant, system: Wall) -> Wall {
        let expected = self.wall.plus_millis(millis(now, self.at));
        let ahead_ms = difference(system, expected);
        let is_expected = ahead_ms.unsigned_abs() <= STEP_MS_MAX;
        if !is_expected || now >= self.compare_at {
            self.compare_at = now + COMPARE_EVERY;
            if let Some(majority) = self.witnesses.majority(system, now) {
                return self.follow(majority, (system, expected), now);
            }
        }
        if is_expected {
            if self.jump.take().is_some_and(|jump| jump.is_logged) {
                info!("the system's clock is back at the time before its jump");
            }
            (self.wall, self.at) = (system, now);
            return system;
        }
        let is_kept = |jump: &&mut Jump| jump.ahead_ms.abs_diff(ahead_ms) <= STEP_MS_MAX;
        let Some(jump) = self.jump.as_mut().filter(is_kept) else {
            self.jump = Some(Jump {
                ahead_ms,
                since: now,
                is_logged: false,
            });
            return expected;
        };
        let kept_for = now.saturating_duration_since(jump.since);
        let ahead_seconds = ahead_ms / 1_000;
        // If another node still shows the old time, only a majority can decide that the old time is
        // wrong.
        if kept_for < TRIAL || self.witnesses.agreeing(expected, now) > 0 {
            if kept_for >= SILENT && !jump.is_logged {
                jump.is_logged = true;
                warn!(
                    ahead_seconds,
                    trial_seconds = TRIAL.as_secs(),
                    "the system's clock has jumped; messages get the time before the jump, unless \
                     the clock keeps the new one for as long as a trial takes"
                );
            }
            return expected;
        }
        warn!(
            ahead_seconds,
            "the system's clock has kept its new time; messages get that from now on"
        );
        self.agrees_since = jump.since;
        self.step(expected, system, now);
        system
    }

    /// Follows the clocks of most nodes.
    fn follow(&mut self, majority: Wall, (system, expected): (Wall, Wall), now: Instant) -> Wall {
        let is_outvoted = !is_near(system, majority);
        if is_outvoted != self.is_outvoted {
            self.is_outvoted = is_outvoted;
            let ahead_seconds = difference(system, majority) / 1_000;
            match is_outvoted {
                true => warn!(
                    ahead_seconds,
                    "the system's clock differs from those of most nodes; messages get their time"
                ),
                false => info!("the system's clock agrees with those of most nodes again"),
            }
        }
        let time = if is_outvoted { majority } else { system };
        let ahead_ms = difference(time, expected);
        if is_near(time, expected) {
            (self.wall, self.at, self.jump) = (time, now, None);
        } else {
            let ahead_seconds = ahead_ms / 1_000;
            warn!(
                ahead_seconds,
                "the clocks of most nodes have jumped; messages get the new time"
            );
            self.agrees_since = now;
            self.step(expected, time, now);
        }
        time
    }

    /// Jumps from the time `before` to the time `wall`.
    fn step(&mut self, before: Wall, wall: Wall, now: Instant) {
        if let Ok(ms @ 1..) = u64::try_from(difference(wall, before)) {
            self.leap = Some(Leap { before, ms });
        }
        (self.wall, self.at, self.jump) = (wall, now, None);
    }
}

fn wall(system: SystemTime) -> Wall {
    let since_1970 = system.duration_since(SystemTime::UNIX_EPOCH);
    let millis = since_1970.map_or(0, |time| time.as_millis());
    Wall::from_millis(u64::try_from(millis).unwrap_or(u64::MAX))
}

/// Milliseconds between two moments.
pub(super) fn millis(now: Instant, earlier: Instant) -> u64 {
    let millis = now.saturating_duration_since(earlier).as_millis();
    u64::try_from(millis).unwrap_or(u64::MAX)
}

/// Milliseconds that `a` is ahead of `b`.
pub(super) fn difference(a: Wall, b: Wall) -> i64 {
    let signed = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
    signed(a.millis_since(b)) - signed(b.millis_since(a))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 24 * 3600;

    /// A machine whose clocks the test sets, in seconds.
    struct Machine {
        start: Instant,
        clock: WallClock,
    }

    impl Machine {
        /// The machine starts when its clock shows 100 days.
        fn new() -> Self {
            let start = Instant::now();
            let clock = WallClock::new(start, system(100 * DAY));
            Self { start, clock }
        }

        /// The time of day in seconds since day 100, `elapsed` seconds after the start, while the
        /// system's clock shows `system_seconds`.
        fn read(&self, elapsed: u64, system_seconds: u64) -> u64 {
            self.time(elapsed, system_seconds).wall.as_millis() / 1000 - 100 * DAY
        }

        fn time(&self, elapsed: u64, system_seconds: u64) -> TimeOfDay {
            let now = self.start + Duration::from_secs(elapsed);
            self.clock.read(now, system(100 * DAY + system_seconds))
        }
    }

    fn system(seconds: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)
    }

    #[test]
    fn a_clock_that_is_wrong_for_a_while_is_not_followed() {
        let machine = Machine::new();
        assert_eq!(machine.read(5, 5), 5);
        for elapsed in 6..26 {
            assert_eq!(machine.read(elapsed, elapsed + DAY), elapsed);
        }
        assert_eq!(machine.read(26, 26), 26);
        // After a second jump, the time for which the clock must keep its time starts anew.
        assert_eq!(machine.read(700, 700 + DAY), 700);
        assert_eq!(machine.read(701, 701), 701);
        assert_eq!(machine.time(702, 702).leap, None);
    }

    #[test]
    fn a_time_that_is_kept_for_ten_minutes_is_followed_both_ways() {
        let machine = Machine::new();
        assert_eq!(machine.read(10, 10 + DAY), 10);
        assert_eq!(machine.read(609, 609 + DAY), 609);
        assert_eq!(machine.read(610, 610 + DAY), 610 + DAY);
        let leap = machine.time(611, 611 + DAY).leap.unwrap();
        assert_eq!(leap.ms, DAY * 1000);
        assert_eq!(leap.before.as_millis(), (100 * DAY + 610) * 1000);

        assert_eq!(machine.read(1000, 1000), 1000 + DAY);
        assert_eq!(machine.read(1600, 1600), 1600);
    }

    #[test]
    fn a_clock_that_goes_on_jumping_is_never_followed() {
        let machine = Machine::new();
        for elapsed in 1..2000 {
            let system = elapsed + DAY * (1 + elapsed / 300);
            assert_eq!(machine.read(elapsed, system), elapsed);
        }
    }

    #[test]
    fn a_jump_is_followed_at_once_when_most_nodes_show_it() {
        let machine = Machine::new();
        let tell = |node, elapsed: u64, seconds: u64| {
            let now = machine.start + Duration::from_secs(elapsed);
            let wall = wall(system(100 * DAY + seconds));
            machine.clock.heard(NodeId::new(node), wall, now);
        };
        // A time that no other node shows is not accepted, however long the system's clock keeps
        // it.
        for elapsed in 1..2_000 {
            tell(2, elapsed, elapsed);
            tell(3, elapsed, elapsed);
            assert_eq!(machine.read(elapsed, elapsed + DAY), elapsed);
        }
        // One of the two other nodes shows the new time, too.
        tell(2, 2_000, 2_000 + DAY);
        tell(3, 2_000, 2_000);
        let leap = machine.time(2_000, 2_000 + DAY).leap.unwrap();
        assert_eq!(leap.ms, DAY * 1000);
        assert_eq!(machine.read(2_005, 2_005 + DAY), 2_005 + DAY);
    }

    #[test]
    fn the_first_time_is_proven_after_ten_minutes_without_a_jump() {
        let machine = Machine::new();
        assert!(!machine.time(599, 599).is_proven);
        assert!(machine.time(600, 600).is_proven);

        // The clock is wrong at the start, and corrected after 20 s.
        let machine = Machine::new();
        assert!(!machine.time(20, 20 + DAY).is_proven);
        assert!(!machine.time(619, 619 + DAY).is_proven);
        assert!(machine.time(620, 620 + DAY).is_proven);
    }
}
