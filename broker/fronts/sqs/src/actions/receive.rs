//! `ReceiveMessage`.

use std::num::NonZeroU64;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use millrace_cluster::{
    ANSWER_BYTES_MAX, Delivered, FailurePolicy, QueueDeclaration, Receive, Settle, SettleTag,
};
use millrace_proto::v1;
use millrace_types::{Address, Applied, ErrorCode, Refusal, Wall};
use prost::Message as _;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};

use super::send::sequence_number;
use super::settle::{VISIBILITY_SECONDS_MAX, handle};
use super::{Answer, extras};
use crate::call::Call;
use crate::digest;
use crate::fault::Fault;
use crate::message::{Letter, is_all};
use crate::names::is_fifo;
use crate::number::{Number, within};

/// Upper bound for the messages of one answer.
const MESSAGES_MAX: u32 = 10;
/// Upper bound of the time that a client waits for messages, in seconds.
const WAIT_SECONDS_MAX: u32 = 20;
/// The attribute `SenderId` of messages whose sender has not set a user id. SQS always has one.
const UNKNOWN_SENDER: &str = "unknown";
/// Memory of an answer as a multiple of the size of its messages, because it also contains their
/// encoded form.
const GROWTH: u64 = 2;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(super) struct Request {
    queue_url: Option<String>,
    attribute_names: Option<Vec<String>>,
    message_system_attribute_names: Option<Vec<String>>,
    message_attribute_names: Option<Vec<String>>,
    max_number_of_messages: Option<Number>,
    visibility_timeout: Option<Number>,
    wait_time_seconds: Option<Number>,
    /// Like Amazon SQS, only FIFO queues use it.
    receive_request_attempt_id: Option<String>,
}

pub(super) async fn receive(call: &Call, request: Request) -> Result<Answer, Fault> {
    let count = request.max_number_of_messages;
    let count = within("MaxNumberOfMessages", count, (1, MESSAGES_MAX))?;
    let wait = request.wait_time_seconds;
    let wait = within("WaitTimeSeconds", wait, (0, WAIT_SECONDS_MAX))?;
    let visibility = request.visibility_timeout;
    let visibility = within("VisibilityTimeout", visibility, (0, VISIBILITY_SECONDS_MAX))?;
    let queue = call.queue(request.queue_url.as_deref()).await?;
    let visibility = visibility.or(extras::is_never_hidden(&queue.spec).then_some(0));
    let is_fifo = is_fifo(&queue);
    let attempt = request.receive_request_attempt_id.as_deref();
    let attempt = attempt.filter(|it| is_fifo && !it.is_empty());
    let receive = Receive {
        id: attempt.or(call.invocation.as_deref()).and_then(receive_id),
        address: queue.address.clone(),
        messages_max: count.unwrap_or(1),
        bytes_max: ANSWER_BYTES_MAX,
        wait: wait.map_or_else(
            || usual_wait(&queue),
            |wait| Duration::from_secs(wait.into()),
        ),
        lease: visibility.map(|seconds| Duration::from_secs(seconds.max(1).into())),
        policy: FailurePolicy::Count,
    };
    let is_retried = receive.id.is_some() || receive.wait.is_zero();
    call.unread.ready().await?;
    let mut memory = None;
    let mut room = |bytes: u64| {
        let portion = memory.insert(call.unread.take_some(bytes.saturating_mul(GROWTH)));
        portion.bytes() / GROWTH
    };
    let cluster = &call.front.cluster;
    let delivered = cluster.receive(&call.caller, receive, &mut room).await;
    let delivered = delivered.or_else(|it| empty_if_passing(it, is_retried))?;
    call.link.count_delivered(delivered.len());
    call.link.count_waits(&queue.address, &delivered);
    let handover = cluster.handover(&call.caller, &delivered);
    if visibility == Some(0) {
        show_again(call, &queue.address, &delivered).await?;
    }
    let mut wanted = request.attribute_names.unwrap_or_default();
    wanted.extend(request.message_system_attribute_names.unwrap_or_default());
    let names = request.message_attribute_names.unwrap_or_default();
    let mut messages = Vec::with_capacity(delivered.len());
    for one in delivered {
        let message = decode(&one)?;
        let mut letter = Letter::of(&message);
        let stand_in = id_from_place(&queue.address, &one);
        let mut id = message_id(&queue, &message, &letter).unwrap_or_else(|| stand_in.clone());
        let mut system = of_origin(call, &stand_in, &message, is_fifo);
        system.extend(self::system(&one, &message, is_fifo));
        system.extend(letter.trace.take().map(|trace| ("AWSTraceHeader", trace)));
        let own = dead_letter_dedup_id(&id, stand_in, &message).or(letter.dedup_id.take());
        system.extend(own.map(|id| ("MessageDeduplicationId", id)));
        use_uuid(call, &mut id, &mut letter);
        letter.retain(&names);
        messages.push(encode(&one, &id, letter, filtered(system, &wanted)));
    }
    let content = match messages.is_empty() {
        true => json!({}),
        false => json!({ "Messages": messages }),
    };
    Ok(Answer {
        content,
        handover: Some(handover),
        memory,
    })
}

