//! The state of shards, and the handover of their leadership, on this node and on others.

use std::time::Duration;

use bytes::Bytes;
use millrace_engine::catalogue::Roster;
use millrace_types::{NodeId, Refusal, ShardId};

use super::sending::not_understood;
use super::{at_leader, decode_answer, encode, rpc, with_version};
use crate::base::reply::Reply;
use crate::model::placement::balance::ShardLoads;
use crate::model::placement::standing::{CopyProgress, ShardStanding};
use crate::shards::core::Core;
use crate::shards::worker::input::Input;
use crate::view::leaders::Led;

rpc! {
    /// The state of the shards that the node leads.
    8: StandingRpc {} -> Vec<ShardStanding>, codec(encode_standing, decode_standing)
        => |core: Core| Ok(core.standing_here().await);
    /// Hands over the leadership of a shard, and answers when that has begun.
    9: HandOverRpc { shard: ShardId, to: NodeId } -> () => |core: Core| {
        core.check_leads(shard)?;
        core.hand_over_here(shard, to).await
    };
    /// The nodes and replicas in the node's catalogue, if its revision is later than `known`.
    12: RosterRpc { known: u64 } -> Option<Roster>, codec(encode_roster, decode_roster)
        => |core: Core| core.roster_for(known);
    /// The loads of the shards that the node leads. From `OPERATIONS_LEVEL` on.
    28: LoadsRpc {} -> ShardLoads => |core: Core| Ok(core.loads_here());
}

impl Core {
    /// The state of the shards that this node leads.
    pub(crate) async fn standing_here(&self) -> Vec<ShardStanding> {
        let mut all: Vec<ShardStanding> = Vec::new();
        for answer in self.workers.ask(Input::Standing) {
            // A worker that has stopped or hangs leads no shards.
            let answer = self.soon(ShardId::METADATA, answer.answer());
            all.extend(answer.await.unwrap_or_default());
        }
        for copy in self.peers.snapshots.copies(self.host.now()) {
            let of_shard = all.iter_mut().filter(|it| it.shard == copy.shard);
            let mut members = of_shard.flat_map(|it| &mut it.members);
            if let Some(member) = members.find(|it| it.replica == copy.replica) {
                member.copy = Some(copy.progress);
            }
        }
        all
    }

    /// The state of the shards that another node leads.
    ///
    /// # Errors
    /// If the node does not answer.
    pub(crate) async fn standing_of(&self, node: NodeId) -> Result<Vec<ShardStanding>, Refusal> {
        let call = StandingRpc {};
        self.call(node, ShardId::METADATA, &call, &[]).await
    }

    /// Like `standing_of`, but `None` if the node does not answer in time.
    pub(crate) async fn probe_standing(
        &self,
        node: NodeId,
        within: Duration,
    ) -> Option<Vec<ShardStanding>> {
        let standing = self.try_call(node, &StandingRpc {}, &[]);
        self.host.within(within, standing).await?
    }

    /// The loads of the shards that another node leads; `None` if it does not answer in time.
    pub(crate) async fn loads_of(&self, node: NodeId, within: Duration) -> Option<ShardLoads> {
        let loads = self.try_call(node, &LoadsRpc {}, &[]);
        self.host.within(within, loads).await?
    }

    /// The roster of another node, if it is later than the revision `known`.
    ///
    /// # Errors
    /// If the node does not answer, or has no catalogue.
    pub(crate) async fn roster_of(
        &self,
        node: NodeId,
        known: u64,
    ) -> Result<Option<Roster>, Refusal> {
        let call = RosterRpc { known };
        self.exchange(node, ShardId::METADATA, &call, &[]).await?
    }

    /// Like `roster_of`, but `None` if the node is silent, which says nothing about the leader.
    pub(crate) async fn probe_roster(
        &self,
        node: NodeId,
        known: u64,
    ) -> Option<Result<Option<Roster>, Refusal>> {
        let call = encode(&RosterRpc { known }, &[]);
        let answer = self.peers.network.call(node, call).await.ok()?;
        decode_roster(&answer).or_else(|| Some(Err(not_understood(node))))
    }

    /// Hands the leadership of a shard over to a node, wherever the shard is led. Does nothing if
    /// that node leads already.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the node has no replica that votes; `NOT_LEADER`.
    pub(crate) async fn hand_over(&self, shard: ShardId, to: NodeId) -> Result<(), Refusal> {
        if self.led(shard) == Led::There(to) {
            return Ok(());
        }
        at_leader(HandOverRpc { shard, to }, self, shard).await
    }

