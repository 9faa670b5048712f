//! Changes of members and leadership by a shard's leader.

use bytes::Bytes;
use millrace_replica::{
    Change, ChangeError, Member, Members, Progress, Seat, StepError, TransferError,
};
use millrace_types::{LogIndex, NodeId, Refusal, ReplicaId, ShardId};

use super::{ShardLog, Standing};
use crate::model::placement::standing::{MemberStanding, ShardStanding, no_voter};

impl ShardLog {
    /// Whether members or leadership have changed since the last call.
    pub(crate) const fn regrouped(&mut self) -> bool {
        std::mem::replace(&mut self.regrouped, false)
    }

    pub(crate) const fn shard(&self) -> ShardId {
        self.replica.shard()
    }

    /// The id of this replica.
    pub(crate) const fn id(&self) -> ReplicaId {
        self.replica.id()
    }

    /// The members according to the applied entries.
    pub(crate) const fn members(&self) -> &Members {
        self.replica.members()
    }

    /// The last entry that the replica knows to be applied.
    pub(crate) fn applied_to(&self) -> LogIndex {
        self.replica.applied_to()
    }

    /// The progress of each member, as the leader knows it. Raft regularly forgets which members
    /// are active, so members that were active a moment ago count as active, too.
    pub(crate) fn progress(&self) -> Vec<Progress> {
        let mut progress = self.replica.progress();
        for member in &mut progress {
            member.active |= self.keeping.was_there(member.replica);
        }
        progress
    }

    /// Proposes a change of members.
    ///
    /// # Errors
    /// If the change is invalid or another one is in progress.
    pub(crate) fn change_members(&mut self, changes: &[Change]) -> Result<(), ChangeError> {
        self.replica.change_members(changes)?;
        self.news = true;
        Ok(())
    }

    /// Removes all other members without their agreement, and returns them. `command` is committed
    /// together with this change.
    ///
    /// # Errors
    /// If the replica cannot do this now. Nothing has changed then.
    pub(crate) fn go_on_alone(&mut self, command: Option<Bytes>) -> Result<Vec<Member>, StepError> {
        self.news = true;
        self.replica.go_on_alone(command)
    }

    /// Whether the last change of members is certain to persist, so that the replicas of removed
    /// members can be deleted. If not, starts what is necessary for that.
    pub(crate) fn confirm_members(&mut self) -> bool {
        let is_confirmed = self.replica.confirm_members();
        self.news |= !is_confirmed;
        is_confirmed
    }

    /// State of the shard and its members; `None` if this replica does not lead.
    pub(crate) fn standing_of_shard(&self, own: NodeId) -> Option<ShardStanding> {
        if !self.leads() {
            return None;
        }
        let (progress, last) = (self.progress(), self.replica.last());
        let member = |m| MemberStanding::of(m, &progress, self.id(), last);
        Some(ShardStanding {
            shard: self.shard(),
            leader: Some(own),
            term: self.term(),
            last,
            applied: self.applied_to(),
            changing: self.members().is_joint() || self.replica.heir().is_some(),
            members: self.members().iter().map(member).collect(),
        })
    }

    /// Hands the leadership to the replica on a node. Does nothing if that replica leads already.
    ///
    /// # Errors
    /// `NOT_LEADER`; `INVALID_ARGUMENT` if the node has no voting replica.
    pub(crate) fn hand_over_to(&mut self, node: NodeId) -> Result<(), Refusal> {
        if !self.leads() {
            return Err(self.not_leader());
        }
        let heir = self.members().iter().find(|member| member.node == node);
        match heir.map(|heir| heir.replica) {
            Some(heir) if heir == self.id() => Ok(()),
            Some(heir) => {
                let handed = self.hand_over(heir);
                handed.map_err(|_| no_voter(self.shard(), node))
            }
            None => Err(no_voter(self.shard(), node)),
        }
    }

    /// Hands the leadership to the active voter with the most entries, if there is one. Returns
    /// whether a hand-over is in progress.
    pub(crate) fn leave(&mut self) -> bool {
        if !self.leads() {
            return false;
        }
        if self.replica.heir().is_some() {
            return true;
        }
        let own = self.id();
        let followers = self.replica.progress().into_iter();
        let votes = |id| {
            self.members()
                .find(id)
                .is_some_and(|m| m.seat == Seat::Voter)
        };
        let there = followers.filter(|p| p.active && p.replica != own && votes(p.replica));
        let heir = there.max_by_key(|follower| follower.matched);
        heir.is_some_and(|heir| self.hand_over(heir.replica).is_ok())
    }

    /// Whether this replica neither leads nor has been elected.
    pub(crate) fn follows(&self) -> bool {
        self.standing() == Standing::Follows
    }

    /// Hands the leadership to another voter.
    ///
    /// # Errors
    /// If this replica does not lead or the other one does not vote.
    pub(crate) fn hand_over(&mut self, to: ReplicaId) -> Result<(), TransferError> {
        self.replica.transfer_to(to)?;
        self.news = true;
        Ok(())
    }
}
