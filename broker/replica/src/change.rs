//! Membership changes: checked against the current members before they are proposed, and applied in
//! the same way on every replica.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;

use bytes::Bytes;
use millrace_types::{NodeId, ReplicaId};
use postcard::{DeserializerError, UnexpectedEnd};
use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2};
use serde::{Deserialize, Serialize};

use super::error::ChangeError;
use super::members::{Members, Seat};
use super::options::MEMBERS_MAX;

/// One step of a membership change. Several steps together are made by joint consensus: until the
/// change is complete, elections and commits need a majority of the old voters and one of the new
/// voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Adds a replica as a learner, so that it catches up before it counts towards a majority.
    Add {
        /// An id that no replica of this shard has ever had.
        replica: ReplicaId,
        /// The node that will host the replica.
        node: NodeId,
    },
    /// Makes a learner a voter.
    Promote {
        /// The learner to promote.
        replica: ReplicaId,
    },
    /// Makes a voter a learner.
    Demote {
        /// The voter to demote.
        replica: ReplicaId,
    },
    /// Removes a replica. Its id is never used again.
    Remove {
        /// The replica to remove.
        replica: ReplicaId,
    },
}

impl Change {
    /// The replica that this step adds, promotes, demotes or removes.
    #[must_use]
    pub const fn replica(&self) -> ReplicaId {
        match self {
            Self::Add { replica, .. }
            | Self::Promote { replica }
            | Self::Demote { replica }
            | Self::Remove { replica } => *replica,
        }
    }

    const fn kind(&self) -> ConfChangeType {
        match self {
            Self::Add { .. } | Self::Demote { .. } => ConfChangeType::AddLearnerNode,
            Self::Promote { .. } => ConfChangeType::AddNode,
            Self::Remove { .. } => ConfChangeType::RemoveNode,
        }
    }
}

/// Checks that all `changes` together can be made to `members`.
pub(crate) fn check(changes: &[Change], members: &Members) -> Result<(), ChangeError> {
    if changes.is_empty() {
        return Err(ChangeError::Nothing);
    }
    if members.is_joint() {
        return Err(ChangeError::Pending);
    }
    let mut named = BTreeSet::new();
    let mut nodes: BTreeSet<NodeId> = members.iter().map(|member| member.node).collect();
    let voters = members.iter().filter(|member| member.seat == Seat::Voter);
    let mut voters = voters.count();
    for change in changes {
        let replica = change.replica();
        if !named.insert(replica) {
            return Err(ChangeError::Twice { replica });
        }
        let found = members.find(replica);
        match (change, found.map(|member| member.seat)) {
            (Change::Add { node, .. }, None) => {
                if replica.get() == 0 || members.is_retired(replica) {
                    return Err(ChangeError::IdUsed { replica });
                }
                if !nodes.insert(*node) {
                    return Err(ChangeError::NodeTaken { node: *node });
                }
            }
            (Change::Add { .. }, Some(_)) => return Err(ChangeError::IdUsed { replica }),
            (_, None) => return Err(ChangeError::NotMember { replica }),
            (Change::Promote { .. }, Some(Seat::Learner)) => voters += 1,
            (Change::Promote { .. }, Some(_)) => return Err(ChangeError::NotLearner { replica }),
            (Change::Demote { .. }, Some(Seat::Voter)) => voters -= 1,
            (Change::Demote { .. }, Some(_)) => return Err(ChangeError::NotVoter { replica }),
            (Change::Remove { .. }, Some(seat)) => voters -= usize::from(seat == Seat::Voter),
        }
    }
    if voters == 0 {
        return Err(ChangeError::NoVoterLeft);
    }
    let max = MEMBERS_MAX;
    if members.len() + changes.len() > max {
        return Err(ChangeError::TooMany { max });
    }
    Ok(())
}

/// Encodes the steps as the header of an entry of kind `Members`.
pub(crate) fn encode(changes: &[Change]) -> Bytes {
    let encoded = postcard::to_vec(changes).expect("a change is plain data");
    Bytes::from(encoded)
}

/// A membership change as read from an entry of kind `Members`.
pub(crate) struct Decoded {
    pub(crate) change: ConfChangeV2,
    /// The nodes of added replicas. raft-rs knows only the replicas' ids.
    pub(crate) nodes: BTreeMap<ReplicaId, NodeId>,
}

/// Reads a membership change from an entry's header. An empty header completes a change that is
/// made by joint consensus.
///
/// # Errors
/// If the header cannot be decoded. All replicas have the same bytes, so each of them skips the
/// change.
pub(crate) fn decode(
    header: &[u8],
) -> Result<Decoded, DeserializerError<UnexpectedEnd, Infallible>> {
    let mut decoded = Decoded {
        change: ConfChangeV2::default(),
        nodes: BTreeMap::new(),
    };
    if header.is_empty() {
        return Ok(decoded);
    }
    let changes: Vec<Change> = postcard::from_bytes(header)?;
    for change in changes {
        let mut single = ConfChangeSingle::default();
        single.set_change_type(change.kind());
        single.node_id = change.replica().get();
        decoded.change.mut_changes().push(single);
        if let Change::Add { replica, node } = change {
            decoded.nodes.insert(replica, node);
        }
    }
    Ok(decoded)
}
