//! Compiles resources, with their defaults filled in, to the topology that brokers receive:
//! references become addresses, and texts become numbers. Does not check whether references
//! resolve; the brokers report that, and the missing resource may be created later.

use millrace_proto::v1::{self, queue_spec, topic_spec, topology_object::Spec};
use millrace_types::rabbitmq::STREAM_LABEL;
use millrace_types::{Address, FILE_UID_PREFIX, sns};
use serde::de::DeserializeOwned;
use serde_json::Value;
use thiserror::Error;

use crate::{
    AmqpQueueType, Backoff, Binding, Compaction, DEFAULT_NAMESPACE, DeadLetter, Dedup,
    DeletionPolicy, Delivery, Durability, ExpiryAction, Match, OnFailure, Ordering, ParseSizeError,
    ParseSpanError, Partitioner, Paused, Queue, QueueLimits, QueueSpec, Report, Retention, Size,
    Span, Topic, TopicRef, TopicStorage, check,
};

/// A resource cannot be compiled. Cannot happen for a resource that the API server or
/// [`check`](crate::check()) has accepted.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum CompileError {
    /// The resource has no name or no namespace.
    #[error("metadata.{0} is missing")]
    Metadata(&'static str),
    /// The text of a field is not a duration.
    #[error("{field} is no duration")]
    Span {
        /// Path of the field.
        field: &'static str,
        /// Describes the error in the text.
        source: ParseSpanError,
    },
    /// The text of a field is not a size.
    #[error("{field} is no quantity")]
    Size {
        /// Path of the field.
        field: &'static str,
        /// Describes the error in the text.
        source: ParseSizeError,
    },
    /// The text of a field is not a time.
    #[error("{0} is no time")]
    Time(&'static str),
    /// The number in a field is negative.
    #[error("{field} is {value}, which is negative")]
    Negative {
        /// Path of the field.
        field: &'static str,
        /// The number as declared.
        value: i64,
    },
}

/// Compiles a Queue to the object that brokers receive.
///
/// # Errors
/// When the name or namespace is missing, or a field is invalid.
pub fn compile_queue(queue: &Queue) -> Result<v1::TopologyObject, CompileError> {
    let identity = Identity::of(&queue.metadata, queue.spec.name.as_deref())?;
    let spec = &queue.spec;
    let bindings = spec
        .bindings
        .iter()
        .map(|b| binding(b, &identity))
        .collect::<Result<_, _>>()?;
    let spec = v1::QueueSpec {
        bindings,
        delivery: Some(delivery(&spec.delivery)?),
        limits: Some(limits(&spec.limits)?),
        dead_letter: Some(dead_letter(&spec.dead_letter, &identity)?),
        deletion_policy: deletion_policy(spec.deletion_policy).into(),
        dedup_window: dedup_window(&spec.dedup)?,
        replication: spec.replication,
        durability: durability(spec.durability).into(),
        orphan_ttl: duration("spec.orphanTTL", spec.orphan_ttl.as_ref())?,
        rules: rules(spec)?,
        receive_wait: duration(
            "spec.delivery.receiveWait",
            spec.delivery.receive_wait.as_ref(),
        )?,
        alerts: (spec.alerts.as_ref()).map_or(Ok(None), |it| it.wire())?,
        metrics: (spec.observability.as_ref()).map_or(0, |it| it.wire().into()),
        amqp_type: AmqpQueueType::wire(spec.amqp_type),
        consumer_timeout: duration(
            "spec.delivery.consumerTimeout",
            spec.delivery.consumer_timeout.as_ref(),
        )?,
        takes_policies: spec.takes_policies == Some(true),
        labels: Vec::from_iter(is_per_group(&spec.dedup).then(|| v1::Label {
            name: sns::ATTRIBUTES_LABEL.to_owned(),
            value: sns::QUEUE_BY_GROUP.to_owned(),
        })),
        ..v1::QueueSpec::default()
    };
    Ok(identity.object(AddressKind::Queue, Spec::Queue(spec)))
}

/// Compiles a Topic to the object that brokers receive.
///
/// # Errors
/// When the name or namespace is missing, or a field is invalid.
pub fn compile_topic(topic: &Topic) -> Result<v1::TopologyObject, CompileError> {
    let identity = Identity::of(&topic.metadata, topic.spec.name.as_deref())?;
    let spec = &topic.spec;
    let exchange = (spec.storage == TopicStorage::None).then(|| v1::Exchange {
        r#type: v1::exchange::Type::from(spec.type_.unwrap_or_default()).into(),
        alternate: identity.topic(spec.alternate_ref.as_ref()),
        internal: spec.internal.unwrap_or_default(),
        delayed: spec.delayed.unwrap_or_default(),
        subjects: spec.subjects.iter().cloned().map(Into::into).collect(),
        client_data: sns_settings(&spec.dedup).into(),
        ..v1::Exchange::default()
    });
    let bindings = spec.bindings.iter().cloned();
    let bindings = bindings.map(|it| binding(&it.into(), &identity));
    let spec = v1::TopicSpec {
        exchange,
        bindings: bindings.collect::<Result<_, _>>()?,
        subscriber_namespaces: spec.subscriber_namespaces.clone(),
        jms_topic: spec.jms_topic,
        partitions: spec.partitions,
        takes_policies: spec.takes_policies == Some(true),
        retention: Some(retention(&spec.retention)?),
        compaction: spec.compaction.as_ref().map(compaction).transpose()?,
        max_message_bytes: bytes(
            "spec.limits.maxMessageBytes",
            Some(&spec.limits.max_message_bytes),
        )?,
        deletion_policy: deletion_policy(spec.deletion_policy).into(),
        dedup_window: dedup_window(&spec.dedup)?,
        replication: spec.replication,
        durability: durability(spec.durability).into(),
        orphan_ttl: duration("spec.orphanTTL", spec.orphan_ttl.as_ref())?,
        partitioner: i32::from(match spec.partitioner {
            None | Some(Partitioner::Fnv) => v1::Partitioner::Fnv,
            Some(Partitioner::Murmur2) => v1::Partitioner::Murmur2,
            Some(Partitioner::Crc32) => v1::Partitioner::Crc32,
        }),
        labels: Vec::from_iter((spec.amqp_stream == Some(true)).then(|| v1::Label {
            name: STREAM_LABEL.0.to_owned(),
            value: STREAM_LABEL.1.to_owned(),
        })),
    };
    let spec = match spec.exchange {
        None => spec,
        Some(_) => v1::TopicSpec {
            exchange: spec.exchange,
            bindings: spec.bindings,
            jms_topic: spec.jms_topic,
            max_message_bytes: spec.max_message_bytes,
            deletion_policy: spec.deletion_policy,
            orphan_ttl: spec.orphan_ttl,
            takes_policies: spec.takes_policies,
            ..v1::TopicSpec::default()
        },
    };
    Ok(identity.object(AddressKind::Topic, Spec::Topic(spec)))
}

/// Compiles the queues and topics in a text of YAML documents, for a broker without Kubernetes.
/// BrokerClusters and BrokerBackups are checked, but not part of the result. Resources that name no
/// namespace are placed in [`DEFAULT_NAMESPACE`].
///
/// # Errors
/// When an API server would refuse one of the documents; the report names every wrong field.
pub fn load(yaml: &str) -> Result<Vec<v1::TopologyObject>, Report> {
    compiled(check(yaml, DEFAULT_NAMESPACE))
}

/// Compiles the queues and topics of documents that were checked already.
///
/// # Errors
/// The report itself if it has errors.
pub fn compiled(report: Report) -> Result<Vec<v1::TopologyObject>, Report> {
    if !report.is_accepted() {
        return Err(report);
    }
    let compiled = report.objects.iter().filter_map(compile);
    compiled.collect::<Result<_, String>>().map_err(|message| {
        // Cannot happen: the tests ensure that every resource that passes the check compiles.
        Report::unreadable(1, message)
    })
}

fn compile(object: &Value) -> Option<Result<v1::TopologyObject, String>> {
    fn typed<T: DeserializeOwned>(object: &Value) -> Result<T, String> {
        T::deserialize(object).map_err(|error| error.to_string())
    }
    let text = |error: CompileError| error.to_string();
    match object["kind"].as_str() {
        Some("Queue") => Some(typed(object).and_then(|q| compile_queue(&q).map_err(text))),
        Some("Topic") => Some(typed(object).and_then(|t| compile_topic(&t).map_err(text))),
        _ => None,
    }
}

/// Whether an address is that of a queue or of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressKind {
    /// `queue/NAMESPACE/NAME`.
    Queue,
    /// `topic/NAMESPACE/NAME`.
    Topic,
}

