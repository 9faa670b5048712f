//! The cursors that open transactions will set. They are checked, and count towards the limits,
//! when they are written, because a commit cannot be refused.

use millrace_types::{Refusal, Stamp, Wall};

use super::{GROUP_BYTES, GroupTable, check_cursors};
use crate::group::{Committer, GroupCursors, GroupFault, GroupName, Membership, cursors};
use crate::transaction::{Decision, Ticket};

impl GroupTable {
    /// Makes cursors pending, and returns all that the transaction has in the group.
    pub(crate) fn stage(
        &mut self,
        name: &GroupName,
        ticket: Ticket,
        by: Option<&Committer>,
        new: &GroupCursors,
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
        cursors::set(&mut all, new, Wall::default());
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
