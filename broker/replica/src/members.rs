//! The members of a shard: which replicas it has, on which nodes, and which of them vote.
//!
//! Checks that a set of members is valid. Remembers the ids of former members, because an id is
//! used only once: a replica whose disk has lost data must not vote under the id with which it made
//! earlier promises.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use millrace_types::{NodeId, ReplicaId};
use raft::eraftpb::ConfState;
use serde::{Deserialize, Serialize};

use super::error::MembersError;
use super::options::MEMBERS_MAX;

/// Ids of former members that are remembered. Replacements are rare, so a replica that left this
/// many replacements ago has long lost its disk.
pub const RETIRED_MAX: usize = 256;

/// Whether and how a member counts in elections and commits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Seat {
    /// Votes, and counts towards every majority.
    Voter,
    /// Receives all entries, but counts towards no majority.
    Learner,
    /// Becomes a voter by a change that is in progress. Until then it counts only towards the
    /// majority of the new voters.
    Joining,
    /// Leaves the shard by a change that is in progress. Until then it counts towards the majority
    /// of the old voters.
    Leaving,
    /// Becomes a learner by a change that is in progress. Until then it counts towards the majority
    /// of the old voters.
    Demoting,
}

/// A replica of a shard, with its node and its vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Id of the replica, never reused.
    pub replica: ReplicaId,
    /// The node that hosts the replica.
    pub node: NodeId,
    /// Whether and how the replica counts in elections and commits.
    pub seat: Seat,
}

/// All members of a shard, and the ids of former ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    table: BTreeMap<ReplicaId, (NodeId, Seat)>,
    /// Joint consensus is in progress: elections and commits need a majority of the old voters and
    /// one of the new voters.
    joint: bool,
    retired: VecDeque<ReplicaId>,
}

impl Members {
    /// The first members of a shard, all of them voters.
    ///
    /// # Errors
    /// If there are none or too many, or if an id is 0 or occurs twice.
    pub fn founders(
        founders: impl IntoIterator<Item = (ReplicaId, NodeId)>,
    ) -> Result<Self, MembersError> {
        let mut members = Self::default();
        for (replica, node) in founders {
            if members.table.insert(replica, (node, Seat::Voter)).is_some() {
                return Err(MembersError::Twice { replica });
            }
        }
        members.check()?;
        Ok(members)
    }

