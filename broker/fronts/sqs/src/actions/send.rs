//! `SendMessage` and `SendMessageBatch`.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use millrace_cluster::{
    Acknowledge, Acknowledged, Entries, Partitioning, Publish, Published, QueueDeclaration, Taken,
};
use millrace_proto::v1;
use millrace_types::{MESSAGE_LEVEL, Offset};
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

use super::properties::message_bytes_max;
use super::{batch, extras};
use crate::attribute::{self, Attributes, Content, WireAttribute};
use crate::call::{Call, random_id};
use crate::digest;
use crate::fault::{Fault, Shape};
use crate::message::{Letter, add_origin};
use crate::names::is_fifo;
use crate::number::{Number, within};

/// Longest delay of a message in seconds.
const DELAY_SECONDS_MAX: u32 = 900;
/// Longest id of a group, and longest deduplication id.
const ID_CHARS_MAX: usize = 128;
/// The only system attribute that clients send.
const TRACE: &str = "AWSTraceHeader";
/// Longest header `X-Amzn-Trace-Id` that a message keeps.
const TRACE_BYTES_MAX: usize = 256;

/// One message in a request.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(super) struct Entry {
    /// Id of the entry; only in a batch.
    id: Option<String>,
    /// URL of the queue; only in a request with a single message.
    queue_url: Option<String>,
    message_body: Option<String>,
    delay_seconds: Option<Number>,
    message_attributes: Option<BTreeMap<String, WireAttribute>>,
    message_system_attributes: Option<BTreeMap<String, WireAttribute>>,
    message_deduplication_id: Option<String>,
    message_group_id: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(super) struct SendBatch {
    queue_url: Option<String>,
    #[serde(default)]
    entries: Vec<Entry>,
}

pub(super) async fn one(call: &Call, entry: Entry) -> Result<Value, Fault> {
    let queue = call.queue(entry.queue_url.as_deref()).await?;
    let prepared = prepare(&queue, entry, trace(call).await);
    let sent = send(call, &queue, vec![prepared]).await;
    let missing = || {
        Err(Fault::new(
            Shape::InternalFailure,
            "The message has no result.",
        ))
    };
    sent.into_iter().next().unwrap_or_else(missing)
}

pub(super) async fn batch(call: &Call, batch: SendBatch) -> Result<Value, Fault> {
    let queue = call.queue(batch.queue_url.as_deref()).await?;
    let ids = batch.entries.iter().map(|entry| entry.id.clone());
    let ids: Vec<String> = ids.map(Option::unwrap_or_default).collect();
    batch::check(
        "SendMessageBatchRequestEntry",
        ids.iter().map(String::as_str),
    )?;
    let mut dedup_ids = batch.entries.iter().map(|it| &it.message_deduplication_id);
    if needs_id(&queue) && dedup_ids.any(Option::is_none) {
        return Err(no_id());
    }
    let (entries, trace) = (batch.entries.into_iter(), trace(call).await);
    let prepared: Vec<_> = entries.map(|entry| prepare(&queue, entry, trace)).collect();
    // As in SQS, a missing parameter is an error of the whole request.
    for fault in prepared.iter().filter_map(|it| it.as_ref().err()) {
        if fault.shape == Shape::MissingParameter {
            let shape = match fault.message.contains("MessageGroupId") {
                true => Shape::InvalidParameterValue,
                false => fault.shape,
            };
            return Err(Fault::new(shape, &fault.message));
        }
    }
    let sent = send(call, &queue, prepared).await;
    batch::answer(call, ids.into_iter().zip(sent).collect())
}

/// The trace header of the request, for messages that have none of their own. One that cannot be
/// stored is left out, because proxies add it without the sender's knowledge.
pub(crate) async fn trace(call: &Call) -> Option<&str> {
    let trace = call.trace.as_deref();
    let trace = trace.filter(|trace| (1..=TRACE_BYTES_MAX).contains(&trace.len()))?;
    call.front
        .cluster
        .has_level(MESSAGE_LEVEL)
        .await
        .then_some(trace)
}

/// A checked message, and the fields of its answer that are known before it is published.
struct Prepared {
    message: v1::Message,
    answer: Value,
}

