//! Converts a declaration of the protocol back to the spec of a Kubernetes resource, with the same
//! fields, durations and sizes, so that it can be compared with a YAML file or copied into one.

mod resource;

use std::time::Duration;

use crate::{
    AmqpQueueType, Backoff, Binding, Compaction, DeadLetter, DeadLetterLimits, Dedup,
    DeletionPolicy, Delivery, Durability, Expiry, ExpiryAction, HeaderMatch, Match, OnFailure,
    OptionalVerdict, Ordering, Overflow, Partitioner, Paused, QueueAlerts, QueueLimits,
    QueueMetrics, QueueObservability, QueueRef, QueueSpec, Retention, Size, SourceRef, Span,
    TopicBinding, TopicLimits, TopicRef, TopicSpec, TopicStorage,
};
use millrace_proto::v1;
use millrace_proto::v1::{queue_rules, queue_spec};
use millrace_types::rabbitmq::STREAM_LABEL;
use millrace_types::{Address, sns};

pub use resource::{resource_json, resource_yaml};

/// Converts the declaration of the queue at an address.
pub fn queue_at(address: &str, wire: &v1::QueueSpec) -> QueueSpec {
    let mut spec = queue(wire);
    let own = namespace(address);
    for binding in &mut spec.bindings {
        (binding.topic.namespace).take_if(|it| Some(&*it) == own.as_ref());
    }
    spec
}

/// Converts the declaration of a queue. Each binding names the namespace of its topic.
pub fn queue(wire: &v1::QueueSpec) -> QueueSpec {
    let limits = wire.limits.unwrap_or_default();
    let rules = wire.rules.unwrap_or_default();
    let delivery = wire.delivery.map(delivery).unwrap_or_default();
    QueueSpec {
        cluster_ref: None,
        name: None,
        bindings: wire.bindings.iter().map(binding).collect(),
        delivery: Delivery {
            delay: span(rules.delay),
            receive_wait: span(wire.receive_wait),
            consumer_timeout: span(wire.consumer_timeout),
            single_consumer: rules.single_consumer,
            oldest_percent: rules.oldest_percent,
            priorities: rules.priorities,
            default_priority: Some(rules.default_priority).filter(|it| *it > 0),
            on_failure: match rules.park_failed {
                true => OnFailure::Park,
                false => OnFailure::Continue,
            },
            ..delivery
        },
        dead_letter: wire
            .dead_letter
            .as_ref()
            .map(dead_letter)
            .unwrap_or_default(),
        limits: QueueLimits {
            max_messages: count(limits.max_messages),
            max_bytes: size(limits.max_bytes),
            max_message_bytes: Size::of_bytes(limits.max_message_bytes),
            exclude_in_flight: rules.exclude_in_flight.then_some(true),
            overflow: overflow(wire),
        },
        ordering: match rules.ordering() {
            queue_rules::Ordering::None => Ordering::None,
            queue_rules::Ordering::Key => Ordering::Key,
        },
        expiry: Expiry {
            after: span(rules.ttl),
            prolong: rules.prolongs.then_some(true),
            action: match rules.bury_expired {
                true => ExpiryAction::DeadLetter,
                false => ExpiryAction::Drop,
            },
        },
        paused: paused(rules.paused()),
        dedup: dedup(wire.dedup_window, wire.labels.iter().any(is_per_group)),
        replication: wire.replication,
        durability: durability(wire.durability()),
        deletion_policy: deletion_policy(wire.deletion_policy()),
        orphan_ttl: span(wire.orphan_ttl),
        alerts: wire.alerts.as_ref().map(|alerts| QueueAlerts {
            oldest: span(alerts.oldest),
            backlog: count(alerts.backlog),
            disabled: alerts.disabled().filter_map(OptionalVerdict::of).collect(),
        }),
        observability: observability(wire.metrics()),
        amqp_type: match wire.amqp_type() {
            v1::AmqpType::Classic => Some(AmqpQueueType::Classic),
            v1::AmqpType::Quorum => Some(AmqpQueueType::Quorum),
            _ => None,
        },
        takes_policies: wire.takes_policies.then_some(true),
    }
}