    /// Hands over the leadership of a shard that this node leads.
    ///
    /// # Errors
    /// As `hand_over`.
    pub(crate) async fn hand_over_here(&self, shard: ShardId, to: NodeId) -> Result<(), Refusal> {
        let slot = self.slots.serving(shard)?;
        let (reply, pending) = Reply::channel();
        slot.inbox.send(Input::HandOver(shard, to, reply));
        pending.answer().await
    }

    /// The roster of this node's own catalogue. A roster from another node may be old, so it is not
    /// passed on.
    fn roster_for(&self, known: u64) -> Result<Option<Roster>, Refusal> {
        let view = self.view();
        view.topology()?;
        let own = view.roster();
        Ok((own.revision() > known).then(|| Roster::clone(own)))
    }
}

/// Encodes the answer to `StandingRpc`. If replicas are being copied, `copy` of each member
/// follows, which older versions do not read.
fn encode_standing(shards: Result<Vec<ShardStanding>, Refusal>) -> Bytes {
    let mut bytes = with_version(&shards);
    let members = shards.into_iter().flatten().flat_map(|it| it.members);
    let copies: Vec<Option<CopyProgress>> = members.map(|it| it.copy).collect();
    if copies.iter().any(Option::is_some) {
        bytes.append(&mut with_version(&copies));
    }
    bytes.into()
}

fn decode_standing(answer: &Bytes) -> Option<Result<Vec<ShardStanding>, Refusal>> {
    let (mut shards, rest) = decode_answer::<Vec<ShardStanding>>(answer)?;
    let copies = postcard::from_bytes::<(u8, Vec<Option<CopyProgress>>)>(rest);
    let members = shards.iter_mut().flatten().flat_map(|it| &mut it.members);
    for (member, copy) in members.zip(copies.unwrap_or_default().1) {
        member.copy = copy;
    }
    Some(shards)
}

/// Encodes the answer to `RosterRpc`, and behind it the numbered fields of the roster.
fn encode_roster(roster: Result<Option<Roster>, Refusal>) -> Bytes {
    let mut bytes = with_version(&roster);
    if let Ok(Some(roster)) = roster {
        bytes.append(&mut roster.numbered_fields());
    }
    bytes.into()
}

/// Decodes the answer to `RosterRpc`; `None` if it is not understood.
fn decode_roster(answer: &[u8]) -> Option<Result<Option<Roster>, Refusal>> {
    let (mut answer, fields) = decode_answer::<Option<Roster>>(answer)?;
    if let Ok(Some(roster)) = &mut answer {
        roster.read_numbered_fields(fields).ok()?;
    }
    Some(answer)
}

#[cfg(test)]
mod tests {
    use millrace_engine::catalogue::{Founded, NodeFacts, Registration, RosterCommand};
    use millrace_engine::{Catalogue, CatalogueEntry};
    use millrace_types::{FEATURE_LEVEL, LogIndex, ReplicaId, Stamp};

    use super::*;

    #[test]
    fn a_roster_comes_with_the_numbers_of_its_nodes() {
        let (node, mut catalogue) = (NodeId::new(1), Catalogue::new());
        let founded = RosterCommand::Found(Founded {
            replication: 1,
            nodes: vec![(node, "a:7073".into())],
            shards: vec![vec![(ReplicaId::new(1), node)]],
        });
        let registered = RosterCommand::RegisterNode(Registration {
            node,
            facts: NodeFacts {
                feature_level: FEATURE_LEVEL,
                ..NodeFacts::default()
            },
            lost: Vec::new(),
        });
        for (index, command) in (1..).zip([founded, registered]) {
            let (stamp, command) = (Stamp::default(), command.into());
            let entry = CatalogueEntry { stamp, command };
            let applied = catalogue.apply(LogIndex::new(index), &entry);
            applied.outcome.unwrap();
        }
        let roster = Roster::clone(catalogue.roster());
        assert_eq!(roster.number(node), Some(1));

        let answer = encode_roster(Ok(Some(roster.clone())));
        assert_eq!(decode_roster(&answer), Some(Ok(Some(roster))));
        let cut = &answer[..answer.len() - 1];
        assert_eq!(decode_roster(cut), None);
    }
}
