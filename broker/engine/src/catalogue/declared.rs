//! Declared queues and topics, which refer to each other by name. This is the content of a
//! `TopologyObject`. Its shape is checked by the code that decodes it, and its limits are checked
//! again by the catalogue.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use millrace_types::{
    Address, EXCHANGES_LEVEL, EXPIRY_LEVEL, NAMES_LEVEL, PARTITIONS_LEGACY_MAX, PATTERNS_LEVEL,
    RULES_LEVEL, STREAMS_LEVEL, Wall,
};
use serde::{Deserialize, Serialize};

use super::class::ShardClass;
use super::placed::Capacity;
use super::references::Reference;
use crate::codec::DecodeError;
use crate::codec::fields::{Needs, Numbered, Parts, numbered};
use crate::exchange::DeclaredExchange;
use crate::partitioner::Partitioner;
use crate::spec::{Filter, PartitionSpec, QueueRules};

/// A declared queue or topic.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Declared {
    /// Address of the queue or topic.
    pub address: Address,
    /// UID of the Kubernetes resource; empty if a client declares the object.
    pub uid: String,
    /// Generation of the Kubernetes resource.
    pub generation: i64,
    /// The encoded `TopologyObject`, for the digest and for showing the object as it was declared.
    pub wire: Bytes,
    /// The decoded form of `wire`.
    pub spec: DeclaredSpec,
}

numbered! { struct Declared { 1: spec } }

impl Declared {
    /// The field that needs the highest feature level; `None` if every broker knows all fields.
    #[must_use]
    pub fn needs(&self) -> Option<Needs> {
        let expires = matches!(self.spec.deletion(), DeletionPolicy::OrphanFor { .. });
        let expiry = expires.then_some(Needs {
            level: EXPIRY_LEVEL,
            field: "orphan_ttl",
        });
        let is_exchange = matches!(self.spec, DeclaredSpec::Exchange(_));
        let expiry = expiry.max(is_exchange.then_some(Needs {
            level: EXCHANGES_LEVEL,
            field: "exchange",
        }));
        let references = self.spec.references(&[]).into_iter();
        let mut names = references.map(Reference::address).chain([&self.address]);
        let name = names.any(|address| !address.has_plain_name());
        let name = name.then_some(Needs {
            level: NAMES_LEVEL,
            field: "a name that is no DNS label",
        });
        let is_wide = matches!(
            &self.spec,
            DeclaredSpec::Topic(topic) if topic.partitions > PARTITIONS_LEGACY_MAX
        );
        let wide = is_wide.then_some(Needs {
            level: STREAMS_LEVEL,
            field: "a topic with more than 256 partitions",
        });
        let mut topics = self.spec.bindings().iter().map(|it| &it.topic);
        let is_foreign = topics.any(|topic| topic.namespace() != self.address.namespace());
        let foreign = is_foreign.then_some(Needs {
            level: RULES_LEVEL,
            field: "a binding to a topic of another namespace",
        });
        let selector = self.has_selector().then_some(Needs::SELECTOR);
        let newest = expiry.max(selector).max(name).max(wide).max(foreign);
        Parts::of(self).needs().max(newest)
    }
}

/// A queue or topic whose resource was removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removed {
    /// Address of the queue or topic. An unknown address is not an error.
    pub address: Address,
    /// UID of the removed resource. The removal is refused if the object has another one.
    pub uid: String,
}

/// The declared settings of a queue or topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "most objects are queues")]
pub enum DeclaredSpec {
    /// Settings of a queue.
    Queue(DeclaredQueue),
    /// Settings of a topic.
    Topic(DeclaredTopic),
    /// Settings of an exchange, which has the address of a topic.
    Exchange(DeclaredExchange),
}

impl Numbered for DeclaredSpec {
    fn write(&self, to: &mut Parts) {
        match self {
            Self::Queue(queue) => queue.write(to),
            Self::Topic(topic) => topic.write(to),
            Self::Exchange(exchange) => exchange.write(to),
        }
    }

    fn read(&mut self, bytes: &[u8]) -> Result<(), DecodeError> {
        match self {
            Self::Queue(queue) => queue.read(bytes),
            Self::Topic(topic) => topic.read(bytes),
            Self::Exchange(exchange) => exchange.read(bytes),
        }
    }
}