fn overflow(wire: &v1::QueueSpec) -> Overflow {
    let is_limited = (wire.limits).is_some_and(|it| it.max_messages > 0 || it.max_bytes > 0);
    match wire.rules.unwrap_or_default().overflow() {
        // A resource allows no other value without a limit, where it has no effect.
        _ if !is_limited && !wire.takes_policies => Overflow::Reject,
        queue_rules::Overflow::Reject => Overflow::Reject,
        queue_rules::Overflow::DropOldest => Overflow::DropOldest,
        queue_rules::Overflow::DeadLetter => Overflow::DeadLetter,
        queue_rules::Overflow::DeadLetterNewest => Overflow::DeadLetterNewest,
    }
}

fn observability(wire: v1::QueueMetrics) -> Option<QueueObservability> {
    let metrics = Some(match wire {
        v1::QueueMetrics::Unspecified => return None,
        v1::QueueMetrics::Always => QueueMetrics::Always,
        v1::QueueMetrics::Never => QueueMetrics::Never,
    });
    Some(QueueObservability { metrics })
}

/// Converts what is stopped in a queue.
pub const fn paused(wire: v1::Paused) -> Paused {
    match wire {
        v1::Paused::NothingPaused => Paused::Nothing,
        v1::Paused::PublishingPaused => Paused::Publishing,
        v1::Paused::DeliveryPaused => Paused::Delivery,
        v1::Paused::EverythingPaused => Paused::Everything,
    }
}

/// Converts the declaration of a topic.
pub fn topic(wire: &v1::TopicSpec) -> TopicSpec {
    let retention = wire.retention.unwrap_or_default();
    let exchange = wire.exchange.as_ref();
    let rules = exchange.into_iter().flat_map(|it| &it.subjects);
    TopicSpec {
        cluster_ref: None,
        name: None,
        takes_policies: wire.takes_policies.then_some(true),
        jms_topic: wire.jms_topic,
        amqp_stream: wire
            .labels
            .iter()
            .any(|it| (&*it.name, &*it.value) == STREAM_LABEL)
            .then_some(true),
        partitioner: match wire.partitioner() {
            v1::Partitioner::Fnv => None,
            v1::Partitioner::Murmur2 => Some(Partitioner::Murmur2),
            v1::Partitioner::Crc32 => Some(Partitioner::Crc32),
        },
        storage: exchange.map_or(TopicStorage::Log, |_| TopicStorage::None),
        type_: exchange.map(|it| it.r#type().into()),
        alternate_ref: exchange.and_then(|it| topic_ref(&it.alternate)),
        internal: exchange.and_then(|it| it.internal.then_some(true)),
        delayed: exchange.and_then(|it| it.delayed.then_some(true)),
        subjects: rules.cloned().map(Into::into).collect(),
        bindings: wire.bindings.iter().map(topic_binding).collect(),
        subscriber_namespaces: wire.subscriber_namespaces.clone(),
        partitions: wire.partitions.max(1),
        retention: Retention {
            age: span(retention.age),
            bytes: size(retention.bytes),
            messages: count(retention.messages),
            pass_open_transactions: retention.pass_open_transactions,
        },
        compaction: wire.compaction.map(|wire| Compaction {
            tombstones: span(wire.tombstones),
            min_lag: span(wire.min_lag),
            max_lag: span(wire.max_lag.filter(|lag| *lag != Default::default())),
            dirty_percent: wire.dirty_percent,
        }),
        limits: TopicLimits {
            max_message_bytes: Size::of_bytes(wire.max_message_bytes),
        },
        dedup: dedup(wire.dedup_window, exchange.is_some_and(has_group_scope)),
        replication: wire.replication,
        durability: durability(wire.durability()),
        deletion_policy: deletion_policy(wire.deletion_policy()),
        orphan_ttl: span(wire.orphan_ttl),
    }
}

/// Writes a duration exactly, in the form of the Kubernetes resources: `1h30m`, `250ms`.
pub fn exact(duration: Duration) -> String {
    let millis = duration.as_millis();
    let units = [("h", 3_600_000), ("m", 60_000), ("s", 1000), ("ms", 1)];
    let mut text = String::new();
    let mut rest = millis;
    for (unit, length) in units {
        if rest >= length {
            text.push_str(&format!("{}{unit}", rest / length));
            rest %= length;
        }
    }
    if text.is_empty() {
        "0s".to_owned()
    } else {
        text
    }
}

fn span(wire: Option<prost_types::Duration>) -> Option<Span> {
    let duration = Duration::try_from(wire?).ok()?;
    Some(Span::new(exact(duration)))
}

/// Converts a limit; in the protocol, 0 means that there is none.
fn size(bytes: u64) -> Option<Size> {
    (bytes > 0).then(|| Size::of_bytes(bytes))
}

fn count(count: u64) -> Option<i64> {
    i64::try_from(count).ok().filter(|count| *count > 0)
}

fn binding(wire: &v1::Binding) -> Binding {
    let header = |wire: &v1::HeaderMatch| HeaderMatch {
        name: wire.name.clone(),
        value: wire.value.clone(),
    };
    Binding {
        topic: SourceRef {
            name: name(&wire.topic),
            namespace: namespace(&wire.topic),
        },
        subject: wire.pattern.clone(),
        selector: Some(wire.selector.clone()).filter(|it| !it.is_empty()),
        headers: wire.headers.iter().map(header).collect(),
        match_: match wire.r#match() {
            v1::binding::Match::Any => Match::Any,
            // The other values occur only in the bindings that clients make to exchanges.
            _ => Match::All,
        },
        start: match wire.start() {
            v1::binding::Start::Earliest => None,
            v1::binding::Start::Now => Some("Now".to_owned()),
            v1::binding::Start::At => wire.start_at.map(|at| at.to_string()),
        },
    }
}