/// Publishes all valid messages, and returns one result for each entry.
async fn send(
    call: &Call,
    queue: &QueueDeclaration,
    prepared: Vec<Result<Prepared, Fault>>,
) -> Vec<Result<Value, Fault>> {
    let messages = prepared.iter().flatten().map(|it| it.message.clone());
    let messages: Vec<v1::Message> = messages.collect();
    let (count, since) = (messages.len(), Instant::now());
    let published = match Entries::new(messages, Vec::new()) {
        _ if count == 0 => Vec::new(),
        Ok(entries) => {
            let publish = Publish {
                address: queue.address.clone(),
                entries,
                partitioning: Partitioning::ByKey,
                acknowledge: Acknowledge::AsDeclared,
            };
            call.front.cluster.publish(&call.caller, publish).await
        }
        Err(refusal) => vec![Err(refusal); count],
    };
    let acknowledged = published.iter().flatten().count();
    call.link.count_published(acknowledged as u64, since);
    let mut published = published.into_iter();
    let mut results = Vec::with_capacity(prepared.len());
    for entry in prepared {
        results.push(match entry {
            Err(fault) => Err(fault),
            Ok(prepared) => match published.next() {
                Some(published) => answer(call, queue, prepared.answer, published).await,
                None => Err(Fault::new(
                    Shape::InternalFailure,
                    "The message has no result.",
                )),
            },
        });
    }
    results
}

/// Completes the answer for a message that was published.
async fn answer(
    call: &Call,
    queue: &QueueDeclaration,
    mut answer: Value,
    published: Published,
) -> Result<Value, Fault> {
    // A message that a lost leader may have stored is sent again, also to a standard queue. An SDK
    // would do the same, but can use up its attempts before the election.
    let Acknowledged { taken, .. } = published?;
    if let Taken::Repeated(offsets) = &taken
        && let Ok(Some(first)) = call.message_at(&queue.address, offsets.start).await
        && !first.id.is_empty()
    {
        answer["MessageId"] = first.id.into();
    }
    if let Taken::Stored(offsets) | Taken::Repeated(offsets) = taken
        && is_fifo(queue)
    {
        answer["SequenceNumber"] = sequence_number(offsets.start).into();
    }
    Ok(answer)
}

/// The offset as text, with as many digits as the sequence numbers of SQS, so that the texts sort
/// like numbers.
pub(super) fn sequence_number(offset: Offset) -> String {
    format!("{:020}", offset.get())
}

fn prepare(queue: &QueueDeclaration, entry: Entry, trace: Option<&str>) -> Result<Prepared, Fault> {
    let body = entry.message_body.filter(|body| !body.is_empty());
    let body = body.ok_or_else(|| Fault::missing("MessageBody"))?;
    let attributes = attribute::read_all(entry.message_attributes)?;
    let system = attribute::read_all(entry.message_system_attributes)?;
    if let Some(name) = system.keys().find(|name| *name != TRACE) {
        let reason = "Only AWSTraceHeader is supported.";
        return Err(Fault::value("MessageSystemAttributes", name, reason));
    }
    check_size(queue, &body, &attributes)?;
    let mut answer = digests(&body, &attributes, &system);
    let delay = within("DelaySeconds", entry.delay_seconds, (0, DELAY_SECONDS_MAX))?;
    let (group, dedup) = (entry.message_group_id, entry.message_deduplication_id);
    for (name, id) in [
        ("MessageGroupId", &group),
        ("MessageDeduplicationId", &dedup),
    ] {
        check_id(name, id.as_deref())?;
    }
    let mut dedup_id = match (is_fifo(queue), dedup) {
        (true, _) if group.is_none() => return Err(Fault::missing("MessageGroupId")),
        (true, _) if delay.is_some_and(|delay| delay > 0) => {
            return Err(not_for_this_type("DelaySeconds", delay.unwrap_or_default()));
        }
        (false, Some(id)) => return Err(not_for_this_type("MessageDeduplicationId", id)),
        (true, None) if needs_id(queue) => return Err(no_id()),
        (true, None) => digest::hex(&Sha256::digest(&body)),
        (true, Some(id)) => id,
        (false, None) => String::new(),
    };
    let group = group.unwrap_or_default();
    let own_id = (extras::value(&queue.spec, extras::SCOPE) == Some(extras::BY_GROUP)).then(|| {
        let in_group = Sha256::digest(format!("{group} {dedup_id}"));
        std::mem::replace(&mut dedup_id, digest::hex(&in_group))
    });
    let own_trace = system.into_values().find_map(|it| match it.content {
        Content::Text(text) => Some(text),
        Content::Binary(_) => None,
    });
    let letter = Letter {
        body,
        attributes,
        trace: own_trace.or(trace.map(str::to_owned)),
        dedup_id: own_id,
        is_notification: false,
    };
    let mut message = v1::Message {
        id: random_id()?,
        key: group,
        dedup_id,
        ..letter.into_message()?
    };
    set_delay(queue, delay, &mut message);
    answer["MessageId"] = message.id.as_str().into();
    Ok(Prepared { message, answer })
}

