//! Decides what it means for the messages of a `Receive` call that their leases end unsettled.
//! The policy is part of the call's id, which owns the leases. So a leader needs no table of calls,
//! and the next leader knows the policy, too.

use millrace_types::SessionId;

/// The bit of a call's id that is set for [`FailurePolicy::Count`]. The other 63 are random.
const COUNT: u64 = 1;

/// What the end of a lease means. The loss of a broker never counts as a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailurePolicy {
    /// A lone message has failed. Of several, any may have crashed the consumer: they come back
    /// together the first time, and are delivered alone after the second.
    Suspect,
    /// Each message has failed. Clients of SQS ask for a retry in this way.
    Count,
}

impl FailurePolicy {
    /// The id of a call with this policy.
    pub(crate) const fn call_id(self, random: SessionId) -> SessionId {
        SessionId::new(match self {
            Self::Suspect => random.get() & !COUNT,
            Self::Count => random.get() | COUNT,
        })
    }

    /// The policy of the call with this id.
    pub(crate) const fn of_call(id: SessionId) -> Self {
        match id.get() & COUNT {
            0 => Self::Suspect,
            _ => Self::Count,
        }
    }
}
