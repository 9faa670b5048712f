//! Sends calls to other nodes, and learns from their refusals which node leads a shard.

use millrace_types::{ErrorCode, NodeId, Refusal, ShardId};

use super::{Call, encode};
use crate::base::network::Unreachable;
use crate::base::options::RETRY_AFTER_MS;
use crate::base::refusals::{not_leader, not_yet};
use crate::shards::core::Core;
use crate::view::leaders::Led;

impl Core {
    pub(crate) fn leader_of(&self, shard: ShardId) -> Result<NodeId, Refusal> {
        match self.led(shard) {
            Led::There(node) => Ok(node),
            Led::Here | Led::Nobody => Err(not_leader(shard, None)),
        }
    }

    /// Calls a node about a shard. If the refusal names the leader, and this node has no replica of
    /// the shard, remembers the leader.
    pub(crate) async fn call<C: Call>(
        &self,
        node: NodeId,
        shard: ShardId,
        call: &C,
        body: &[u8],
    ) -> Result<C::Answer, Refusal> {
        let answer = self.exchange(node, shard, call, body).await?;
        answer.inspect_err(|refusal| self.note_leader(shard, refusal))
    }

    /// Makes a call that concerns no shard; `None` if the node refuses it or does not answer.
    pub(crate) async fn try_call<C: Call>(
        &self,
        node: NodeId,
        call: &C,
        body: &[u8],
    ) -> Option<C::Answer> {
        let answer = self.peers.network.call(node, encode(call, body));
        C::decode_answer(&answer.await.ok()?)?.ok()
    }

    /// The answer or refusal of a node to a call about a shard; an error if it gives neither.
    pub(super) async fn exchange<C: Call>(
        &self,
        node: NodeId,
        shard: ShardId,
        call: &C,
        body: &[u8],
    ) -> Result<Result<C::Answer, Refusal>, Refusal> {
        self.check_level(call.needs())?;
        let answer = self.peers.network.call(node, encode(call, body)).await;
        let answer = answer.map_err(|error| {
            self.pass_over(shard, node);
            unreachable(shard, &error)
        })?;
        C::decode_answer(&answer).ok_or_else(|| not_understood(node))
    }

    /// Remembers another node to ask about a shard, because this one cannot be reached.
    pub(crate) fn pass_over(&self, shard: ShardId, node: NodeId) {
        if self.hosts(shard) {
            return;
        }
        if let Some(next) = self.candidate_after(shard, node) {
            self.peers.leaders.set(shard, Led::There(next));
        }
    }

    /// Remembers the leader that a refusal names, unless this node has a replica of the shard.
    fn note_leader(&self, shard: ShardId, refusal: &Refusal) {
        if refusal.code != ErrorCode::NotLeader || self.hosts(shard) {
            return;
        }
        let leader = refusal.metadata.get("leader");
        let leader = leader.and_then(|leader| leader.parse().ok());
        // The other node may not know yet that this one has lost its replica.
        let own = self.id();
        let leader = leader.map(NodeId::new).filter(|leader| *leader != own);
        let led = leader.map_or(Led::Nobody, Led::There);
        self.peers.leaders.set(shard, led);
    }
}

/// The refusal for a call that the other node cannot decode, or whose answer this one cannot.
pub(crate) fn not_understood(node: NodeId) -> Refusal {
    let text = format!("node {node} does not understand this question");
    not_yet(text).unknown()
}

fn unreachable(shard: ShardId, error: &Unreachable) -> Refusal {
    let refusal = Refusal::new(ErrorCode::NotLeader, format!("shard {shard}: {error}"))
        .with("shard", shard.to_string())
        .retry_after_millis(RETRY_AFTER_MS);
    match error {
        Unreachable::NotSent { .. } => refusal,
        Unreachable::NoAnswer { .. } => refusal.unknown(),
    }
}