/// The address of a queue or topic, with its name as clients know it.
#[must_use]
pub fn address(kind: AddressKind, namespace: &str, name: &str) -> String {
    let (namespace, name) = (namespace.to_owned(), name.to_owned());
    let address = match kind {
        AddressKind::Queue => Address::Queue { namespace, name },
        AddressKind::Topic => Address::Topic { namespace, name },
    };
    address.to_string()
}

pub(crate) struct Identity<'a> {
    namespace: &'a str,
    name: &'a str,
    uid: Option<&'a str>,
    generation: i64,
}

impl<'a> Identity<'a> {
    pub(crate) fn of(
        metadata: &'a kube::core::ObjectMeta,
        name: Option<&'a str>,
    ) -> Result<Self, CompileError> {
        let name = name.or(metadata.name.as_deref());
        Ok(Self {
            namespace: (metadata.namespace.as_deref())
                .ok_or(CompileError::Metadata("namespace"))?,
            name: name.ok_or(CompileError::Metadata("name"))?,
            uid: metadata.uid.as_deref(),
            generation: metadata.generation.unwrap_or(1),
        })
    }

    fn address(&self, kind: AddressKind, name: &str) -> String {
        address(kind, self.namespace, name)
    }

    /// The address of a topic; empty if there is no reference.
    pub(crate) fn topic(&self, topic: Option<&TopicRef>) -> String {
        topic.map_or_else(String::new, |it| self.address(AddressKind::Topic, &it.name))
    }

