//! What the coordinator knows of one group besides its stored state: when it has heard of each
//! member, and who waits in a join or a sync.
//!
//! At most one change of the members is on its way to the log. Calls wait until it is applied, so
//! each is decided on the stored state. Only heartbeats are answered at once.

mod joining;
mod round;
mod syncing;

use std::collections::{BTreeMap, VecDeque};

use millrace_engine::group::{Generation, GenerationStage, GroupChange, GroupFault, GroupName};
use millrace_types::{Elapsed, Refusal};

use super::calls::{MemberCall, MemberClaim, MemberReply};
use super::coordinator::{CallTicket, GroupAction};
use super::member_ids::MemberIds;
use joining::Takeover;
use round::JoinRound;

/// Pause after the log has refused a change, as it does during a handover.
pub(super) const PAUSE_MS: u64 = 100;
/// Bytes that a waiting call counts besides its content.
pub(super) const CALL_BYTES: usize = 512;

/// The surroundings of one step of a meeting.
pub(super) struct Step<'a> {
    pub(super) name: &'a GroupName,
    pub(super) stored: &'a Generation,
    pub(super) now: Elapsed,
    pub(super) ids: &'a mut MemberIds,
    pub(super) actions: &'a mut Vec<GroupAction>,
}

#[derive(Debug, Default)]
pub(super) struct Meeting {
    /// When the session of each stored member began anew.
    heard: BTreeMap<String, Elapsed>,
    round: Option<JoinRound>,
    /// The members that wait for their assignments.
    syncs: BTreeMap<String, CallTicket>,
    /// When the time for the assignments is over.
    assign_by: Option<Elapsed>,
    storing: Option<Storing>,
    queued: VecDeque<(CallTicket, MemberCall)>,
    /// Until then, time limits cause no change.
    paused_until: Elapsed,
}

/// The change that is on its way to the log.
#[derive(Debug)]
enum Storing {
    Generation,
    Assignments,
    /// With the call of a member that leaves.
    Removal(Option<CallTicket>),
    Takeover(Box<Takeover>),
}

impl Step<'_> {
    fn reply(&mut self, ticket: CallTicket, reply: Result<MemberReply, Refusal>) {
        self.actions.push(GroupAction::Reply(ticket, reply));
    }

    fn refuse(&mut self, ticket: CallTicket, fault: GroupFault) {
        self.reply(ticket, Err(fault.refusal(self.name)));
    }

    /// The longest time for which a stored member lets a rebalance wait.
    fn rebalance_ms(&self) -> u64 {
        let limits = self.stored.members.values().map(|it| it.rebalance_ms);
        limits.max().unwrap_or_default().into()
    }
}

impl Meeting {
    pub(super) fn enqueue(&mut self, ticket: CallTicket, call: MemberCall) {
        self.queued.push_back((ticket, call));
    }

    pub(super) fn heartbeat(
        &mut self,
        claim: &MemberClaim,
        stored: &Generation,
        now: Elapsed,
    ) -> Result<(), GroupFault> {
        if self.is_waiting_to_join(&claim.member) {
            return Err(GroupFault::Rebalancing);
        }
        self.hear(claim, stored, now)?;
        match self.round.is_some() || stored.stage == GenerationStage::Outdated {
            true => Err(GroupFault::Rebalancing),
            false => Ok(()),
        }
    }

    /// Takes the outcome of the change that was on its way.
    pub(super) fn stored(&mut self, outcome: Result<(), Refusal>, step: &mut Step<'_>) {
        if outcome.is_err() {
            self.paused_until = step.now.plus_millis(PAUSE_MS);
        }
        match self.storing.take() {
            Some(Storing::Generation) => self.generation_stored(outcome, step),
            Some(Storing::Assignments) => self.end_syncs(&outcome, step),
            Some(Storing::Removal(Some(ticket))) => {
                step.reply(ticket, outcome.map(|()| MemberReply::default()));
            }
            Some(Storing::Takeover(takeover)) => self.takeover_stored(*takeover, outcome, step),
            Some(Storing::Removal(None)) | None => {}
        }
    }

