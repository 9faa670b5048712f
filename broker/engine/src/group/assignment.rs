//! The members of a group whose partitions the broker assigns, with what each owns and is to own.
//!
//! Promises: a partition has at most one owner. The leader assigns the partitions, and a change
//! carries the result, so the way of assigning can differ between versions.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;

use millrace_types::{Address, LogId, mutant};
use serde::{Deserialize, Serialize};

use super::{Committer, GroupCursors, GroupFault};

/// Bytes that a member or a topic counts besides its texts.
const OVERHEAD_BYTES: usize = 64;
/// Bytes that a member counts for each mention of a partition or a topic.
const ENTRY_BYTES: usize = 24;

/// The members of a group with their topics and partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// Grows whenever a target or an owner changes.
    pub epoch: u32,
    /// The topics that members read or have yet to release, by the log of their first partition.
    pub topics: BTreeMap<LogId, AssignedTopic>,
    /// The members by their ids. Copies of the state share each member until it changes.
    pub members: BTreeMap<String, Arc<AssignedMember>>,
}

/// A topic of an [`Assignment`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignedTopic {
    /// Two topics have the same address while members release one that was made anew.
    pub address: Address,
    /// Number of partitions.
    pub partitions: u32,
}

/// A partition of an [`AssignedTopic`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TopicPartition {
    /// The log of the topic's first partition.
    pub topic: LogId,
    /// Number of the partition in its topic.
    pub number: u32,
}

/// A client in an [`Assignment`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignedMember {
    /// The id that a static member gives itself, and keeps over a restart.
    pub instance: Option<String>,
    /// The client's own name, only shown to people.
    pub client: String,
    /// The client's address, only shown to people.
    pub host: String,
    /// The member is removed after it has been silent for this long.
    pub session_ms: u32,
    /// The member is removed if it takes longer to release a partition.
    pub rebalance_ms: u32,
    /// Number of the stream through which a native reader is served; 0 for other clients.
    pub attempt: u32,
    /// What the member asks for.
    pub interest: TopicInterest,
    /// The topics that `interest` has led to.
    pub topics: BTreeSet<LogId>,
    /// The topology revision in which `topics` were found.
    pub revision: u64,
    /// The group's epoch when the member joined, or last got or released a partition.
    pub epoch: u32,
    /// A static member has stopped, and its partitions wait for its successor.
    pub is_away: bool,
    /// What the member will own when all handovers are done.
    pub target: BTreeSet<TopicPartition>,
    /// What the member owns, with the epoch since which it does.
    pub owned: BTreeMap<TopicPartition, u32>,
    /// The part of `owned` that the member was told to release.
    pub revoked: BTreeSet<TopicPartition>,
}

/// The topics that a member asks for, and how it wants them to be divided.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicInterest {
    /// Topics that need not exist.
    pub names: BTreeSet<Address>,
    /// A regular expression for further topics in the group's namespace; empty for none.
    pub pattern: String,
    /// `None` leaves the choice to the other members.
    pub assignor: Option<Assignor>,
}

/// A way to divide partitions. A new one goes to the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Assignor {
    /// Equal numbers over all topics, and as few moves as possible.
    Uniform,
    /// Each topic in ranges, so that equal topics have equal partitions at the same member.
    Range,
}

/// The difference between two states of an [`Assignment`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignmentChange {
    /// The epoch on which the change is based.
    pub base: u32,
    /// The epoch afterwards.
    pub epoch: u32,
    /// All topics; `None` if they stay as they are.
    pub topics: Option<BTreeMap<LogId, AssignedTopic>>,
    /// The members that are new or differ; `None` removes one.
    pub members: BTreeMap<String, Option<Arc<AssignedMember>>>,
}

impl Assignor {
    /// All of them, the default first.
    pub const ALL: [Self; 2] = [Self::Uniform, Self::Range];

    /// The name by which clients ask for it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }

    /// The assignor with a name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.name() == name)
    }
}

impl AssignedMember {
    /// True if the member owns exactly its target.
    #[must_use]
    pub fn is_reconciled(&self) -> bool {
        self.revoked.is_empty() && self.owned.keys().eq(&self.target)
    }

    /// What the member counts towards the limits, without its partitions.
    #[must_use]
    pub fn bytes(&self, id: &str) -> usize {
        let instance = self.instance.as_ref().map_or(0, String::len);
        let texts = id.len() + instance + self.client.len() + self.host.len();
        let names: usize = self.interest.names.iter().map(address_bytes).sum();
        let topics = names + self.interest.pattern.len() + ENTRY_BYTES * self.topics.len();
        OVERHEAD_BYTES + texts + topics
    }
}

