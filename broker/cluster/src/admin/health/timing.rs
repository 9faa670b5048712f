//! The times of samples and verdicts. All follow from one, so that tests can shorten them together.

use std::time::Duration;

use millrace_types::Wall;

/// How long the history of an object reaches back, and dead letters count as recent.
pub(super) const HOUR_MS: u64 = 3_600_000;

/// The times in milliseconds. The comments give their defaults.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timing {
    /// 5 s: from one sample to the next.
    pub(super) every: u64,
    /// 20 s: without a poll, settlement or failure for so long, these have stopped. Together with
    /// `hold` and one sample, this is less than a minute.
    pub(super) quiet: u64,
    /// 30 s: a cause becomes a verdict, and a verdict outlasts its cause.
    pub(super) hold: u64,
    /// 1 min: pollers are listed, and traffic keeps an object from being idle.
    pub(super) recent: u64,
    /// 75 s: replaces `quiet` for clients that do not work steadily. Together with `hold` and two
    /// samples, this is less than two minutes.
    pub(super) patience: u64,
    /// 5 min: a backlog has to grow.
    pub(super) growth: u64,
    /// 30 min: a consumer may work on one message. This is RabbitMQ's consumer timeout.
    pub(super) job: u64,
    /// 1 h: missed and dropped messages stay a verdict.
    pub(super) missed: u64,
}

impl Timing {
    pub(super) fn new(hold: Duration) -> Self {
        let hold = u64::try_from(hold.as_millis()).unwrap_or(HOUR_MS);
        let hold = hold.clamp(60, HOUR_MS);
        Self {
            every: hold / 6,
            quiet: hold * 2 / 3,
            hold,
            recent: hold * 2,
            patience: hold * 5 / 2,
            growth: hold * 10,
            job: hold * 60,
            missed: hold * 120,
        }
    }

    /// True if `span` has passed. A sample that comes a little early does not cost another one.
    pub(super) const fn has_passed(&self, span: u64, since: Wall, now: Wall) -> bool {
        now.millis_since(since) + self.every / 5 >= span
    }

    /// True if something has happened less than `span` ago.
    pub(super) fn is_within(&self, span: u64, at: Option<Wall>, now: Wall) -> bool {
        at.is_some_and(|at| !self.has_passed(span, at, now))
    }
}

impl Default for Timing {
    fn default() -> Self {
        Self::new(Duration::from_secs(30))
    }
}
