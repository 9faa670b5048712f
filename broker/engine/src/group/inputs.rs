//! Cursors as the inputs of commits: each message is handled by at most one commit of a group.

use alloc::format;

use millrace_types::{Address, ErrorCode, LogId, Offset, Refusal};

use super::{Committer, GroupCursors, GroupName, GroupTable, Membership};
use crate::commit::CursorInput;

impl GroupTable {
    pub(crate) fn check_input(&self, input: &CursorInput) -> Result<(), Refusal> {
        let name = &input.group;
        self.admit_committer(name, input.by.as_ref(), &input.cursors)?;
        for (key, first) in &input.handled {
            let (topic, partition) = (&key.topic, key.partition);
            if self
                .get(name)
                .is_some_and(|it| it.is_pending(topic, partition))
            {
                let text = format!(
                    "an open transaction has the cursor of {name} in partition {partition} of \
                     {topic}"
                );
                return Err(Refusal::new(ErrorCode::InUse, text));
            }
            let stored = self.position(name, topic, partition);
            if let Some((_, cursor)) = stored.filter(|it| *it > (key.log, *first)) {
                let text = format!(
                    "{name} has handled offset {first} in partition {partition} of {topic} \
                     already; its cursor is {cursor}"
                );
                return Err(Refusal::new(ErrorCode::StaleDelivery, text));
            }
        }
        Ok(())
    }

    pub(super) fn admit_committer(
        &self,
        name: &GroupName,
        by: Option<&Committer>,
        cursors: &GroupCursors,
    ) -> Result<(), Refusal> {
        let none = Membership::default();
        let members = self.get(name).map_or(&none, |group| &group.membership);
        members.admit(by, cursors).map_err(|it| it.refusal(name))
    }

    /// The cursors that are not behind the stored ones.
    pub(super) fn not_behind(&self, name: &GroupName, mut new: GroupCursors) -> GroupCursors {
        for (topic, cursors) in &mut new {
            cursors.retain(|at, it| self.position(name, topic, *at) <= Some((it.log, it.offset)));
        }
        new
    }

    fn position(&self, name: &GroupName, topic: &Address, at: u32) -> Option<(LogId, Offset)> {
        let cursor = self.get(name)?.cursors.get(topic)?.get(&at)?;
        Some((cursor.log, cursor.offset))
    }
}
