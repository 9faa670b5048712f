//! Queues that clients create, change and delete, where the cluster allows it.

use std::collections::BTreeMap;

use millrace_cluster::{Deletion, QueueDeclaration};
use millrace_proto::v1;
use millrace_proto::v1::queue_spec;
use millrace_types::{Address, JMS_LEVEL};
use serde_json::Value;

use super::attributes::{MESSAGE_BYTES_MAX, changes, no_limit, seconds};
use super::properties::{self, EXTRA_BYTES};
use super::queues::{Create, Named, SetAttributes};
use super::tags;
use super::{allow_policy, extras};
use crate::call::Call;
use crate::fault::{Fault, Shape};
use crate::names::{FIFO, QueueName, is_fifo, name_of};

/// Longest name of a queue.
const NAME_CHARS_MAX: usize = 80;
/// Upper bound of messages in flight; Amazon SQS has a similar one.
const IN_FLIGHT_MAX: u32 = 100_000;
/// How long deduplication ids are remembered, in seconds.
const DEDUP_SECONDS: u32 = 300;

/// Creates a queue, and returns its declaration.
pub(super) async fn create(
    call: &Call,
    name: &str,
    request: &Create,
) -> Result<QueueDeclaration, Fault> {
    check_name(name)?;
    let attributes = request.attributes.clone().unwrap_or_default();
    let is_fifo = name.ends_with(FIFO);
    if is_fifo != attributes.get("FifoQueue").is_some_and(|it| it == "true") {
        return Err(no_fifo_name());
    }
    let mut spec = spec(is_fifo, no_limit(call).await);
    if is_fifo {
        extras::set(&mut spec, extras::BY_CONTENT, "false");
    }
    let now = extras::now();
    for name in [extras::CREATED, extras::MODIFIED] {
        extras::set(&mut spec, name, &now);
    }
    let own_name = QueueName::new("", name, &call.namespace);
    for change in changes(call, &own_name, &attributes, is_fifo).await? {
        change.apply(&mut spec);
    }
    spec.rules.get_or_insert_default().prolongs = prolongs(call, &attributes).await;
    if let Some(tags) = &request.tags {
        tags::check(tags)?;
        tags::add(&mut spec, tags.iter());
    }
    let address = Address::Queue {
        namespace: call.namespace.clone(),
        name: name.to_owned(),
    };
    let object = v1::TopologyObject {
        address: address.to_string(),
        spec: Some(v1::topology_object::Spec::Queue(spec)),
        ..v1::TopologyObject::default()
    };
    call.front
        .cluster
        .declare(&call.caller, vec![object])
        .await?;
    let created = call.find(&own_name).await;
    created.map_err(|_| Fault::new(Shape::ServiceUnavailable, "The queue is not known yet."))
}

/// Whether a longer retention period is to hold for the messages in the queue, also in its export.
async fn prolongs(call: &Call, attributes: &BTreeMap<String, String>) -> bool {
    attributes.contains_key("MessageRetentionPeriod")
        && call.front.cluster.has_level(JMS_LEVEL).await
}

fn check_name(name: &str) -> Result<(), Fault> {
    let stem = name.strip_suffix(FIFO).unwrap_or(name);
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b == b'-' || b == b'_';
    if !stem.is_empty() && name.len() <= NAME_CHARS_MAX && stem.bytes().all(is_allowed) {
        return Ok(());
    }
    let text =
        "Can only include alphanumeric characters, hyphens, or underscores. 1 to 80 in length";
    Err(Fault::new(Shape::InvalidParameterValue, text))
}

fn no_fifo_name() -> Fault {
    let text = "The name of a FIFO queue can only include alphanumeric characters, hyphens, or \
                underscores, must end with .fifo suffix and be 1 to 80 in length";
    Fault::new(Shape::InvalidParameterValue, text)
}

/// A queue as Amazon SQS makes it without attributes, except that it keeps its messages.
fn spec(is_fifo: bool, max_deliveries: u32) -> v1::QueueSpec {
    let ordering = match is_fifo {
        true => v1::queue_rules::Ordering::Key,
        false => v1::queue_rules::Ordering::None,
    };
    v1::QueueSpec {
        delivery: Some(queue_spec::Delivery {
            ack_deadline: seconds(30),
            max_in_flight: IN_FLIGHT_MAX,
            max_deliveries,
            backoff: Some(queue_spec::Backoff {
                initial: seconds(0),
                max: seconds(0),
                factor_milli: 1000,
            }),
        }),
        limits: Some(v1::QueueLimits {
            max_message_bytes: u64::from(MESSAGE_BYTES_MAX) + EXTRA_BYTES,
            ..v1::QueueLimits::default()
        }),
        dedup_window: seconds(DEDUP_SECONDS),
        rules: Some(v1::QueueRules {
            ordering: ordering.into(),
            ..v1::QueueRules::default()
        }),
        ..v1::QueueSpec::default()
    }
}

/// Changes the attributes of a queue that a client has created. For others, it accepts those that
/// the queue has already.
pub(super) async fn set(call: &Call, request: SetAttributes) -> Result<Value, Fault> {
    let queue = call.queue(request.queue_url.as_deref()).await?;
    let wanted = request
        .attributes
        .ok_or_else(|| Fault::missing("Attributes"))?;
    if !queue.by_client {
        return match properties::difference(call, &queue, &wanted)? {
            None => Ok(Value::Null),
            Some(name @ allow_policy::NAME) => Err(Fault::unsupported(format!(
                "{} is declared in YAML, where permissions take the place of a {name}",
                queue.address
            ))),
            Some(name) => Err(of_yaml(&queue, &format!("set {}", properties::field(name)))),
        };
    }
    let own_name = QueueName {
        namespace: queue.address.namespace().to_owned(),
        name: name_of(&queue),
    };
    let changes = changes(call, &own_name, &wanted, is_fifo(&queue)).await?;
    let prolongs = prolongs(call, &wanted).await;
    let now = extras::now();
    change(call, &queue, |spec| {
        if prolongs {
            spec.rules.get_or_insert_default().prolongs = true;
        }
        changes.iter().for_each(|change| change.apply(spec));
        extras::set(spec, extras::MODIFIED, &now);
    })
    .await
}

/// Changes the declaration of a queue that a client has created.
pub(super) async fn change(
    call: &Call,
    queue: &QueueDeclaration,
    change: impl Fn(&mut v1::QueueSpec) + Send + Sync,
) -> Result<Value, Fault> {
    let cluster = &call.front.cluster;
    cluster
        .redeclare(&call.caller, &queue.address, &change)
        .await?;
    Ok(Value::Null)
}

/// The refusal of a change to a queue that YAML declares. `instead` says what to do there.
pub(super) fn of_yaml(queue: &QueueDeclaration, instead: &str) -> Fault {
    let address = &queue.address;
    Fault::unsupported(format!(
        "{address} is declared in YAML: {instead} of its Queue"
    ))
}

/// Deletes a queue with its messages.
pub(super) async fn delete(call: &Call, request: Named) -> Result<Value, Fault> {
    let address = call.queue(request.queue_url.as_deref()).await?.address;
    let (cluster, addresses) = (&call.front.cluster, [address.to_string()]);
    let deletion = Deletion::WithMessages;
    cluster.delete(&call.caller, &addresses, deletion).await?;
    Ok(Value::Null)
}
