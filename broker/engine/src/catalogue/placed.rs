//! A declared object together with the shards and logs on which it lives, and the view of it that
//! queries by address return. The implicit dead-letter queue is a part of its queue: it has a log
//! and an address of its own, and nothing else.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use millrace_types::{
    Address, CLIENT_OBJECTS_LEVEL, DELETED_OUTBOX_LEVEL, EXCHANGES_LEVEL, LogId, Offset,
    PATTERNS_LEVEL, RULES_LEVEL, ShardId, Wall,
};
use serde::{Deserialize, Serialize};

use super::class::ShardClass;
use super::clients::Origin;
use super::declared::{BindingStart, DeclaredBinding, DeclaredSpec};
use super::former::{FORMER_LAYOUTS_LEVEL, FormerLayout};
use super::history::History;
use super::links::{Ancestor, SetAside};
use super::references::Reference;
use super::starts::Starts;
use super::subscriptions::Bars;
use crate::codec::fields::numbered;
use crate::exchange::DeclaredExchange;
use crate::group::GroupCursor;
use crate::mirror::{COPIES_LEVEL, LINKS_LEVEL, LinkRole};
use crate::partitioner::Partitioner;
use crate::rules::Ordering;
use crate::spec::ReplacedLog;

/// A declared object and where it lives.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Placed {
    /// Shared with the index and with `Untold`.
    pub(super) address: Arc<Address>,
    /// UID of the Kubernetes resource.
    pub(super) uid: String,
    /// Generation of the Kubernetes resource.
    pub(super) generation: i64,
    /// Objects with equal settings share one copy.
    pub(super) spec: Arc<DeclaredSpec>,
    /// Class of all shards on which the object lives: the one it required when it was placed.
    pub(super) class: ShardClass,
    pub(super) placement: Placement,
    pub(super) state: PlacedState,
    /// The encoded `TopologyObject`.
    pub(super) wire: Bytes,
    #[serde(skip)]
    pub(super) origin: Origin,
    /// Bindings of a queue that clients have made. They are not part of its declaration. Below
    /// feature level 4, that may have the same ones.
    #[serde(skip)]
    pub(super) bindings: Vec<DeclaredBinding>,
    /// When the bindings of a queue to a topic began, unless they began with the earliest message.
    /// Empty once the queue has a history.
    #[serde(skip)]
    pub(super) starts: Starts,
    #[serde(skip)]
    pub(super) history: History,
    /// The topics of other namespaces that a queue names, and that do not allow it.
    #[serde(skip)]
    pub(super) barred: Bars,
    /// The topology revision that created an exchange, which has no log id; 0 for other objects.
    #[serde(skip)]
    pub(super) born: u64,
    #[serde(skip)]
    pub(super) role: Option<Arc<LinkRole>>,
    /// The feature level at which the object was created; 0 below level 6. Defaults that remove
    /// messages depend on it, so that an upgrade changes nothing for existing objects.
    #[serde(skip)]
    pub(super) created_level: u32,
    #[serde(skip)]
    pub(super) aside: Option<Arc<SetAside>>,
    #[serde(skip)]
    pub(super) former_layouts: Box<[FormerLayout]>,
    /// As in `BoundTopic`.
    #[serde(skip)]
    pub(super) replaced: Box<[ReplacedLog]>,
    #[serde(skip)]
    pub(super) ancestor: Option<Arc<Ancestor>>,
}

numbered! { struct Placed {
    1: spec,
    2: origin since CLIENT_OBJECTS_LEVEL,
    3: bindings since CLIENT_OBJECTS_LEVEL,
    4: starts since PATTERNS_LEVEL,
    40: history since RULES_LEVEL,
    160: barred since RULES_LEVEL,
    231: born since EXCHANGES_LEVEL,
    600: role since LINKS_LEVEL,
    860: created_level since DELETED_OUTBOX_LEVEL,
    890: aside since COPIES_LEVEL,
    893: replaced since COPIES_LEVEL,
    894: ancestor since COPIES_LEVEL,
    990: former_layouts since FORMER_LAYOUTS_LEVEL,
} }

/// The shards and logs of an object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Placement {
    Queue {
        /// The queue and its implicit dead-letter queue are on the same shard.
        shard: ShardId,
        queue: QueueLog,
        /// The implicit dead-letter queue.
        dead: QueueLog,
    },
    Topic {
        /// Shard and log of each partition, by partition number.
        partitions: Vec<(ShardId, LogId)>,
        /// Topology revision of the latest change that the shards of the partitions must apply.
        told: u64,
    },
}

/// One log of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct QueueLog {
    pub(super) log: LogId,
    /// Topology revision of the latest change that the shard must apply to this log.
    pub(super) told: u64,
}

