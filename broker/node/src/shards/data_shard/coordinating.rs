//! Runs the coordinator of consumer groups while this replica leads: passes it calls and the time,
//! and carries out what it decides. Also removes expired groups, and cursors in removed topics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use millrace_engine::command::Command;
use millrace_engine::group::{
    COMMIT_CURSORS_MAX, CursorKey, Group, GroupChange, GroupCursor, GroupCursors, GroupName,
};
use millrace_engine::outcome::Outcome;
use millrace_types::{Elapsed, Refusal};

use super::{DataShard, holding};
use crate::base::reply::Reply;
use crate::model::groups::calls::MemberReply;
use crate::model::groups::coordinator::{CallTicket, Coordinator, GroupAction, GroupsNow};
use crate::shards::worker::input::{Caller, GroupInput, Input, Proposal};
use crate::view::catalogue_view::CatalogueView;
use crate::view::restored::cluster_held;

/// Approximate upper bound of the cursors that one housekeeping checks, in under a millisecond.
const CHECKED_MAX: usize = 5_000;
/// Number of cursors that a group itself counts as in that check.
const GROUP_COST: usize = 50;
/// A group whose topic waits for its resource counts as used this long before it would expire, so
/// that its members have at least this time to return.
const RETURN_MS: u64 = 24 * 3_600_000;

/// The coordinator with its callers.
#[derive(Default)]
pub(super) struct Coordinating {
    coordinator: Coordinator,
    replies: BTreeMap<CallTicket, Reply<MemberReply>>,
    tickets: u64,
    /// A copy of the coordinator's next deadline, which the worker reads in each turn.
    pub(super) deadline: Option<Elapsed>,
    /// The group that housekeeping checked last; `None` at the end of a round.
    checked: Option<GroupName>,
}

impl DataShard {
    pub(crate) fn on_group(&mut self, input: GroupInput, now: Instant) {
        if !self.log.leads() {
            return input.refuse(self.log.not_leader());
        }
        match input {
            // A member would read on from the group's cursors, and move them.
            GroupInput::Call(..) if self.shard().is_on_hold() => input.refuse(cluster_held()),
            GroupInput::Call(name, call, reply) => {
                let groups = &mut self.work.groups;
                groups.tickets += 1;
                let ticket = CallTicket(groups.tickets);
                groups.replies.insert(ticket, reply);
                self.coordinate(now, |it, at| it.call(&name, (ticket, call), at));
            }
            GroupInput::Stored(term, name, outcome) if term == self.log.term() => {
                self.coordinate(now, |it, at| it.stored(&name, outcome, at));
            }
            // The coordinator that proposed the change has ended.
            GroupInput::Stored(..) => {}
            GroupInput::Joining(reply) => reply.answer(Ok(self.work.groups.coordinator.joining())),
        }
    }

    pub(super) fn begin_coordinating(&mut self, now: Instant) {
        // Terms can repeat after a restore, but not at the same time of day.
        let wall = self.core.time_of_day().wall().as_millis();
        let leadership = format!("{wall:x}-{}", self.log.term());
        self.coordinate(now, |it, at| *it = Coordinator::new(leadership, at));
    }

    /// Ends the waiting calls. Their outcome is unknown, since a change may be on its way, and so
    /// no node repeats them.
    pub(super) fn stop_coordinating(&mut self, refusal: &Refusal) {
        for reply in std::mem::take(&mut self.work.groups).replies.into_values() {
            reply.answer(Err(refusal.clone().unknown()));
        }
    }

    pub(super) fn coordinate_on_time(&mut self, now: Instant) {
        self.coordinate(now, Coordinator::on_time);
    }

    /// Checks some groups for expiry and for cursors in removed topics.
    pub(super) fn check_groups(&mut self, now: Instant) {
        if self.shard().groups().is_empty() || self.shard().is_on_hold() {
            return;
        }
        let view = self.core.view();
        let (after, elapsed) = (self.work.groups.checked.take(), self.clock.elapsed(now));
        let (mut left, mut changes) = (CHECKED_MAX, Vec::new());
        for (name, group) in self.state.shard.groups().after(None, after.as_ref()) {
            let stale = stale_cursors(group, &view);
            let is_ending = group.is_expired(elapsed.plus_millis(RETURN_MS));
            if is_ending && holding::awaits_topic(group, &view) {
                let touch = GroupChange::Start(GroupCursors::new());
                changes.push(Command::group(name.clone(), touch));
            } else if group.is_expired(elapsed) {
                changes.push(Command::group(name.clone(), GroupChange::Expire));
            } else if !stale.is_empty() {
                changes.push(Command::group(name.clone(), GroupChange::Forget(stale)));
            } else if let Some(carry) = carrying_over(group, &view) {
                changes.push(Command::group(name.clone(), carry));
            }
            let cursors: usize = group.cursors().values().map(BTreeMap::len).sum();
            left = left.saturating_sub(GROUP_COST + cursors);
            if left == 0 {
                self.work.groups.checked = Some(name.clone());
                break;
            }
        }
        for command in changes {
            self.propose(Proposal::silent(self.id, command), now);
        }
    }

