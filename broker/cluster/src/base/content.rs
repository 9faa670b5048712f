//! Checks messages and batches before they are stored; these rules apply to every protocol. A
//! refusal names the field and the limit that it breaks. Pure.

mod keys;
mod level;
mod produced;

use std::fmt::Display;

use bytes::{Buf as _, Bytes};
use millrace_proto::v1;
use millrace_records::rules::{content, counted_bytes};
use millrace_types::{
    BATCH_BYTES_MAX, BATCH_MESSAGES_MAX, ErrorCode, MESSAGE_FRAMING_BYTES_MAX, Refusal,
};
use prost::Message as _;
use prost::encoding::decode_varint;

use crate::base::argument::{invalid, over};

pub(crate) use keys::{missing_key, require_keys};
pub(crate) use produced::ProducedTally;

/// The limits that a message is checked against.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules {
    /// Limit of the queue or topic.
    pub(crate) message_bytes_max: u32,
    /// Feature level of the cluster; 0 if it is not known yet.
    pub(crate) feature_level: u32,
}

/// Checks a message that a client publishes. `field` is its name in the request.
///
/// # Errors
/// `INVALID_ARGUMENT`; `MESSAGE_TOO_LARGE` with the limit and the size; `SHARD_UNAVAILABLE` if the
/// feature level matters and is not known yet.
pub(crate) fn message(field: &str, message: &v1::Message, rules: Rules) -> Result<(), Refusal> {
    one(&field, message, rules)
}

fn one(field: &dyn Display, message: &v1::Message, rules: Rules) -> Result<(), Refusal> {
    size(field, counted_bytes(message), rules.message_bytes_max)?;
    content(field, message)?;
    level::check(field, message, rules.feature_level)
}

/// The properties of a batch that decide to which partition it goes and how repetitions are
/// recognised.
#[derive(Debug)]
pub(crate) struct CheckedBatch {
    /// Keys of the messages that have one. Consecutive equal keys are listed once.
    pub(crate) keys: Vec<Vec<u8>>,
    /// Dedup id of the message, which is then the only one of the batch.
    pub(crate) dedup_id: Option<String>,
    pub(crate) produced: ProducedTally,
}

/// Checks a batch that a client encoded: checksum, number of messages, framing, and each message.
///
/// # Errors
/// `INVALID_ARGUMENT` or `MESSAGE_TOO_LARGE`, naming the message.
pub(crate) fn batch(
    field: &str,
    batch: &v1::RecordBatch,
    rules: Rules,
) -> Result<CheckedBatch, Refusal> {
    if batch.codec != v1::record_batch::Codec::None as i32 {
        let text = format!(
            "is {}; want NONE, or KAFKA for the only batch of a publish to a topic",
            batch.codec
        );
        return Err(invalid(format!("{field}.codec"), text));
    }
    let records = &batch.records;
    if records.len() > BATCH_BYTES_MAX as usize {
        return Err(over(
            format!("{field}.records"),
            BATCH_BYTES_MAX,
            records.len(),
        ));
    }
    if batch.count == 0 || batch.count > BATCH_MESSAGES_MAX {
        return Err(over(
            format!("{field}.count"),
            BATCH_MESSAGES_MAX,
            batch.count,
        ));
    }
    let crc32c = crc32c::crc32c(records);
    if crc32c != batch.crc32c {
        let text = format!(
            "the records' checksum is {crc32c:#010x}, the batch says {:#010x}",
            batch.crc32c
        );
        return Err(invalid(format!("{field}.crc32c"), text));
    }
    each_record(field, batch, rules)
}