    fn object(&self, kind: AddressKind, spec: Spec) -> v1::TopologyObject {
        let address = self.address(kind, self.name);
        let uid = self
            .uid
            .map_or_else(|| standalone_uid(&address), str::to_owned);
        v1::TopologyObject {
            address,
            uid,
            generation: self.generation,
            spec: Some(spec),
        }
    }
}

/// Creates a UID for a resource that has none, because no API server stored it. The UID depends
/// only on the address (FNV-1a, 64 bits), so a restart with the same file changes nothing.
fn standalone_uid(address: &str) -> String {
    const OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0000_0100_0000_01b3;
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(PRIME);
    let hash = address.bytes().fold(OFFSET, step);
    format!("{FILE_UID_PREFIX}{hash:016x}")
}

fn binding(binding: &Binding, identity: &Identity<'_>) -> Result<v1::Binding, CompileError> {
    use v1::binding::Start;
    let (start, start_at) = match binding.start.as_deref() {
        None | Some("Earliest") => (Start::Earliest, None),
        Some("Now") => (Start::Now, None),
        Some(time) => {
            let time = time
                .parse()
                .map_err(|_| CompileError::Time("spec.bindings.start"))?;
            (Start::At, Some(time))
        }
    };
    let headers = binding.headers.iter().map(|header| v1::HeaderMatch {
        name: header.name.clone(),
        value: header.value.clone(),
        typed: None,
    });
    let match_ = match binding.match_ {
        Match::All => v1::binding::Match::All,
        Match::Any => v1::binding::Match::Any,
    };
    let namespace = binding.topic.namespace.as_deref();
    let namespace = namespace.unwrap_or(identity.namespace);
    Ok(v1::Binding {
        topic: address(AddressKind::Topic, namespace, &binding.topic.name),
        pattern: binding.subject.clone(),
        headers: headers.collect(),
        r#match: match_.into(),
        start: start.into(),
        start_at,
        selector: binding.selector.clone().unwrap_or_default(),
    })
}

