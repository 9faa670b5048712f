//! Replaces fields of a protobuf message by those that are set in another message of the same type,
//! and names the first field that this changes. It works on encoded messages and knows their types
//! from the descriptor of the protocol, so it needs no change when a message gets new fields.
//!
//! Protobuf's own merge is not enough: it would keep a duration of `1s` that should become `0s`,
//! because zero counts as not set.

use std::collections::{BTreeMap, HashMap};
use std::sync::LazyLock;
use std::time::Duration;

use millrace_proto::DESCRIPTOR_SET;
use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};
use prost::{DecodeError, Message as _};
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorSet};

/// Messages of this package are merged field by field. Messages of other packages, such as
/// durations, are replaced as a whole.
const PACKAGE: &str = ".millrace.v1.";
const DURATION: &str = ".google.protobuf.Duration";
/// A message of this type switches something on, even if none of its fields is set.
const SWITCH: &str = ".millrace.v1.TopicSpec.Compaction";

/// All message types of the protocol, by their full names.
static TYPES: LazyLock<HashMap<String, DescriptorProto>> = LazyLock::new(|| {
    let set = FileDescriptorSet::decode(DESCRIPTOR_SET).unwrap_or_default();
    let mut types = HashMap::new();
    for file in set.file {
        add_types(
            &format!(".{}", file.package()),
            file.message_type,
            &mut types,
        );
    }
    types
});

fn add_types(
    scope: &str,
    messages: Vec<DescriptorProto>,
    types: &mut HashMap<String, DescriptorProto>,
) {
    for message in messages {
        let name = format!("{scope}.{}", message.name());
        add_types(&name, message.nested_type.clone(), types);
        types.insert(name, message);
    }
}

/// The result of merging one message into another.
#[derive(Debug, Default)]
pub(super) struct Overlaid {
    /// The encoded message.
    pub(super) bytes: Vec<u8>,
    /// The first field that has changed.
    pub(super) difference: Option<Difference>,
}

/// A field with two different values, as texts.
#[derive(Debug)]
pub(super) struct Difference {
    /// Path of the field, such as `delivery.max_in_flight`.
    pub(super) field: String,
    pub(super) before: String,
    pub(super) after: String,
}

/// Merges the fields that are set in `over` into `base`. `kind` is the full name of their type.
///
/// # Errors
/// If one of the messages is malformed.
pub(super) fn overlay(kind: &str, base: &[u8], over: &[u8]) -> Result<Overlaid, DecodeError> {
    let mut fields = fields(base)?;
    let mut difference = None;
    for (number, after) in self::fields(over)? {
        let before = fields.get(&number);
        let field = field(kind, number);
        let name = field.map_or_else(|| number.to_string(), |field| field.name().to_owned());
        let parts = field.filter(|field| {
            field.type_name().starts_with(PACKAGE)
                && field.r#type() == Type::Message
                && field.label() != Label::Repeated
        });
        if let Some(parts) = parts {
            if before.is_none() && parts.type_name() == SWITCH {
                difference.get_or_insert_with(|| Difference {
                    field: name.clone(),
                    before: "off".to_owned(),
                    after: "on".to_owned(),
                });
            }
            let content = before.map_or(&[][..], |before| &before.content);
            let inner = overlay(parts.type_name(), content, &after.content)?;
            difference = difference.or(inner.difference.map(|inner| Difference {
                field: format!("{name}.{}", inner.field),
                ..inner
            }));
            fields.insert(number, Field::of_message(number, inner.bytes));
            continue;
        }
        if before.map(|before| &before.encoded) != Some(&after.encoded) {
            difference = difference.or_else(|| {
                Some(Difference {
                    field: name,
                    before: before.map_or_else(|| "unset".to_owned(), |it| it.text(field)),
                    after: after.text(field),
                })
            });
            fields.insert(number, after);
        }
    }
    let bytes = fields.into_values().flat_map(|field| field.encoded);
    Ok(Overlaid {
        bytes: bytes.collect(),
        difference,
    })
}

fn field(kind: &str, number: u32) -> Option<&'static FieldDescriptorProto> {
    let mut fields = TYPES.get(kind)?.field.iter();
    fields.find(|field| u32::try_from(field.number()) == Ok(number))
}

/// A field of an encoded message.
#[derive(Clone, Debug, Default)]
struct Field {
    /// The field as it is encoded, with its number. A repeated field has all its values here.
    encoded: Vec<u8>,
    /// The last value of the field, without its length.
    content: Vec<u8>,
}

impl Field {
    fn of_message(number: u32, content: Vec<u8>) -> Self {
        let mut encoded = Vec::new();
        encode_key(number, WireType::LengthDelimited, &mut encoded);
        encode_varint(content.len() as u64, &mut encoded);
        encoded.extend_from_slice(&content);
        Self { encoded, content }
    }

    /// The value of the field as text for people.
    fn text(&self, field: Option<&FieldDescriptorProto>) -> String {
        let mut content = &self.content[..];
        match field.map(|field| (field.r#type(), field.type_name())) {
            Some((Type::String, _)) => String::from_utf8_lossy(content).into_owned(),
            Some((Type::Message, DURATION)) => {
                let duration = prost_types::Duration::decode(content).unwrap_or_default();
                match Duration::try_from(duration).unwrap_or_default() {
                    Duration::ZERO => "0s".to_owned(),
                    duration => format!("{duration:?}"),
                }
            }
            Some((Type::Message | Type::Bytes, _)) => format!("{} bytes", content.len()),
            _ => {
                let number = decode_varint(&mut content);
                number.map_or_else(|_| "unreadable".to_owned(), |number| number.to_string())
            }
        }
    }
}

/// The fields of an encoded message, by their numbers.
fn fields(mut bytes: &[u8]) -> Result<BTreeMap<u32, Field>, DecodeError> {
    let mut fields: BTreeMap<u32, Field> = BTreeMap::new();
    while !bytes.is_empty() {
        let start = bytes;
        let (number, wire) = decode_key(&mut bytes)?;
        let length = match wire {
            WireType::Varint => {
                let mut rest = bytes;
                decode_varint(&mut rest)?;
                bytes.len() - rest.len()
            }
            WireType::LengthDelimited => {
                usize::try_from(decode_varint(&mut bytes)?).unwrap_or(usize::MAX)
            }
            WireType::SixtyFourBit => 8,
            WireType::ThirtyTwoBit => 4,
            // Deprecated groups are not part of the protocol.
            WireType::StartGroup | WireType::EndGroup => usize::MAX,
        };
        let Some((content, rest)) = bytes.split_at_checked(length) else {
            // Decoding an empty buffer returns the error for a message that is cut off.
            let mut nothing: &[u8] = &[];
            return decode_varint(&mut nothing).map(|_| fields);
        };
        let field = fields.entry(number).or_default();
        let encoded = &start[..start.len() - rest.len()];
        field.encoded.extend_from_slice(encoded);
        field.content = content.to_vec();
        bytes = rest;
    }
    Ok(fields)
}
