//! Moves the members of a group that the broker assigns towards their targets, one heartbeat at a
//! time. A partition goes to its next owner when the last one has released it or is gone.
//!
//! At most one change is on its way to the log. Calls that arrive meanwhile wait, and then make one
//! change together. A heartbeat that changes nothing is no command.

mod assignor;
mod handover;
mod proposed;

use std::collections::BTreeMap;

use millrace_engine::group::{Assignment, GroupChange, GroupFault, GroupName};
use millrace_types::{Elapsed, ErrorCode, Refusal};
use prost::Message as _;

use super::beats::{MemberBeat, Presence};
use super::calls::MemberReply;
use super::coordinator::{CallTicket, GroupAction};
use super::meeting::{CALL_BYTES, PAUSE_MS};
use super::member_ids::MemberIds;
use proposed::ProposedAssignment;

/// The surroundings of one step of a reconciler.
pub(super) struct ReconcileStep<'a> {
    pub(super) name: &'a GroupName,
    pub(super) stored: &'a Assignment,
    pub(super) now: Elapsed,
    pub(super) ids: &'a mut MemberIds,
    pub(super) actions: &'a mut Vec<GroupAction>,
}

/// What the coordinator knows of a group besides its stored state.
#[derive(Debug, Default)]
pub(super) struct Reconciler {
    clocks: BTreeMap<String, MemberClock>,
    /// No member is late before this time; `None` if the clocks have to be read again.
    quiet_until: Option<Elapsed>,
    queued: Vec<(CallTicket, MemberBeat)>,
    queued_bytes: usize,
    /// The calls whose change is on its way to the log.
    storing: Option<Vec<AcceptedBeat>>,
    /// Until then, time limits cause no change.
    paused_until: Elapsed,
}

#[derive(Clone, Copy, Debug)]
struct MemberClock {
    heard: Elapsed,
    /// Since when the member has had partitions to release.
    revoked: Option<Elapsed>,
}

/// A call that is answered from the stored state.
#[derive(Debug)]
struct AcceptedBeat {
    ticket: CallTicket,
    member: String,
    is_new: bool,
    stays: bool,
}

impl Reconciler {
    pub(super) fn enqueue(&mut self, ticket: CallTicket, beat: MemberBeat) {
        self.queued_bytes += CALL_BYTES + beat.encoded_len();
        self.queued.push((ticket, beat));
    }

    pub(super) const fn is_idle(&self) -> bool {
        self.storing.is_none() && self.queued.is_empty()
    }

    pub(super) const fn waiting_bytes(&self) -> usize {
        self.queued_bytes
    }

    /// When `advance` has something to do next; `None` while a change is on its way.
    pub(super) fn deadline(&self) -> Option<Elapsed> {
        let due = self.quiet_until.filter(|_| self.storing.is_none())?;
        Some(due.max(self.paused_until))
    }

    /// Takes the outcome of the change that was on its way.
    pub(super) fn stored(&mut self, outcome: &Result<(), Refusal>, turn: &mut ReconcileStep<'_>) {
        self.quiet_until = None;
        if outcome.is_err() {
            self.paused_until = turn.now.plus_millis(PAUSE_MS);
        }
        for call in self.storing.take().unwrap_or_default() {
            let outcome = outcome.clone().map_err(|it| call.refusal(it));
            self.answer(&call, outcome, turn);
        }
    }

    /// Decides the queued calls, and removes the members that are late.
    pub(super) fn advance(&mut self, turn: &mut ReconcileStep<'_>) {
        if self.storing.is_some() {
            return;
        }
        let mut next = ProposedAssignment::new(turn.name, turn.stored);
        let beats = self.admit_queued(&mut next, turn);
        if self.quiet_until.is_none_or(|until| until <= turn.now) {
            let late = self.read_clocks(turn);
            for id in late.iter().filter(|_| self.paused_until <= turn.now) {
                next.remove(id);
            }
        }
        next.retarget();
        for (call, beat) in beats.iter().filter(|(call, _)| call.stays) {
            next.reconcile(&call.member, beat);
        }
        let calls = beats.into_iter().map(|(call, _)| call);
        let Some(change) = next.finish() else {
            return calls.for_each(|call| self.answer(&call, Ok(()), turn));
        };
        self.storing = Some(calls.collect());
        let change = GroupChange::Reassign(change);
        turn.actions
            .push(GroupAction::Propose(turn.name.clone(), change));
    }

    fn admit_queued(
        &mut self,
        next: &mut ProposedAssignment<'_>,
        turn: &mut ReconcileStep<'_>,
    ) -> Vec<(AcceptedBeat, MemberBeat)> {
        let mut beats = Vec::new();
        self.queued_bytes = 0;
        for (ticket, mut beat) in std::mem::take(&mut self.queued) {
            let stays = beat.presence() == Presence::Stays;
            if stays && beat.claim.member.is_empty() && beat.claim.generation == 0 {
                beat.claim.member = turn.ids.next(&beat.client);
            }
            match next.admit(&beat) {
                Ok(member) => {
                    self.hear(&member, turn.now);
                    let call = AcceptedBeat {
                        ticket,
                        is_new: !turn.stored.members.contains_key(&member),
                        member,
                        stays,
                    };
                    beats.push((call, beat));
                }
                Err(refusal) => turn.actions.push(GroupAction::Reply(ticket, Err(refusal))),
            }
        }
        beats
    }

    fn hear(&mut self, member: &str, now: Elapsed) {
        if let Some(clock) = self.clocks.get_mut(member) {
            clock.heard = now;
        }
    }

    fn answer(
        &mut self,
        call: &AcceptedBeat,
        outcome: Result<(), Refusal>,
        turn: &mut ReconcileStep<'_>,
    ) {
        self.hear(&call.member, turn.now);
        let reply = outcome.and_then(|()| match call.stays {
            true => handover::reply(turn.stored, &call.member)
                .ok_or_else(|| GroupFault::UnknownMember.refusal(turn.name)),
            false => Ok(Default::default()),
        });
        let reply = reply.map(|beat| MemberReply {
            beat: Some(beat),
            ..MemberReply::default()
        });
        turn.actions.push(GroupAction::Reply(call.ticket, reply));
    }

    /// Gives each stored member a clock, and returns those that are silent or slow for too long.
    fn read_clocks(&mut self, turn: &ReconcileStep<'_>) -> Vec<String> {
        let (members, now) = (&turn.stored.members, turn.now);
        self.clocks.retain(|id, _| members.contains_key(id));
        let (mut late, mut ends) = (Vec::new(), Vec::new());
        for (id, member) in members {
            let clock = self.clocks.entry(id.clone()).or_insert(MemberClock {
                heard: now,
                revoked: None,
            });
            clock.revoked = (!member.revoked.is_empty()).then(|| clock.revoked.unwrap_or(now));
            let session = clock.heard.plus_millis(member.session_ms.into());
            let release = clock.revoked;
            let release = release.map(|since| since.plus_millis(member.rebalance_ms.into()));
            let end = release.map_or(session, |release| release.min(session));
            late.extend((end <= now).then(|| id.clone()));
            ends.push(end);
        }
        self.quiet_until = ends.into_iter().min();
        late
    }
}

impl AcceptedBeat {
    /// What the caller learns if the change is refused. A fault would stop the client, which is
    /// right only for a newcomer at a limit; all others call again.
    fn refusal(&self, refusal: Refusal) -> Refusal {
        match GroupFault::of(&refusal) {
            None => refusal,
            Some(GroupFault::Full) if self.is_new => refusal,
            Some(_) => Refusal::new(ErrorCode::Overloaded, refusal.message),
        }
    }
}
