//! Decides a join: who the client is, whether it fits into the group, and whether it causes a
//! rebalance.

use bytes::Bytes;
use millrace_engine::group::{
    GenerationStage, GroupChange, GroupFault, GroupMember, GroupName, MEMBERS_BYTES_MAX,
    MEMBERS_MAX, MemberProtocol,
};
use millrace_types::{ErrorCode, NAME_BYTES_MAX, Refusal};

use super::round::{Joiner, joined};
use super::{Meeting, Step, Storing};
use crate::model::groups::calls::{JoinGroup, NamedBytes, check_session};
use crate::model::groups::coordinator::CallTicket;
use crate::model::groups::subscription::subscribed;

/// Upper bound of the protocols of one member. Clients name up to four.
const PROTOCOLS_MAX: usize = 16;

/// The join of a static member that takes the place of its former self.
#[derive(Debug)]
pub(super) struct Takeover {
    id: String,
    joiner: Joiner,
    protocol_type: String,
    /// The leading member before the change.
    former_leader: String,
    can_skip_assignment: bool,
}

impl Meeting {
    pub(super) fn join(
        &mut self,
        ticket: CallTicket,
        join: JoinGroup,
        step: &mut Step<'_>,
    ) -> Result<(), Refusal> {
        let (name, stored) = (step.name, step.stored);
        let mut member = member_of(name, &join)?;
        let (claimed, instance) = (&join.claim.member, join.claim.instance.as_deref());
        let (id, former) = match instance {
            _ if !claimed.is_empty() => {
                let known = self.identify(claimed, instance, stored);
                if known.is_err() && !(instance.is_none() && step.ids.take(name, claimed)) {
                    known.map_err(|fault| fault.refusal(name))?;
                }
                (claimed.clone(), claimed.clone())
            }
            Some(instance) => {
                let holder = stored.holder(instance);
                let holder = holder.or_else(|| self.waiting_holder(instance));
                (step.ids.next(instance), holder.cloned().unwrap_or_default())
            }
            None => (step.ids.next(&join.client), String::new()),
        };
        self.check_fit((&id, &member), &former, &join, step)?;
        if claimed.is_empty() && instance.is_none() && join.asks_for_id {
            let offered = step.ids.offer(name, &join.client);
            return Err(GroupFault::IdRequired.refusal(name).with("member", offered));
        }
        let known = stored.members.get(&former);
        if let Some(known) = known {
            member.instance.clone_from(&known.instance);
        }
        let joiner = Joiner { ticket, member };
        if former != id {
            self.dismiss(&former, GroupFault::Fenced, step);
        }
        match known {
            Some(_) if former != id => self.take_over(former, (id, joiner), join, step),
            Some(known) if self.is_repeated(&id, known, &joiner.member, step) => {
                self.touch(&id, step.now);
                step.reply(ticket, Ok(joined(stored, &id)));
            }
            _ => self.enter_round((id, joiner), join.protocol_type, step),
        }
        Ok(())
    }

    pub(super) fn takeover_stored(
        &mut self,
        takeover: Takeover,
        outcome: Result<(), Refusal>,
        step: &mut Step<'_>,
    ) {
        let Takeover { id, joiner, .. } = takeover;
        if let Err(refusal) = outcome {
            return step.reply(joiner.ticket, Err(refusal));
        }
        if step.stored.stage != GenerationStage::Stable {
            return self.enter_round((id, joiner), takeover.protocol_type, step);
        }
        let mut reply = joined(step.stored, &id);
        if takeover.can_skip_assignment {
            reply.skips_assignment = reply.leader == id;
        } else {
            // A client that took itself for the leading member would assign in vain.
            reply.leader = takeover.former_leader;
            reply.members.clear();
        }
        step.reply(joiner.ticket, Ok(reply));
    }

    /// True if a member only asks for the present generation, because it has missed the reply. The
    /// leading member of a stable group joins to assign again, for example new partitions.
    fn is_repeated(
        &self,
        id: &str,
        known: &GroupMember,
        member: &GroupMember,
        step: &Step<'_>,
    ) -> bool {
        let reassigns = step.stored.stage == GenerationStage::Stable && step.stored.leader == id;
        self.round.is_none() && known.protocols == member.protocols && !reassigns
    }

