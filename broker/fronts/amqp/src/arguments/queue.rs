//! Turns `queue.declare` into a declaration with RabbitMQ's defaults. The flags and arguments are
//! kept with the queue, because a later declaration has to repeat exactly these.

use std::time::Duration;

use bytes::BytesMut;
use millrace_cluster::QueueDeclaration;
use millrace_proto::DELIVERIES_UNLIMITED;
use millrace_proto::v1::queue_rules::Overflow;
use millrace_proto::v1::{self, AmqpType, queue_spec};
use millrace_types::rabbitmq::QUORUM_PRIORITY;
use millrace_types::{IN_FLIGHT_MAX, MESSAGE_BYTES_MAX};

use super::{ACK_TIMEOUT, Arguments, inequivalent, not_served, quoted};
use crate::fault::Fault;
use crate::message::{TTL_MS_MAX, duration};
use crate::names;
use crate::wire::{DeclareQueue, Fields, Table, Value};

pub(crate) const QUEUE_TYPE: &str = "x-queue-type";
const DEAD_EXCHANGE: &str = "x-dead-letter-exchange";
const DEAD_KEY: &str = "x-dead-letter-routing-key";
const FLAGS: [&str; 2] = ["durable", "auto_delete"];
/// The arguments that are kept and compared.
pub(super) const KEPT: [&str; 12] = [
    "x-expires",
    "x-message-ttl",
    DEAD_EXCHANGE,
    DEAD_KEY,
    "x-max-length",
    "x-max-length-bytes",
    "x-max-priority",
    "x-overflow",
    "x-single-active-consumer",
    "x-delivery-limit",
    ACK_TIMEOUT,
    QUEUE_TYPE,
];
const NOT_SERVED: [&str; 7] = [
    "x-max-age",
    "x-stream-max-segment-size-bytes",
    "x-stream-filter-size-bytes",
    "x-delayed-retry-type",
    "x-delayed-retry-min",
    "x-delayed-retry-max",
    "x-consumer-disconnected-timeout",
];
/// The highest priority that a queue can tell apart.
const PRIORITIES_MAX: u32 = 31;
/// The number of redeliveries in a quorum queue that sets no limit.
const QUORUM_DELIVERY_LIMIT: u32 = 20;

/// RabbitMQ's default for the time in which a consumer has to settle a message.
const CONSUMER_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// Upper bound of the encoded arguments of a queue.
const KEPT_BYTES_MAX: usize = 4096;

#[derive(Debug)]
pub(crate) struct QueueSettings {
    /// The fields that the client has named. A queue from YAML has to agree with these.
    pub(crate) asked: v1::QueueSpec,
    /// The declaration of a new queue.
    pub(crate) whole: v1::QueueSpec,
    kept: Table,
}

impl QueueSettings {
    /// `object` names the queue in errors.
    pub(crate) fn parse(
        declare: &DeclareQueue,
        namespace: &str,
        object: &str,
    ) -> Result<Self, Fault> {
        let table = &declare.arguments;
        let arguments = Arguments { table, object };
        arguments.refuse(&NOT_SERVED)?;
        arguments.count(ACK_TIMEOUT)?;
        let is_quorum = match arguments.text(QUEUE_TYPE)? {
            None | Some("classic") => false,
            Some("quorum") => true,
            Some("stream") => return Err(not_served("x-queue-type=stream", object)),
            Some(other) => {
                let why = format!("\"unsupported queue type '{other}'\"");
                return Err(arguments.invalid(QUEUE_TYPE, why));
            }
        };
        let asked = v1::QueueSpec {
            delivery: delivery(arguments)?,
            limits: limits(arguments)?,
            dead_letter: dead_letter(arguments, namespace)?,
            rules: Some(rules(arguments)?).filter(|it| *it != v1::QueueRules::default()),
            unused_ttl: unused_ttl(arguments)?,
            auto_delete: declare.auto_delete,
            ..v1::QueueSpec::default()
        };
        let mut kept = Table::from([
            (FLAGS[0], Value::Bool(declare.durable && !declare.exclusive)),
            (FLAGS[1], Value::Bool(declare.auto_delete)),
        ]);
        for name in KEPT {
            let value = table.get(name).filter(|_| is_quorum || name != QUEUE_TYPE);
            value.into_iter().for_each(|it| kept.set(name, it.clone()));
        }
        let mut whole = with_defaults(asked.clone(), arguments)?;
        let mut encoded = BytesMut::new();
        kept.encode(&mut encoded);
        whole.client_arguments = encoded.freeze();
        Ok(Self { asked, whole, kept })
    }

