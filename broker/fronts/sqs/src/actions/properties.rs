//! Computes the attributes of a queue from its declaration and its figures.

use std::collections::BTreeMap;

use millrace_cluster::{QueueDeclaration, QueueFacts};
use millrace_types::Address;
use serde_json::json;

use super::allow_policy::{self, AllowPolicy};
use super::{extras, queue_policy};
use crate::call::Call;
use crate::fault::{Fault, Shape};
use crate::names::{QueueName, is_fifo};

/// Upper bound of a message in SQS.
const MESSAGE_BYTES_MAX: u64 = 1 << 20;
/// Additional bytes in the limit of queues that SQS clients create: the broker also counts a
/// message's id and the copies of some attributes, which SQS does not.
pub(super) const EXTRA_BYTES: u64 = 64 << 10;

/// `MessageRetentionPeriod` in Amazon SQS, unless it is set.
const RETENTION_DEFAULT: &str = "345600";
/// `maxReceiveCount` of a redrive policy that names none.
const RECEIVES_DEFAULT: u64 = 10;

/// Attributes that not all queues have, or none.
const OPTIONAL: [&str; 8] = [
    "Policy",
    "KmsMasterKeyId",
    "KmsDataKeyReusePeriodSeconds",
    "SqsManagedSseEnabled",
    "RedriveAllowPolicy",
    "CreatedTimestamp",
    "LastModifiedTimestamp",
    "MessageRetentionPeriod",
];
/// Attributes of FIFO queues only.
pub(super) const OF_FIFO: [&str; 4] = [
    "FifoQueue",
    "ContentBasedDeduplication",
    "DeduplicationScope",
    "FifoThroughputLimit",
];

/// Attributes by name.
pub(super) type Properties = BTreeMap<&'static str, String>;

/// The attributes that follow from the declaration.
pub(super) fn declared(call: &Call, queue: &QueueDeclaration) -> Properties {
    let spec = &queue.spec;
    let (delivery, rules) = (
        spec.delivery.unwrap_or_default(),
        spec.rules.unwrap_or_default(),
    );
    let seconds = |time: Option<prost_types::Duration>| time.map_or(0, |time| time.seconds);
    let mut known = Properties::from([
        ("QueueArn", call.arn(queue)),
        (
            "VisibilityTimeout",
            seconds(delivery.ack_deadline).to_string(),
        ),
        ("DelaySeconds", seconds(rules.delay).to_string()),
        (
            "ReceiveMessageWaitTimeSeconds",
            seconds(spec.receive_wait).to_string(),
        ),
        (
            "MaximumMessageSize",
            message_bytes_max(queue).min(MESSAGE_BYTES_MAX).to_string(),
        ),
    ]);
    if let Some(ttl) = rules.ttl {
        known.insert("MessageRetentionPeriod", ttl.seconds.to_string());
    }
    if is_fifo(queue) {
        for (name, value) in [
            ("FifoQueue", "true"),
            // If it were true, Spring would send no ids, and equal bodies would be dropped.
            (extras::BY_CONTENT, "false"),
            ("DeduplicationScope", "queue"),
            ("FifoThroughputLimit", "perQueue"),
        ] {
            known.insert(name, value.to_owned());
        }
    }
    let is_its_own = |name: &str| is_fifo(queue) || !OF_FIFO.contains(&name);
    known.extend(extras::all(spec).filter(|(name, _)| is_its_own(name)));
    known.extend(AllowPolicy::of(spec).map(|policy| (allow_policy::NAME, policy.text())));
    known.extend(Some((queue_policy::NAME, queue_policy::of(spec))).filter(|it| !it.1.is_empty()));
    // A client that created a queue without the attribute does not expect it.
    let has_limit = delivery.max_deliveries != millrace_proto::DELIVERIES_UNLIMITED;
    let has_policy = has_limit && (!queue.by_client || has_target(queue));
    if let Some(target) = dead_letters(queue).filter(|_| has_policy) {
        let policy = json!({
            "deadLetterTargetArn": call.arn_of(&target),
            "maxReceiveCount": delivery.max_deliveries,
        });
        known.insert("RedrivePolicy", policy.to_string());
    }
    known
}

