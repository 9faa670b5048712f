//! Repeats calls that the node itself passes on to a leader, so that a handover is no error for
//! their callers.

use millrace_types::Refusal;

use super::Node;
use crate::retry::{Drain, Retry, RetryPolicy};

/// True if a node refused a call because it does not lead the shard, so that the call had no
/// effect.
#[must_use]
pub fn is_elsewhere(refusal: &Refusal) -> bool {
    RetryPolicy::ELECTION.covers(refusal)
}

impl Node {
    pub(crate) fn retry(&self, policy: RetryPolicy) -> Retry<'_> {
        Retry::new(policy, &*self.host, self)
    }

    /// Repeats a call as [`RetryPolicy::ELECTION`] says: never one that may have been applied.
    ///
    /// # Errors
    /// The last refusal.
    pub(crate) async fn awaiting_leader<T, F>(&self, call: impl Fn() -> F) -> Result<T, Refusal>
    where
        F: Future<Output = Result<T, Refusal>>,
    {
        self.retry(RetryPolicy::ELECTION).run(call).await
    }
}

impl Drain for Node {
    fn is_draining(&self) -> bool {
        self.check_serving().is_err()
    }
}