fn topic_binding(wire: &v1::Binding) -> TopicBinding {
    let binding = binding(wire);
    TopicBinding {
        topic: TopicRef {
            name: binding.topic.name,
        },
        subject: binding.subject,
        headers: binding.headers,
        selector: binding.selector,
        match_: binding.match_,
    }
}

fn namespace(address: &str) -> Option<String> {
    let address: Address = address.parse().ok()?;
    Some(address.namespace().to_owned())
}

fn topic_ref(address: &str) -> Option<TopicRef> {
    (!address.is_empty()).then(|| TopicRef {
        name: name(address),
    })
}

/// The name in an address, as resources have it. The namespace can be left out, because both
/// resources are in the same one.
fn name(address: &str) -> String {
    let parsed: Result<Address, _> = address.parse();
    parsed.map_or_else(|_| address.to_owned(), |it| it.name().to_owned())
}

fn delivery(wire: queue_spec::Delivery) -> Delivery {
    let default = Delivery::default();
    Delivery {
        ack_deadline: span(wire.ack_deadline).unwrap_or(default.ack_deadline),
        max_in_flight: wire.max_in_flight,
        max_deliveries: match wire.max_deliveries {
            millrace_proto::DELIVERIES_UNLIMITED => 0,
            limit => limit,
        },
        backoff: wire.backoff.map_or(default.backoff, backoff),
        ..Delivery::default()
    }
}

fn backoff(wire: queue_spec::Backoff) -> Backoff {
    let default = Backoff::default();
    Backoff {
        initial: span(wire.initial).unwrap_or(default.initial),
        max: span(wire.max).unwrap_or(default.max),
        factor_percent: wire.factor_milli / 10,
    }
}

fn dead_letter(wire: &queue_spec::DeadLetter) -> DeadLetter {
    let limits = wire.limits.unwrap_or_default();
    let limits = DeadLetterLimits {
        max_messages: count(limits.max_messages),
        max_bytes: size(limits.max_bytes),
    };
    DeadLetter {
        drop: wire.drop.then_some(true),
        drop_if_missing: wire.drop_if_missing,
        queue_ref: (!wire.queue.is_empty()).then(|| QueueRef {
            name: name(&wire.queue),
        }),
        topic_ref: topic_ref(&wire.topic),
        by_subject: wire.by_subject.then_some(true),
        subject: wire.subject.clone(),
        limits: Some(limits).filter(|limits| *limits != DeadLetterLimits::default()),
    }
}

fn is_per_group(label: &v1::Label) -> bool {
    let mut fields = label.value.split(',');
    label.name == sns::ATTRIBUTES_LABEL && fields.any(|it| it == sns::QUEUE_BY_GROUP)
}

