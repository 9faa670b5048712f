//! The leader of a shard as this replica knows it, and the refusals that name it.

use millrace_replica::{ProposeError, Role, Status};
use millrace_types::{ErrorCode, Refusal};

use super::ShardLog;
use crate::base::options::RETRY_AFTER_MS;
use crate::base::refusals;
use crate::view::leaders::Led;

impl ShardLog {
    /// The leader, if it may have changed since the last call.
    pub(crate) fn moved(&mut self) -> Option<Led> {
        std::mem::take(&mut self.moved).then(|| self.led())
    }

    /// The leader, as far as this replica knows.
    fn led(&self) -> Led {
        let Status { role, leader, .. } = self.replica.status();
        if role == Role::Leader {
            return Led::Here;
        }
        let member = leader.and_then(|leader| self.replica.members().find(leader));
        let other = member.filter(|member| member.replica != self.replica.id());
        other.map_or(Led::Nobody, |member| Led::There(member.node))
    }

    /// The refusal for calls that only the leader answers.
    pub(crate) fn not_leader(&self) -> Refusal {
        let leader = match self.led() {
            Led::There(node) => Some(node),
            Led::Here | Led::Nobody => None,
        };
        refusals::not_leader(self.replica.shard(), leader)
    }

    /// The refusal for a command that the replica did not accept.
    pub(super) fn refusal(&self, error: &ProposeError) -> Refusal {
        let code = match error {
            ProposeError::NotLeader(_) | ProposeError::Transferring { .. } => {
                return self.not_leader();
            }
            ProposeError::Full { .. } => ErrorCode::Overloaded,
            ProposeError::TooLarge { .. } => ErrorCode::MessageTooLarge,
            ProposeError::NoHeader => ErrorCode::Internal,
        };
        let refusal = Refusal::new(code, format!("shard {}: {error}", self.replica.shard()));
        if code.is_retryable() {
            refusal.retry_after_millis(RETRY_AFTER_MS)
        } else {
            refusal
        }
    }
}