/// Celery's worker ends when a poll fails. Its polls have no id, with which the retry of an SDK
/// finds the messages that may be leased.
fn empty_if_passing(refusal: Refusal, is_retried: bool) -> Result<Vec<Delivered>, Refusal> {
    use ErrorCode::{Draining, NotLeader, ShardUnavailable};
    match (refusal.code, refusal.applied) {
        (Draining, Applied::No) => Ok(Vec::new()),
        (Draining | NotLeader | ShardUnavailable, _) if !is_retried => Ok(Vec::new()),
        _ => Err(refusal),
    }
}

fn decode(delivered: &Delivered) -> Result<v1::Message, Refusal> {
    v1::Message::decode(delivered.message.clone()).map_err(|error| {
        let text = format!("a stored message cannot be read: {error}");
        Refusal::new(ErrorCode::Internal, text)
    })
}

fn receive_id(text: &str) -> Option<NonZeroU64> {
    NonZeroU64::new(u64::from_le_bytes(*Sha256::digest(text).first_chunk()?))
}

/// Makes messages visible again at once, for a client that receives with a visibility timeout of 0.
async fn show_again(call: &Call, address: &Address, delivered: &[Delivered]) -> Result<(), Fault> {
    let again = delivered.iter().map(|one| SettleTag {
        tag: one.tag.clone(),
        settle: Settle::Retry {
            delay_ms: Some(0),
            note: String::new(),
        },
        lease: None,
    });
    let (cluster, again) = (&call.front.cluster, again.collect());
    // If the lease has ended already, the message is visible, too, so the result does not matter.
    let _settled = cluster.settle(&call.caller, Some(address), again).await?;
    Ok(())
}

fn encode(delivered: &Delivered, id: &str, letter: Letter, system: Map<String, Value>) -> Value {
    let mut content = json!({
        "MessageId": id,
        "ReceiptHandle": handle(&delivered.tag),
        "MD5OfBody": digest::of_body(&letter.body),
        "Body": letter.body,
    });
    if !system.is_empty() {
        content["Attributes"] = system.into();
    }
    if let Some(sum) = digest::of_attributes(&letter.attributes) {
        content["MD5OfMessageAttributes"] = sum.into();
        let attributes = letter.attributes.iter();
        let attributes = attributes.map(|(name, it)| (name.clone(), json!(it.wire())));
        content["MessageAttributes"] = Value::Object(attributes.collect());
    }
    content
}

/// The id of a message that has one. As in Amazon SQS, a notification has another one in each
/// subscribed queue, and keeps that as a dead letter, wherever it is moved.
fn message_id(queue: &QueueDeclaration, message: &v1::Message, letter: &Letter) -> Option<String> {
    let id = Some(&message.id).filter(|it| !it.is_empty())?;
    let first = message.death_counts.iter().find(|it| it.first);
    let latest = message.death.as_ref().map(|it| &it.queue);
    Some(match first.map(|it| &it.queue).or(latest) {
        _ if !letter.is_notification => id.clone(),
        Some(subscribed) => uuid_of(&format!("{subscribed}@{id}")),
        None => uuid_of(&format!("{}@{id}", queue.address)),
    })
}

/// An id that no other message has, and that is the same at each delivery.
fn id_from_place(queue: &Address, it: &Delivered) -> String {
    uuid_of(&format!("{queue}@{}@{}", it.offset, it.stored_at))
}

/// Replaces an id that the client would refuse.
fn use_uuid(call: &Call, id: &mut String, letter: &mut Letter) {
    if call.wants_uuids && !is_uuid(id) {
        letter.add_id(id);
        *id = uuid_of(id);
    }
}

fn is_uuid(id: &str) -> bool {
    let is_hex = id.bytes().all(|b| b.is_ascii_hexdigit() || b == b'-');
    is_hex && id.split('-').map(str::len).eq([8, 4, 4, 4, 12])
}