impl Assignment {
    /// The state of a group that the broker has never assigned.
    pub(super) const NONE: Self = Self {
        epoch: 0,
        topics: BTreeMap::new(),
        members: BTreeMap::new(),
    };

    /// The assignor that most members ask for.
    #[must_use]
    pub fn assignor(&self) -> Assignor {
        let votes = |assignor| {
            let members = self.members.values();
            members
                .filter(|it| it.interest.assignor == Some(assignor))
                .count()
        };
        match votes(Assignor::Range) > votes(Assignor::Uniform) {
            true => Assignor::Range,
            false => Assignor::Uniform,
        }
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
    pub fn member(&self, id: &str, instance: Option<&str>) -> Result<&AssignedMember, GroupFault> {
        match (self.members.get(id), instance) {
            (Some(member), None) => Ok(member),
            (Some(member), Some(_)) if member.instance.as_deref() == instance => Ok(member),
            (_, Some(instance)) if self.holder(instance).is_some() => Err(GroupFault::Fenced),
            _ => Err(GroupFault::UnknownMember),
        }
    }

    /// The change that leads from this state to `next`; `None` if they are equal.
    #[must_use]
    pub fn change_to(&self, next: &Self) -> Option<AssignmentChange> {
        let gone = self.members.keys();
        let gone = gone.filter(|id| !next.members.contains_key(*id));
        let changed = next.members.iter();
        let changed = changed.filter(|(id, member)| self.members.get(*id) != Some(*member));
        let changed = changed.map(|(id, member)| (id.clone(), Some(Arc::clone(member))));
        let change = AssignmentChange {
            base: self.epoch,
            epoch: next.epoch,
            topics: (self.topics != next.topics).then(|| next.topics.clone()),
            members: gone.map(|id| (id.clone(), None)).chain(changed).collect(),
        };
        (change.topics.is_some() || !change.members.is_empty()).then_some(change)
    }

    /// What the members count towards the limits, without their partitions.
    #[must_use]
    pub fn subscription_bytes(&self) -> usize {
        self.members.iter().map(|(id, it)| it.bytes(id)).sum()
    }

    pub(super) fn bytes(&self) -> usize {
        let members = self.members.values();
        let entries = members.map(|it| it.target.len() + it.owned.len() + it.revoked.len());
        let topics = self.topics.values().map(|it| address_bytes(&it.address));
        self.subscription_bytes() + ENTRY_BYTES * entries.sum::<usize>() + topics.sum::<usize>()
    }

    pub(super) fn changed(&self, change: &AssignmentChange) -> Result<Self, GroupFault> {
        let mut next = self.clone();
        next.epoch = change.epoch;
        if let Some(topics) = &change.topics {
            next.topics.clone_from(topics);
        }
        for (id, member) in &change.members {
            match member {
                Some(member) => next.members.insert(id.clone(), Arc::clone(member)),
                None => next.members.remove(id),
            };
        }
        let mut seen = BTreeSet::new();
        let mut owned = next.members.values().flat_map(|it| it.owned.keys());
        let is_sound = owned.all(|partition| seen.insert(*partition)) || mutant!(TwoOwners);
        match change.base == self.epoch && is_sound {
            true => Ok(next),
            false => Err(GroupFault::OldGeneration),
        }
    }

    pub(super) fn emptied(&self) -> Self {
        Self {
            epoch: self.epoch.saturating_add(1),
            ..Self::default()
        }
    }

    /// Decides whether a member may commit: for the partitions that it has owned since the epoch
    /// that it names. Kafka also lets a member that is up to date commit for any other partition.
    pub(super) fn admit(&self, by: &Committer, cursors: &GroupCursors) -> Result<(), GroupFault> {
        let member = self.member(&by.member, by.instance.as_deref())?;
        let owns = |address: &Address, number: u32| {
            let topics = self.topics.iter().filter(|(_, it)| it.address == *address);
            let partitions = topics.map(|(&topic, _)| TopicPartition { topic, number });
            let mut since = partitions.filter_map(|partition| member.owned.get(&partition));
            since.any(|since| (*since..=member.epoch).contains(&by.generation))
        };
        let owns_all = || {
            let mut topics = cursors.iter();
            !cursors.is_empty() && topics.all(|(it, of)| of.keys().all(|number| owns(it, *number)))
        };
        let is_current = member.attempt == 0 && by.generation == member.epoch;
        match !member.is_away && (is_current || owns_all()) {
            true => Ok(()),
            false => Err(GroupFault::StaleEpoch),
        }
    }
}

fn address_bytes(address: &Address) -> usize {
    OVERHEAD_BYTES + address.namespace().len() + address.name().len()
}
