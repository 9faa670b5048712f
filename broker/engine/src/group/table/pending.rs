//! The cursors that open transactions will set. They are checked, and count towards the limits,
//! when they are written, because a commit cannot be refused.
//!
//! As in Kafka, the cursor that was written last wins: it removes the pending ones before it.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use millrace_types::{Address, Refusal, Stamp, Wall};

use super::{GROUP_BYTES, GroupTable, check_cursors};
use crate::group::{
    Committer, CursorKey, Group, GroupChange, GroupCursor, GroupCursors, GroupFault, GroupName,
    Membership, cursors,
};
use crate::transaction::{Decision, Ticket};

/// What has just written cursors of a group.
#[derive(Clone, Copy)]
pub(crate) enum Supersession<'a> {
    Change(&'a GroupChange),
    /// The commit of a transaction with these pending cursors.
    Transaction(&'a GroupCursors),
}

impl Supersession<'_> {
    fn covers(self, group: &Group, topic: &Address, partition: u32, old: &GroupCursor) -> bool {
        let find = |all: &GroupCursors| {
            let cursor = all.get(topic)?.get(&partition)?;
            Some((cursor.log, cursor.offset, cursor.committed))
        };
        // A cursor that is behind, or in a removed topic, may have been left out.
        let sets = |new| {
            let both = find(new).zip(find(&group.cursors));
            both.is_some_and(|(new, now)| (new.0, new.1) == (now.0, now.1) && new.0 >= old.log)
        };
        let is_named =
            |it: &CursorKey| (&it.topic, it.partition, it.log) == (topic, partition, old.log);
        match self {
            Self::Change(GroupChange::Commit {
                cursors, removed, ..
            }) => sets(cursors) || removed.iter().any(is_named),
            Self::Change(GroupChange::Advance(_, cursors)) => sets(cursors),
            Self::Change(GroupChange::Forget(keys)) => keys.iter().any(is_named),
            Self::Change(_) => false,
            Self::Transaction(new) => sets(new) && find(new).is_some_and(|it| it.2 > old.committed),
        }
    }
}

impl GroupTable {
    /// A value for `written` that is above those of all pending cursors of a group.
    pub(crate) fn next_pending(&self, name: &GroupName) -> Wall {
        let pending = self
            .get(name)
            .into_iter()
            .flat_map(|it| it.pending.values());
        let cursors = pending
            .flat_map(BTreeMap::values)
            .flat_map(BTreeMap::values);
        let last = cursors.map(|it| it.committed).max();
        last.unwrap_or_default().plus_millis(1)
    }

    /// Removes the pending cursors that were overwritten. Returns what is left of each transaction
    /// that has lost one.
    pub(crate) fn supersede(
        &mut self,
        name: &GroupName,
        by: Supersession<'_>,
    ) -> Vec<(Ticket, GroupCursors)> {
        let (Some(group), mut changed) = (self.get(name), Vec::new()) else {
            return Vec::new();
        };
        for (ticket, pending) in &group.pending {
            let mut lost = Vec::new();
            for (topic, cursors) in pending {
                let covered = cursors.iter();
                let covered = covered.filter(|(at, old)| by.covers(group, topic, **at, old));
                lost.extend(covered.map(|(at, old)| CursorKey {
                    topic: topic.clone(),
                    partition: *at,
                    log: old.log,
                }));
            }
            if !lost.is_empty() {
                let mut left = pending.clone();
                cursors::remove(&mut left, &lost);
                changed.push((*ticket, left));
            }
        }
        for (ticket, left) in &changed {
            self.set_pending(name, *ticket, left);
        }
        changed
    }

    /// Makes cursors pending, and returns all that the transaction has in the group.
    pub(crate) fn stage(
        &mut self,
        name: &GroupName,
        ticket: Ticket,
        by: Option<&Committer>,
        new: &GroupCursors,
        written: Wall,
    ) -> Result<GroupCursors, Refusal> {
        let (group, none) = (self.groups.get(name), Membership::default());
        if by.is_some() {
            let members = group.map_or(&none, |group| &group.membership);
            match members.admit(by, new) {
                // As in Kafka. The next owner of a partition waits for its pending cursor.
                Ok(()) | Err(GroupFault::Rebalancing) => {}
                Err(fault) => return Err(fault.refusal(name)),
            }
        }
        let known = group.and_then(|group| group.pending.get(&ticket));
        let mut all = known.cloned().unwrap_or_default();
        let bytes = cursors::bytes_after(&all, new, group.map_or(GROUP_BYTES, |it| it.bytes));
        cursors::set(&mut all, new, written);
        check_cursors(name, &all, 0)?;
        self.check_room(name, bytes, 0)?;
        self.set_pending(name, ticket, &all);
        Ok(all)
    }

    pub(crate) fn set_pending(&mut self, name: &GroupName, ticket: Ticket, all: &GroupCursors) {
        self.update(name, |group| {
            let old = group
                .pending
                .insert(ticket, all.clone())
                .unwrap_or_default();
            group.bytes = group.bytes + cursors::bytes(all) - cursors::bytes(&old);
        });
    }

    pub(crate) fn finish_pending(
        &mut self,
        name: &GroupName,
        ticket: Ticket,
        decision: Decision,
        at: Stamp,
    ) {
        self.update(name, |group| {
            let new = group.pending.remove(&ticket).unwrap_or_default();
            group.bytes -= cursors::bytes(&new);
            group.used = at.elapsed;
            if decision == Decision::Commit {
                group.bytes = cursors::bytes_after(&group.cursors, &new, group.bytes);
                cursors::set(&mut group.cursors, &new, at.wall);
            }
        });
    }
}