/// A hash in the form of a UUID.
fn uuid_of(text: &str) -> String {
    let hex = digest::hex(&Sha256::digest(text)[..16]);
    let parts = [
        &hex[..8],
        &hex[8..12],
        &hex[12..16],
        &hex[16..20],
        &hex[20..],
    ];
    parts.join("-")
}

/// As in Amazon SQS, the message id replaces the deduplication id of a dead letter. If a client
/// sent it back with the original one, its source queue would drop it as a duplicate.
fn dead_letter_dedup_id(id: &str, stand_in: String, message: &v1::Message) -> Option<String> {
    if message.death.is_none() || message.dedup_id.is_empty() {
        return None;
    }
    // Senders of other protocols choose the id. It may repeat, or be the deduplication id.
    if is_uuid(id) && id != message.dedup_id {
        return Some(id.to_owned());
    }
    Some(stand_in)
}

/// The system attributes that are known of a message.
fn system(
    delivered: &Delivered,
    message: &v1::Message,
    is_fifo: bool,
) -> Vec<(&'static str, String)> {
    let millis = |at: prost_types::Timestamp| {
        let since = SystemTime::try_from(at)
            .ok()?
            .duration_since(UNIX_EPOCH)
            .ok()?;
        u64::try_from(since.as_millis()).ok()
    };
    // A dead letter keeps its past, except that a FIFO queue shows when the letter came.
    let death = message.death.as_ref();
    let sent = death
        .filter(|_| !is_fifo)
        .and_then(|it| millis(it.first_stored_at?));
    let sent = sent.unwrap_or(delivered.stored_at.as_millis());
    let count = delivered
        .acquired
        .saturating_add(death.map_or(0, |it| it.deliveries));
    let first = death.and_then(|it| millis(it.first_delivered_at?));
    let first = first.or(delivered.first_delivered_at.map(Wall::as_millis));
    // Below feature level 4, queues do not keep that time.
    let now = || millis(SystemTime::now().into()).filter(|_| delivered.acquired == 1);
    let first = first.or_else(now).unwrap_or(sent);
    let mut known = vec![
        ("SentTimestamp", sent.to_string()),
        ("ApproximateReceiveCount", count.to_string()),
        ("ApproximateFirstReceiveTimestamp", first.to_string()),
    ];
    let sender = match message.user_id.as_str() {
        "" => UNKNOWN_SENDER,
        user => user,
    };
    let texts = [
        ("SenderId", sender.to_owned()),
        ("MessageGroupId", message.key.clone()),
        ("MessageDeduplicationId", message.dedup_id.clone()),
    ];
    known.extend(texts.into_iter().filter(|(_, text)| !text.is_empty()));
    if is_fifo {
        known.push(("SequenceNumber", sequence_number(delivered.offset)));
    }
    known
}

/// The queue in which a dead letter died, and stand-ins for the ids that a message of another
/// protocol may lack in a FIFO queue. Spring stops polling at a message without a group, and one
/// that is sent on without a deduplication id can count as a repeat.
fn of_origin(
    call: &Call,
    stand_in: &str,
    message: &v1::Message,
    is_fifo: bool,
) -> Vec<(&'static str, String)> {
    let source: Option<Address> = message.death.as_ref().and_then(|it| it.queue.parse().ok());
    let mut known = Vec::new();
    if is_fifo || source.as_ref().is_some_and(|it| call.is_fifo(it)) {
        known.extend(
            ["MessageGroupId", "MessageDeduplicationId"].map(|name| (name, stand_in.into())),
        );
    }
    known.extend(source.map(|it| ("DeadLetterQueueSourceArn", call.arn_of(&it))));
    known
}

/// How long a request waits that does not say so itself.
fn usual_wait(queue: &QueueDeclaration) -> Duration {
    let wait = queue
        .spec
        .receive_wait
        .and_then(|wait| wait.try_into().ok());
    let max = Duration::from_secs(WAIT_SECONDS_MAX.into());
    wait.unwrap_or(Duration::ZERO).min(max)
}

/// The wanted attributes. Of two with one name, the later one counts.
fn filtered(known: Vec<(&'static str, String)>, wanted: &[String]) -> Map<String, Value> {
    let is_wanted = |name: &str| wanted.iter().any(|it| is_all(it) || it == name);
    let known = known.into_iter().filter(|(name, _)| is_wanted(name));
    known
        .map(|(name, text)| (name.to_owned(), text.into()))
        .collect()
}
