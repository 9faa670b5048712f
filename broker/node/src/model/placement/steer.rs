//! Decides the next step by which a shard's leader brings the members to their target. Pure.
//!
//! Promises: a member is removed only if the catalogue has known it and the target does not name it
//! any more, so an outdated view of the target does no harm. A learner votes only after it has
//! caught up and the catalogue lists it. A voter that is replaced leaves no earlier than its
//! successor votes, unless its node is forgotten or has to take the successor. No change leaves a
//! majority of the voters out of reach. A leader that has to leave, or must not lead, hands over
//! first. If every step succeeds and no member fails, the members reach the target and there are no
//! more steps.

use millrace_engine::catalogue::{Assigned, Replicas, Role, Roster};
use millrace_replica::{Change, Member, Progress, Seat};
use millrace_types::{LogIndex, NodeId, ReplicaId, ShardId};

/// Entries that a learner may lack when it becomes a voter: the load of a fraction of a second, so
/// that the next commit does not wait for it.
const LAG_ENTRIES_MAX: u64 = 1_000;
/// Smallest number of voters that learners join one by one. If there would be fewer, learners
/// become voters only when all of them have caught up: with two voters, the loss of either one
/// would stop the shard.
const VOTERS_FEW: usize = 3;

/// What the leader knows about its shard.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scene<'a> {
    /// The shard that it leads.
    pub(crate) shard: ShardId,
    /// The roster, as far as the leader's node has received it.
    pub(crate) roster: &'a Roster,
    /// The leader's own replica.
    pub(crate) own: ReplicaId,
    /// All members, as of the applied entries. No change of members is half done.
    pub(crate) members: &'a [Member],
    /// The target of the shard, and the members that the catalogue has listed last.
    pub(crate) replicas: &'a Replicas,
    /// The replication progress of each member.
    pub(crate) progress: &'a [Progress],
    /// Index of the last entry in the log.
    pub(crate) last: LogIndex,
}

/// The next step of a leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SteeringStep {
    /// Nothing: the members match the target, or one of them has to catch up first.
    Rest,
    /// Change the members.
    Change(Vec<Change>),
    /// Hand leadership over to another replica, because the leader's own one has to leave.
    HandOver(ReplicaId),
}