    /// Decides the queued calls and does what is due, until a change has to be stored.
    pub(super) fn advance(&mut self, step: &mut Step<'_>) {
        while self.storing.is_none() {
            self.align(step);
            let Some((ticket, call)) = self.queued.pop_front() else {
                return self.act_on_time(step);
            };
            let decided = match call {
                MemberCall::Join(join) => self.join(ticket, join, step),
                MemberCall::Sync(sync) => self.sync(ticket, sync, step),
                MemberCall::Leave(claim) => self.leave(ticket, &claim, step),
                MemberCall::Heartbeat(_) | MemberCall::Beat(_) => {
                    unreachable!("the coordinator queues no heartbeat here")
                }
            };
            if let Err(refusal) = decided {
                step.reply(ticket, Err(refusal));
            }
        }
    }

    /// When `advance` has something to do next; `None` while a change is on its way.
    pub(super) fn deadline(&self, stored: &Generation, now: Elapsed) -> Option<Elapsed> {
        if self.storing.is_some() {
            return None;
        }
        if now < self.paused_until {
            return Some(self.paused_until);
        }
        let sessions = self.session_ends(stored).map(|(_, end)| end);
        let round = self.round.as_ref().map(|round| round.deadline(now));
        sessions.chain(round).chain(self.assign_by).min()
    }

    pub(super) const fn is_joining(&self) -> bool {
        self.round.is_some()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.round.is_none() && self.storing.is_none() && self.syncs.is_empty()
    }

    pub(super) fn waiting_bytes(&self) -> usize {
        let queued = self.queued.iter().map(|(_, call)| call.encoded_len());
        let joins = self.round.iter().flat_map(|round| &round.joins);
        let joins = joins.map(|(id, joiner)| joiner.member.bytes(id));
        queued.chain(joins).map(|bytes| CALL_BYTES + bytes).sum()
    }

    /// Begins the session of a member anew, if it is in the present generation.
    fn hear(
        &mut self,
        claim: &MemberClaim,
        stored: &Generation,
        now: Elapsed,
    ) -> Result<(), GroupFault> {
        stored.member(&claim.member, claim.instance.as_deref())?;
        if claim.generation != stored.number {
            return Err(GroupFault::OldGeneration);
        }
        self.touch(&claim.member, now);
        Ok(())
    }

    fn touch(&mut self, member: &str, now: Elapsed) {
        if let Some(heard) = self.heard.get_mut(member) {
            *heard = now;
        }
    }

    fn is_waiting_to_join(&self, member: &str) -> bool {
        let round = self.round.as_ref();
        round.is_some_and(|round| round.joins.contains_key(member))
    }

    /// Follows the stored state: each member has a session, and each stage its time limit.
    fn align(&mut self, step: &mut Step<'_>) {
        let stored = step.stored;
        if !self.heard.keys().eq(stored.members.keys()) {
            self.heard.retain(|id, _| stored.members.contains_key(id));
            for id in stored.members.keys() {
                self.heard.entry(id.clone()).or_insert(step.now);
            }
        }
        if stored.members.is_empty() {
            self.round.take_if(|round| round.joins.is_empty());
            self.end_syncs(&Err(GroupFault::UnknownMember.refusal(step.name)), step);
        } else if stored.stage == GenerationStage::Outdated {
            self.open_round(step);
        }
        if stored.stage != GenerationStage::Assigning || self.round.is_some() {
            self.assign_by = None;
        } else if self.assign_by.is_none() {
            self.assign_by = Some(step.now.plus_millis(step.rebalance_ms()));
        }
    }

