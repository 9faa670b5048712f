//! Repeats calls that the node itself passes on to a leader, so that a handover is no error for
//! their callers. A call that may have been applied is never repeated.

use std::time::{Duration, Instant};

use millrace_types::{Applied, ErrorCode, Refusal};

use super::Node;
use super::options::{LEADER_WAIT, RETRY_AFTER_MS};

/// True if a node refused a call because it does not lead the shard, so that the call had no
/// effect.
#[must_use]
pub fn is_elsewhere(refusal: &Refusal) -> bool {
    refusal.code == ErrorCode::NotLeader && refusal.applied == Applied::No
}

/// The time for which one call waits for a leader. It begins with the first pause.
#[derive(Debug, Default)]
pub(crate) struct LeaderWait {
    until: Option<Instant>,
}

impl LeaderWait {
    /// Waits until the next attempt is due. False if the time is up.
    pub(crate) async fn pause(&mut self, node: &Node) -> bool {
        let now = node.host.now();
        if now >= *self.until.get_or_insert(now + LEADER_WAIT) {
            return false;
        }
        node.host.sleep(Duration::from_millis(RETRY_AFTER_MS)).await;
        true
    }
}

impl Node {
    /// Repeats a call while it finds no leader, for at most [`LEADER_WAIT`].
    ///
    /// # Errors
    /// The last refusal.
    pub(crate) async fn awaiting_leader<T, F>(&self, call: impl Fn() -> F) -> Result<T, Refusal>
    where
        F: Future<Output = Result<T, Refusal>>,
    {
        let mut wait = LeaderWait::default();
        loop {
            let refusal = match call().await {
                Err(refusal) if is_elsewhere(&refusal) => refusal,
                answer => return answer,
            };
            if !wait.pause(self).await {
                return Err(refusal);
            }
        }
    }
}