    /// Gives a new queue the habits of its type, which need feature level 6. It also keeps the
    /// arguments without an effect, because tools compare what they read with what they have sent.
    pub(crate) fn add_habits(&mut self, arguments: &Table) {
        let kind = self.whole.rabbitmq_type().unwrap_or_default();
        self.whole.set_amqp_type(kind);
        if kind == AmqpType::Quorum {
            let rules = self.whole.rules.get_or_insert_default();
            rules.default_priority = QUORUM_PRIORITY.min(rules.priorities.unwrap_or_default());
        }
        let mut all = self.kept.clone();
        for (name, value) in &arguments.0 {
            let is_plain = value.integer().is_some() || value.text().is_some();
            if std::str::from_utf8(name).is_ok_and(|it| self.kept.get(it).is_none())
                && (is_plain || matches!(value, Value::Bool(_)))
            {
                all.0.push((name.clone(), value.clone()));
            }
        }
        let mut encoded = BytesMut::new();
        all.encode(&mut encoded);
        if encoded.len() <= KEPT_BYTES_MAX {
            self.whole.client_arguments = encoded.freeze();
        }
    }

    /// Compares the flags and arguments with those of the client that has created a queue.
    pub(crate) fn compare(&self, existing: &QueueDeclaration, object: &str) -> Result<(), Fault> {
        let Some(mut current) = kept_arguments(existing) else {
            return Ok(());
        };
        if existing.spec.rabbitmq_type() == Some(AmqpType::Classic) {
            current.remove(QUEUE_TYPE);
        }
        for name in FLAGS.into_iter().chain(KEPT) {
            let [received, current] = match (self.kept.get(name), current.get(name)) {
                (Some(received), Some(current)) => [received, current].map(|it| quoted(plain(it))),
                (received, current) => [received, current].map(with_type),
            };
            if received != current {
                return Err(inequivalent(name, object, [&received, &current]));
            }
        }
        Ok(())
    }
}

/// The time in which consumers of a queue have to settle each message. `governed` is that
/// of its YAML and policies.
pub(crate) fn ack_timeout(
    queue: &QueueDeclaration,
    governed: Option<Duration>,
) -> Option<Duration> {
    let millis = kept_arguments(queue).and_then(|it| it.get(ACK_TIMEOUT)?.integer());
    let own = millis.and_then(|it| it.try_into().ok().map(Duration::from_millis));
    let named = own.into_iter().chain(governed).min();
    named.or((queue.spec.amqp_type() != AmqpType::Unspecified).then_some(CONSUMER_TIMEOUT))
}

/// The flags and arguments with which a client has declared the queue.
pub(crate) fn kept_arguments(queue: &QueueDeclaration) -> Option<Table> {
    let encoded = (queue.by_client).then(|| queue.spec.client_arguments.clone())?;
    Table::decode(&mut Fields(encoded)).ok()
}

/// A value of a checked argument as text, in which integers of all widths are equal.
fn plain(value: &Value) -> String {
    match (value, value.integer()) {
        (Value::Bool(truth), _) => truth.to_string(),
        (_, Some(number)) => number.to_string(),
        _ => value.text().unwrap_or_default().to_owned(),
    }
}

fn with_type(value: Option<&Value>) -> String {
    let text = |it: &Value| format!("the value '{}' of type '{}'", plain(it), it.type_name());
    value.map_or_else(|| "none".to_owned(), text)
}

fn with_defaults(
    mut spec: v1::QueueSpec,
    arguments: Arguments<'_>,
) -> Result<v1::QueueSpec, Fault> {
    let is_quorum = arguments.text(QUEUE_TYPE)? == Some("quorum");
    let delivery = spec.delivery.get_or_insert_default();
    if delivery.max_deliveries == 0 {
        delivery.max_deliveries = match is_quorum {
            true => QUORUM_DELIVERY_LIMIT + 1,
            false => DELIVERIES_UNLIMITED,
        };
    }
    delivery.max_in_flight = IN_FLIGHT_MAX;
    delivery.backoff = Some(queue_spec::Backoff {
        initial: Some(duration(0)),
        max: Some(duration(0)),
        ..queue_spec::Backoff::default()
    });
    spec.limits.get_or_insert_default().max_message_bytes = MESSAGE_BYTES_MAX.into();
    let has_target = spec.dead_letter.is_some();
    spec.dead_letter.get_or_insert_default().drop = !has_target;
    let has_limit = spec
        .limits
        .is_some_and(|it| it.max_messages > 0 || it.max_bytes > 0);
    let rules = spec.rules.get_or_insert_default();
    rules.exclude_in_flight = has_limit;
    rules.bury_expired = has_target;
    rules
        .priorities
        .get_or_insert(if is_quorum { PRIORITIES_MAX } else { 0 });
    rules.set_overflow(match arguments.text("x-overflow")? {
        None | Some("drop-head") if has_target => Overflow::DeadLetter,
        None | Some("drop-head") => Overflow::DropOldest,
        Some("reject-publish") => Overflow::Reject,
        Some("reject-publish-dlx") => Overflow::DeadLetterNewest,
        Some(_) => return Err(arguments.invalid("x-overflow", "invalid_overflow")),
    });
    let replicas = arguments.count("x-quorum-initial-group-size")?;
    spec.replication = replicas.map(|count| count.try_into().unwrap_or(u32::MAX));
    spec.set_deletion_policy(v1::DeletionPolicy::Delete);
    Ok(spec)
}