fn each_record(
    field: &str,
    batch: &v1::RecordBatch,
    rules: Rules,
) -> Result<CheckedBatch, Refusal> {
    let mut rest = batch.records.clone();
    let mut keys: Vec<Vec<u8>> = Vec::new();
    let mut dedup_id: Option<String> = None;
    let (mut count, mut produced) = (0_u32, ProducedTally::default());
    while rest.has_remaining() {
        // Formatted only for an error, because this runs for every message.
        let name = format_args!("{field}.records[{count}]");
        let record = next_record(&name, &mut rest)?;
        let framing = MESSAGE_FRAMING_BYTES_MAX as usize;
        size(
            &name,
            record.len().saturating_sub(framing),
            rules.message_bytes_max,
        )?;
        let parsed = v1::Message::decode(record)
            .map_err(|error| invalid(name, format!("is not a message: {error}")))?;
        one(&name, &parsed, rules)?;
        produced.add(&parsed);
        if !parsed.dedup_id.is_empty() {
            if batch.count > 1 {
                let text = "a message with a dedup id is alone in its batch";
                return Err(invalid(
                    format_args!("{field}.records[{count}].dedup_id"),
                    text,
                ));
            }
            dedup_id = Some(parsed.dedup_id);
        }
        let key = match parsed.binary_key {
            Some(key) => Some(key.into()),
            None => Some(parsed.key.into_bytes()).filter(|key| !key.is_empty()),
        };
        if key.is_some() && keys.last() != key.as_ref() {
            keys.extend(key);
        }
        count += 1;
        if count > batch.count {
            break;
        }
    }
    if count != batch.count {
        let text = format!(
            "the batch says {}, its records are {count} or more",
            batch.count
        );
        return Err(invalid(format!("{field}.count"), text));
    }
    Ok(CheckedBatch {
        keys,
        dedup_id,
        produced,
    })
}

/// Copies the messages out of the records of a checked batch, so that none of them keeps the whole
/// batch in memory.
pub(crate) fn records(records: &Bytes) -> Vec<Bytes> {
    let mut rest = records.clone();
    let mut messages = Vec::new();
    while rest.has_remaining()
        && let Ok(message) = next_record(&"records", &mut rest)
    {
        messages.push(Bytes::copy_from_slice(&message));
    }
    messages
}

fn next_record(name: &dyn Display, rest: &mut Bytes) -> Result<Bytes, Refusal> {
    let length = decode_varint(rest)
        .map_err(|error| invalid(name, format!("its length cannot be read: {error}")))?;
    match usize::try_from(length) {
        Ok(length) if length <= rest.len() => Ok(rest.split_to(length)),
        _ => {
            let left = rest.len();
            let text = format!("says it has {length} bytes, but {left} are left");
            Err(invalid(name, text))
        }
    }
}

fn size(field: &dyn Display, bytes: usize, bytes_max: u32) -> Result<(), Refusal> {
    if bytes <= bytes_max as usize {
        return Ok(());
    }
    let text = format!("{field} has {bytes} bytes; its target takes at most {bytes_max}");
    Err(Refusal::new(ErrorCode::MessageTooLarge, text)
        .with("field", field.to_string())
        .with("limit", bytes_max.to_string())
        .with("actual", bytes.to_string()))
}

