//! Bounds the work that a worker does before it looks at its inbox again, so that short questions
//! do not wait behind everything that one sync has committed. There is a bound for the number of
//! entries, which also works in a simulation with virtual time, and one for the time, because
//! entries differ in cost.

use std::time::{Duration, Instant};

use millrace_host::Host;

/// Upper bound of entries or inputs in one part of a turn. A full journal batch takes several
/// parts.
const PIECES_MAX: u32 = 1_024;
/// Upper bound of the time for one part of a turn. Each shard of a worker takes one part, so a turn
/// with a handful of shards is shorter than a slow sync.
const TIME_MAX: Duration = Duration::from_millis(2);

/// The budget for one part of a worker's turn.
pub(crate) struct Turn<'a> {
    host: &'a dyn Host,
    until: Instant,
    left: u32,
}

impl<'a> Turn<'a> {
    /// Starts the budget now.
    pub(crate) fn new(host: &'a dyn Host) -> Self {
        Self {
            host,
            until: host.now() + TIME_MAX,
            left: PIECES_MAX,
        }
    }

    /// Whether one more piece may be done. Call this before each piece; the first one is always
    /// allowed.
    pub(crate) fn goes_on(&mut self) -> bool {
        let first = self.left == PIECES_MAX;
        let goes_on = first || (self.left > 0 && self.host.now() < self.until);
        self.left = self.left.saturating_sub(1);
        goes_on
    }
}