/// The rules of a queue; none for a plain queue, so that brokers which do not know them receive the
/// same bytes as before.
fn rules(spec: &QueueSpec) -> Result<Option<v1::QueueRules>, CompileError> {
    use v1::queue_rules;
    let delivery = &spec.delivery;
    let rules = v1::QueueRules {
        paused: match spec.paused {
            Paused::Nothing => v1::Paused::NothingPaused,
            Paused::Publishing => v1::Paused::PublishingPaused,
            Paused::Delivery => v1::Paused::DeliveryPaused,
            Paused::Everything => v1::Paused::EverythingPaused,
        }
        .into(),
        delay: duration("spec.delivery.delay", delivery.delay.as_ref())?,
        ttl: duration("spec.expiry.after", spec.expiry.after.as_ref())?,
        prolongs: spec.expiry.prolong == Some(true),
        bury_expired: spec.expiry.action == ExpiryAction::DeadLetter,
        overflow: queue_rules::Overflow::from(spec.limits.overflow).into(),
        oldest_percent: delivery.oldest_percent,
        priorities: delivery.priorities,
        default_priority: delivery.default_priority.unwrap_or_default(),
        exclude_in_flight: spec.limits.exclude_in_flight.unwrap_or_default(),
        single_consumer: delivery.single_consumer,
        park_failed: delivery.on_failure == OnFailure::Park,
        ordering: match spec.ordering {
            Ordering::None => queue_rules::Ordering::None,
            Ordering::Key => queue_rules::Ordering::Key,
        }
        .into(),
    };
    Ok((rules != v1::QueueRules::default()).then_some(rules))
}

fn delivery(delivery: &Delivery) -> Result<queue_spec::Delivery, CompileError> {
    Ok(queue_spec::Delivery {
        ack_deadline: duration("spec.delivery.ackDeadline", Some(&delivery.ack_deadline))?,
        max_in_flight: delivery.max_in_flight,
        max_deliveries: match delivery.max_deliveries {
            0 => millrace_proto::DELIVERIES_UNLIMITED,
            limit => limit,
        },
        backoff: Some(backoff(&delivery.backoff)?),
    })
}

fn backoff(backoff: &Backoff) -> Result<queue_spec::Backoff, CompileError> {
    Ok(queue_spec::Backoff {
        initial: duration("spec.delivery.backoff.initial", Some(&backoff.initial))?,
        max: duration("spec.delivery.backoff.max", Some(&backoff.max))?,
        factor_milli: backoff.factor_percent.saturating_mul(10),
    })
}

fn limits(limits: &QueueLimits) -> Result<v1::QueueLimits, CompileError> {
    Ok(v1::QueueLimits {
        max_messages: count("spec.limits.maxMessages", limits.max_messages)?,
        max_bytes: bytes("spec.limits.maxBytes", limits.max_bytes.as_ref())?,
        max_message_bytes: bytes(
            "spec.limits.maxMessageBytes",
            Some(&limits.max_message_bytes),
        )?,
    })
}