impl Scene<'_> {
    /// The next step towards the target.
    pub(crate) fn next_change(&self) -> SteeringStep {
        let steps = [Self::make_way, Self::add, Self::seat, Self::remove_learner];
        let mut steps = steps.iter().map(|step| step(self));
        steps
            .find(|step| *step != SteeringStep::Rest)
            .unwrap_or(SteeringStep::Rest)
    }

    /// Whether the members match the target.
    pub(crate) fn is_converged(&self) -> bool {
        let target = self.target();
        target.len() == self.members.len()
            && target.iter().all(|wanted| {
                let member = self.members.iter().find(|m| m.replica == wanted.replica);
                member.is_some_and(|m| role(m.seat) == Some(wanted.role))
            })
    }

    /// The voter that should lead instead of this one: the preferred leader or, if this node must
    /// not lead, any other that may. Only a voter that could take over at once is chosen.
    pub(crate) fn heir(&self, may_lead: impl Fn(NodeId) -> bool) -> Option<ReplicaId> {
        let own = self.members.iter().find(|m| m.replica == self.own)?.node;
        let preferred = self.replicas.target().leader();
        let mut fit: Vec<Member> = self.voters().copied().collect();
        fit.retain(|m| m.replica != self.own && may_lead(m.node) && self.is_ready(m.replica));
        // A voter that is about to be removed would only have to hand over again.
        fit.retain(|m| self.wants_voter(m.replica));
        let first = fit.iter().find(|member| Some(member.node) == preferred);
        if first.is_some() || may_lead(own) {
            return first.map(|member| member.replica);
        }
        self.most_advanced(&fit)
    }

    /// Removes a member that holds up other steps, without waiting for its successor.
    fn make_way(&self) -> SteeringStep {
        for member in self.members.iter().filter(|m| self.is_in_the_way(m)) {
            let replica = member.replica;
            let change = vec![Change::Remove { replica }];
            let step = if replica == self.own {
                self.hand_over()
            } else if member.seat == Seat::Learner || self.keeps_majority(&change) {
                SteeringStep::Change(change)
            } else {
                SteeringStep::Rest
            };
            if step != SteeringStep::Rest {
                return step;
            }
        }
        SteeringStep::Rest
    }

    /// Whether a member's node has to get a new replica, or was forgotten before the member was
    /// reported. The catalogue refuses every report that names a forgotten node.
    fn is_in_the_way(&self, member: &Member) -> bool {
        if self.roster.node(member.node).is_none() {
            // Otherwise the node is newer than this roster.
            return self.roster.is_gone(self.shard, member.replica);
        }
        self.is_dispensable(member.replica) && self.missing().any(|it| it.node == member.node)
    }

    /// Adds a missing replica as a learner.
    fn add(&self) -> SteeringStep {
        let mut missing = self.missing();
        let free = missing.find(|wanted| self.members.iter().all(|m| m.node != wanted.node));
        free.map_or(SteeringStep::Rest, |&Assigned { replica, node, .. }| {
            SteeringStep::Change(vec![Change::Add { replica, node }])
        })
    }

    /// Turns learners into voters once they have caught up, and removes the voters that they
    /// replace.
    fn seat(&self) -> SteeringStep {
        let wanted = self.target().iter().filter(|it| it.role == Role::Voter);
        let is_voter = |replica| self.voters().any(|member| member.replica == replica);
        let coming: Vec<ReplicaId> = wanted
            .clone()
            .map(|it| it.replica)
            .filter(|replica| !is_voter(*replica))
            .collect();
        let mut ready = coming.clone();
        ready.retain(|replica| self.is_learner(*replica) && self.is_ready(*replica));
        // If the target changes, a node deletes a replica that no report has named.
        ready.retain(|replica| self.is_listed(*replica));
        let mut going: Vec<Change> = self.voters().filter_map(|m| self.leave(m)).collect();
        // Voters that do not answer leave first, the leader last.
        going.sort_by_key(|change| {
            (
                change.replica() == self.own,
                self.is_active(change.replica()),
            )
        });
        let voters = self.voters().count();
        let few = voters + ready.len() < VOTERS_FEW;
        if ready.len() < coming.len() && few && going.is_empty() {
            ready.clear();
        }
        let surplus = (voters + ready.len()).saturating_sub(wanted.count());
        going.truncate(surplus);
        if going.iter().any(|change| change.replica() == self.own) {
            let step = self.hand_over();
            if step != SteeringStep::Rest {
                return step;
            }
            // The leader stays until another voter can take over.
            going.retain(|change| change.replica() != self.own);
        }
        let promote = |replica| Change::Promote { replica };
        let changes: Vec<Change> = ready.into_iter().map(promote).chain(going).collect();
        if changes.is_empty() || !self.keeps_majority(&changes) {
            return SteeringStep::Rest;
        }
        SteeringStep::Change(changes)
    }

    fn remove_learner(&self) -> SteeringStep {
        let learners = self.members.iter().filter(|m| m.seat == Seat::Learner);
        let mut going = learners.filter(|m| self.is_dispensable(m.replica));
        going
            .next()
            .map_or(SteeringStep::Rest, |Member { replica, .. }| {
                let replica = *replica;
                SteeringStep::Change(vec![Change::Remove { replica }])
            })
    }

    /// The change by which a voter leaves; `None` if it stays.
    fn leave(&self, member: &Member) -> Option<Change> {
        let replica = member.replica;
        match self.replicas.target().find(replica) {
            Some(wanted) if wanted.role == Role::Voter => None,
            Some(_) => Some(Change::Demote { replica }),
            None => self
                .is_dispensable(replica)
                .then_some(Change::Remove { replica }),
        }
    }

    /// Hands leadership over to a voter that stays, if one is ready.
    fn hand_over(&self) -> SteeringStep {
        let mut fit: Vec<Member> = self.voters().copied().collect();
        fit.retain(|m| {
            m.replica != self.own && self.wants_voter(m.replica) && self.is_ready(m.replica)
        });
        self.most_advanced(&fit)
            .map_or(SteeringStep::Rest, SteeringStep::HandOver)
    }

    fn most_advanced(&self, among: &[Member]) -> Option<ReplicaId> {
        let matched = |replica| self.of(replica).map(|progress| progress.matched);
        let best = among.iter().max_by_key(|m| (matched(m.replica), m.replica));
        best.map(|member| member.replica)
    }

    /// Whether a majority of the voters would be reachable and up to date after the changes.
    fn keeps_majority(&self, changes: &[Change]) -> bool {
        let mut voters: Vec<ReplicaId> = self.voters().map(|m| m.replica).collect();
        for change in changes {
            match change {
                Change::Promote { replica } => voters.push(*replica),
                Change::Remove { replica } | Change::Demote { replica } => {
                    voters.retain(|voter| voter != replica);
                }
                Change::Add { .. } => {}
            }
        }
        let ready = voters.iter().filter(|voter| self.is_ready(**voter)).count();
        ready > voters.len() / 2
    }

    fn target(&self) -> &[Assigned] {
        self.replicas.target().replicas()
    }

    fn voters(&self) -> impl Iterator<Item = &Member> {
        let voters = self.members.iter();
        voters.filter(|member| role(member.seat) == Some(Role::Voter))
    }

    /// Replicas of the target that are not members yet.
    fn missing(&self) -> impl Iterator<Item = &Assigned> {
        let is_member = |replica| self.members.iter().any(|m| m.replica == replica);
        self.target()
            .iter()
            .filter(move |it| !is_member(it.replica))
    }

    fn is_learner(&self, replica: ReplicaId) -> bool {
        let mut members = self.members.iter();
        members.any(|m| m.replica == replica && m.seat == Seat::Learner)
    }

    fn wants_voter(&self, replica: ReplicaId) -> bool {
        let wanted = self.replicas.target().find(replica);
        wanted.is_some_and(|it| it.role == Role::Voter)
    }

    /// Whether a member can be removed: the catalogue lists it, and the target does not. A member
    /// that the catalogue has never listed may belong to a target that this node has not received
    /// yet.
    fn is_dispensable(&self, replica: ReplicaId) -> bool {
        self.is_listed(replica) && self.replicas.target().find(replica).is_none()
    }

    fn is_listed(&self, replica: ReplicaId) -> bool {
        self.replicas.actual().find(replica).is_some()
    }

    fn of(&self, replica: ReplicaId) -> Option<&Progress> {
        self.progress.iter().find(|it| it.replica == replica)
    }

    fn is_active(&self, replica: ReplicaId) -> bool {
        replica == self.own || self.of(replica).is_some_and(|it| it.active)
    }

    /// Whether a replica answers and has nearly all entries.
    fn is_ready(&self, replica: ReplicaId) -> bool {
        let is_near = |it: &Progress| {
            let behind = self.last.get().saturating_sub(it.matched.get());
            it.keeps_up(self.last) && behind <= LAG_ENTRIES_MAX
        };
        replica == self.own || self.of(replica).is_some_and(is_near)
    }
}

/// The role of a member; `None` while it is changing.
pub(crate) const fn role(seat: Seat) -> Option<Role> {
    match seat {
        Seat::Voter => Some(Role::Voter),
        Seat::Learner => Some(Role::Learner),
        Seat::Joining | Seat::Leaving | Seat::Demoting => None,
    }
}