impl QueueLog {
    pub(super) const fn new(log: LogId) -> Self {
        Self { log, told: 0 }
    }
}

/// Whether the resource of an object exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum PlacedState {
    /// The resource exists.
    Active,
    /// The resource was removed; the messages are kept and frozen.
    Orphaned,
    /// The resource was removed; the messages are frozen and kept for a limited time.
    Expiring {
        /// When the messages are deleted, unless the resource returns before.
        at: Wall,
    },
    /// The object comes from a backup, and is frozen until a resource declares it.
    Waiting,
}

/// One log of an object: its shard, its log id, and the topology revision of the latest change that
/// the shard must apply to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Lane {
    pub(super) shard: ShardId,
    pub(super) log: LogId,
    pub(super) told: u64,
    pub(super) part: Part,
}

/// The part of an object that a log stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    Queue,
    Dead,
    /// A partition of a topic, with its number.
    Partition(u32),
}

impl Placed {
    pub(super) const fn has_level_6_defaults(&self) -> bool {
        self.created_level >= DELETED_OUTBOX_LEVEL
    }

    /// The exchange of a queue that has to shed dead letters while that exchange is missing.
    pub(super) fn sheds_without(&self) -> Option<&Address> {
        let DeclaredSpec::Queue(queue) = &*self.spec else {
            return None;
        };
        let to = &queue.dead_letter.route.as_ref()?.to;
        let is_limited = queue
            .limits
            .messages_max
            .or(queue.limits.bytes_max)
            .is_some();
        let drops = (queue.rules.drops_if_missing).unwrap_or(self.has_level_6_defaults());
        (drops && is_limited && !to.is_queue()).then_some(to)
    }

    /// When an orphan, or a copy that is set aside, is removed; `None` if the object stays.
    pub(super) fn expires_at(&self) -> Option<Wall> {
        match self.state {
            PlacedState::Active | PlacedState::Orphaned | PlacedState::Waiting => {
                self.aside.as_ref()?.until
            }
            PlacedState::Expiring { at } => Some(at),
        }
    }

    /// True if the operator or a topology file may remove the object.
    pub(super) fn follows_resource(&self) -> bool {
        self.origin != Origin::Client && self.state != PlacedState::Waiting
    }

    /// All logs of the object. That of a queue comes before that of its dead-letter queue.
    pub(super) fn lanes(&self) -> impl Iterator<Item = Lane> {
        let (pair, partitions): (_, &[_]) = match &self.placement {
            Placement::Queue { shard, queue, dead } => {
                let lane = |place: &QueueLog, part| Lane {
                    shard: *shard,
                    log: place.log,
                    told: place.told,
                    part,
                };
                (
                    Some([lane(queue, Part::Queue), lane(dead, Part::Dead)]),
                    &[],
                )
            }
            Placement::Topic { partitions, .. } => (None, partitions),
        };
        let told = self.told_partitions();
        let partitions = partitions.iter().zip(0..).map(move |(place, number)| Lane {
            shard: place.0,
            log: place.1,
            told,
            part: Part::Partition(number),
        });
        pair.into_iter().flatten().chain(partitions)
    }

    const fn told_partitions(&self) -> u64 {
        match &self.placement {
            Placement::Queue { .. } => 0,
            Placement::Topic { told, .. } => *told,
        }
    }

    pub(super) fn lane(&self, log: LogId) -> Option<Lane> {
        self.lanes().find(|lane| lane.log == log)
    }

    /// Marks some of the logs as changed at a revision, so that their shards get the change. The
    /// partitions of a topic share one revision, so the shards get the configuration of all of them
    /// again, which has no effect where nothing changed.
    pub(super) fn mark(&mut self, lanes: &[Lane], revision: u64) {
        match &mut self.placement {
            Placement::Queue { queue, dead, .. } => {
                for place in [queue, dead] {
                    if lanes.iter().any(|lane| lane.log == place.log) {
                        place.told = revision;
                    }
                }
            }
            Placement::Topic { told, .. } => *told = revision,
        }
    }

    /// Shard and log of each partition of a topic; empty for a queue.
    pub(super) fn partitions(&self) -> &[(ShardId, LogId)] {
        match &self.placement {
            Placement::Queue { .. } => &[],
            Placement::Topic { partitions, .. } => partitions,
        }
    }

    /// The bindings that are not barred: those of the declaration, and then those that only clients
    /// have made.
    pub(super) fn all_bindings(&self) -> impl Iterator<Item = &DeclaredBinding> {
        let declared = self.spec.bindings();
        let by_clients = self.bindings.iter();
        declared
            .iter()
            .chain(by_clients.filter(|binding| !declared.iter().any(|it| it.is_like(binding))))
            .filter(|binding| !self.barred.contains_key(&binding.topic))
    }

