//! Decides whether an operator may take the Lease. Pure: the caller passes the time and the Lease.

use std::time::{Duration, Instant};

/// Another operator takes over after this long without a renewal.
pub(super) const LEASE: Duration = Duration::from_secs(15);
/// An operator that could not renew the Lease for this long stops acting, well before another one
/// starts.
pub(super) const RENEW_LIMIT: Duration = Duration::from_secs(10);
/// Interval between renewals, and between attempts to take the Lease.
pub(super) const PERIOD: Duration = Duration::from_secs(2);

/// Time limit of one attempt: short enough that a second one is possible if the connection is dead.
const ATTEMPT_LIMIT: Duration = Duration::from_secs(3);

/// Time limit of the next renewal. `renewed` is when the last successful one was *sent*, because
/// other operators may have seen its result long before the answer arrived.
pub(super) fn attempt_limit(renewed: Instant, now: Instant) -> Duration {
    left(renewed, now).min(ATTEMPT_LIMIT)
}

/// How much longer this operator may act without another renewal.
pub(super) fn left(renewed: Instant, now: Instant) -> Duration {
    RENEW_LIMIT.saturating_sub(now.saturating_duration_since(renewed))
}

/// The fields of a Lease that the election depends on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LeaseHolder {
    /// Identity of the operator that holds the Lease; `None` or empty if it was given up.
    pub(super) holder: Option<String>,
    /// Resource version, which changes with every renewal.
    pub(super) version: String,
}

/// What an operator does with the Lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeaseAction {
    /// Take the Lease: no operator holds it, or it has expired.
    Take,
    /// Renew the Lease: this operator holds it.
    Renew,
    /// Wait, because another operator holds the Lease.
    Wait,
}

/// What one operator has seen of the election.
#[derive(Debug)]
pub(super) struct Election {
    identity: String,
    /// The Lease as last seen, and when it was first seen like that.
    seen: Option<(LeaseHolder, Instant)>,
}

impl Election {
    pub(super) fn new(identity: &str) -> Self {
        Self {
            identity: identity.to_owned(),
            seen: None,
        }
    }

    /// Decides what to do, given the Lease that was just read.
    pub(super) fn turn(&mut self, claim: Option<LeaseHolder>, now: Instant) -> LeaseAction {
        let Some(claim) = claim else {
            return LeaseAction::Take;
        };
        let holder = claim.holder.clone().unwrap_or_default();
        let since = match &self.seen {
            Some((seen, since)) if *seen == claim => *since,
            _ => {
                self.seen = Some((claim, now));
                now
            }
        };
        if holder.is_empty() {
            return LeaseAction::Take;
        }
        if holder == self.identity {
            return LeaseAction::Renew;
        }
        let expired = now.saturating_duration_since(since) >= LEASE;
        if expired {
            LeaseAction::Take
        } else {
            LeaseAction::Wait
        }
    }

    /// Remembers the Lease as this operator has just written it.
    pub(super) fn wrote(&mut self, claim: LeaseHolder, now: Instant) {
        self.seen = Some((claim, now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(holder: &str, version: &str) -> Option<LeaseHolder> {
        Some(LeaseHolder {
            holder: Some(holder.to_owned()),
            version: version.to_owned(),
        })
    }

    #[test]
    fn a_lease_that_nobody_has_is_taken_at_once() {
        let now = Instant::now();
        for free in [None, claim("", "1")] {
            assert_eq!(Election::new("me").turn(free, now), LeaseAction::Take);
        }
    }

    #[test]
    fn a_lease_that_is_renewed_is_left_to_its_holder() {
        let mut election = Election::new("me");
        let start = Instant::now();
        for second in 0..60 {
            let renewed = claim("other", &(second / 2).to_string());
            let turn = election.turn(renewed, start + Duration::from_secs(second));
            assert_eq!(turn, LeaseAction::Wait);
        }
    }

    #[test]
    fn a_lease_seen_unchanged_for_its_whole_length_is_taken() {
        let mut election = Election::new("me");
        let start = Instant::now();

        assert_eq!(election.turn(claim("other", "1"), start), LeaseAction::Wait);
        let almost = start + LEASE - Duration::from_millis(1);
        assert_eq!(
            election.turn(claim("other", "1"), almost),
            LeaseAction::Wait
        );
        assert_eq!(
            election.turn(claim("other", "1"), start + LEASE),
            LeaseAction::Take
        );
    }

    #[test]
    fn our_own_lease_is_renewed_also_after_a_restart_under_the_same_name() {
        let mut election = Election::new("me");

        assert_eq!(
            election.turn(claim("me", "1"), Instant::now()),
            LeaseAction::Renew
        );
    }

    #[test]
    fn whoever_cannot_renew_stops_before_others_start_however_its_attempts_go() {
        let renewed = Instant::now();
        for attempt_ms in [0, 1, 700, 5_000, 60_000] {
            let attempt = Duration::from_millis(attempt_ms);
            let mut now = renewed;
            // Repeats a pause and a failed attempt until the time is over, like `Elector::keep`.
            let mut attempts = 0;
            while left(renewed, now) > Duration::ZERO {
                now += PERIOD;
                now += attempt.min(attempt_limit(renewed, now));
                attempts += 1;
            }
            let acted = now - renewed;
            assert!(attempts > 1, "one lost answer is the end");
            assert!(acted < LEASE, "attempts of {attempt:?}: {acted:?}");
        }
    }
}