/// Checks everything but the size of a message, so that a client can find errors before it
/// publishes.
///
/// # Errors
/// `INVALID_ARGUMENT`, naming the field.
pub fn check_message(message: &v1::Message) -> Result<(), Refusal> {
    content(&"message", message)
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn rules() -> Rules {
        Rules {
            message_bytes_max: 1 << 20,
            feature_level: u32::MAX,
        }
    }

    fn records(messages: &[v1::Message]) -> Bytes {
        let mut buffer = Vec::new();
        for message in messages {
            message.encode_length_delimited(&mut buffer).unwrap();
        }
        buffer.into()
    }

    fn batch_of(messages: &[v1::Message]) -> v1::RecordBatch {
        let records = records(messages);
        v1::RecordBatch {
            count: u32::try_from(messages.len()).unwrap(),
            crc32c: crc32c::crc32c(&records),
            records,
            ..Default::default()
        }
    }

    fn keyed(key: &str) -> v1::Message {
        v1::Message {
            key: key.to_owned(),
            ..Default::default()
        }
    }

    pub(super) fn header(name: &str) -> v1::Header {
        v1::Header {
            name: name.to_owned(),
            value: Some(v1::header::Value::Text(String::new())),
        }
    }

    pub(super) fn field_of(refusal: &Refusal) -> &str {
        &refusal.metadata["field"]
    }

    #[test]
    fn a_message_of_just_the_stated_size_is_taken_and_one_byte_more_is_refused() {
        let rules = Rules {
            message_bytes_max: 100,
            ..rules()
        };
        let sized = |payload: usize| v1::Message {
            payload: vec![0; payload].into(),
            binary_key: Some(vec![0xff; 5].into()),
            r#type: "type".into(),
            origin: Some(v1::Origin {
                protocol: "p".into(),
                header: "abc".into(),
            }),
            headers: vec![header("name")],
            ..Default::default()
        };
        message("m", &sized(83), rules).unwrap();
        let refusal = message("m", &sized(84), rules).unwrap_err();
        assert_eq!(refusal.code, ErrorCode::MessageTooLarge);
        assert_eq!(refusal.metadata["limit"], "100");
        assert_eq!(refusal.metadata["actual"], "101");
    }

    #[test]
    fn a_message_in_a_batch_has_the_same_limit() {
        let rules = Rules {
            message_bytes_max: 100,
            ..rules()
        };
        let sized = |payload: usize| v1::Message {
            payload: vec![0; payload].into(),
            key: "k".repeat(10),
            headers: vec![header("name")],
            ..Default::default()
        };
        batch("b", &batch_of(&[sized(86)]), rules).unwrap();
        let refusal = batch("b", &batch_of(&[sized(87)]), rules).unwrap_err();
        assert_eq!(refusal.code, ErrorCode::MessageTooLarge);
        assert_eq!(refusal.metadata["actual"], "101");
    }

    #[test]
    fn a_good_batch_gives_its_keys() {
        let binary = |key: &'static [u8]| v1::Message {
            binary_key: Some(Bytes::from_static(key)),
            ..Default::default()
        };
        let texts = [keyed("a"), keyed("a"), keyed(""), keyed("b")];
        let others = [binary(b"b"), binary(b""), binary(b""), binary(b"\xff")];
        let batch_of = batch_of(&[texts, others].concat());
        let checked = batch("b", &batch_of, rules()).unwrap();
        assert_eq!(checked.keys, [&b"a"[..], b"b", b"", b"\xff"]);
    }

    #[test]
    fn a_batch_that_does_not_match_its_records_is_refused() {
        let good = batch_of(&[keyed("a"), keyed("b")]);
        let with = |change: &dyn Fn(&mut v1::RecordBatch)| {
            let mut bad = good.clone();
            change(&mut bad);
            batch("b", &bad, rules()).unwrap_err()
        };
        assert_eq!(field_of(&with(&|b| b.crc32c ^= 1)), "b.crc32c");
        assert_eq!(field_of(&with(&|b| b.count = 0)), "b.count");
        assert_eq!(field_of(&with(&|b| b.count = 1)), "b.count");
        assert_eq!(field_of(&with(&|b| b.count = 3)), "b.count");
        assert_eq!(field_of(&with(&|b| b.count = 10_001)), "b.count");
        assert_eq!(field_of(&with(&|b| b.codec = 7)), "b.codec");
        let truncated = with(&|b| {
            b.records.truncate(b.records.len() - 1);
            b.crc32c = crc32c::crc32c(&b.records);
        });
        assert_eq!(field_of(&truncated), "b.records[1]");
        let garbage = with(&|b| {
            b.records = Bytes::from_static(&[0xff; 12]);
            b.crc32c = crc32c::crc32c(&b.records);
        });
        assert_eq!(field_of(&garbage), "b.records[0]");
    }
}