/// RabbitMQ limits the redeliveries, and a queue here all deliveries.
fn delivery(arguments: Arguments<'_>) -> Result<Option<queue_spec::Delivery>, Fault> {
    const LIMIT_MAX: u32 = 999;
    let max_deliveries = match arguments.integer("x-delivery-limit")? {
        None => return Ok(None),
        Some(limit) => match u32::try_from(limit) {
            Ok(limit @ ..=LIMIT_MAX) => limit + 1,
            // A lower limit would drop messages that RabbitMQ keeps.
            _ => DELIVERIES_UNLIMITED,
        },
    };
    Ok(Some(queue_spec::Delivery {
        max_deliveries,
        ..queue_spec::Delivery::default()
    }))
}

fn limits(arguments: Arguments<'_>) -> Result<Option<v1::QueueLimits>, Fault> {
    let limit = |name: &str| match arguments.count(name)? {
        Some(0) => Err(not_served(&format!("{name}=0"), arguments.object)),
        limit => Ok(limit.unwrap_or(0)),
    };
    let limits = v1::QueueLimits {
        max_messages: limit("x-max-length")?,
        max_bytes: limit("x-max-length-bytes")?,
        max_message_bytes: 0,
    };
    Ok(Some(limits).filter(|it| *it != v1::QueueLimits::default()))
}

fn dead_letter(
    arguments: Arguments<'_>,
    namespace: &str,
) -> Result<Option<queue_spec::DeadLetter>, Fault> {
    let subject = arguments.text(DEAD_KEY)?.map(str::to_owned);
    let Some(exchange) = arguments.text(DEAD_EXCHANGE)? else {
        return match subject {
            Some(_) => Err(arguments.invalid(DEAD_KEY, "routing_key_but_no_dlx_defined")),
            None => Ok(None),
        };
    };
    let topic = match names::exchange(namespace, exchange) {
        Some(address) => address.to_string(),
        None if exchange.is_empty() => String::new(),
        None => return Err(arguments.invalid(DEAD_EXCHANGE, "no exchange can have this name")),
    };
    Ok(Some(queue_spec::DeadLetter {
        by_subject: topic.is_empty(),
        topic,
        subject,
        ..queue_spec::DeadLetter::default()
    }))
}

fn rules(arguments: Arguments<'_>) -> Result<v1::QueueRules, Fault> {
    let priorities = arguments.count("x-max-priority")?.map(|highest| {
        let exceeded = format!("{{max_value_exceeded,{highest}}}");
        let highest =
            u8::try_from(highest).map_err(|_| arguments.invalid("x-max-priority", exceeded));
        highest.map(|highest| PRIORITIES_MAX.min(highest.into()))
    });
    let single = arguments.typed("x-single-active-consumer", |value| match value {
        Value::Bool(truth) => Some(*truth),
        _ => None,
    })?;
    Ok(v1::QueueRules {
        ttl: millis(arguments, "x-message-ttl")?.map(duration),
        priorities: priorities.transpose()?,
        single_consumer: single.unwrap_or(false),
        ..v1::QueueRules::default()
    })
}

fn unused_ttl(arguments: Arguments<'_>) -> Result<Option<prost_types::Duration>, Fault> {
    match millis(arguments, "x-expires")? {
        Some(0) => Err(arguments.invalid("x-expires", "{value_zero,0}")),
        millis => Ok(millis.map(duration)),
    }
}

fn millis(arguments: Arguments<'_>, name: &str) -> Result<Option<u64>, Fault> {
    match arguments.count(name)? {
        Some(millis) if millis > TTL_MS_MAX => {
            Err(arguments.invalid(name, format!("{{value_too_large,{millis}}}")))
        }
        millis => Ok(millis),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_queue_has_the_default_consumer_timeout() {
        let minutes = |own: Option<i64>, is_new: bool, governed: Option<u64>| {
            let mut arguments = Table::default();
            if let Some(minutes) = own {
                arguments.set(ACK_TIMEOUT, Value::I64(minutes * 60_000));
            }
            let declare = DeclareQueue {
                name: "q".to_owned(),
                passive: false,
                durable: true,
                exclusive: false,
                auto_delete: false,
                no_wait: false,
                arguments,
            };
            let mut settings = QueueSettings::parse(&declare, "shop", "q").unwrap();
            if is_new {
                settings.add_habits(&declare.arguments);
            }
            let queue = QueueDeclaration {
                address: names::queue("shop", "q").unwrap(),
                by_client: true,
                spec: settings.whole,
            };
            let governed = governed.map(|it| Duration::from_secs(it * 60));
            ack_timeout(&queue, governed).map(|it| it.as_secs() / 60)
        };
        assert_eq!(minutes(None, false, None), None);
        assert_eq!(minutes(None, true, None), Some(30));
        assert_eq!(minutes(None, true, Some(120)), Some(120));
        assert_eq!(minutes(Some(60), true, Some(120)), Some(60));
    }
}
