//! The coordinator of all groups of one shard, in the memory of its leader.
//!
//! Promises: each call gets one reply. A member learns of a generation or an assignment only after
//! it is stored. A new coordinator keeps generations and members, and starts their sessions anew.

use std::collections::{BTreeMap, BTreeSet};

use millrace_engine::group::{Generation, Group, GroupChange, GroupFault, GroupName, GroupTable};
use millrace_types::{Elapsed, ErrorCode, Refusal};

use super::beats::{MemberBeat, Presence};
use super::calls::{MemberCall, MemberReply};
use super::meeting::{Meeting, Step};
use super::member_ids::MemberIds;
use super::reconciler::{ReconcileStep, Reconciler};

/// Upper bound of the bytes of the calls that wait in all groups of a shard.
const WAITING_BYTES_MAX: usize = 64 << 20;

/// Names a call until it is answered. Later calls have higher tickets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CallTicket(pub(crate) u64);

/// What the coordinator asks of the shard's leader.
#[derive(Debug, PartialEq)]
pub(crate) enum GroupAction {
    Reply(CallTicket, Result<MemberReply, Refusal>),
    /// The leader proposes the change, and reports its outcome to [`Coordinator::stored`].
    Propose(GroupName, GroupChange),
}

/// The applied state of the shard, and the shard's time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GroupsNow<'a> {
    pub(crate) groups: &'a GroupTable,
    pub(crate) now: Elapsed,
}

/// The groups that have members or waiting calls.
#[derive(Debug, Default)]
pub(crate) struct Coordinator {
    meetings: BTreeMap<GroupName, Scheduled>,
    deadlines: BTreeSet<(Elapsed, GroupName)>,
    waiting_bytes: usize,
    ids: MemberIds,
    actions: Vec<GroupAction>,
}

/// A group, with what it has in the coordinator's deadlines and bytes. At most one of meeting and
/// reconciler has members or calls.
#[derive(Debug, Default)]
struct Scheduled {
    meeting: Meeting,
    reconciler: Reconciler,
    deadline: Option<Elapsed>,
    bytes: usize,
}

/// Why the coordinator looks at a group.
enum Occasion {
    Call(CallTicket, MemberCall),
    Stored(Result<(), Refusal>),
    Time,
}

impl Coordinator {
    /// Takes over the stored groups. `leadership` is a text that no other leader of the shard has.
    pub(crate) fn new(leadership: String, at: GroupsNow<'_>) -> Self {
        let mut this = Self {
            ids: MemberIds::new(leadership),
            ..Self::default()
        };
        for (name, group) in at.groups.after(None, None) {
            if group.member_count() > 0 {
                this.change(name, at, Occasion::Time);
            }
        }
        this
    }

    pub(crate) fn call(
        &mut self,
        name: &GroupName,
        (ticket, call): (CallTicket, MemberCall),
        at: GroupsNow<'_>,
    ) {
        match call {
            // A heartbeat only puts a deadline off, so the schedule can stay as it is.
            MemberCall::Heartbeat(claim) => {
                let none = Generation::default();
                let stored = at.groups.get(name).map_or(&none, |it| it.generation());
                let heard = match self.meetings.get_mut(name) {
                    Some(known) => known.meeting.heartbeat(&claim, stored, at.now),
                    None => Meeting::default().heartbeat(&claim, stored, at.now),
                };
                let reply = heard.map(|()| MemberReply::default());
                let reply = reply.map_err(|fault| fault.refusal(name));
                self.actions.push(GroupAction::Reply(ticket, reply));
            }
            _ if self.waiting_bytes + call.encoded_len() > WAITING_BYTES_MAX => {
                let text = format!("calls of {WAITING_BYTES_MAX} bytes wait for rebalances");
                let refusal = Refusal::new(ErrorCode::Overloaded, text);
                self.actions.push(GroupAction::Reply(ticket, Err(refusal)));
            }
            _ => self.change(name, at, Occasion::Call(ticket, call)),
        }
    }

    /// Takes the outcome of a [`GroupAction::Propose`]. The state has the change if it succeeded.
    pub(crate) fn stored(
        &mut self,
        name: &GroupName,
        outcome: Result<(), Refusal>,
        at: GroupsNow<'_>,
    ) {
        self.change(name, at, Occasion::Stored(outcome));
    }

