//! The second half of a rebalance: members wait until the assignments of the leading one are
//! stored.

use bytes::Bytes;
use millrace_engine::group::{
    Generation, GenerationStage, GroupChange, GroupFault, MEMBERS_BYTES_MAX,
};
use millrace_types::Refusal;

use super::{Meeting, Step, Storing};
use crate::model::groups::calls::{MemberReply, SyncGroup};
use crate::model::groups::coordinator::CallTicket;

impl Meeting {
    pub(super) fn sync(
        &mut self,
        ticket: CallTicket,
        sync: SyncGroup,
        step: &mut Step<'_>,
    ) -> Result<(), Refusal> {
        let (name, stored, id) = (step.name, step.stored, &sync.claim.member);
        let heard = self.hear(&sync.claim, stored, step.now);
        heard.map_err(|fault| fault.refusal(name))?;
        let is_other_type = (sync.protocol_type).is_some_and(|it| it != stored.protocol_type);
        if is_other_type || sync.protocol.is_some_and(|it| it != stored.protocol) {
            return Err(GroupFault::OtherProtocol.refusal(name));
        }
        if self.round.is_some() {
            return Err(GroupFault::Rebalancing.refusal(name));
        }
        if stored.stage == GenerationStage::Stable {
            step.reply(ticket, Ok(synced(stored, id)));
            return Ok(());
        }
        let assignments = sync.assignments.into_iter();
        let assignments = assignments.filter(|it| stored.members.contains_key(&it.name));
        let assignments: Vec<_> = assignments.collect();
        if assignments.iter().map(|it| it.bytes.len()).sum::<usize>() > MEMBERS_BYTES_MAX {
            let what = "bytes of assignments";
            return Err(GroupFault::beyond(name, MEMBERS_BYTES_MAX, what));
        }
        self.dismiss(id, GroupFault::Rebalancing, step);
        self.syncs.insert(id.clone(), ticket);
        if *id == stored.leader {
            let copies = assignments.into_iter();
            let copies = copies.map(|it| (it.name, Bytes::copy_from_slice(&it.bytes)));
            let change = GroupChange::Assign {
                generation: stored.number,
                assignments: copies.collect(),
            };
            self.store(Storing::Assignments, change, step);
        }
        Ok(())
    }

    /// Answers all waiting syncs, with their assignments or with the refusal.
    pub(super) fn end_syncs(&mut self, outcome: &Result<(), Refusal>, step: &mut Step<'_>) {
        for (id, ticket) in std::mem::take(&mut self.syncs) {
            self.touch(&id, step.now);
            step.reply(ticket, outcome.clone().map(|()| synced(step.stored, &id)));
        }
    }
}

fn synced(generation: &Generation, id: &str) -> MemberReply {
    let member = generation.members.get(id);
    MemberReply {
        protocol_type: generation.protocol_type.clone(),
        protocol: generation.protocol.clone(),
        assignment: member.map(|it| it.assignment.clone()).unwrap_or_default(),
        ..MemberReply::default()
    }
}