/// In a standard queue, the delay of a message replaces that of the queue, also if it is 0.
fn set_delay(queue: &QueueDeclaration, delay: Option<u32>, message: &mut v1::Message) {
    let usual = queue.spec.rules.and_then(|it| it.delay).unwrap_or_default();
    let replaces = delay.is_some() && usual != prost_types::Duration::default() && !is_fifo(queue);
    message.deliver_at = delay.filter(|delay| *delay > 0 || replaces).map(after);
    if replaces {
        add_origin(message);
    }
}

/// The checksums in the answer for a message.
fn digests(body: &str, attributes: &Attributes, system: &Attributes) -> Value {
    let mut answer = json!({"MD5OfMessageBody": digest::of_body(body)});
    for (name, sum) in [
        ("MD5OfMessageAttributes", digest::of_attributes(attributes)),
        (
            "MD5OfMessageSystemAttributes",
            digest::of_attributes(system),
        ),
    ] {
        if let Some(sum) = sum {
            answer[name] = sum.into();
        }
    }
    answer
}

/// Whether messages need a deduplication id, because the queue does not recognise them by their
/// body.
fn needs_id(queue: &QueueDeclaration) -> bool {
    is_fifo(queue) && extras::value(&queue.spec, extras::BY_CONTENT) == Some("false")
}

fn no_id() -> Fault {
    let text = "The queue should either have ContentBasedDeduplication enabled or \
                MessageDeduplicationId provided explicitly";
    Fault::new(Shape::InvalidParameterValue, text)
}

/// Checks the size of a message as SQS counts it.
fn check_size(queue: &QueueDeclaration, body: &str, attributes: &Attributes) -> Result<(), Fault> {
    let sizes = attributes.iter().map(|(name, it)| name.len() + it.bytes());
    let bytes = body.len() + sizes.sum::<usize>();
    let max = message_bytes_max(queue);
    if bytes as u64 <= max {
        return Ok(());
    }
    let text = format!(
        "One or more parameters are invalid. Reason: Message must be shorter than {max} bytes."
    );
    Err(Fault::new(Shape::InvalidParameterValue, text))
}

/// The time of day after a delay in seconds.
fn after(delay: u32) -> prost_types::Timestamp {
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    let due = now + Duration::from_secs(delay.into());
    prost_types::Timestamp {
        seconds: i64::try_from(due.as_secs()).unwrap_or(i64::MAX),
        nanos: i32::try_from(due.subsec_nanos()).unwrap_or_default(),
    }
}

fn not_for_this_type(parameter: &str, value: impl std::fmt::Display) -> Fault {
    let reason = "The request include parameter that is not valid for this queue type.";
    Fault::value(parameter, value, reason)
}

pub(crate) fn check_id(parameter: &str, id: Option<&str>) -> Result<(), Fault> {
    let Some(id) = id else {
        return Ok(());
    };
    let is_right =
        (1..=ID_CHARS_MAX).contains(&id.len()) && id.bytes().all(|b| b.is_ascii_graphic());
    if is_right {
        return Ok(());
    }
    let reason = format!(
        "{parameter} can only include alphanumeric and punctuation characters. 1 to 128 in length."
    );
    Err(Fault::value(parameter, id, &reason))
}
