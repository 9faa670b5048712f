//! Converts between JSON and the tables and messages of AMQP 0-9-1. Pure. Tools send flags and
//! numbers also as texts.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::{Map, Value as Json, json};

use crate::fault::Fault;
use crate::message::Outbound;
use crate::wire::{Content, Properties, Table, Value};

/// Upper bound of a name in a table, and of a property that is a text.
const SHORT_BYTES_MAX: usize = 255;
/// Upper bound of tables and arrays inside each other, below that of the decoder.
const DEPTH_MAX: usize = 32;

fn field<'a, T>(
    body: &'a Json,
    name: &str,
    read: impl FnOnce(&'a Json) -> Option<T>,
) -> Result<Option<T>, Fault> {
    let wrong = || Fault::precondition(format!("the field '{name}' has a wrong type or size"));
    let value = body.get(name).filter(|it| !it.is_null());
    value.map(|it| read(it).ok_or_else(wrong)).transpose()
}

pub(super) fn flag(body: &Json, name: &str) -> Result<Option<bool>, Fault> {
    field(body, name, |it| {
        it.as_bool().or_else(|| it.as_str()?.parse().ok())
    })
}

pub(super) fn number(body: &Json, name: &str) -> Result<Option<u64>, Fault> {
    field(body, name, |it| {
        it.as_u64().or_else(|| it.as_str()?.parse().ok())
    })
}

/// A text that fits into a frame.
pub(super) fn text<'a>(body: &'a Json, name: &str) -> Result<Option<&'a str>, Fault> {
    field(body, name, |it| {
        it.as_str().filter(|it| it.len() <= SHORT_BYTES_MAX)
    })
}

/// Older tools write an empty table as a list.
pub(super) fn table(json: &Json) -> Result<Table, Fault> {
    match value(json, DEPTH_MAX) {
        Some(Value::Table(table)) => Ok(table),
        Some(Value::Void) => Ok(Table::default()),
        Some(Value::Array(items)) if items.is_empty() => Ok(Table::default()),
        _ => Err(Fault::precondition(format!(
            "arguments and headers are objects of at most {DEPTH_MAX} levels, with names of at \
             most {SHORT_BYTES_MAX} bytes"
        ))),
    }
}

fn value(json: &Json, levels: usize) -> Option<Value> {
    let inner = |it: &Json| value(it, levels.checked_sub(1)?);
    Some(match json {
        Json::Null => Value::Void,
        Json::Bool(truth) => Value::Bool(*truth),
        Json::Number(it) => it
            .as_i64()
            .map(Value::I64)
            .or(it.as_f64().map(Value::F64))?,
        Json::String(text) => text.as_str().into(),
        Json::Array(items) => Value::Array(items.iter().map(inner).collect::<Option<_>>()?),
        Json::Object(fields) => {
            let entries = fields.iter().map(|(name, it)| {
                let name = (name.len() <= SHORT_BYTES_MAX).then(|| Bytes::from(name.clone()))?;
                Some((name, inner(it)?))
            });
            Value::Table(Table(entries.collect::<Option<_>>()?))
        }
    })
}

fn shown(value: &Value) -> Json {
    match value {
        Value::Bool(truth) => json!(truth),
        Value::F32(number) => json!(number),
        Value::F64(number) => json!(number),
        Value::Decimal { scale, digits } => {
            json!(f64::from(*digits) / 10_f64.powi((*scale).into()))
        }
        Value::Time(seconds) => json!(seconds),
        Value::Text(bytes) | Value::Binary(bytes) => json!(String::from_utf8_lossy(bytes)),
        Value::Array(items) => items.iter().map(shown).collect(),
        Value::Table(table) => {
            let entry = |(name, it): &(Bytes, Value)| {
                (String::from_utf8_lossy(name).into_owned(), shown(it))
            };
            Json::Object(table.0.iter().map(entry).collect())
        }
        integer_or_void => json!(integer_or_void.integer()),
    }
}

/// The properties that are texts, by their names in JSON.
fn texts(it: &mut Properties) -> [(&'static str, &mut Option<Bytes>); 10] {
    [
        ("content_type", &mut it.content_type),
        ("content_encoding", &mut it.content_encoding),
        ("correlation_id", &mut it.correlation_id),
        ("reply_to", &mut it.reply_to),
        ("expiration", &mut it.expiration),
        ("message_id", &mut it.message_id),
        ("type", &mut it.kind),
        ("user_id", &mut it.user_id),
        ("app_id", &mut it.app_id),
        ("cluster_id", &mut it.cluster_id),
    ]
}

/// The message in the body of a publish.
pub(super) fn content(body: &Json) -> Result<Content, Fault> {
    let given = &body["properties"];
    let small = |name| number(given, name).map(|it| it.map(|it| it.try_into().unwrap_or(u8::MAX)));
    let mut properties = Properties {
        headers: given.get("headers").map(table).transpose()?,
        delivery_mode: small("delivery_mode")?,
        priority: small("priority")?,
        timestamp: number(given, "timestamp")?,
        ..Properties::default()
    };
    for (name, property) in texts(&mut properties) {
        *property = text(given, name)?.map(|it| Bytes::copy_from_slice(it.as_bytes()));
    }
    let payload = match (body["payload"].as_str(), text(body, "payload_encoding")?) {
        (Some(text), None | Some("string")) => Some(text.as_bytes().to_vec()),
        (Some(text), Some("base64")) => STANDARD.decode(text).ok(),
        _ => None,
    };
    let why = "payload must be a text in its payload_encoding, which is string or base64";
    Ok(Content {
        properties: properties.encode(),
        body: payload.ok_or_else(|| Fault::precondition(why))?.into(),
    })
}

/// A message as `get` shows it. `deliveries` includes this one.
pub(super) fn message(
    message: &Outbound,
    deliveries: u32,
    encoding: Option<&str>,
    truncate: Option<u64>,
) -> Result<Json, Fault> {
    let mut sent = Properties::decode(message.content.properties.clone())?;
    let mut properties = Map::new();
    for (name, property) in texts(&mut sent) {
        properties.extend(
            property
                .take()
                .map(|it| (name.to_owned(), shown(&Value::Text(it)))),
        );
    }
    let others = [
        ("headers", sent.headers.map(|it| shown(&Value::Table(it)))),
        ("delivery_mode", sent.delivery_mode.map(Json::from)),
        ("priority", sent.priority.map(Json::from)),
        ("timestamp", sent.timestamp.map(Json::from)),
    ];
    properties.extend(
        others
            .into_iter()
            .filter_map(|(name, it)| Some((name.to_owned(), it?))),
    );
    let (body, envelope) = (&message.content.body, message.envelope(0, deliveries));
    let part = truncate.and_then(|it| body.get(..usize::try_from(it).ok()?));
    let part = part.unwrap_or(body);
    let (encoding, payload) = match std::str::from_utf8(part) {
        Ok(text) if encoding != Some("base64") => ("string", text.to_owned()),
        _ => ("base64", STANDARD.encode(part)),
    };
    Ok(json!({
        "payload_bytes": body.len(),
        "redelivered": envelope.redelivered,
        "exchange": envelope.exchange,
        "routing_key": envelope.routing_key,
        "properties": properties,
        "payload": payload,
        "payload_encoding": encoding,
    }))
}
