//! `Publish` and `PublishBatch`. The valid messages of a request are one commit, which has each of
//! them raw and in an envelope. Copies for a full queue wait, and hold up no other queue.

use std::collections::BTreeMap;
use std::time::SystemTime;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use millrace_cluster::{Commit, CommitMessage, IfUnroutable, WhenFull};
use millrace_front::Purpose;
use millrace_proto::v1;
use millrace_proto::v1::header::Value as HeaderValue;
use millrace_types::sns::ENVELOPE_KEY;
use millrace_types::{Applied, ErrorCode, HEADER_ENTRIES_MAX, Refusal};
use prost::Message as _;
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

use super::arn::TopicArn;
use super::settings::Settings;
use super::{invalid, topics, translated};
use crate::actions::{batch, send};
use crate::attribute::{self, Attribute, Attributes, Content, WireAttribute};
use crate::call::{Call, random_id};
use crate::digest;
use crate::fault::{Fault, Shape};
use crate::message::Letter;

const SUBJECT_CHARS_MAX: usize = 100;

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields, default)]
pub(super) struct PublishEntry {
    /// Only in a batch.
    id: String,
    /// Only outside of a batch.
    #[serde(alias = "TargetArn")]
    topic_arn: String,
    message: String,
    subject: Option<String>,
    message_structure: Option<String>,
    message_attributes: Option<BTreeMap<String, WireAttribute>>,
    message_deduplication_id: Option<String>,
    message_group_id: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(super) struct Batch {
    topic_arn: String,
    #[serde(default, rename = "PublishBatchRequestEntries")]
    entries: Vec<PublishEntry>,
}

pub(super) async fn one(call: &Call, entry: PublishEntry) -> Result<Value, Fault> {
    let (topic, settings) = topics::find(call, &entry.topic_arn).await?;
    let prepared = prepare(call, &topic, &settings, entry, send::trace(call).await)?;
    let answer = json!({"MessageId": prepared.message.id});
    commit(call, &topic, vec![prepared]).await?;
    Ok(answer)
}

pub(super) async fn batch(call: &Call, request: Batch) -> Result<Value, Fault> {
    let (topic, settings) = topics::find(call, &request.topic_arn).await?;
    batch::check(
        "PublishBatchRequestEntry",
        request.entries.iter().map(|it| it.id.as_str()),
    )?;
    let (mut publishes, mut results, trace) = (Vec::new(), Vec::new(), send::trace(call).await);
    // For each publish, the index of its result.
    let mut places = Vec::new();
    for entry in request.entries {
        let id = entry.id.clone();
        match prepare(call, &topic, &settings, entry, trace) {
            Ok(prepared) => {
                places.push(results.len());
                results.push((id, Ok(json!({"MessageId": prepared.message.id}))));
                publishes.push(prepared);
            }
            // As in SNS, a missing parameter is an error of the whole request.
            Err(fault) if fault.shape == Shape::MissingParameter => return Err(fault),
            Err(fault) => results.push((id, Err(translated(fault)))),
        }
    }
    while !publishes.is_empty()
        && let Err(refusal) = commit(call, &topic, publishes.clone()).await
    {
        let Some(at) = too_large(&refusal).filter(|at| *at < publishes.len()) else {
            return Err(refusal.into());
        };
        publishes.remove(at);
        results[places.remove(at)].1 = Err(translated(refusal.into()));
    }
    let mut answer = batch::answer(call, results)?;
    for list in ["Successful", "Failed"] {
        if answer[list].is_null() {
            answer[list] = json!([]);
        }
    }
    Ok(answer)
}

/// The index of the message whose size has made a subscribed queue refuse the commit.
fn too_large(refusal: &Refusal) -> Option<usize> {
    if refusal.code != ErrorCode::MessageTooLarge || refusal.applied != Applied::No {
        return None;
    }
    let part = refusal.metadata.get("part")?.strip_prefix("publishes[")?;
    part.strip_suffix(']')?.parse().ok()
}

async fn commit(
    call: &Call,
    topic: &TopicArn,
    publishes: Vec<CommitMessage>,
) -> Result<(), Refusal> {
    let (count, since) = (publishes.len() as u64, Instant::now());
    // The memory of the request covers only the raw messages.
    let envelope_bytes = |it: &CommitMessage| it.substitute.as_ref().map(|it| it.1.encoded_len());
    let bytes: usize = publishes.iter().filter_map(envelope_bytes).sum();
    let _memory = call.link.reserve(Purpose::Publish, bytes).await?;
    let commit = Commit {
        sender: topic.address.to_string(),
        publishes,
        when_full: WhenFull::Wait,
        ..Commit::default()
    };
    call.front.cluster.commit(&call.caller, commit).await?;
    call.link.count_published(count, since);
    Ok(())
}

fn prepare(
    call: &Call,
    topic: &TopicArn,
    settings: &Settings,
    mut entry: PublishEntry,
    trace: Option<&str>,
) -> Result<CommitMessage, Fault> {
    let attributes = attribute::read_all(entry.message_attributes.take());
    let attributes = attributes.map_err(|it| invalid_attribute(it.message))?;
    check(&entry, &attributes, settings.message_bytes_max())?;
    let own_dedup_id = dedup_id(topic, settings, &entry)?;
    let (id, key) = (random_id()?, entry.message_group_id.unwrap_or_default());
    // Queues deduplicate, and must not take the id of one topic for that of another.
    let scope = match settings.deduplicates_by_group() {
        true => key.as_str(),
        false => "",
    };
    let scoped = own_dedup_id
        .as_ref()
        .map(|it| format!("{} {scope} {it}", topic.address));
    let scoped = scoped.map(|it| digest::hex(&Sha256::digest(it)));
    let message = |body: String, attributes: Attributes| {
        let letter = Letter {
            body,
            attributes,
            trace: trace.map(str::to_owned),
            dedup_id: own_dedup_id.clone(),
            is_notification: true,
        };
        letter.into_message().map(|message| v1::Message {
            id: id.clone(),
            key: key.clone(),
            dedup_id: scoped.clone().unwrap_or_default(),
            ..message
        })
    };
    let body = body(entry.message, entry.message_structure.as_deref())?;
    let mut envelope = json!({"Type": "Notification", "MessageId": id, "TopicArn": topic.text});
    if let Some(subject) = entry.subject {
        envelope["Subject"] = subject.into();
    }
    envelope["Message"] = body.as_str().into();
    envelope["Timestamp"] = timestamp(SystemTime::now()).into();
    envelope["UnsubscribeURL"] = unsubscribe_url(call, topic).into();
    for (name, attribute) in &attributes {
        let value = match &attribute.content {
            Content::Text(text) => text.clone(),
            Content::Binary(bytes) => STANDARD.encode(bytes),
        };
        envelope["MessageAttributes"][name] = json!({"Type": attribute.data_type, "Value": value});
    }
    let mut raw = message(body, attributes.clone())?;
    let mut elements = 0;
    for header in &mut raw.headers {
        if let Some(list) = attributes.get(&header.name).and_then(list) {
            elements += list.entries.len();
            if elements > HEADER_ENTRIES_MAX {
                let text = format!("The arrays have more than {HEADER_ENTRIES_MAX} elements.");
                return Err(invalid_attribute(text));
            }
            header.value = Some(HeaderValue::List(list));
        }
    }
    let envelope = message(envelope.to_string(), Attributes::new())?;
    Ok(CommitMessage {
        substitute: Some((ENVELOPE_KEY.to_owned(), envelope)),
        unroutable: IfUnroutable::Ignore,
        ..CommitMessage::new(topic.address.clone(), raw)
    })
}

/// Lacks the name of the queue at its end, because all queues share one stored envelope.
fn unsubscribe_url(call: &Call, topic: &TopicArn) -> String {
    let (base, arn) = (&call.base, topic.text.replace('%', "%25"));
    format!("{base}/?Action=Unsubscribe&Version=2010-03-31&SubscriptionArn={arn}:")
}

fn check(entry: &PublishEntry, attributes: &Attributes, bytes_max: usize) -> Result<(), Fault> {
    if entry.message.is_empty() {
        return Err(invalid("Empty message"));
    }
    let sizes = attributes.iter().map(|(name, it)| name.len() + it.bytes());
    if entry.message.len() + sizes.sum::<usize>() > bytes_max {
        let text = format!("Message too long: the topic's MaximumMessageSize is {bytes_max}");
        return Err(invalid(text).because(ErrorCode::MessageTooLarge));
    }
    let is_line = |text: &str| {
        (1..=SUBJECT_CHARS_MAX).contains(&text.chars().count()) && !text.contains(char::is_control)
    };
    if !entry.subject.as_deref().is_none_or(is_line) {
        return Err(invalid(format!(
            "Subject Reason: Want a line of 1 to {SUBJECT_CHARS_MAX} characters"
        )));
    }
    send::check_id("MessageGroupId", entry.message_group_id.as_deref())?;
    send::check_id(
        "MessageDeduplicationId",
        entry.message_deduplication_id.as_deref(),
    )
}

/// The deduplication id that consumers see; `None` at a standard topic.
fn dedup_id(
    topic: &TopicArn,
    settings: &Settings,
    entry: &PublishEntry,
) -> Result<Option<String>, Fault> {
    let missing = |text: &str| Fault {
        shape: Shape::MissingParameter,
        ..invalid(text)
    };
    match (topic.is_fifo(), &entry.message_deduplication_id) {
        (false, None) => Ok(None),
        (false, Some(_)) => Err(invalid(
            "MessageDeduplicationId Reason: The request includes MessageDeduplicationId parameter \
             that is not valid for this topic type",
        )),
        (true, _) if entry.message_group_id.is_none() => Err(missing(
            "The MessageGroupId parameter is required for FIFO topics",
        )),
        (true, Some(id)) => Ok(Some(id.clone())),
        (true, None) if settings.deduplicates_by_content() => {
            Ok(Some(digest::hex(&Sha256::digest(&entry.message))))
        }
        (true, None) => Err(missing(
            "The topic should either have ContentBasedDeduplication enabled or \
             MessageDeduplicationId provided explicitly",
        )),
    }
}

/// The text for queues, of a message that may have one for each protocol.
fn body(message: String, structure: Option<&str>) -> Result<String, Fault> {
    // Amazon SNS takes any other structure for plain text, and programs send `string`.
    if structure != Some("json") {
        return Ok(message);
    }
    let wrong = |reason: &str| invalid(format!("Message Structure - {reason}"));
    let texts = serde_json::from_str::<Value>(&message);
    let texts = texts.map_err(|_| wrong("JSON message body failed to parse"))?;
    let default = texts["default"].as_str();
    let default = default.ok_or_else(|| wrong("No default entry in JSON message body"))?;
    Ok(texts["sqs"].as_str().unwrap_or(default).to_owned())
}

/// The elements of a `String.Array`, which filters compare one by one. An attribute that is no
/// flat array stays a text.
fn list(attribute: &Attribute) -> Option<v1::HeaderList> {
    let ("String.Array", Content::Text(text)) = (&*attribute.data_type, &attribute.content) else {
        return None;
    };
    let elements: Vec<Value> = serde_json::from_str(text).ok()?;
    // One element above the limit is enough for the refusal.
    let elements = elements.into_iter().take(HEADER_ENTRIES_MAX + 1);
    let entries = elements.map(|element| {
        let value = match element {
            Value::Null => None,
            Value::Bool(truth) => Some(HeaderValue::Boolean(truth)),
            Value::String(text) => Some(HeaderValue::Text(text)),
            Value::Number(it) if it.is_i64() => it.as_i64().map(HeaderValue::Integer),
            Value::Number(it) => it.as_f64().map(HeaderValue::Decimal),
            Value::Array(_) | Value::Object(_) => return None,
        };
        let name = String::new();
        Some(v1::Header { name, value })
    });
    let entries = entries.collect::<Option<_>>()?;
    Some(v1::HeaderList { entries })
}

/// RFC 3339 with exactly three decimals, which parsers of notifications expect.
fn timestamp(time: SystemTime) -> String {
    let time = prost_types::Timestamp::from(time);
    let seconds = prost_types::Timestamp { nanos: 0, ..time }.to_string();
    format!(
        "{}.{:03}Z",
        seconds.trim_end_matches('Z'),
        time.nanos / 1_000_000
    )
}

fn invalid_attribute(text: String) -> Fault {
    Fault::new(Shape::Sns("ParameterValueInvalid", 400), text)
}
