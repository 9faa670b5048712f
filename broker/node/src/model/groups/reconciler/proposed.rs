//! The next state of a group while calls are decided: its members and their subscriptions.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use millrace_engine::group::{
    ASSIGNED_PARTITIONS_MAX, AssignedMember, AssignedTopic, Assignment, AssignmentChange, Assignor,
    GroupFault, GroupName, MEMBERS_BYTES_MAX, MEMBERS_MAX,
};
use millrace_types::{Address, ErrorCode, LogId, NAME_BYTES_MAX, Refusal};

use super::assignor;
use crate::model::groups::beats::{MemberBeat, Presence};
use crate::model::groups::calls::check_session;

type Topics = BTreeMap<LogId, AssignedTopic>;

/// The stored state with the changes of one turn. It is copied at the first change.
pub(super) struct ProposedAssignment<'a> {
    name: &'a GroupName,
    stored: &'a Assignment,
    pub(super) next: Cow<'a, Assignment>,
    /// Members, topics or assignors have changed since the targets were computed.
    is_outdated: bool,
}

impl<'a> ProposedAssignment<'a> {
    pub(super) const fn new(name: &'a GroupName, stored: &'a Assignment) -> Self {
        Self {
            name,
            stored,
            next: Cow::Borrowed(stored),
            is_outdated: false,
        }
    }

    /// Takes a call, except for its partitions, and returns the member's id. A refused call
    /// changes nothing.
    pub(super) fn admit(&mut self, beat: &MemberBeat) -> Result<String, Refusal> {
        let (id, instance) = (&beat.claim.member, beat.claim.instance.as_deref());
        let fault = |fault: GroupFault| fault.refusal(self.name);
        if beat.presence() != Presence::Stays {
            return self.leave(beat).map_err(fault);
        }
        if beat.claim.generation == 0 {
            return self.join(beat).map(|()| id.clone());
        }
        let member = self.next.member(id, instance).map_err(fault)?;
        if member.attempt != beat.attempt {
            return Err(fault(GroupFault::Fenced));
        }
        if member.is_away || beat.claim.generation > member.epoch {
            return Err(fault(GroupFault::OldGeneration));
        }
        let asks = beat.names.is_some() || beat.pattern.is_some() || beat.assignor.is_some();
        if asks || beat.found.is_some() {
            let member = member.clone();
            self.update(id, member, beat)?;
        }
        Ok(id.clone())
    }

    pub(super) fn remove(&mut self, id: &str) {
        self.next.to_mut().members.remove(id);
        self.is_outdated = true;
    }

    /// Computes the targets again if necessary. A member that is away reads nothing, so it loses at
    /// once what it is not to keep.
    pub(super) fn retarget(&mut self) {
        if !self.is_outdated {
            return;
        }
        self.raise_epoch();
        for (id, target) in assignor::targets(&self.next) {
            if self.next.members[&id].target != target {
                self.edit(&id).target = target;
            }
            if self.next.members[&id].is_away {
                give_up_others(self.edit(&id));
            }
        }
    }

    /// The change to propose, if there is one. Topics that no member needs are dropped.
    pub(super) fn finish(self) -> Option<AssignmentChange> {
        let Cow::Owned(mut next) = self.next else {
            return None;
        };
        let needed = next.members.values().flat_map(|member| {
            let owned = member.owned.keys().map(|partition| partition.topic);
            member.topics.iter().copied().chain(owned)
        });
        let needed: BTreeSet<LogId> = needed.collect();
        next.topics.retain(|log, _| needed.contains(log));
        self.stored.change_to(&next)
    }

    /// The epoch of everything that changes in this turn.
    pub(super) fn raise_epoch(&mut self) -> u32 {
        let epoch = self.stored.epoch.saturating_add(1);
        self.next.to_mut().epoch = epoch;
        epoch
    }

    pub(super) fn edit(&mut self, id: &str) -> &mut AssignedMember {
        let member = self.next.to_mut().members.get_mut(id);
        Arc::make_mut(member.expect("callers have found the member"))
    }

    /// Adds a member, lets a known one go on, or puts a static one in the place of its former self.
    fn join(&mut self, beat: &MemberBeat) -> Result<(), Refusal> {
        check_join(self.name, beat)?;
        let (id, instance) = (&beat.claim.member, &beat.claim.instance);
        let known = self.next.members.get(id);
        let holder = instance.as_ref().and_then(|it| self.next.holder(it));
        let former = holder.unwrap_or(id).clone();
        let before = self.next.members.get(&former);
        let fault = match known {
            Some(it) if it.instance != *instance || it.attempt > beat.attempt => GroupFault::Fenced,
            None if before.is_some_and(|it| !it.is_away) => GroupFault::InstanceInUse,
            _ => {
                let member = AssignedMember {
                    instance: instance.clone(),
                    client: beat.client.chars().take(NAME_BYTES_MAX).collect(),
                    host: beat.host.clone(),
                    session_ms: beat.session_ms,
                    rebalance_ms: beat.rebalance_ms,
                    attempt: beat.attempt,
                    is_away: false,
                    ..before.map(|it| (**it).clone()).unwrap_or_default()
                };
                return self.update(&former, member, beat);
            }
        };
        Err(fault.refusal(self.name))
    }

