//! The members of a group from one rebalance to the next. Subscriptions and assignments are bytes
//! that only members read.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Committer, GroupFault};

/// The highest number of a generation: Kafka's protocol has 31 bits for it. The next one is 1.
const NUMBER_MAX: u32 = (1 << 31) - 1;
/// Bytes that a member or a protocol counts besides its texts.
const OVERHEAD_BYTES: usize = 64;

/// The result of a rebalance, less the members that have gone since.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generation {
    /// 0 before the first rebalance.
    pub number: u32,
    /// Whether the assignments hold.
    pub stage: GenerationStage,
    /// The format of subscriptions and assignments, such as `consumer`.
    pub protocol_type: String,
    /// The protocol that the members have agreed on, such as `range`.
    pub protocol: String,
    /// Id of the member that assigns.
    pub leader: String,
    /// The members by their ids.
    pub members: BTreeMap<String, GroupMember>,
}

/// How far a generation has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum GenerationStage {
    /// The assignments hold, or there are no members.
    #[default]
    Stable,
    /// The leading member has not sent the assignments yet.
    Assigning,
    /// A member has gone or changed, so a rebalance is due.
    Outdated,
}

/// A client in a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupMember {
    /// The id that a static member gives itself, and keeps over a restart.
    pub instance: Option<String>,
    /// The client's own name, only shown to people.
    pub client: String,
    /// The client's address, only shown to people.
    pub host: String,
    /// The member is removed after it has been silent for this long.
    pub session_ms: u32,
    /// How long a rebalance waits for the member.
    pub rebalance_ms: u32,
    /// The protocols that the member knows, the preferred one first.
    pub protocols: Vec<MemberProtocol>,
    /// Empty until the leading member has sent the assignments.
    pub assignment: Bytes,
}

/// A way to assign partitions, with what one member asks for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberProtocol {
    /// For example `range`.
    pub name: String,
    /// What the leading member gets to know about this one.
    pub subscription: Bytes,
}

impl GroupMember {
    /// The member's subscription for a protocol; `None` if it does not know the protocol.
    #[must_use]
    pub fn subscription(&self, protocol: &str) -> Option<&Bytes> {
        let known = self.protocols.iter().find(|known| known.name == protocol);
        known.map(|known| &known.subscription)
    }

    /// What the member counts towards the limits, without its assignment.
    #[must_use]
    pub fn bytes(&self, id: &str) -> usize {
        let protocols = self.protocols.iter();
        let protocols = protocols.map(|it| OVERHEAD_BYTES + it.name.len() + it.subscription.len());
        let instance = self.instance.as_ref().map_or(0, String::len);
        let texts = id.len() + instance + self.client.len() + self.host.len();
        OVERHEAD_BYTES + texts + protocols.sum::<usize>()
    }
}

impl Generation {
    /// The number of the generation after this one.
    #[must_use]
    pub const fn next_number(&self) -> u32 {
        self.number % NUMBER_MAX + 1
    }

    /// Id of the static member with this instance id.
    #[must_use]
    pub fn holder(&self, instance: &str) -> Option<&String> {
        let mut members = self.members.iter();
        let found = members.find(|(_, member)| member.instance.as_deref() == Some(instance));
        found.map(|(id, _)| id)
    }

    /// The member that a client claims to be.
    ///
    /// # Errors
    /// `Fenced` if another member has the instance id; `UnknownMember`.
    pub fn member(&self, id: &str, instance: Option<&str>) -> Result<&GroupMember, GroupFault> {
        match (self.members.get(id), instance) {
            (Some(member), None) => Ok(member),
            (Some(member), Some(_)) if member.instance.as_deref() == instance => Ok(member),
            (_, Some(instance)) if self.holder(instance).is_some() => Err(GroupFault::Fenced),
            _ => Err(GroupFault::UnknownMember),
        }
    }

    /// Decides whether a member may commit. Members may do so while a rebalance waits for them,
    /// which is how they hand their partitions over.
    pub(super) fn admit(&self, by: &Committer) -> Result<(), GroupFault> {
        self.member(&by.member, by.instance.as_deref())?;
        match self.stage {
            _ if by.generation != self.number => Err(GroupFault::OldGeneration),
            GenerationStage::Assigning => Err(GroupFault::Rebalancing),
            GenerationStage::Stable | GenerationStage::Outdated => Ok(()),
        }
    }

    pub(super) fn begun(&self, next: &Self) -> Result<Self, GroupFault> {
        if next.number != self.next_number() {
            return Err(GroupFault::OldGeneration);
        }
        if !next.members.contains_key(&next.leader) {
            return Err(GroupFault::UnknownMember);
        }
        let stage = GenerationStage::Assigning;
        Ok(Self {
            stage,
            ..next.clone()
        })
    }

    pub(super) fn assigned(
        &self,
        number: u32,
        assignments: &BTreeMap<String, Bytes>,
    ) -> Result<Self, GroupFault> {
        if number != self.number {
            return Err(GroupFault::OldGeneration);
        }
        if self.stage != GenerationStage::Assigning {
            return Err(GroupFault::Rebalancing);
        }
        let mut next = self.clone();
        next.stage = GenerationStage::Stable;
        for (id, member) in &mut next.members {
            member.assignment = assignments.get(id).cloned().unwrap_or_default();
        }
        Ok(next)
    }

    pub(super) fn without(&self, ids: &[String]) -> Result<Self, GroupFault> {
        let mut next = self.clone();
        for id in ids {
            next.members.remove(id);
        }
        next.stage = GenerationStage::Outdated;
        match next.members.len() {
            left if left == self.members.len() => Err(GroupFault::UnknownMember),
            0 => Ok(self.emptied()),
            _ => Ok(next),
        }
    }

    pub(super) fn emptied(&self) -> Self {
        Self {
            number: self.next_number(),
            protocol_type: self.protocol_type.clone(),
            ..Self::default()
        }
    }

    pub(super) fn replaced(
        &self,
        old: &str,
        (id, member): (&str, &GroupMember),
        stage: GenerationStage,
    ) -> Result<Self, GroupFault> {
        let mut next = self.clone();
        let former = next.members.remove(old).ok_or(GroupFault::UnknownMember)?;
        let member = GroupMember {
            assignment: former.assignment,
            ..member.clone()
        };
        next.members.insert(id.into(), member);
        if next.leader == old {
            next.leader = id.into();
        }
        // Assignments that are still to come would name the old id.
        if (self.stage, stage) != (GenerationStage::Stable, GenerationStage::Stable) {
            next.stage = GenerationStage::Outdated;
        }
        Ok(next)
    }

    pub(super) fn subscription_bytes(&self) -> usize {
        self.members.iter().map(|(id, it)| it.bytes(id)).sum()
    }

    pub(super) fn assignment_bytes(&self) -> usize {
        self.members.values().map(|it| it.assignment.len()).sum()
    }

    pub(super) fn bytes(&self) -> usize {
        self.subscription_bytes() + self.assignment_bytes()
    }
}
