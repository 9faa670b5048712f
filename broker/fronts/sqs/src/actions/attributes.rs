//! Attributes that clients give to queues, translated to the fields of a declaration.

use std::collections::BTreeMap;

use millrace_proto::v1;
use millrace_proto::v1::queue_spec;
use millrace_types::RULES_LEVEL;
use serde::{Deserialize as _, Deserializer};

use super::allow_policy::{self, AllowPolicy};
use super::properties::{self, EXTRA_BYTES, RedrivePolicy};
use super::{extras, queue_policy, tags};
use crate::call::Call;
use crate::fault::{Fault, Shape};
use crate::names::QueueName;
use crate::number::{Number, within};

/// The highest limit of deliveries that brokers below feature level 4 accept.
const DELIVERIES_MAX: u32 = 1000;
/// Largest message of SQS.
pub(super) const MESSAGE_BYTES_MAX: u32 = 1 << 20;

/// A change of a declaration. Numbers are seconds unless they say otherwise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Setting {
    AckDeadline(u32),
    AllowPolicy(Option<AllowPolicy>),
    Delay(u32),
    Expiry(u32),
    /// An attribute that only SQS knows.
    Extra(String, String),
    MessageBytes(u32),
    Policy(String),
    ReceiveWait(u32),
    /// Failed deliveries, and the address of the queue that gets the dead letters. Empty for the
    /// queue's own one.
    Redrive(u32, String),
}

impl Setting {
    pub(super) fn apply(&self, spec: &mut v1::QueueSpec) {
        match self {
            Self::AckDeadline(time) => {
                delivery(spec).ack_deadline = seconds((*time).max(1));
                extras::replace(spec, extras::VISIBILITY, (*time == 0).then_some("0"));
            }
            Self::AllowPolicy(policy) => AllowPolicy::keep(policy.as_ref(), spec),
            Self::Delay(time) => {
                let delay = seconds(*time).filter(|_| *time > 0);
                spec.rules.get_or_insert_default().delay = delay;
            }
            Self::Extra(name, value) => extras::set(spec, name, value),
            Self::Expiry(time) => spec.rules.get_or_insert_default().ttl = seconds(*time),
            Self::MessageBytes(bytes) => {
                let limits = spec.limits.get_or_insert_default();
                limits.max_message_bytes = u64::from(*bytes) + EXTRA_BYTES;
            }
            Self::Policy(text) => tags::split(spec, queue_policy::LABEL, text),
            Self::ReceiveWait(time) => spec.receive_wait = seconds(*time).filter(|_| *time > 0),
            Self::Redrive(deliveries, queue) => {
                delivery(spec).max_deliveries = *deliveries;
                spec.dead_letter
                    .get_or_insert_default()
                    .queue
                    .clone_from(queue);
            }
        }
    }
}

fn delivery(spec: &mut v1::QueueSpec) -> &mut queue_spec::Delivery {
    spec.delivery.get_or_insert_default()
}

pub(super) fn seconds(seconds: u32) -> Option<prost_types::Duration> {
    Some(prost_types::Duration {
        seconds: seconds.into(),
        nanos: 0,
    })
}

/// Decodes the attributes in a request, with truth values in lower case. Python programs send
/// `True`, and Amazon SQS accepts it.
pub(super) fn read<'de, D: Deserializer<'de>>(
    input: D,
) -> Result<Option<BTreeMap<String, String>>, D::Error> {
    let mut attributes = Option::<BTreeMap<String, String>>::deserialize(input)?;
    for value in attributes.iter_mut().flat_map(BTreeMap::values_mut) {
        if value.eq_ignore_ascii_case("true") || value.eq_ignore_ascii_case("false") {
            value.make_ascii_lowercase();
        }
    }
    Ok(attributes)
}

