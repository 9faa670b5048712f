//! Decides whether a lease is certain to run still.

use millrace_types::LogId;

use super::{Facts, Lease, ROUNDING_MS};
use crate::plan::{End, QueueShape};

impl Facts {
    /// Whether a lease certainly still exists: no client has tried to end it, and its time is not
    /// over.
    #[must_use]
    pub(crate) fn runs(&self, lease: &Lease) -> bool {
        self.runs_alone(lease) && !self.may_follow_ended(lease)
    }

    /// True if a message may have come behind one of its key whose lease has ended.
    pub(super) fn may_follow_ended(&self, lease: &Lease) -> bool {
        if lease.counting_call.is_none() || !self.has_had_keys(lease.log) {
            return false;
        }
        let before = self
            .leases
            .iter()
            .take_while(|other| other.tag != lease.tag);
        let mut before = before.filter(|other| other.counting_call == lease.counting_call);
        before.any(|other| !self.runs_alone(other))
    }

    /// True if a queue has ever ordered its messages by key.
    pub(crate) fn has_had_keys(&self, log: LogId) -> bool {
        let log = self.logs.get(&log);
        log.is_some_and(|log| self.queues(log.object, 0).any(QueueShape::by_key))
    }

    fn runs_alone(&self, lease: &Lease) -> bool {
        let ended = lease.asked.iter().any(|end| *end != End::Extend);
        let condemned = self.logs.get(&lease.log).is_some_and(|log| log.condemned);
        if ended || lease.lost || condemned || self.now_ms >= lease.until_ms {
            return false;
        }
        let session = lease.session.and_then(|id| self.sessions.get(&id));
        session.is_none_or(|session| {
            !session.closing
                && self.now_ms + ROUNDING_MS < session.heard_ms.saturating_add(session.ttl_ms)
        })
    }
}