/// Declared settings of a queue, with addresses where `QueueSpec` has log ids.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DeclaredQueue {
    /// Bindings to topics. If several name the same topic, the queue gets a message that any of
    /// them matches.
    pub bindings: Vec<DeclaredBinding>,
    /// Length of a lease.
    pub lease_ms: u64,
    /// Upper bound of messages in flight, over all consumers.
    pub in_flight_max: u32,
    /// Number of failed deliveries after which a message becomes a dead letter.
    pub deliveries_max: u32,
    /// Delay after the first failed delivery.
    pub backoff_initial_ms: u64,
    /// Upper bound of the delay after a failed delivery.
    pub backoff_max_ms: u64,
    /// Factor by which the delay grows with each failure, in thousandths.
    pub backoff_factor_milli: u32,
    /// Limits on the content of the queue.
    pub limits: DeclaredLimits,
    /// How long the queue remembers the dedup id of a published message.
    pub dedup_ms: u64,
    /// Where dead letters go.
    pub dead_letter: DeclaredDeadLetter,
    /// The class of shard that the queue requires. It only has an effect when the queue is placed;
    /// see `ProblemKind::ReplicationUnchanged`.
    pub class: ShardClass,
    /// What happens to the messages when the resource is removed.
    pub deletion: DeletionPolicy,
    /// Optional behaviour, such as priorities, delays and order by key. They do not apply
    /// to the implicit dead-letter queue.
    #[serde(skip)]
    pub rules: QueueRules,
}

numbered! { struct DeclaredQueue { 1: rules, 2: bindings, 110: dead_letter } }

/// Copies messages of a topic to a queue.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DeclaredBinding {
    /// Address of the topic.
    pub topic: Address,
    /// Selects the messages to copy.
    pub filter: Filter,
    /// A time only counts if the queue has no binding to the topic yet.
    #[serde(skip)]
    pub start: BindingStart,
}

numbered! { struct DeclaredBinding { 1: start since PATTERNS_LEVEL } }

impl DeclaredBinding {
    /// Whether two bindings copy the same messages, wherever they have started.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        (&self.topic, &self.filter) == (&other.topic, &other.filter)
    }
}

/// The first message that a new binding copies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum BindingStart {
    /// The earliest that the topic still keeps.
    #[default]
    Earliest,
    /// The next one after the declaration.
    Now,
    /// The first one that was stored at this time or later.
    At(Wall),
}

/// Limits on the content of a queue.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DeclaredLimits {
    /// Upper bound of unsettled messages; `None`: no limit.
    pub messages_max: Option<u64>,
    /// Upper bound of the bytes of unsettled messages; `None`: no limit.
    pub bytes_max: Option<u64>,
    /// Upper bound of one encoded message.
    pub message_bytes_max: u32,
}

/// Where the dead letters of a queue go.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DeclaredDeadLetter {
    /// The dead-letter queue. `None` stands for the implicit one, which exists in any case.
    pub queue: Option<Address>,
    /// Limits of the implicit dead-letter queue.
    pub limits: DeclaredLimits,
    /// Set if each dead letter is routed, in place of going to a dead-letter queue.
    #[serde(skip)]
    pub route: Option<DeadRoute>,
}

numbered! { struct DeclaredDeadLetter { 110: route since EXCHANGES_LEVEL } }

/// How the dead letters of a queue are routed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DeadRoute {
    /// An exchange or stored topic. With the address of a queue, each letter goes to the queue of
    /// that namespace whose name is its subject. The name in the address then serves only to check
    /// rights: it is the new subject, or `*` for any.
    pub to: Address,
    /// The new subject of the letters; `None`: each keeps its own.
    pub subject: Option<String>,
}

/// Declared settings of a topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DeclaredTopic {
    /// Number of partitions; it can only grow.
    pub partitions: u32,
    /// Settings that all partitions share.
    pub partition: PartitionSpec,
    /// The class of shards that the topic requires. It only has an effect when the topic is placed;
    /// see `ProblemKind::ReplicationUnchanged`.
    pub class: ShardClass,
    /// What happens to the messages when the resource is removed.
    pub deletion: DeletionPolicy,
    /// How a key chooses its partition.
    #[serde(skip)]
    pub partitioner: Partitioner,
    /// The other namespaces whose queues may be bound to the topic.
    #[serde(skip)]
    pub subscriber_namespaces: Vec<String>,
    /// The exchanges that pass messages on to the topic. The bindings have no start.
    #[serde(skip)]
    pub bindings: Vec<DeclaredBinding>,
}