pub(crate) fn dead_letter(
    dead_letter: &DeadLetter,
    identity: &Identity<'_>,
) -> Result<queue_spec::DeadLetter, CompileError> {
    let address = |queue: &crate::QueueRef| identity.address(AddressKind::Queue, &queue.name);
    let limits = dead_letter.limits.clone().unwrap_or_default();
    Ok(queue_spec::DeadLetter {
        topic: identity.topic(dead_letter.topic_ref.as_ref()),
        subject: dead_letter.subject.clone(),
        by_subject: dead_letter.by_subject.unwrap_or_default(),
        drop: dead_letter.drop.unwrap_or_default(),
        drop_if_missing: dead_letter.drop_if_missing,
        queue: (dead_letter.queue_ref.as_ref()).map_or_else(String::new, address),
        limits: Some(v1::QueueLimits {
            max_messages: count("spec.deadLetter.limits.maxMessages", limits.max_messages)?,
            max_bytes: bytes("spec.deadLetter.limits.maxBytes", limits.max_bytes.as_ref())?,
            max_message_bytes: 0,
        }),
    })
}

fn retention(retention: &Retention) -> Result<topic_spec::Retention, CompileError> {
    Ok(topic_spec::Retention {
        age: duration("spec.retention.age", retention.age.as_ref())?,
        bytes: bytes("spec.retention.bytes", retention.bytes.as_ref())?,
        messages: count("spec.retention.messages", retention.messages)?,
        pass_open_transactions: retention.pass_open_transactions,
    })
}

fn compaction(settings: &Compaction) -> Result<topic_spec::Compaction, CompileError> {
    Ok(topic_spec::Compaction {
        tombstones: duration("spec.compaction.tombstones", settings.tombstones.as_ref())?,
        min_lag: duration("spec.compaction.minLag", settings.min_lag.as_ref())?,
        max_lag: duration("spec.compaction.maxLag", settings.max_lag.as_ref())?,
        dirty_percent: settings.dirty_percent,
    })
}

fn is_per_group(dedup: &Dedup) -> bool {
    dedup.per_message_group == Some(true)
}

/// The `client_data` of an exchange, as the front for SNS reads it.
fn sns_settings(dedup: &Dedup) -> String {
    let (name, value) = sns::TOPIC_BY_GROUP;
    match is_per_group(dedup) {
        true => serde_json::json!({"attributes": {name: value}}).to_string(),
        false => String::new(),
    }
}

fn dedup_window(dedup: &Dedup) -> Result<Option<prost_types::Duration>, CompileError> {
    duration("spec.dedup.window", Some(&dedup.window))
}

/// Encodes the default as unspecified: older brokers, which do not know the field, receive the same
/// bytes as before.
fn durability(durability: Durability) -> v1::Durability {
    match durability {
        Durability::Synced => v1::Durability::Unspecified,
        Durability::Replicated => v1::Durability::Replicated,
    }
}

fn deletion_policy(policy: DeletionPolicy) -> v1::DeletionPolicy {
    match policy {
        DeletionPolicy::Orphan => v1::DeletionPolicy::Orphan,
        DeletionPolicy::Delete => v1::DeletionPolicy::Delete,
    }
}

pub(crate) fn duration(
    field: &'static str,
    span: Option<&Span>,
) -> Result<Option<prost_types::Duration>, CompileError> {
    let Some(span) = span else { return Ok(None) };
    let duration = span
        .duration()
        .map_err(|source| CompileError::Span { field, source })?;
    Ok(Some(prost_types::Duration {
        seconds: i64::try_from(duration.as_secs()).unwrap_or(i64::MAX),
        nanos: i32::try_from(duration.subsec_nanos()).unwrap_or(0),
    }))
}

/// An absent size becomes 0, which means no limit; the schema does not allow a declared 0.
pub(crate) fn bytes(field: &'static str, size: Option<&Size>) -> Result<u64, CompileError> {
    size.map_or(Ok(0), |size| {
        size.bytes()
            .map_err(|source| CompileError::Size { field, source })
    })
}

pub(crate) fn count(field: &'static str, value: Option<i64>) -> Result<u64, CompileError> {
    let value = value.unwrap_or(0);
    u64::try_from(value).map_err(|_| CompileError::Negative { field, value })
}

#[cfg(test)]
mod tests;
