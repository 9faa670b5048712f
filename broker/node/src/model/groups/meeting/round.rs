//! The first half of a rebalance: waits until all members have joined, and makes the next
//! generation of them.

use std::collections::BTreeMap;

use bytes::Bytes;
use millrace_engine::group::{
    Generation, GenerationStage, GroupChange, GroupFault, GroupMember, MemberProtocol,
};
use millrace_types::{Elapsed, Refusal};

use super::{Meeting, Step, Storing};
use crate::model::groups::calls::{JoinedMember, MemberReply};
use crate::model::groups::coordinator::CallTicket;

/// The first round of an empty group waits this long after each join, so that members which start
/// together cause one rebalance.
const GATHER_MS: u64 = 500;
/// Upper bound of that wait as a whole. Kafka waits this long at least.
const GATHER_MS_MAX: u64 = 3_000;
/// Lower bound of the time by which a round is extended that nobody has joined.
const EXTENSION_MS_MIN: u64 = 1_000;

/// A rebalance that waits for joins.
#[derive(Debug)]
pub(super) struct JoinRound {
    began: Elapsed,
    /// The round does not end before, even if all members have joined.
    earliest: Elapsed,
    /// The round ends then, without the members that are missing.
    latest: Elapsed,
    pub(super) protocol_type: String,
    pub(super) joins: BTreeMap<String, Joiner>,
}

/// A join that waits.
#[derive(Debug)]
pub(super) struct Joiner {
    pub(super) ticket: CallTicket,
    pub(super) member: GroupMember,
}

impl JoinRound {
    pub(super) fn is_over(&self, now: Elapsed) -> bool {
        self.latest <= now
    }

    pub(super) fn deadline(&self, now: Elapsed) -> Elapsed {
        match now < self.earliest {
            true => self.earliest,
            false => self.latest,
        }
    }
}

impl Meeting {
    /// Begins a round, unless one is open. Members learn of it by their heartbeats.
    pub(super) fn open_round(&mut self, step: &mut Step<'_>) -> &mut JoinRound {
        if self.round.is_none() {
            self.end_syncs(&Err(GroupFault::Rebalancing.refusal(step.name)), step);
        }
        self.round.get_or_insert_with(|| JoinRound {
            began: step.now,
            earliest: step.now,
            latest: step.now.plus_millis(step.rebalance_ms()),
            protocol_type: step.stored.protocol_type.clone(),
            joins: BTreeMap::new(),
        })
    }

    /// Lets a join wait. It takes the place of an earlier one, which its client has given up.
    pub(super) fn enter_round(
        &mut self,
        (id, joiner): (String, Joiner),
        protocol_type: String,
        step: &mut Step<'_>,
    ) {
        self.dismiss(&id, GroupFault::Rebalancing, step);
        let round = self.open_round(step);
        let patience = round.began.plus_millis(joiner.member.rebalance_ms.into());
        round.latest = round.latest.max(patience);
        if step.stored.members.is_empty() {
            let gathered = round.began.plus_millis(GATHER_MS_MAX).min(round.latest);
            round.earliest = step.now.plus_millis(GATHER_MS).min(gathered);
        }
        round.protocol_type = protocol_type;
        round.joins.insert(id, joiner);
    }

