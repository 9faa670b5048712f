//! How long the calls of a front wait for a leader.

use std::time::Duration;

use millrace_types::{Applied, ErrorCode, Refusal};

/// How a front wants its calls to outlast a change of leader. For protocols whose clients do not
/// find leaders by themselves, or give up before an election is over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderWait {
    pub(crate) limit: Duration,
    pub(crate) repeats_unknown: bool,
}

impl LeaderWait {
    /// Waits until the caller's deadline, or for an hour if it has none.
    pub const UNTIL_DEADLINE: Self = Self::up_to(Duration::from_secs(3_600));

    /// Waits for `limit` from when a call first misses a leader, and not beyond the caller's
    /// deadline. Only calls that had no effect are repeated.
    #[must_use]
    pub const fn up_to(limit: Duration) -> Self {
        Self {
            limit,
            repeats_unknown: false,
        }
    }

    /// Also repeats calls that a lost leader may have applied. A message without a dedup id can
    /// then be stored twice.
    #[must_use]
    pub const fn at_least_once(mut self) -> Self {
        self.repeats_unknown = true;
        self
    }

    pub(crate) const fn at_most_once(self) -> Self {
        Self::up_to(self.limit)
    }

    /// True if a call with this refusal is repeated.
    pub(crate) fn covers(self, refusal: &Refusal) -> bool {
        match (refusal.code, refusal.applied) {
            (ErrorCode::NotLeader | ErrorCode::ShardUnavailable, Applied::No) => true,
            (ErrorCode::NotLeader, Applied::Unknown) => self.repeats_unknown,
            _ => false,
        }
    }
}