/// Checks and translates the attributes of a queue. Those that only confirm what all queues of this
/// kind are like change nothing.
///
/// # Errors
/// `InvalidAttributeName`, `InvalidAttributeValue`, `UnsupportedOperation`;
/// `InvalidParameterValue` if the dead-letter queue is missing or does not allow this queue.
pub(super) async fn changes(
    call: &Call,
    queue: &QueueName,
    attributes: &BTreeMap<String, String>,
    is_fifo: bool,
) -> Result<Vec<Setting>, Fault> {
    let mut changes = Vec::new();
    for (name, value) in attributes {
        let number = |range| number(name, value, range);
        let change = match (name.as_str(), value.as_str()) {
            ("VisibilityTimeout", _) => Setting::AckDeadline(number((0, 43_200))?),
            ("DelaySeconds", _) => Setting::Delay(number((0, 900))?),
            ("MessageRetentionPeriod", _) => Setting::Expiry(number((60, 1_209_600))?),
            ("MaximumMessageSize", _) => Setting::MessageBytes(number((1024, MESSAGE_BYTES_MAX))?),
            ("ReceiveMessageWaitTimeSeconds", _) => Setting::ReceiveWait(number((0, 20))?),
            ("RedrivePolicy", "") => Setting::Redrive(no_limit(call).await, String::new()),
            ("RedrivePolicy", text) => redrive(call, queue, text).await?,
            (allow_policy::NAME, text) => Setting::AllowPolicy(AllowPolicy::read(text)?),
            (extras::ENCRYPTED, "true" | "false") => Setting::Extra(name.clone(), value.clone()),
            (queue_policy::NAME, text) => Setting::Policy(queue_policy::read(text)?),
            ("KmsMasterKeyId", "") => continue,
            ("FifoQueue", "true") if is_fifo => continue,
            ("FifoQueue" | extras::BY_CONTENT, "false") if !is_fifo => continue,
            ("FifoQueue", _) if is_fifo => {
                let text = "Invalid value for the parameter FifoQueue. Reason: Modifying queue \
                            type is not supported.";
                return Err(Fault::new(Shape::InvalidAttributeValue, text));
            }
            _ if !is_fifo && properties::OF_FIFO.contains(&name.as_str()) => {
                return Err(properties::unknown(name));
            }
            (extras::BY_CONTENT, "true" | "false")
            | (extras::SCOPE, "queue" | extras::BY_GROUP)
            | (extras::THROUGHPUT, "perQueue" | "perMessageGroupId")
                if is_fifo =>
            {
                Setting::Extra(name.clone(), value.clone())
            }
            _ => return Err(properties::refused(name, value)),
        };
        changes.push(change);
    }
    Ok(changes)
}

/// The limit of deliveries for a queue without a redrive policy.
pub(super) async fn no_limit(call: &Call) -> u32 {
    match call.front.cluster.has_level(RULES_LEVEL).await {
        true => millrace_proto::DELIVERIES_UNLIMITED,
        false => DELIVERIES_MAX,
    }
}

/// Checks the redrive policy of the queue `source`.
async fn redrive(call: &Call, source: &QueueName, text: &str) -> Result<Setting, Fault> {
    let wrong = |reason| Fault::value("RedrivePolicy", text, reason);
    let policy = RedrivePolicy::read(text)?;
    let name = QueueName::of_arn("deadLetterTargetArn", &policy.target, &call.namespace)?;
    let target = call.find(&name).await.map_err(|fault| match fault.shape {
        Shape::QueueDoesNotExist => wrong("Dead letter target does not exist."),
        _ => fault,
    })?;
    if AllowPolicy::of(&target.spec).is_some_and(|it| !it.allows(source, &name.namespace)) {
        return Err(wrong(
            "The RedriveAllowPolicy of the target does not allow this queue.",
        ));
    }
    Ok(Setting::Redrive(policy.count, target.address.to_string()))
}

fn number(name: &str, value: &str, range: (u32, u32)) -> Result<u32, Fault> {
    let number = value.parse().ok().map(Number);
    let checked = within(name, number, range).ok().flatten();
    checked.ok_or_else(|| {
        let text = format!("Invalid value for the parameter {name}: {value}");
        Fault::new(Shape::InvalidAttributeValue, text)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_leaves_everything_else_as_it_is() {
        let mut spec = v1::QueueSpec::default();
        let changes = [
            Setting::AckDeadline(7),
            Setting::Delay(5),
            Setting::ReceiveWait(20),
            Setting::Redrive(3, "queue/a/dead".into()),
            Setting::MessageBytes(1024),
            Setting::Expiry(60),
        ];
        changes.iter().for_each(|change| change.apply(&mut spec));
        let before = spec.clone();
        Setting::AckDeadline(8).apply(&mut spec);
        let (old, new) = (before.delivery.unwrap(), spec.delivery.unwrap());
        assert_eq!(
            (old.ack_deadline, new.ack_deadline),
            (seconds(7), seconds(8))
        );
        assert_eq!(new.max_deliveries, 3);
        Setting::AckDeadline(7).apply(&mut spec);
        assert_eq!(spec, before);

        Setting::Delay(0).apply(&mut spec);
        Setting::ReceiveWait(0).apply(&mut spec);
        assert_eq!((spec.rules.unwrap().delay, spec.receive_wait), (None, None));
    }
}