    fn leave(&mut self, beat: &MemberBeat) -> Result<String, GroupFault> {
        let instance = beat.claim.instance.as_deref();
        let id = match instance.and_then(|it| self.next.holder(it)) {
            Some(holder) if beat.claim.member.is_empty() => holder.clone(),
            _ => beat.claim.member.clone(),
        };
        let member = self.next.member(&id, instance)?;
        if beat.attempt != 0 && beat.attempt != member.attempt {
            return Err(GroupFault::Fenced);
        }
        if beat.presence() == Presence::Pauses && member.instance.is_some() {
            let member = self.edit(&id);
            member.is_away = true;
            give_up_others(member);
        } else {
            self.remove(&id);
        }
        Ok(id)
    }

    /// Stores `member`, with what the call asks for, in the place of the member `former`.
    fn update(
        &mut self,
        former: &str,
        mut member: AssignedMember,
        beat: &MemberBeat,
    ) -> Result<(), Refusal> {
        let (id, found) = (&beat.claim.member, subscribe(self.name, &mut member, beat)?);
        let known = |log: &LogId| self.next.topics.get(log).map_or(0, |it| it.partitions);
        let grown = found.into_iter();
        let grown: Topics = grown
            .filter(|(log, it)| it.partitions > known(log))
            .collect();
        let before = self.next.members.get(former).cloned();
        if grown.is_empty() && former == id && before.as_deref() == Some(&member) {
            return Ok(());
        }
        let bytes = self.next.subscription_bytes() + member.bytes(id);
        let bytes = bytes - before.as_ref().map_or(0, |it| it.bytes(former));
        let kept = self.next.topics.iter();
        let topics = kept
            .filter(|(log, _)| !grown.contains_key(log))
            .chain(&grown);
        let partitions: usize = topics.map(|(_, it)| it.partitions as usize).sum();
        let members = self.next.members.len() + usize::from(before.is_none());
        for (count, limit, what) in [
            (members, MEMBERS_MAX, "members"),
            (bytes, MEMBERS_BYTES_MAX, "bytes of subscriptions"),
            (partitions, ASSIGNED_PARTITIONS_MAX, "partitions"),
        ] {
            if count > limit {
                return Err(GroupFault::beyond(self.name, limit, what));
            }
        }
        self.is_outdated |= !grown.is_empty()
            || before.as_ref().is_none_or(|it| {
                it.topics != member.topics || it.interest.assignor != member.interest.assignor
            });
        if before.is_none() {
            member.epoch = self.raise_epoch();
        }
        let next = self.next.to_mut();
        next.topics.extend(grown);
        next.members.remove(former);
        next.members.insert(id.clone(), Arc::new(member));
        Ok(())
    }

    /// The member as it is stored, before this turn.
    pub(super) fn stored_member(&self, id: &str) -> Option<&AssignedMember> {
        self.stored.members.get(id).map(|member| &**member)
    }
}

/// Takes from a member all that is not in its target.
fn give_up_others(member: &mut AssignedMember) {
    let AssignedMember { owned, target, .. } = member;
    owned.retain(|partition, _| target.contains(partition));
    member.revoked.clear();
}

/// Gives a member the interest and the topics of a call, and returns these topics.
fn subscribe(
    name: &GroupName,
    member: &mut AssignedMember,
    beat: &MemberBeat,
) -> Result<Topics, Refusal> {
    let address = |text: &String| -> Result<Address, Refusal> {
        let parsed = text.parse();
        parsed.map_err(|_| invalid(name, "names topics by their addresses"))
    };
    let before = member.interest.clone();
    if let Some(names) = &beat.names {
        let names = names.addresses.iter().map(address);
        member.interest.names = names.collect::<Result<_, _>>()?;
    }
    if let Some(pattern) = &beat.pattern {
        member.interest.pattern.clone_from(pattern);
    }
    if let Some(assignor) = &beat.assignor {
        let known = Assignor::named(assignor);
        member.interest.assignor = Some(known.ok_or_else(|| GroupFault::Assignor.refusal(name))?);
    }
    let is_same = member.interest == before;
    let found = beat.found.as_ref();
    let Some(found) = found.filter(|it| !is_same || it.revision >= member.revision) else {
        return Ok(Topics::new());
    };
    let mut topics = Topics::new();
    for topic in &found.topics {
        let (address, partitions) = (address(&topic.address)?, topic.partitions);
        let assigned = AssignedTopic {
            address,
            partitions,
        };
        topics.insert(LogId::new(topic.log), assigned);
    }
    if !member.topics.iter().eq(topics.keys()) {
        member.topics = topics.keys().copied().collect();
        member.revision = found.revision;
    }
    Ok(topics)
}

fn check_join(name: &GroupName, beat: &MemberBeat) -> Result<(), Refusal> {
    check_session(name, beat.session_ms)?;
    let ids = beat.claim.instance.iter().chain([&beat.claim.member]);
    let is_bad = |id: &String| !(1..=NAME_BYTES_MAX).contains(&id.len());
    if ids.into_iter().any(is_bad) {
        let text = format!("takes member and instance ids of 1 to {NAME_BYTES_MAX} bytes");
        return Err(invalid(name, &text));
    }
    if beat.rebalance_ms == 0 {
        return Err(invalid(name, "needs a rebalance timeout"));
    }
    Ok(())
}

fn invalid(name: &GroupName, text: &str) -> Refusal {
    Refusal::new(ErrorCode::InvalidArgument, format!("{name} {text}"))
}
