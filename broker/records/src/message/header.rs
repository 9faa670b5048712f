//! Converts headers. Kafka's have bytes as values, and stand for some fields of a message.

use std::borrow::Cow;
use std::fmt::Write as _;

use bytes::Bytes;
use millrace_proto::v1::header::Value;
use millrace_proto::v1::{self, Header};
use millrace_types::{
    HEADER_NAME_BYTES_MAX, HEADERS_MAX, PROPERTY_BYTES_MAX, SUBJECT_BYTES_MAX, TEXT_BYTES_MAX,
};

use super::millis;
use crate::wire::{put_length, put_nullable};

/// A field of messages that is a header for Kafka's clients.
pub(super) struct Field {
    pub(super) header: &'static str,
    bytes_max: usize,
    pub(super) of: fn(&mut v1::Message) -> &mut String,
}

pub(super) const FIELDS: [Field; 5] = [
    Field {
        header: "millrace-subject",
        bytes_max: SUBJECT_BYTES_MAX,
        of: |message| &mut message.subject,
    },
    Field {
        header: "millrace-id",
        bytes_max: PROPERTY_BYTES_MAX,
        of: |message| &mut message.id,
    },
    Field {
        header: "content-type",
        bytes_max: PROPERTY_BYTES_MAX,
        of: |message| &mut message.content_type,
    },
    Field {
        header: "content-encoding",
        bytes_max: PROPERTY_BYTES_MAX,
        of: |message| &mut message.content_encoding,
    },
    Field {
        header: "traceparent",
        bytes_max: TEXT_BYTES_MAX,
        of: |message| &mut message.traceparent,
    },
];

/// Adds a header of a record to its message. Returns false if the message cannot hold it. A header
/// that sets a field stays a header too, so that it keeps its place among the others.
pub(super) fn add(message: &mut v1::Message, name: &[u8], value: Option<Bytes>) -> bool {
    let Ok(name) = str::from_utf8(name) else {
        return false;
    };
    let text = value.as_deref().and_then(|it| str::from_utf8(it).ok());
    if let Some(field) = FIELDS.iter().find(|field| field.header == name)
        && let Some(text) = text.filter(|text| text.len() <= field.bytes_max)
    {
        text.clone_into((field.of)(message));
    }
    if message.headers.len() == HEADERS_MAX || !(1..=HEADER_NAME_BYTES_MAX).contains(&name.len()) {
        return false;
    }
    let text = text.map(|text| Value::Text(text.to_owned()));
    message.headers.push(Header {
        name: name.to_owned(),
        value: text.or(value.map(Value::Binary)),
    });
    true
}

/// Takes the headers and the fields of a message, and encodes them as the headers of a record.
pub(super) fn all(message: &mut v1::Message) -> Bytes {
    for field in &FIELDS {
        let text = std::mem::take((field.of)(message));
        if text.is_empty() {
            continue;
        }
        let header = Header {
            name: field.header.to_owned(),
            value: Some(Value::Text(text)),
        };
        if !message.headers.contains(&header) {
            message.headers.push(header);
        }
    }
    if message.headers.is_empty() {
        return Bytes::from_static(&[0]);
    }
    let mut out = Vec::new();
    put_length(&mut out, message.headers.len());
    for header in &message.headers {
        put_nullable(&mut out, Some(header.name.as_bytes()));
        put_nullable(&mut out, header.value.as_ref().map(bytes_of).as_deref());
    }
    out.into()
}

/// Size of all that [`add`] has put into a message.
pub(super) fn counted_bytes(message: &v1::Message) -> usize {
    let fields = [
        &message.subject,
        &message.id,
        &message.content_type,
        &message.content_encoding,
        &message.traceparent,
    ];
    let size = |it: &Header| it.name.len() + it.value.as_ref().map_or(0, |it| bytes_of(it).len());
    fields.map(String::len).iter().sum::<usize>() + message.headers.iter().map(size).sum::<usize>()
}

/// Texts and bytes stay as they are, and all other values become JSON.
fn bytes_of(value: &Value) -> Cow<'_, [u8]> {
    match value {
        Value::Text(text) => text.as_bytes().into(),
        Value::Binary(bytes) => Cow::Borrowed(bytes),
        _ => {
            let mut text = String::new();
            json(&mut text, Some(value));
            text.into_bytes().into()
        }
    }
}

/// Times are milliseconds since 1970, and bytes are lists of numbers.
fn json(out: &mut String, value: Option<&Value>) {
    match value {
        Some(Value::Text(text)) => quote(out, text),
        Some(Value::Binary(bytes)) => out.push_str(&format!("{:?}", &bytes[..])),
        Some(Value::Integer(number)) => out.push_str(&number.to_string()),
        Some(Value::Decimal(number)) if number.is_finite() => out.push_str(&number.to_string()),
        Some(Value::Decimal(number)) => quote(out, &number.to_string()),
        Some(Value::Boolean(truth)) => out.push_str(&truth.to_string()),
        Some(Value::Time(time)) => out.push_str(&millis(time).to_string()),
        Some(Value::List(list) | Value::Table(list)) => {
            let is_table = matches!(value, Some(Value::Table(_)));
            out.push(if is_table { '{' } else { '[' });
            for (index, entry) in list.entries.iter().enumerate() {
                if index > 0 {
                    out.push(',');
                }
                if is_table {
                    quote(out, &entry.name);
                    out.push(':');
                }
                json(out, entry.value.as_ref());
            }
            out.push(if is_table { '}' } else { ']' });
        }
        None => out.push_str("null"),
    }
}

fn quote(out: &mut String, text: &str) {
    out.push('"');
    for character in text.chars() {
        match character {
            '"' | '\\' => out.extend(['\\', character]),
            '\0'..' ' => write!(out, "\\u{:04x}", u32::from(character)).expect("a string grows"),
            _ => out.push(character),
        }
    }
    out.push('"');
}