/// Upper bound of a message in a queue, as SQS counts its size.
pub(super) fn message_bytes_max(queue: &QueueDeclaration) -> u64 {
    let declared = queue.spec.limits.unwrap_or_default().max_message_bytes;
    match queue.by_client {
        true => declared.saturating_sub(EXTRA_BYTES),
        false => declared,
    }
}

/// The YAML of `millrace export` has the limit of the client's queue, which is above its size.
fn is_exported_size(queue: &QueueDeclaration, size: &str) -> bool {
    let limit = message_bytes_max(queue).checked_sub(EXTRA_BYTES);
    !queue.by_client && limit.is_some_and(|it| size.parse() == Ok(it))
}

/// Whether the declaration names a queue for dead letters.
fn has_target(queue: &QueueDeclaration) -> bool {
    let declared = queue.spec.dead_letter.as_ref();
    declared.is_some_and(|declared| !declared.queue.is_empty())
}

/// The queue that gets the dead letters of a queue.
fn dead_letters(queue: &QueueDeclaration) -> Option<Address> {
    let own = queue.address.dead_letter()?;
    let declared = queue.spec.dead_letter.as_ref().map(|it| &it.queue);
    let declared = declared.and_then(|address| address.parse::<Address>().ok());
    Some(declared.unwrap_or(own))
}

/// The attributes that change with every message. `blocked` messages wait for an earlier one of
/// their group. They count as visible, because autoscalers take that number for the backlog.
pub(super) fn counted(facts: &QueueFacts, blocked: u64) -> Properties {
    let stats = facts.stats;
    let visible = stats.ready + blocked;
    Properties::from([
        ("ApproximateNumberOfMessages", visible.to_string()),
        (
            "ApproximateNumberOfMessagesNotVisible",
            stats.in_flight.to_string(),
        ),
        (
            "ApproximateNumberOfMessagesDelayed",
            stats.delayed.to_string(),
        ),
    ])
}

/// Checks the names in a request for attributes.
pub(super) fn check_names(queue: &QueueDeclaration, names: &[String]) -> Result<(), Fault> {
    for name in names {
        let is_of_fifo = OF_FIFO.contains(&name.as_str());
        if (is_of_fifo && !is_fifo(queue)) || !(is_of_fifo || is_known(name)) {
            return Err(unknown(name));
        }
    }
    Ok(())
}

fn is_known(name: &str) -> bool {
    let always = [
        "All",
        "QueueArn",
        "VisibilityTimeout",
        "DelaySeconds",
        "ReceiveMessageWaitTimeSeconds",
        "MaximumMessageSize",
        "RedrivePolicy",
        "ApproximateNumberOfMessages",
        "ApproximateNumberOfMessagesNotVisible",
        "ApproximateNumberOfMessagesDelayed",
    ];
    always.contains(&name) || OPTIONAL.contains(&name)
}

/// The error for an attribute that a queue cannot have with this value.
pub(super) fn refused(name: &str, value: &str) -> Fault {
    if OF_FIFO.contains(&name) || is_known(name) {
        return Fault::unsupported(format!("The attribute {name} is not supported as {value}."));
    }
    unknown(name)
}

pub(super) fn unknown(name: &str) -> Fault {
    Fault::new(
        Shape::InvalidAttributeName,
        format!("Unknown Attribute {name}."),
    )
}

/// The field of a Queue in YAML that has the value of an attribute.
pub(super) fn field(name: &str) -> &'static str {
    match name {
        "VisibilityTimeout" => "spec.delivery.ackDeadline",
        "DelaySeconds" => "spec.delivery.delay",
        "ReceiveMessageWaitTimeSeconds" => "spec.delivery.receiveWait",
        "MaximumMessageSize" => "spec.limits.maxMessageBytes",
        "MessageRetentionPeriod" => "spec.expiry.after and spec.expiry.prolong",
        "RedrivePolicy" => "spec.deadLetter.queueRef and spec.delivery.maxDeliveries",
        _ => "spec.ordering",
    }
}