    /// The members as the next generation would have them.
    pub(super) fn next_members<'a>(
        &'a self,
        stored: &'a Generation,
    ) -> impl Iterator<Item = (&'a String, &'a GroupMember)> + Clone {
        let joins = self.round.iter().flat_map(|round| &round.joins);
        let missing = stored.members.iter();
        let missing = missing.filter(|(id, _)| !self.is_waiting_to_join(id));
        missing.chain(joins.map(|(id, joiner)| (id, &joiner.member)))
    }

    /// Proposes the next generation if the round is complete or over.
    pub(super) fn close_round(&mut self, step: &mut Step<'_>) {
        let (stored, now) = (step.stored, step.now);
        let Some(round) = &mut self.round else {
            return;
        };
        let is_complete = stored.members.keys().all(|id| round.joins.contains_key(id));
        if now < round.earliest || !(is_complete || round.is_over(now)) {
            return;
        }
        let by_rank = |(id, joiner): &(&String, &Joiner)| (**id != stored.leader, joiner.ticket);
        let Some((leader, _)) = round.joins.iter().min_by_key(by_rank) else {
            // Only static members are left, and none of them is there to assign.
            round.latest = now.plus_millis(step.rebalance_ms().max(EXTENSION_MS_MIN));
            return;
        };
        let (leader, protocol_type) = (leader.clone(), round.protocol_type.clone());
        let unassigned = |member: &GroupMember| GroupMember {
            assignment: Bytes::new(),
            ..member.clone()
        };
        let members = self.next_members(stored);
        let members = members.map(|(id, member)| (id.clone(), unassigned(member)));
        let members: BTreeMap<_, _> = members.collect();
        let next = Generation {
            number: stored.next_number(),
            stage: GenerationStage::Assigning,
            protocol_type,
            protocol: elect(&members, &members[&leader]),
            leader,
            members,
        };
        self.store(Storing::Generation, GroupChange::Begin(next), step);
    }

    pub(super) fn generation_stored(&mut self, outcome: Result<(), Refusal>, step: &mut Step<'_>) {
        let (stored, now) = (step.stored, step.now);
        let Some(round) = &mut self.round else {
            return;
        };
        let is_new = |id: &String| !stored.members.contains_key(id);
        let mut ended = std::mem::take(&mut round.joins);
        match outcome.as_ref().map_err(GroupFault::of) {
            Ok(()) => self.round = None,
            // The group was deleted meanwhile, so the next attempt has another number.
            Err(Some(GroupFault::OldGeneration)) => std::mem::swap(&mut round.joins, &mut ended),
            // The present members go on without the newcomers.
            Err(Some(GroupFault::Full)) if ended.keys().any(is_new) => {
                round.joins = ended.extract_if(.., |id, _| !is_new(id)).collect();
            }
            Err(_) => {}
        }
        for (id, joiner) in ended {
            self.touch(&id, now);
            step.reply(joiner.ticket, outcome.clone().map(|()| joined(stored, &id)));
        }
    }
}

/// The reply to a join of a member of this generation.
pub(super) fn joined(generation: &Generation, id: &str) -> MemberReply {
    let shown = |(id, member): (&String, &GroupMember)| {
        let subscription = member.subscription(&generation.protocol);
        JoinedMember {
            member: id.clone(),
            instance: member.instance.clone(),
            subscription: subscription.cloned().unwrap_or_default(),
        }
    };
    MemberReply {
        generation: generation.number,
        protocol_type: generation.protocol_type.clone(),
        protocol: generation.protocol.clone(),
        leader: generation.leader.clone(),
        member: id.to_owned(),
        members: match id == generation.leader {
            true => generation.members.iter().map(shown).collect(),
            false => Vec::new(),
        },
        ..MemberReply::default()
    }
}

/// Of the protocols that all members know, the one that most of them prefer. In a tie, the leading
/// member's order decides.
fn elect(members: &BTreeMap<String, GroupMember>, leader: &GroupMember) -> String {
    let is_common = |name: &&String| members.values().all(|it| it.subscription(name).is_some());
    let names = leader.protocols.iter().map(|it| &it.name);
    let common: Vec<&String> = names.filter(is_common).collect();
    let is_eligible = |protocol: &&MemberProtocol| common.contains(&&protocol.name);
    let votes = members.values();
    let votes = votes.filter_map(|member| member.protocols.iter().find(is_eligible));
    let votes: Vec<&String> = votes.map(|vote| &vote.name).collect();
    let count = |name: &&String| votes.iter().filter(|vote| *vote == name).count();
    let winner = common.iter().copied().rev().max_by_key(count);
    winner.cloned().unwrap_or_default()
}