    fn coordinate(&mut self, now: Instant, step: impl FnOnce(&mut Coordinator, GroupsNow<'_>)) {
        let at = GroupsNow {
            groups: self.state.shard.groups(),
            now: self.clock.elapsed(now),
        };
        let groups = &mut self.work.groups;
        step(&mut groups.coordinator, at);
        groups.deadline = groups.coordinator.next_deadline();
        for action in groups.coordinator.take_actions() {
            match action {
                GroupAction::Reply(ticket, answer) => {
                    if let Some(reply) = self.work.groups.replies.remove(&ticket) {
                        reply.answer(answer);
                    }
                }
                GroupAction::Propose(name, change) => self.propose_for_group(name, change, now),
            }
        }
    }

    /// Proposes a change whose outcome returns to the coordinator through the worker's inbox.
    fn propose_for_group(&mut self, name: GroupName, change: GroupChange, now: Instant) {
        let members: Vec<&String> = match &change {
            GroupChange::Remove(members) => members.iter().collect(),
            GroupChange::Reassign(change) => {
                let gone = change.members.iter().filter(|(_, it)| it.is_none());
                gone.map(|(id, _)| id).collect()
            }
            _ => Vec::new(),
        };
        if !members.is_empty() {
            tracing::info!(group = %name, ?members, "members have left their group or timed out");
        }
        let (shard, term) = (self.id, self.log.term());
        let inbox = Arc::clone(&self.core.slots.owned(shard).inbox);
        let command = Command::group(name.clone(), change);
        let reply = Reply::to(move |outcome: Result<Outcome, Refusal>| {
            let stored = GroupInput::Stored(term, name, outcome.map(drop));
            inbox.send(Input::Group(shard, Box::new(stored)));
        });
        let proposal = Proposal {
            shard,
            command,
            body: Bytes::new(),
            caller: Caller::Reply(reply),
        };
        self.propose(proposal, now);
    }
}

/// Stores the cursors that an idle group has in discarded partitions as those of their new copies.
fn carrying_over(group: &Arc<Group>, view: &CatalogueView) -> Option<GroupChange> {
    if group.member_count() > 0 || group.pending().next().is_some() {
        return None;
    }
    let carried = view.carry_over(Arc::clone(group));
    if Arc::ptr_eq(&carried, group) {
        return None;
    }
    let (mut moved, mut left) = (GroupCursors::new(), COMMIT_CURSORS_MAX);
    for ((topic, new), old) in carried.cursors().iter().zip(group.cursors().values()) {
        for ((partition, new), old) in new.iter().zip(old.values()) {
            if new.log != old.log && left > 0 {
                let mut cursor = new.clone();
                cursor.revision = view.revision() | (old.revision & GroupCursor::FROM_KAFKA);
                (moved.entry(topic.clone()).or_default()).insert(*partition, cursor);
                left -= 1;
            }
        }
    }
    Some(GroupChange::Advance(None, moved))
}

/// The cursors in logs that the catalogue has removed. A view that is older than a cursor says
/// nothing about it.
fn stale_cursors(group: &Group, view: &CatalogueView) -> Vec<CursorKey> {
    let mut stale = Vec::new();
    for (topic, cursors) in group.cursors().iter().filter(|_| view.topology().is_ok()) {
        let object = view.lookup(topic);
        let partitions = object.map_or(&[][..], |it| it.partitions());
        for (&partition, cursor) in cursors {
            let log = partitions.get(partition as usize).map(|(_, log)| *log);
            let revision = cursor.revision & !GroupCursor::FROM_KAFKA;
            let goes_on = object.is_some_and(|it| it.carry_over(partition, cursor).is_some());
            if revision <= view.revision() && log != Some(cursor.log) && !goes_on {
                stale.push(CursorKey {
                    topic: topic.clone(),
                    partition,
                    log: cursor.log,
                });
            }
        }
    }
    stale.truncate(COMMIT_CURSORS_MAX);
    stale
}