    /// When `on_time` is due next.
    pub(crate) fn next_deadline(&self) -> Option<Elapsed> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// Ends the sessions and rebalances whose time is over.
    pub(crate) fn on_time(&mut self, at: GroupsNow<'_>) {
        let due = self.deadlines.iter().take_while(|(due, _)| *due <= at.now);
        let due: Vec<GroupName> = due.map(|(_, name)| name.clone()).collect();
        for name in due {
            self.change(&name, at, Occasion::Time);
        }
    }

    /// The groups that wait for their members to join.
    pub(crate) fn joining(&self) -> BTreeSet<GroupName> {
        let joining = self.meetings.iter();
        let joining = joining.filter(|(_, known)| known.meeting.is_joining());
        joining.map(|(name, _)| name.clone()).collect()
    }

    pub(crate) fn take_actions(&mut self) -> Vec<GroupAction> {
        std::mem::take(&mut self.actions)
    }

    /// Passes an occasion to a group, lets it do what is due, and schedules it.
    fn change(&mut self, name: &GroupName, at: GroupsNow<'_>, occasion: Occasion) {
        let mut known = self.meetings.remove(name).unwrap_or_default();
        if let Some(deadline) = known.deadline {
            self.deadlines.remove(&(deadline, name.clone()));
        }
        self.waiting_bytes -= known.bytes;
        let none = Group::default();
        let group = at.groups.get(name).map_or(&none, |it| &**it);
        let mut outcome = None;
        match occasion {
            Occasion::Call(ticket, call) => {
                if let Err(fault) = known.enqueue(ticket, call, group) {
                    let refusal = Err(fault.refusal(name));
                    self.actions.push(GroupAction::Reply(ticket, refusal));
                }
            }
            Occasion::Stored(stored) => outcome = Some(stored),
            Occasion::Time => {}
        }
        let mut turn = ReconcileStep {
            name,
            stored: group.assignment(),
            now: at.now,
            ids: &mut self.ids,
            actions: &mut self.actions,
        };
        if let Some(outcome) = outcome.take_if(|_| !known.reconciler.is_idle()) {
            known.reconciler.stored(&outcome, &mut turn);
        }
        known.reconciler.advance(&mut turn);
        let mut step = Step {
            name,
            stored: group.generation(),
            now: at.now,
            ids: &mut self.ids,
            actions: &mut self.actions,
        };
        if let Some(outcome) = outcome {
            known.meeting.stored(outcome, &mut step);
        }
        known.meeting.advance(&mut step);
        if group.member_count() == 0 && known.meeting.is_idle() && known.reconciler.is_idle() {
            return;
        }
        let of_meeting = || known.meeting.deadline(group.generation(), at.now);
        known.deadline = known.reconciler.deadline().or_else(of_meeting);
        known.bytes = known.meeting.waiting_bytes() + known.reconciler.waiting_bytes();
        self.waiting_bytes += known.bytes;
        self.deadlines
            .extend(known.deadline.map(|deadline| (deadline, name.clone())));
        self.meetings.insert(name.clone(), known);
    }
}

impl Scheduled {
    /// Queues a call, unless the group is in use by members of the other kind.
    fn enqueue(
        &mut self,
        ticket: CallTicket,
        call: MemberCall,
        group: &Group,
    ) -> Result<(), GroupFault> {
        let meets = !group.generation().members.is_empty() || !self.meeting.is_idle();
        let reconciles = !group.assignment().members.is_empty() || !self.reconciler.is_idle();
        match call {
            // A member that was removed has to learn that first, and release its partitions.
            MemberCall::Beat(beat) if meets && beat.claim.generation > 0 => {
                return Err(GroupFault::UnknownMember);
            }
            MemberCall::Beat(_) if meets => return Err(GroupFault::OtherKind),
            MemberCall::Beat(beat) => self.reconciler.enqueue(ticket, *beat),
            // Kafka's tools remove members of both kinds with this call.
            MemberCall::Leave(claim) if reconciles => {
                let beat = MemberBeat {
                    claim,
                    presence: Presence::Leaves.into(),
                    ..MemberBeat::default()
                };
                self.reconciler.enqueue(ticket, beat);
            }
            MemberCall::Join(_) if reconciles => return Err(GroupFault::OtherKind),
            _ if reconciles => return Err(GroupFault::UnknownMember),
            call => self.meeting.enqueue(ticket, call),
        }
        Ok(())
    }
}