    /// The topics of the bindings that are not barred.
    pub(super) fn topics(&self) -> impl Iterator<Item = &Address> {
        self.all_bindings().map(|binding| &binding.topic)
    }

    /// The objects that this one refers to.
    pub(super) fn references(&self) -> Vec<Reference<'_>> {
        self.spec.references(&self.bindings)
    }

    /// A binding of this queue with the start that counts for it.
    pub(super) fn started(&self, binding: &DeclaredBinding) -> DeclaredBinding {
        let since = match self.history.present(binding) {
            None if self.barred.contains_key(&binding.topic) => return binding.clone(),
            Some(dated) => dated.since,
            None => self.starts.get(&binding.topic).copied(),
        };
        DeclaredBinding {
            start: since.map_or(BindingStart::Earliest, BindingStart::At),
            ..binding.clone()
        }
    }

    /// The object as queries for its own address return it.
    pub(super) fn object(&self) -> Object<'_> {
        let kind = match (&self.placement, &*self.spec) {
            (Placement::Queue { shard, queue, .. }, spec) => ObjectKind::Queue {
                shard: *shard,
                log: queue.log,
                in_flight_max: spec.in_flight_max(),
                capacity: spec.capacity(),
                ordering: match spec {
                    DeclaredSpec::Queue(queue) => queue.rules.ordering,
                    DeclaredSpec::Topic(_) | DeclaredSpec::Exchange(_) => Ordering::None,
                },
            },
            (Placement::Topic { partitions, .. }, _) => ObjectKind::Topic { partitions },
        };
        Object {
            address: Some(&self.address),
            uid: &self.uid,
            generation: self.generation,
            orphaned: self.state != PlacedState::Active,
            is_waiting: self.state == PlacedState::Waiting,
            expires_at: self.expires_at(),
            wire: &self.wire,
            message_bytes_max: self.spec.message_bytes_max(),
            partitioner: match &*self.spec {
                DeclaredSpec::Topic(topic) => topic.partitioner,
                DeclaredSpec::Queue(_) | DeclaredSpec::Exchange(_) => Partitioner::default(),
            },
            former_layouts: &self.former_layouts,
            replaced: &self.replaced,
            ancestor: self.ancestor.as_ref(),
            is_compacted: matches!(
                &*self.spec,
                DeclaredSpec::Topic(topic) if topic.partition.compaction.is_some()
            ),
            has_retention: matches!(
                &*self.spec,
                DeclaredSpec::Topic(topic) if topic.partition.has_bounds()
            ),
            kind,
            origin: &self.origin,
            bindings: &self.bindings,
        }
    }

    /// The implicit dead-letter queue as queries return it; `None` for a topic.
    pub(super) fn dead_letter_object(&self) -> Option<Object<'_>> {
        static NOT_DECLARED: Bytes = Bytes::new();
        let (Placement::Queue { shard, dead, .. }, DeclaredSpec::Queue(queue)) =
            (&self.placement, &*self.spec)
        else {
            return None;
        };
        Some(Object {
            address: None,
            wire: &NOT_DECLARED,
            bindings: &[],
            message_bytes_max: queue.dead_letter.limits.message_bytes_max,
            kind: ObjectKind::Queue {
                shard: *shard,
                log: dead.log,
                in_flight_max: queue.in_flight_max,
                capacity: queue.dead_letter.limits.capacity(),
                ordering: Ordering::None,
            },
            ..self.object()
        })
    }
}

/// A queue, an implicit dead-letter queue or a topic, as the catalogue returns it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Object<'a> {
    /// The declared address, which can be kept without a copy; `None` for an implicit dead-letter
    /// queue and a built-in exchange.
    pub address: Option<&'a Arc<Address>>,
    /// UID of the Kubernetes resource.
    pub uid: &'a str,
    /// Generation of the Kubernetes resource.
    pub generation: i64,
    /// True if the resource was removed and the messages are kept, frozen.
    pub orphaned: bool,
    /// True for an orphan that comes from a backup and waits for its resource.
    pub is_waiting: bool,
    /// When an orphan and its messages are deleted; `None` if they stay.
    pub expires_at: Option<Wall>,
    /// Encoded `millrace.v1.TopologyObject`; empty for an implicit dead-letter queue.
    pub wire: &'a Bytes,
    /// Upper bound of one encoded message.
    pub message_bytes_max: u32,
    /// How a key chooses its partition in a topic.
    pub partitioner: Partitioner,
    /// How a topic chose partitions before. Some of these may have expired.
    pub former_layouts: &'a [FormerLayout],
    /// By partition, the log that a link has last discarded for a new copy.
    pub replaced: &'a [ReplacedLog],
    /// Set for a topic that comes from a link or a backup.
    pub ancestor: Option<&'a Arc<Ancestor>>,
    /// True for a topic that keeps only the newest message of each key.
    pub is_compacted: bool,
    /// True for a topic with a bound of age or size.
    pub has_retention: bool,
    /// Whether this is a queue or a topic, and where it lives.
    pub kind: ObjectKind<'a>,
    /// Whether a resource or a client declared the object.
    pub origin: &'a Origin,
    /// Bindings of a queue that clients have made.
    pub bindings: &'a [DeclaredBinding],
}

