//! Applies the node's retry policies to the cluster's calls, and says what an attempt with an
//! unknown outcome means for the result.

use millrace_node::Drain;
pub use millrace_node::RetryPolicy;
pub(crate) use millrace_node::{Obstacle, RETRY_PAUSE as PAUSE, Retry};
use millrace_types::{ErrorCode, Refusal};

use crate::base::BaseLayer;
use crate::base::caller::Caller;
use crate::base::tasks::Stop;

impl BaseLayer {
    pub(crate) fn retries(&self, policy: RetryPolicy) -> Retry<'_> {
        self.broker().retry(policy, self.tasks().stop())
    }

    /// With the policy and the deadline of a caller.
    pub(crate) fn retries_of(&self, caller: &Caller) -> Retry<'_> {
        let policy = caller.retry_policy().unwrap_or(RetryPolicy::ELECTION);
        self.retries(policy).before(caller.until)
    }
}

impl Drain for Stop {
    fn is_draining(&self) -> bool {
        Self::is_draining(self)
    }
}

/// True if a refusal says that its queue or topic does not exist.
pub(crate) const fn is_missing(refusal: &Refusal) -> bool {
    matches!(
        refusal.code,
        ErrorCode::NoSuchQueue | ErrorCode::NoSuchTopic
    )
}

/// The refusal of a batch after an attempt with an unknown outcome. That stays unknown, unless the
/// target cannot have the batch: a queue recognises a stored one before it looks at its limits.
pub(crate) fn after_unknown(refusal: Refusal) -> Refusal {
    match matches!(refusal.code, ErrorCode::QueueFull | ErrorCode::Paused) || is_missing(&refusal) {
        true => refusal,
        false => refusal.unknown(),
    }
}
