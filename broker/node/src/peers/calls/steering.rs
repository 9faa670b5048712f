//! The state of shards, and the handover of their leadership, on this node and on others.

use std::time::Duration;

use bytes::Bytes;
use millrace_engine::catalogue::Roster;
use millrace_types::{ErrorCode, NodeId, Refusal, ShardId};

use super::asking::not_understood;
use super::{Question, decode_answer, encode, with_version};
use crate::catalogue::placement::load::ShardLoads;
use crate::catalogue::placement::standing::ShardStanding;
use crate::node::{Node, not_leader};
use crate::peers::leaders::Led;
use crate::worker::input::Input;
use crate::worker::reply::Reply;

impl Node {
    /// The state of the shards that this node leads.
    pub(crate) async fn standing_here(&self) -> Vec<ShardStanding> {
        let mut all = Vec::new();
        let mut pending = Vec::new();
        for inbox in &self.workers.inboxes {
            let (reply, answer) = Reply::channel();
            inbox.send(Input::Standing(reply));
            pending.push(answer);
        }
        for answer in pending {
            // A worker that has stopped or hangs leads no shards.
            let answer = self.soon(ShardId::METADATA, answer.answer());
            all.extend(answer.await.unwrap_or_default());
        }
        all
    }

    /// The state of the shards that another node leads.
    ///
    /// # Errors
    /// If the node does not answer.
    pub(crate) async fn standing_of(&self, node: NodeId) -> Result<Vec<ShardStanding>, Refusal> {
        let question = Question::Standing;
        self.ask_of(node, ShardId::METADATA, &question, &[]).await
    }

    /// The loads of the shards that another node leads; `None` if it does not answer in time.
    pub(crate) async fn loads_of(&self, node: NodeId, within: Duration) -> Option<ShardLoads> {
        let question = encode(&Question::Loads, &[]);
        let answer = self.peers.network.call(node, question);
        let answer = self.host.within(within, answer).await?.ok()?;
        decode_answer(&answer)?.0.ok()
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
        let question = Question::Roster { known };
        let answer = self.answer_of(node, ShardId::METADATA, &question, &[]);
        decode_roster(&answer.await?).unwrap_or_else(|| Err(not_understood(node)))
    }

    /// Like `roster_of`, but `None` if the node is silent, which says nothing about the leader.
    pub(crate) async fn probe_roster(
        &self,
        node: NodeId,
        known: u64,
    ) -> Option<Result<Option<Roster>, Refusal>> {
        let question = encode(&Question::Roster { known }, &[]);
        let answer = self.peers.network.call(node, question).await.ok()?;
        decode_roster(&answer).or_else(|| Some(Err(not_understood(node))))
    }

    /// Hands the leadership of a shard over to a node, wherever the shard is led. Does nothing if
    /// that node leads already.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the node has no replica that votes; `NOT_LEADER`.
    pub(crate) async fn hand_over(&self, shard: ShardId, to: NodeId) -> Result<(), Refusal> {
        match self.led(shard) {
            Led::There(node) if node == to => Ok(()),
            Led::There(node) => {
                let question = Question::HandOver { shard, to };
                self.ask_of(node, shard, &question, &[]).await
            }
            Led::Here => self.hand_over_here(shard, to).await,
            Led::Nobody => Err(not_leader(shard, None)),
        }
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
}

/// Encodes the answer to `Question::Roster`.
pub(super) fn encode_roster(roster: &Result<Option<Roster>, Refusal>) -> Bytes {
    let mut bytes = with_version(roster);
    if let Ok(Some(roster)) = roster {
        bytes.append(&mut roster.numbered_fields());
    }
    bytes.into()
}

/// Decodes the answer to `Question::Roster`; `None` if it is not understood.
fn decode_roster(answer: &[u8]) -> Option<Result<Option<Roster>, Refusal>> {
    let (mut answer, fields) = decode_answer::<Option<Roster>>(answer)?;
    if let Ok(Some(roster)) = &mut answer {
        roster.read_numbered_fields(fields).ok()?;
    }
    Some(answer)
}

/// The refusal of a handover to a node without a replica that votes.
pub(crate) fn no_voter(shard: ShardId, node: NodeId) -> Refusal {
    let name = crate::catalogue::placement::standing::name(node);
    let text = format!("node {name} has no replica of shard {shard} that votes");
    Refusal::new(ErrorCode::InvalidArgument, text)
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

        let answer = encode_roster(&Ok(Some(roster.clone())));
        assert_eq!(decode_roster(&answer), Some(Ok(Some(roster))));
        let cut = &answer[..answer.len() - 1];
        assert_eq!(decode_roster(cut), None);
    }
}