/// Upper bounds of a queue's content; `None`: no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Capacity {
    /// Upper bound of unsettled messages.
    pub messages: Option<u64>,
    /// Upper bound of the bytes of unsettled messages.
    pub bytes: Option<u64>,
    /// True if `bytes` counts only the bodies.
    pub counts_bodies: bool,
    /// True if a single message may exceed `bytes`.
    pub takes_oversized: bool,
}

/// The kind of an object, and where it lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectKind<'a> {
    /// A queue or an implicit dead-letter queue.
    Queue {
        /// The shard that hosts the queue.
        shard: ShardId,
        /// Log id of the queue. A queue that is deleted and declared again gets a new one.
        log: LogId,
        /// Upper bound of messages in flight, over all consumers.
        in_flight_max: u32,
        /// Upper bounds of the queue's content.
        capacity: Capacity,
        /// Which messages have to wait for each other.
        ordering: Ordering,
    },
    /// A topic: its messages are in its partitions. An exchange has none.
    Topic {
        /// Shard and log of each partition, by partition number.
        partitions: &'a [(ShardId, LogId)],
    },
}

impl<'a> Object<'a> {
    /// The built-in exchange with an address, which has no declaration.
    #[must_use]
    pub fn builtin(address: &Address) -> Option<Self> {
        static NOT_DECLARED: Bytes = Bytes::new();
        static ORIGIN: Origin = Origin::Resource;
        Some(Self {
            address: None,
            message_bytes_max: DeclaredExchange::builtin(address)?.message_bytes_max,
            partitioner: Partitioner::default(),
            former_layouts: &[],
            replaced: &[],
            ancestor: None,
            is_compacted: false,
            has_retention: false,
            uid: "",
            generation: 0,
            orphaned: false,
            is_waiting: false,
            expires_at: None,
            wire: &NOT_DECLARED,
            kind: ObjectKind::Topic { partitions: &[] },
            origin: &ORIGIN,
            bindings: &[],
        })
    }

    /// Whether this is an exchange: a topic without partitions.
    #[must_use]
    pub const fn is_exchange(&self) -> bool {
        matches!(self.kind, ObjectKind::Topic { partitions: [] })
    }

    /// Whether a log belongs to this object.
    #[must_use]
    pub fn has(&self, log: LogId) -> bool {
        match self.kind {
            ObjectKind::Queue { log: own, .. } => own == log,
            ObjectKind::Topic { partitions } => partitions.iter().any(|(_, own)| *own == log),
        }
    }

    /// The log and offset at which a reader of a discarded partition goes on in its new copy.
    #[must_use]
    pub fn carry_over(&self, partition: u32, cursor: &GroupCursor) -> Option<(LogId, Offset)> {
        let old = self.replaced.get(partition as usize)?;
        let (_, log) = self.partitions().get(partition as usize)?;
        (old.log == cursor.log).then(|| (*log, cursor.offset.min(old.shared_end)))
    }

    /// Shard and log of a queue; `None` for a topic.
    #[must_use]
    pub const fn queue(&self) -> Option<(ShardId, LogId)> {
        match self.kind {
            ObjectKind::Queue { shard, log, .. } => Some((shard, log)),
            ObjectKind::Topic { .. } => None,
        }
    }

    /// Number of partitions of a topic; `None` for a queue.
    #[must_use]
    pub fn partition_count(&self) -> Option<u32> {
        match self.kind {
            ObjectKind::Queue { .. } => None,
            ObjectKind::Topic { partitions } => u32::try_from(partitions.len()).ok(),
        }
    }

    /// Shard and log of each partition of a topic, by partition number; empty for a queue.
    #[must_use]
    pub const fn partitions(&self) -> &'a [(ShardId, LogId)] {
        match self.kind {
            ObjectKind::Queue { .. } => &[],
            ObjectKind::Topic { partitions } => partitions,
        }
    }
}