numbered! { struct DeclaredTopic {
    1: partition,
    90: partitioner since STREAMS_LEVEL,
    160: subscriber_namespaces since RULES_LEVEL,
    161: bindings since EXCHANGES_LEVEL,
} }

/// What happens to the messages of a queue or topic when its resource is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DeletionPolicy {
    /// The messages are kept and frozen until the resource returns.
    Orphan,
    /// The messages are deleted.
    Delete,
    /// The messages are kept and frozen, and deleted if the resource does not return in time.
    OrphanFor {
        /// How long the messages are kept.
        ttl_ms: u64,
    },
}

impl DeclaredLimits {
    pub(super) const fn capacity(&self) -> Capacity {
        Capacity {
            messages: self.messages_max,
            bytes: self.bytes_max,
            counts_bodies: false,
            takes_oversized: false,
        }
    }
}

impl DeclaredSpec {
    /// What happens to the messages when the resource is removed.
    #[must_use]
    pub const fn deletion(&self) -> DeletionPolicy {
        match self {
            Self::Queue(queue) => queue.deletion,
            Self::Topic(topic) => topic.deletion,
            Self::Exchange(exchange) => exchange.deletion,
        }
    }

    /// Upper bound of one encoded message.
    #[must_use]
    pub const fn message_bytes_max(&self) -> u32 {
        match self {
            Self::Queue(queue) => queue.limits.message_bytes_max,
            Self::Topic(topic) => topic.partition.message_bytes_max,
            Self::Exchange(exchange) => exchange.message_bytes_max,
        }
    }

    /// The shard class that the queue or topic requires.
    #[must_use]
    pub const fn class(&self) -> ShardClass {
        match self {
            Self::Queue(queue) => queue.class,
            Self::Topic(topic) => topic.class,
            Self::Exchange(_) => ShardClass { replication: None },
        }
    }

    /// True for the queue of a shared subscription's group.
    pub(super) fn is_of_group(&self) -> bool {
        matches!(self, Self::Queue(queue) if queue.rules.is_of_group())
    }

    /// The declared bindings. Those of a topic or exchange name exchanges.
    pub(crate) fn bindings(&self) -> &[DeclaredBinding] {
        match self {
            Self::Queue(queue) => &queue.bindings,
            Self::Topic(topic) => &topic.bindings,
            Self::Exchange(exchange) => &exchange.bindings,
        }
    }

    /// Upper bounds of a queue's content; a topic has no such limits.
    pub(super) const fn capacity(&self) -> Capacity {
        match self {
            Self::Queue(queue) => Capacity {
                counts_bodies: queue.rules.counts_bodies,
                takes_oversized: queue.rules.takes_oversized(),
                ..queue.limits.capacity()
            },
            Self::Topic(_) | Self::Exchange(_) => Capacity {
                messages: None,
                bytes: None,
                counts_bodies: false,
                takes_oversized: false,
            },
        }
    }

    /// Upper bound of messages in flight, over all consumers; 0 for a topic.
    pub(super) const fn in_flight_max(&self) -> u32 {
        match self {
            Self::Queue(queue) => queue.in_flight_max,
            Self::Topic(_) | Self::Exchange(_) => 0,
        }
    }
}

#[cfg(test)]
pub(super) mod testing {
    //! Declarations for tests to start from.

    use super::*;

    pub(in super::super) fn queue() -> DeclaredQueue {
        let limits = DeclaredLimits {
            messages_max: None,
            bytes_max: None,
            message_bytes_max: 1 << 20,
        };
        DeclaredQueue {
            bindings: Vec::new(),
            lease_ms: 30_000,
            in_flight_max: 100,
            deliveries_max: 5,
            backoff_initial_ms: 1_000,
            backoff_max_ms: 60_000,
            backoff_factor_milli: 2_000,
            limits: limits.clone(),
            dedup_ms: 120_000,
            dead_letter: DeclaredDeadLetter {
                route: None,
                queue: None,
                limits,
            },
            class: ShardClass::default(),
            deletion: DeletionPolicy::Orphan,
            rules: QueueRules::default(),
        }
    }
}
