//! Converts the shapes of a plan to the declarations that a node receives.

use bytes::Bytes;
use millrace_engine::catalogue::{
    BindingStart, Declared, DeclaredBinding, DeclaredDeadLetter, DeclaredLimits, DeclaredQueue,
    DeclaredSpec, DeclaredTopic, DeletionPolicy, QueueBinding, ShardClass,
};
use millrace_engine::spec::{Filter, HeaderCondition, Ordering, PartitionSpec, QueueRules};
use millrace_types::Address;

use crate::message::{HEADER, PATTERNS};
use crate::plan::{Bound, QueueShape, Shape, TopicShape};

/// Namespace of all objects.
const NAMESPACE: &str = "sim";
/// Limit for the size of a message. No test message reaches it.
const MESSAGE_BYTES_MAX: u32 = 1 << 20;
/// Ratio between the longest and the first backoff.
const BACKOFF_GROWTH_MAX: u64 = 4;

/// The address of an object.
#[must_use]
pub(crate) fn address(place: usize, shape: &Shape) -> Address {
    let namespace = NAMESPACE.to_owned();
    match shape {
        Shape::Queue(_) => Address::Queue {
            namespace,
            name: format!("q{place}"),
        },
        Shape::Topic(_) => Address::Topic {
            namespace,
            name: format!("t{place}"),
        },
    }
}

/// The address of a queue that clients declare.
#[must_use]
pub(crate) fn by_client(place: usize) -> Address {
    Address::Queue {
        namespace: NAMESPACE.to_owned(),
        name: format!("c{place}"),
    }
}

/// The declaration of a queue that clients declare.
#[must_use]
pub(crate) fn declared_by_client(place: usize) -> Declared {
    let shape = QueueShape {
        bindings: Vec::new(),
        lease_ms: 1_000,
        deliveries_max: 5,
        backoff_ms: 100,
        messages_max: None,
        in_flight_max: 10,
        dead_letter: None,
        deletes: false,
        rules: QueueRules::default(),
    };
    Declared {
        address: by_client(place),
        uid: String::new(),
        generation: 1,
        wire: format!("c{place}").into(),
        spec: DeclaredSpec::Queue(queue(&shape, &[])),
    }
}

/// The declaration of such a queue after its client has changed it: its lease is sometimes longer.
/// `before` is the encoded declaration until then.
#[must_use]
pub(crate) fn changed_by_client(place: usize, before: &Bytes) -> Declared {
    let usual = declared_by_client(place);
    if *before != usual.wire {
        return usual;
    }
    let DeclaredSpec::Queue(mut spec) = usual.spec else {
        return usual;
    };
    spec.lease_ms *= 2;
    Declared {
        wire: format!("c{place} with a longer lease").into(),
        spec: DeclaredSpec::Queue(spec),
        ..usual
    }
}

/// A binding of a queue that clients declare to a topic of the operator.
#[must_use]
pub(crate) fn bound_by_client(place: usize, topic: usize, all: &[Shape]) -> QueueBinding {
    let bound = Bound {
        topic,
        pattern: 0,
        marked: false,
        start: BindingStart::default(),
    };
    QueueBinding {
        queue: by_client(place),
        binding: binding(&bound, all),
    }
}

/// The UID of an object's resource.
#[must_use]
pub(crate) fn uid(place: usize) -> String {
    format!("uid-{place}")
}

/// The declaration of an object.
#[must_use]
pub(crate) fn declared(place: usize, shape: &Shape, all: &[Shape], generation: i64) -> Declared {
    let address = address(place, shape);
    let wire = format!("{address} {shape:?}").into();
    Declared {
        address,
        uid: uid(place),
        generation,
        wire,
        spec: match shape {
            Shape::Queue(shape) => DeclaredSpec::Queue(queue(shape, all)),
            Shape::Topic(shape) => DeclaredSpec::Topic(topic(shape)),
        },
    }
}

fn queue(shape: &QueueShape, all: &[Shape]) -> DeclaredQueue {
    let limits = |messages_max| DeclaredLimits {
        messages_max,
        bytes_max: None,
        message_bytes_max: MESSAGE_BYTES_MAX,
    };
    let bindings = shape.bindings.iter();
    DeclaredQueue {
        bindings: bindings.map(|bound| binding(bound, all)).collect(),
        lease_ms: shape.lease_ms,
        in_flight_max: shape.in_flight_max,
        deliveries_max: shape.deliveries_max,
        backoff_initial_ms: shape.backoff_ms,
        backoff_max_ms: shape.backoff_ms * BACKOFF_GROWTH_MAX,
        backoff_factor_milli: 2_000,
        limits: limits(shape.messages_max),
        dedup_ms: 120_000,
        dead_letter: DeclaredDeadLetter {
            route: None,
            queue: shape.dead_letter.map(|place| address(place, &all[place])),
            limits: limits(None),
        },
        class: ShardClass::default(),
        deletion: deletion(shape.deletes),
        rules: QueueRules {
            delay_ms: shape.delay_ms(),
            ordering: match shape.by_key() {
                true => Ordering::Key,
                false => Ordering::None,
            },
            ..shape.rules
        },
    }
}

fn binding(bound: &Bound, all: &[Shape]) -> DeclaredBinding {
    let (name, value) = HEADER;
    let condition = bound.marked.then(|| HeaderCondition {
        name: name.into(),
        value: Some(value.into()),
    });
    DeclaredBinding {
        topic: address(bound.topic, &all[bound.topic]),
        filter: Filter {
            pattern: PATTERNS[bound.pattern].0.into(),
            headers: condition.into_iter().collect(),
            any: false,
            selector: None,
        },
        start: bound.start,
    }
}

fn topic(shape: &TopicShape) -> DeclaredTopic {
    DeclaredTopic {
        partitions: shape.partitions,
        partition: PartitionSpec {
            age_ms_max: shape.age_ms_max,
            bytes_max: None,
            messages_max: shape.messages_max,
            message_bytes_max: MESSAGE_BYTES_MAX,
            dedup_ms: 120_000,
            compaction: shape.compaction,
            passes_transactions: None,
        },
        class: ShardClass::default(),
        deletion: deletion(shape.deletes),
        partitioner: Default::default(),
        subscriber_namespaces: Vec::new(),
        bindings: Vec::new(),
    }
}

const fn deletion(deletes: bool) -> DeletionPolicy {
    if deletes {
        DeletionPolicy::Delete
    } else {
        DeletionPolicy::Orphan
    }
}