    /// All members, sorted by replica id.
    pub fn iter(&self) -> impl Iterator<Item = Member> + '_ {
        let member = |(replica, (node, seat)): (&ReplicaId, &(NodeId, Seat))| Member {
            replica: *replica,
            node: *node,
            seat: *seat,
        };
        self.table.iter().map(member)
    }

    /// The member with this replica id, if there is one.
    #[must_use]
    pub fn find(&self, replica: ReplicaId) -> Option<Member> {
        let (node, seat) = *self.table.get(&replica)?;
        Some(Member {
            replica,
            node,
            seat,
        })
    }

    /// Whether the replica is a former member. Only the last [`RETIRED_MAX`] of them are
    /// remembered.
    #[must_use]
    pub fn is_retired(&self, replica: ReplicaId) -> bool {
        self.retired.contains(&replica)
    }

    /// Whether a membership change by joint consensus is in progress.
    #[must_use]
    pub const fn is_joint(&self) -> bool {
        self.joint
    }

    /// Whether no members are known. That is so for a new replica until a leader has sent it a
    /// snapshot.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    /// Number of members, learners included.
    #[must_use]
    pub fn len(&self) -> usize {
        self.table.len()
    }

    /// Whether this replica is the only voter, so that it decides alone what is committed.
    #[must_use]
    pub fn is_only_voter(&self, replica: ReplicaId) -> bool {
        let mut voters = self.iter().filter(|member| member.seat != Seat::Learner);
        let only = voters.next().map(|member| (member.replica, member.seat));
        only == Some((replica, Seat::Voter)) && voters.next().is_none()
    }

    /// Encodes the members for a checkpoint.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_vec(self).expect("members are plain data")
    }

    /// The members of a shard that begins with one replica, as a checkpoint stores them; `None` if
    /// an id is 0.
    #[must_use]
    pub fn sole_encoded(replica: ReplicaId, node: NodeId) -> Option<Bytes> {
        Some(Self::founders([(replica, node)]).ok()?.encode().into())
    }

    /// Reads the members from a checkpoint.
    ///
    /// # Errors
    /// If the bytes cannot be decoded, or the members are invalid.
    pub fn decode(bytes: &[u8]) -> Result<Self, MembersError> {
        let members: Self = postcard::from_bytes(bytes).map_err(|_| MembersError::Unreadable)?;
        members.check()?;
        Ok(members)
    }

    /// Checks that raft-rs can work with these members.
    pub(crate) fn check(&self) -> Result<(), MembersError> {
        if self.table.len() > MEMBERS_MAX || self.retired.len() > RETIRED_MAX {
            return Err(MembersError::TooMany { max: MEMBERS_MAX });
        }
        if self.table.contains_key(&ReplicaId::new(0)) {
            return Err(MembersError::NoId);
        }
        let seats = || self.table.values().map(|(_, seat)| *seat);
        if !seats().any(|seat| matches!(seat, Seat::Voter | Seat::Joining)) {
            return Err(MembersError::NoVoter);
        }
        let half_done = |seat| matches!(seat, Seat::Joining | Seat::Leaving | Seat::Demoting);
        if !self.joint && seats().any(half_done) {
            return Err(MembersError::HalfDone);
        }
        let was_voter = |seat| matches!(seat, Seat::Voter | Seat::Leaving | Seat::Demoting);
        if self.joint && !seats().any(was_voter) {
            return Err(MembersError::NoVoter);
        }
        Ok(())
    }

    /// The members in the form that raft-rs uses.
    pub(crate) fn conf_state(&self) -> ConfState {
        let with = |wanted: &[Seat]| -> Vec<u64> {
            let is_wanted = |member: &Member| wanted.contains(&member.seat);
            let members = self.iter().filter(is_wanted);
            members.map(|member| member.replica.get()).collect()
        };
        let mut state = ConfState::default();
        state.set_voters(with(&[Seat::Voter, Seat::Joining]));
        state.set_learners(with(&[Seat::Learner]));
        if self.joint {
            state.set_voters_outgoing(with(&[Seat::Voter, Seat::Leaving, Seat::Demoting]));
            state.set_learners_next(with(&[Seat::Demoting]));
            state.auto_leave = true;
        }
        state
    }

    /// The members after a change that has brought raft-rs to `state`. `nodes` has the nodes of the
    /// replicas that the change added.
    pub(crate) fn after(&self, state: &ConfState, nodes: &BTreeMap<ReplicaId, NodeId>) -> Self {
        let mut table = BTreeMap::new();
        let incoming = state.get_voters();
        let outgoing = state.get_voters_outgoing();
        let joint = !outgoing.is_empty();
        let ids = [incoming, outgoing, state.get_learners()].concat();
        for id in ids {
            let seat = match (incoming.contains(&id), outgoing.contains(&id)) {
                (true, true) => Seat::Voter,
                (true, false) if joint => Seat::Joining,
                (true, false) => Seat::Voter,
                (false, true) if state.get_learners_next().contains(&id) => Seat::Demoting,
                (false, true) => Seat::Leaving,
                (false, false) => Seat::Learner,
            };
            let replica = ReplicaId::new(id);
            let known = self.table.get(&replica).map(|(node, _)| *node);
            let node = known.or_else(|| nodes.get(&replica).copied());
            table.insert(replica, (node.unwrap_or_default(), seat));
        }
        let mut retired = self.retired.clone();
        let gone = self.table.keys().filter(|id| !table.contains_key(id));
        retired.extend(gone);
        while retired.len() > RETIRED_MAX {
            retired.pop_front();
        }
        Self {
            table,
            joint,
            retired,
        }
    }
}
