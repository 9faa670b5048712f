//! Leases on the view of the catalogue, which exchanges route by.
//!
//! A node routes only within [`LEASE`] after it has asked the catalogue's leader for the revision,
//! and only by a view that has this revision. A client's binding is answered when each node either
//! knows it or has no lease any more. So a node that may have missed a binding confirms nothing.
//! Nodes ask only while they route.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use millrace_types::{NodeId, Term};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

/// How long a node routes after it has asked.
pub(crate) const LEASE: Duration = Duration::from_secs(2);
/// How long others wait for the end of a lease. The rest allows for clocks of different speed.
pub(crate) const LEASE_AWAITED: Duration = Duration::from_millis(2_200);
/// Age from which on a lease that is in use is renewed.
const RENEW_AFTER: Duration = Duration::from_millis(500);

/// This node's lease, and those that it has granted as the leader of the catalogue.
#[derive(Debug, Default)]
pub(crate) struct ViewLeases {
    state: Mutex<LeaseState>,
    /// Held while this node asks for a lease.
    pub(crate) asking: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct LeaseState {
    /// When this node asked for the lease that it has.
    own: Option<Instant>,
    /// When a renewal was last begun in the background.
    renewed: Option<Instant>,
    /// When each node last asked this one.
    granted: BTreeMap<NodeId, Instant>,
    /// The term in which this node leads, and a time at which it did so already.
    leading: Option<(Option<Term>, Instant)>,
}

/// The state of this node's lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Held {
    Valid,
    /// The lease is valid, and the caller has to begin its renewal.
    Aging,
    Over,
}

/// How long nodes may still route by a view that is older than the question for this answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeasesLeft {
    /// For any node, because earlier leaders may have granted it a lease.
    pub(crate) any: Duration,
    pub(crate) by_node: BTreeMap<NodeId, Duration>,
}

impl ViewLeases {
    pub(crate) fn held(&self, now: Instant) -> Held {
        let mut state = self.lock();
        let age = |since: Option<Instant>| since.map_or(Duration::MAX, |since| now - since);
        if age(state.own) >= LEASE {
            return Held::Over;
        }
        if age(state.own).min(age(state.renewed)) < RENEW_AFTER {
            return Held::Valid;
        }
        state.renewed = Some(now);
        Held::Aging
    }

    pub(crate) fn is_valid(&self, now: Instant) -> bool {
        self.lock().own.is_some_and(|asked| now - asked < LEASE)
    }

    /// Records that this node's view has the revision for which it asked at this time.
    pub(crate) fn obtained(&self, asked: Instant) {
        let mut state = self.lock();
        state.own = state.own.max(Some(asked));
    }

    /// Records a lease of a node. Has to be called before the revision is read for it.
    pub(crate) fn grant(&self, node: NodeId, now: Instant) {
        let mut state = self.lock();
        state.granted.retain(|_, at| now - *at < LEASE_AWAITED);
        state.granted.insert(node, now);
    }

    /// The leases that are left. The caller has confirmed that this node leads in `term`.
    pub(crate) fn left(&self, term: Option<Term>, now: Instant) -> LeasesLeft {
        let mut state = self.lock();
        state
            .leading
            .take_if(|(led, _)| *led != term || term.is_none());
        let (_, since) = *state.leading.get_or_insert((term, now));
        let left = |since: Instant| LEASE_AWAITED.saturating_sub(now - since);
        let granted = state.granted.iter();
        LeasesLeft {
            any: left(since),
            by_node: granted.map(|(node, at)| (*node, left(*at))).collect(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, LeaseState> {
        self.state.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_counts_from_the_question_and_is_renewed_once_at_a_time() {
        let (leases, start) = (ViewLeases::default(), Instant::now());
        let held = |millis| leases.held(start + Duration::from_millis(millis));
        assert_eq!(held(0), Held::Over);
        leases.obtained(start);
        let states = [499, 500, 501, 1_000, 1_999, 2_000].map(held);
        use Held::{Aging, Over, Valid};
        assert_eq!(states, [Valid, Aging, Valid, Aging, Aging, Over]);
    }

    #[test]
    fn a_new_leader_assumes_that_every_node_has_a_lease() {
        let (leases, start, node) = (ViewLeases::default(), Instant::now(), NodeId::new(7));
        let (first, second) = (Some(Term::new(1)), Some(Term::new(2)));
        assert_eq!(leases.left(first, start).any, LEASE_AWAITED);
        leases.grant(node, start + LEASE);
        let left = leases.left(first, start + LEASE_AWAITED);
        assert_eq!((left.any, left.by_node[&node]), (Duration::ZERO, LEASE));
        assert_eq!(leases.left(second, start + LEASE * 9).any, LEASE_AWAITED);
    }
}