    /// The end of each session. A member that waits for a reply sends no heartbeats, so its session
    /// does not run.
    fn session_ends<'a>(
        &'a self,
        stored: &'a Generation,
    ) -> impl Iterator<Item = (&'a String, Elapsed)> {
        stored.members.iter().filter_map(|(id, member)| {
            let waits = self.syncs.contains_key(id) || self.is_waiting_to_join(id);
            let heard = self.heard.get(id).filter(|_| !waits)?;
            Some((id, heard.plus_millis(member.session_ms.into())))
        })
    }

    /// Removes the members that are silent or late, or else ends the round if it is complete. A
    /// static member may miss a round; only the end of its session removes it.
    fn act_on_time(&mut self, step: &mut Step<'_>) {
        let (stored, now) = (step.stored, step.now);
        if now < self.paused_until {
            return;
        }
        let is_unassigned = self.assign_by.is_some_and(|by| by <= now);
        let is_round_over = self.round.as_ref().is_some_and(|round| round.is_over(now));
        let is_dynamic = |id: &String| stored.members[id].instance.is_none();
        let late = self
            .session_ends(stored)
            .filter(|(id, end)| *end <= now || is_unassigned || (is_round_over && is_dynamic(id)));
        let late: Vec<String> = late.map(|(id, _)| id.clone()).collect();
        if late.is_empty() {
            return self.close_round(step);
        }
        self.store(Storing::Removal(None), GroupChange::Remove(late), step);
    }

    fn leave(
        &mut self,
        ticket: CallTicket,
        claim: &MemberClaim,
        step: &mut Step<'_>,
    ) -> Result<(), Refusal> {
        let (stored, instance) = (step.stored, claim.instance.as_deref());
        let holder = instance.and_then(|it| stored.holder(it).or_else(|| self.waiting_holder(it)));
        let id = match holder {
            Some(holder) if claim.member.is_empty() => holder.clone(),
            _ => claim.member.clone(),
        };
        let known = self.identify(&id, instance, stored);
        known.map_err(|fault| fault.refusal(step.name))?;
        self.dismiss(&id, GroupFault::UnknownMember, step);
        if stored.members.contains_key(&id) {
            let change = GroupChange::Remove(vec![id]);
            self.store(Storing::Removal(Some(ticket)), change, step);
        } else {
            step.reply(ticket, Ok(MemberReply::default()));
        }
        Ok(())
    }

    /// Checks that a client is a stored member, or one that waits for its first generation.
    fn identify(
        &self,
        id: &str,
        instance: Option<&str>,
        stored: &Generation,
    ) -> Result<(), GroupFault> {
        match instance.and_then(|instance| self.waiting_holder(instance)) {
            Some(holder) if holder != id => Err(GroupFault::Fenced),
            Some(_) => Ok(()),
            None if instance.is_none() && self.is_waiting_to_join(id) => Ok(()),
            None => stored.member(id, instance).map(drop),
        }
    }

    /// Id of the static member with this instance id among the waiting joins.
    fn waiting_holder(&self, instance: &str) -> Option<&String> {
        let mut joins = self.round.as_ref()?.joins.iter();
        let found = joins.find(|(_, it)| it.member.instance.as_deref() == Some(instance));
        found.map(|(id, _)| id)
    }

    /// Ends the join or the sync in which a member waits.
    fn dismiss(&mut self, id: &str, fault: GroupFault, step: &mut Step<'_>) {
        let joiner = self.round.as_mut().and_then(|round| round.joins.remove(id));
        let waiting = joiner.map(|joiner| joiner.ticket).into_iter();
        for ticket in waiting.chain(self.syncs.remove(id)) {
            self.touch(id, step.now);
            step.refuse(ticket, fault);
        }
    }

    fn store(&mut self, storing: Storing, change: GroupChange, step: &mut Step<'_>) {
        self.storing = Some(storing);
        let action = GroupAction::Propose(step.name.clone(), change);
        step.actions.push(action);
    }
}