fn has_group_scope(exchange: &v1::Exchange) -> bool {
    let (name, value) = sns::TOPIC_BY_GROUP;
    let settings = serde_json::from_slice::<serde_json::Value>(&exchange.client_data);
    settings.is_ok_and(|it| it["attributes"][name] == value)
}

fn dedup(window: Option<prost_types::Duration>, is_per_group: bool) -> Dedup {
    let default = Dedup::default();
    Dedup {
        window: span(window).unwrap_or(default.window),
        per_message_group: is_per_group.then_some(true),
    }
}

fn durability(wire: v1::Durability) -> Durability {
    match wire {
        v1::Durability::Replicated => Durability::Replicated,
        _ => Durability::Synced,
    }
}

fn deletion_policy(wire: v1::DeletionPolicy) -> DeletionPolicy {
    match wire {
        v1::DeletionPolicy::Delete => DeletionPolicy::Delete,
        v1::DeletionPolicy::Orphan | v1::DeletionPolicy::Unspecified => DeletionPolicy::Orphan,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use millrace_proto::v1::topology_object::Spec;

    const YAML: &str = "\
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: q}
spec:
  bindings: [{topic: {name: t/1}, subject: a.#, headers: [{name: h, value: v}], match: Any}]
  delivery:
    ackDeadline: 90s
    maxInFlight: 5
    maxDeliveries: 6
    backoff: {initial: 1500ms, max: 12h, factorPercent: 150}
    delay: 10m
    singleConsumer: true
    oldestPercent: 10
    priorities: 31
  deadLetter: {limits: {maxMessages: 7, maxBytes: 1500Mi}}
  limits: {maxMessages: 8, maxBytes: 1000000000, maxMessageBytes: 100, overflow: DropOldest}
  expiry: {after: 24h, action: DeadLetter}
  paused: Delivery
  dedup: {window: 5m}
  replication: 3
  durability: Replicated
  orphanTTL: 48h
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: kept}
spec: {expiry: {after: 1h, prolong: true}}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: ordered}
spec: {ordering: Key, deadLetter: {drop: true}, dedup: {perMessageGroup: true}}
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: fifo}
spec: {storage: None, type: Fanout, dedup: {perMessageGroup: true}}
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: t}
spec: {partitions: 2, retention: {age: 1h30m, bytes: 3Gi, messages: 5}, deletionPolicy: Delete}
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: x}
spec: {storage: None, type: Direct, alternateRef: {name: t}, internal: true, delayed: true}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: routed}
spec:
  deadLetter: {topicRef: {name: x}, subject: again}
  bindings: [{topic: {name: t, namespace: b}}]
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: shared}
spec: {subscriberNamespaces: [b], bindings: [{topic: {name: x}, subject: a}]}
";

    #[test]
    fn a_spec_is_shown_as_it_can_be_declared() {
        let declared = crate::load(YAML).unwrap();
        let mut shown = Vec::new();
        for object in &declared {
            let (kind, spec) = match object.spec.as_ref().unwrap() {
                Spec::Queue(wire) => ("Queue", serde_json::json!(queue_at(&object.address, wire))),
                Spec::Topic(wire) => ("Topic", serde_json::to_value(topic(wire)).unwrap()),
            };
            let name = name(&object.address);
            let resource = serde_json::json!({
                "apiVersion": "millrace.dev/v1alpha1",
                "kind": kind,
                "metadata": {"name": name},
                "spec": spec,
            });
            shown.push(resource.to_string());
        }
        let again = crate::load(&shown.join("\n---\n")).unwrap();
        assert_eq!(again, declared, "{shown:#?}");
    }

    #[test]
    fn durations_are_exact_and_in_units_that_yaml_takes() {
        for (millis, text) in [
            (0, "0s"),
            (90_000, "1m30s"),
            (172_800_000, "48h"),
            (1_500, "1s500ms"),
        ] {
            assert_eq!(exact(Duration::from_millis(millis)), text);
            assert_eq!(
                Span::new(text).duration(),
                Ok(Duration::from_millis(millis))
            );
        }
    }
}
