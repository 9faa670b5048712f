//! Hands partitions over: revokes what a member is not to keep, takes back what it has released,
//! and grants what is free. Each change of a member's partitions gives it a new epoch.

use std::collections::BTreeSet;

use millrace_engine::group::{AssignedMember, Assignment, TopicPartition};
use millrace_types::{LogId, mutant};

use super::proposed::ProposedAssignment;
use crate::model::groups::beats::{BeatReply, FoundTopic, MemberBeat, OwnedPartition};

/// Longest interval of heartbeats. A member learns this late that it has to release a partition.
const INTERVAL_MS_MAX: u32 = 2_000;
/// Least number of heartbeats in a session.
const SESSION_BEATS: u32 = 10;
/// Interval of heartbeats while a member waits for partitions.
const WAITING_INTERVAL_MS: u32 = 200;

impl ProposedAssignment<'_> {
    /// Moves a member towards its target, as far as its call allows.
    pub(super) fn reconcile(&mut self, id: &str, beat: &MemberBeat) {
        let Some(member) = self.next.members.get(id).filter(|it| !it.is_reconciled()) else {
            return;
        };
        if member.is_away || member.attempt != beat.attempt || !self.is_informed(id, beat) {
            return;
        }
        let reported: Option<BTreeSet<TopicPartition>> = beat.owned.as_ref().map(|owned| {
            let partitions = owned.partitions.iter().map(|it| TopicPartition {
                topic: LogId::new(it.topic),
                number: it.number,
            });
            partitions.collect()
        });
        // A revoked partition that is in the target again is released all the same, because the
        // client may be doing that already.
        let goes = |it: &TopicPartition| !member.target.contains(it) || member.revoked.contains(it);
        let is_held = |it: &TopicPartition| reported.as_ref().is_none_or(|all| all.contains(it));
        let going = member.owned.keys().copied().filter(goes);
        let (revoked, released): (BTreeSet<_>, BTreeSet<_>) = going.partition(is_held);
        let granted = match revoked.is_empty() {
            true => self.free(member, &released),
            false => Vec::new(),
        };
        if member.revoked != revoked {
            self.edit(id).revoked = revoked;
        }
        if released.is_empty() && granted.is_empty() {
            return;
        }
        let epoch = self.raise_epoch();
        let member = self.edit(id);
        member.epoch = epoch;
        member.owned.retain(|it, _| !released.contains(it));
        let granted = granted.into_iter().map(|partition| (partition, epoch));
        member.owned.extend(granted);
    }

    /// True if the client knows all that it owns, so that a partition which its call does not name
    /// is released. Any other call only lets the client catch up: it has missed a reply, or the
    /// call was overtaken.
    fn is_informed(&self, id: &str, beat: &MemberBeat) -> bool {
        let Some(stored) = self.stored_member(id) else {
            return true;
        };
        match beat.claim.generation {
            0 => beat.attempt == 0 || beat.attempt > stored.attempt,
            epoch => epoch == stored.epoch,
        }
    }

    /// The partitions in a member's target that have no owner once `released` are given up.
    fn free(
        &self,
        member: &AssignedMember,
        released: &BTreeSet<TopicPartition>,
    ) -> Vec<TopicPartition> {
        let mut wanted = member.target.clone();
        wanted.retain(|it| !member.owned.contains_key(it) || released.contains(it));
        for other in self.next.members.values().filter(|_| !mutant!(TwoOwners)) {
            for owned in other.owned.keys().filter(|it| !released.contains(it)) {
                wanted.remove(owned);
            }
        }
        wanted.into_iter().collect()
    }
}

/// What a member is told; `None` if there is no such member.
pub(super) fn reply(stored: &Assignment, id: &str) -> Option<BeatReply> {
    let member = stored.members.get(id)?;
    let mut reply = BeatReply {
        member: id.to_owned(),
        epoch: member.epoch,
        interval_ms: match member.is_reconciled() || !member.revoked.is_empty() {
            true => (member.session_ms / SESSION_BEATS).min(INTERVAL_MS_MAX),
            false => WAITING_INTERVAL_MS,
        },
        names: member
            .interest
            .names
            .iter()
            .map(ToString::to_string)
            .collect(),
        pattern: member.interest.pattern.clone(),
        ..BeatReply::default()
    };
    for (partition, &epoch) in &member.owned {
        let list = match member.revoked.contains(partition) {
            true => &mut reply.revoked,
            false => &mut reply.assigned,
        };
        list.push(OwnedPartition {
            topic: partition.topic.get(),
            number: partition.number,
            epoch,
        });
    }
    reply.topics.extend(member.topics.iter().filter_map(|log| {
        stored.topics.get(log).map(|topic| FoundTopic {
            address: topic.address.to_string(),
            log: log.get(),
            partitions: topic.partitions,
        })
    }));
    Some(reply)
}
