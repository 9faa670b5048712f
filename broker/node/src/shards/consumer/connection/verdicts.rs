//! Decides what it means for messages that their leases end without a settlement. A message that
//! the client had begun to handle has failed, and one that it had only buffered has not. If the
//! client never reports which messages it begins, and had several, any of them may be the cause.

use std::time::{Duration, Instant};

use millrace_engine::command::{Blame, LeaseId};
use millrace_types::Count;

use super::leases::Leases;

/// How long a client gets no messages after it let leases end, unless it gives a sign of life. Then
/// it gets a single message, in case it only forgot the others.
const REST: Duration = Duration::from_secs(10);

/// The latest decision since the client's last sign of life (credit, or a settlement); `None` if
/// there was none.
#[derive(Debug, Default)]
pub(super) struct Verdicts {
    latest: Option<Latest>,
}

#[derive(Clone, Copy, Debug)]
struct Latest {
    at: Instant,
    /// What the end of the client's other leases means, unless it has begun to handle their
    /// messages.
    others: Blame,
    /// Set after `REST`: the client may get a single message.
    is_rested: bool,
}

impl Verdicts {
    /// Decides what it means that the leases `ending` end without a settlement. `out` is the number
    /// of messages that the client has in all.
    pub(super) fn on_silence(
        &mut self,
        leases: &Leases,
        out: usize,
        ending: Vec<LeaseId>,
        now: Instant,
    ) -> Vec<(Blame, Vec<LeaseId>)> {
        // The leases of one client end one after the other, and the first decision also counts for
        // the later ones.
        let known = self.latest.map(|latest| latest.others);
        let others = match known {
            _ if leases.begun_len() > 0 => Blame::Spared,
            Some(others) if others != Blame::Failed => others,
            // A client that reports which messages it begins may only have buffered this one, even
            // if it is the only one.
            _ if out > 1 || leases.tells_begun() => Blame::Suspected,
            _ => Blame::Failed,
        };
        let is_rested = false;
        self.latest = Some(Latest {
            at: now,
            others,
            is_rested,
        });
        let is_begun = |held: &LeaseId| leases.is_begun(held);
        let (begun, rest): (Vec<LeaseId>, Vec<LeaseId>) = ending.into_iter().partition(is_begun);
        let verdicts = [(Blame::Failed, begun), (others, rest)];
        verdicts
            .into_iter()
            .filter(|(_, held)| !held.is_empty())
            .collect()
    }

    /// Notes a sign of life from the client, and forgets the latest decision. Returns whether there
    /// was one.
    pub(super) fn forget(&mut self) -> bool {
        self.latest.take().is_some()
    }

    /// Upper bound of the messages that the client may have in flight after these decisions.
    pub(super) fn in_flight_max(&self) -> Count {
        match self.latest {
            None => Count::MAX,
            Some(Latest { is_rested, .. }) => is_rested.into(),
        }
    }

    /// Whether the client has waited for `REST`, and may now get a single message. True only once.
    pub(super) fn tries_again(&mut self, now: Instant) -> bool {
        match &mut self.latest {
            Some(latest) if !latest.is_rested => {
                latest.is_rested = now.saturating_duration_since(latest.at) >= REST;
                latest.is_rested
            }
            _ => false,
        }
    }
}
