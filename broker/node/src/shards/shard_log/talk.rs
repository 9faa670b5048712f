//! Messages between this replica and the others of its shard, and the nodes on which the others
//! are.
//!
//! A message of a known member is accepted only from that member's node. The list of members here
//! may be outdated, so answers to an unknown replica go to the node that sent its last message.

use std::collections::VecDeque;

use millrace_replica::{
    Body, Lane, MEMBERS_MAX, Member, Message, Payload, Replica, Seat, ShardMessage, StepError,
};
use millrace_types::{NodeId, ReplicaId};

use super::ShardLog;
use crate::shards::peers::snapshots::Order;
use crate::shards::worker::outbound::Outbound;

/// Upper bound of remembered replicas that are no members: as many as can join or leave at the same
/// time.
const STRANGERS_MAX: usize = MEMBERS_MAX;

/// Nodes of replicas that are not known as members, according to the messages that came from them.
#[derive(Debug, Default)]
pub(super) struct Strangers(VecDeque<(ReplicaId, NodeId)>);

impl Strangers {
    fn note(&mut self, replica: ReplicaId, node: NodeId) {
        self.0.retain(|(known, _)| *known != replica);
        if self.0.len() >= STRANGERS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((replica, node));
    }

    fn find(&self, replica: ReplicaId) -> Option<NodeId> {
        let found = self.0.iter().find(|(known, _)| *known == replica);
        found.map(|(_, node)| *node)
    }
}

impl ShardLog {
    /// Takes a message of another replica.
    ///
    /// # Errors
    /// If the message shows that this replica has lost entries. The shard must not continue.
    pub(crate) fn step(&mut self, from: NodeId, message: Message) -> Result<(), String> {
        let (shard, sender) = (self.replica.shard(), message.from);
        match self.replica.members().find(sender) {
            Some(member) if member.node != from => {
                tracing::warn!(%shard, replica = %sender, node = %from,
                    "a node sent a message for another node's replica");
                return Ok(());
            }
            Some(_) => {}
            None => self.strangers.note(sender, from),
        }
        self.news = true;
        match self.replica.step(message) {
            Ok(()) => Ok(()),
            Err(error @ StepError::CommitBeyondLog { .. }) => {
                Err(format!("this disk has lost entries: {error}"))
            }
            Err(error) => {
                tracing::debug!(%shard, replica = %sender, %error, "a message was not accepted");
                Ok(())
            }
        }
    }

    /// Notes that messages to a node in one lane were probably lost.
    pub(crate) fn unreachable(&mut self, node: NodeId, lane: Lane) {
        // Lost heartbeats are repeated anyway, and the sender of a snapshot notices losses by
        // itself.
        if lane != Lane::Appends || !self.leads() {
            return;
        }
        let there = |member: &Member| member.node == node;
        let own = self.replica.id();
        let lost: Vec<Member> = self.replica.members().iter().filter(there).collect();
        for member in lost.into_iter().filter(|member| member.replica != own) {
            self.replica.unreachable(member.replica);
            self.news = true;
        }
    }

    /// Notes that the connection to a node has ended. If the leader was on that node, an election
    /// begins soon.
    pub(crate) fn disconnected(&mut self, node: NodeId) {
        let leader = self.replica.status().leader;
        let leader = leader.and_then(|leader| self.replica.members().find(leader));
        if let Some(leader) = leader.filter(|leader| leader.node == node) {
            self.replica.disconnected(leader.replica);
            self.news = true;
        }
    }

    /// Nodes with a voting replica of this shard, except for this node.
    pub(crate) fn other_voters(&self) -> Vec<NodeId> {
        let own = self.replica.id();
        let members = self.replica.members().iter();
        let voters = members.filter(|m| m.seat != Seat::Learner && m.replica != own);
        voters.map(|member| member.node).collect()
    }

    /// Sends the replica's messages to the nodes of their recipients.
    pub(super) fn send(&mut self, messages: Vec<Message>, out: &mut Outbound) {
        for message in messages {
            let (shard, to) = (self.replica.shard(), message.to);
            let there = self.node_of(&self.replica, to);
            let is_snapshot = matches!(message.payload, Payload::Snapshot { .. });
            match there {
                // This message is sent after the chunks of the snapshot.
                Some(node) if is_snapshot => out.snapshot(Order {
                    shard,
                    node,
                    message,
                }),
                Some(node) => {
                    let body = Body::Raft(message);
                    out.send(node, ShardMessage { shard, body });
                }
                None if is_snapshot => self.replica.snapshot_failed(to),
                None => {}
            }
        }
    }

    fn node_of(&self, replica: &Replica, id: ReplicaId) -> Option<NodeId> {
        let member = replica.members().find(id).map(|member| member.node);
        member.or_else(|| self.strangers.find(id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strangers_are_known_by_where_they_were_heard_last_and_only_so_many() {
        let mut strangers = Strangers::default();
        for id in 1..=STRANGERS_MAX as u64 + 1 {
            strangers.note(ReplicaId::new(id), NodeId::new(id));
        }
        assert_eq!(strangers.find(ReplicaId::new(1)), None);
        let (again, there) = (ReplicaId::new(2), NodeId::new(99));
        strangers.note(again, there);
        assert_eq!(strangers.find(again), Some(there));
        assert_eq!(strangers.0.len(), STRANGERS_MAX);
    }
}