    /// Replaces a static member. The assignments hold if it knows the protocol and has the same
    /// topics. The rest of its subscription changes with each start.
    fn take_over(
        &mut self,
        old: String,
        (id, joiner): (String, Joiner),
        join: JoinGroup,
        step: &mut Step<'_>,
    ) {
        let stored = step.stored;
        let topics = |member| subscribed(step.name, stored, member);
        let is_same = self.round.is_none()
            && join.protocol_type == stored.protocol_type
            && joiner.member.subscription(&stored.protocol).is_some()
            && topics(&joiner.member) == topics(&stored.members[&old]);
        let change = GroupChange::Replace {
            old,
            new: id.clone(),
            member: joiner.member.clone(),
            stage: match is_same {
                true => GenerationStage::Stable,
                false => GenerationStage::Outdated,
            },
        };
        let takeover = Takeover {
            id,
            joiner,
            protocol_type: join.protocol_type,
            former_leader: stored.leader.clone(),
            can_skip_assignment: join.can_skip_assignment,
        };
        self.store(Storing::Takeover(Box::new(takeover)), change, step);
    }

    /// Checks a member against all others. `former` is the id that it has among them, if any.
    fn check_fit(
        &self,
        (id, member): (&str, &GroupMember),
        former: &str,
        join: &JoinGroup,
        step: &Step<'_>,
    ) -> Result<(), Refusal> {
        let others = self.next_members(step.stored);
        let others = others.filter(|(other, _)| *other != former);
        let count = others.clone().count();
        let protocol_type = match &self.round {
            Some(round) => &round.protocol_type,
            None => &step.stored.protocol_type,
        };
        let is_common = |protocol: &MemberProtocol| {
            let mut others = others.clone();
            others.all(|(_, other)| other.subscription(&protocol.name).is_some())
        };
        let is_other_type = count > 0 && *protocol_type != join.protocol_type;
        if is_other_type || !member.protocols.iter().any(is_common) {
            return Err(GroupFault::OtherProtocol.refusal(step.name));
        }
        if count >= MEMBERS_MAX {
            return Err(GroupFault::beyond(step.name, MEMBERS_MAX, "members"));
        }
        let bytes: usize = others.map(|(id, other)| other.bytes(id)).sum();
        if bytes + member.bytes(id) > MEMBERS_BYTES_MAX {
            let what = "bytes of subscriptions";
            return Err(GroupFault::beyond(step.name, MEMBERS_BYTES_MAX, what));
        }
        Ok(())
    }
}

/// Checks the arguments of a join. Subscriptions are copied, so that they keep no request alive.
fn member_of(name: &GroupName, join: &JoinGroup) -> Result<GroupMember, Refusal> {
    check_session(name, join.session_ms)?;
    if join.protocol_type.is_empty() || !(1..=PROTOCOLS_MAX).contains(&join.protocols.len()) {
        let text = format!("needs a protocol type and 1 to {PROTOCOLS_MAX} protocols");
        return Err(GroupFault::OtherProtocol.because(name, &text));
    }
    let mut texts = join.protocols.iter().map(|protocol| &protocol.name);
    let is_bad = |text: &String| !(1..=NAME_BYTES_MAX).contains(&text.len());
    if texts.any(is_bad) || is_bad(&join.protocol_type) || join.claim.instance.iter().any(is_bad) {
        let text =
            format!("{name} takes protocols and instance ids of 1 to {NAME_BYTES_MAX} bytes");
        return Err(Refusal::new(ErrorCode::InvalidArgument, text));
    }
    let protocol = |protocol: &NamedBytes| MemberProtocol {
        name: protocol.name.clone(),
        subscription: Bytes::copy_from_slice(&protocol.bytes),
    };
    Ok(GroupMember {
        instance: join.claim.instance.clone(),
        client: join.client.chars().take(NAME_BYTES_MAX).collect(),
        host: join.host.clone(),
        session_ms: join.session_ms,
        rebalance_ms: join.rebalance_ms,
        protocols: join.protocols.iter().map(protocol).collect(),
        assignment: Bytes::new(),
    })
}