/// The first of the wanted attributes that a queue has with another value.
///
/// # Errors
/// If no queue can have one of them.
pub(super) fn difference<'a>(
    call: &Call,
    queue: &QueueDeclaration,
    wanted: &'a BTreeMap<String, String>,
) -> Result<Option<&'a str>, Fault> {
    let known = declared(call, queue);
    for (name, value) in wanted {
        let is_same = match (name.as_str(), known.get(name.as_str())) {
            // A queue of other origin takes messages with and without a deduplication id.
            (extras::BY_CONTENT, Some(_)) if extras::value(&queue.spec, name).is_none() => true,
            // It has no effect, so YAML need not have it.
            (extras::THROUGHPUT, Some(_)) if !queue.by_client => true,
            // Neither value changes how a broker stores messages.
            (extras::ENCRYPTED, None) if matches!(value.as_str(), "true" | "false") => true,
            ("FifoQueue" | extras::BY_CONTENT, None) => value == "false",
            (allow_policy::NAME, _) => {
                let wanted = AllowPolicy::read(value)?;
                let wanted = wanted.filter(|it| queue.by_client || !it.allows_all());
                wanted == AllowPolicy::of(&queue.spec)
            }
            ("MaximumMessageSize", Some(known)) if known != value => is_exported_size(queue, value),
            // Frameworks set it with each subscription. It has no effect, so YAML need not have it.
            (queue_policy::NAME, _) => {
                queue_policy::read(value)? == queue_policy::of(&queue.spec) || !queue.by_client
            }
            ("KmsMasterKeyId", None) if value.is_empty() => true,
            ("RedrivePolicy", _) if value.is_empty() => !has_target(queue),
            ("RedrivePolicy", _) => has_policy(call, queue, value)?,
            (_, Some(known)) => known == value,
            // Amazon SQS has given the queue this value if its creator named none.
            ("MessageRetentionPeriod", None) => queue.by_client && value == RETENTION_DEFAULT,
            (name, None) => return Err(refused(name, value)),
        };
        if !is_same {
            return Ok(Some(name.as_str()));
        }
    }
    Ok(None)
}

fn has_policy(call: &Call, queue: &QueueDeclaration, text: &str) -> Result<bool, Fault> {
    let policy = RedrivePolicy::read(text)?;
    let named = |arn: &str| QueueName::of_arn("deadLetterTargetArn", arn, &call.namespace);
    let name = named(&policy.target)?;
    let delivery = queue.spec.delivery.unwrap_or_default();
    let target = dead_letters(queue).and_then(|target| named(&call.arn_of(&target)).ok());
    Ok(target == Some(name) && delivery.max_deliveries == policy.count)
}

/// The attribute `RedrivePolicy`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RedrivePolicy {
    /// ARN of the dead-letter queue.
    pub(super) target: String,
    /// Deliveries after which a message is a dead letter.
    pub(super) count: u32,
}

impl RedrivePolicy {
    /// Parses the JSON text of the attribute.
    pub(super) fn read(text: &str) -> Result<Self, Fault> {
        let wrong = |reason: &str| Fault::value("RedrivePolicy", text, reason);
        let json: serde_json::Value =
            serde_json::from_str(text).map_err(|_| wrong("It is no JSON."))?;
        let target = json["deadLetterTargetArn"].as_str();
        let count = &json["maxReceiveCount"];
        let count = match count.is_null() {
            true => Some(RECEIVES_DEFAULT),
            false => count.as_u64().or_else(|| count.as_str()?.parse().ok()),
        };
        let count = count.and_then(|count| u32::try_from(count).ok());
        let count = count.filter(|count| (1..=1000).contains(count));
        Ok(Self {
            target: target
                .ok_or_else(|| wrong("It has no deadLetterTargetArn."))?
                .to_owned(),
            count: count.ok_or_else(|| wrong("maxReceiveCount must be 1 to 1000."))?,
        })
    }
}
