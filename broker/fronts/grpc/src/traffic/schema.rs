//! The message types of the protocol, with the memory that their fields take once they are decoded.
//! They are derived from the protocol's descriptor, so new fields and calls need no code here.

use std::collections::HashMap;

use millrace_proto::DESCRIPTOR_SET;
use prost::Message as _;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorSet};

/// Memory of a decoded string, not counting its characters.
const TEXT_BYTES: u32 = 24;
/// Memory of decoded bytes, not counting their content. Also used for the elements of repeated
/// strings and bytes, including their small allocations.
const BYTES_BYTES: u32 = 32;
/// Memory of a list, a map or a box, not counting its content.
const LIST_BYTES: u32 = 24;
const NUMBER_BYTES: u32 = 8;

/// A message type, by its index in the schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Kind(usize);

/// Content of a length-delimited field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Field {
    /// A string, bytes or an unknown field, which takes no more memory than its length.
    Plain,
    /// A single message, whose memory is included in that of its parent.
    One(Kind),
    /// An element of a repeated message field, and its memory in bytes.
    Many(Kind, u32),
    /// An element of a repeated string or bytes field, and its memory in bytes.
    Item(u32),
}

/// A method of the protocol.
#[derive(Clone, Copy, Debug)]
pub(super) struct Method {
    pub(super) request: Kind,
    /// Whether the client sends a stream of requests.
    pub(super) is_stream: bool,
}

/// All message types and methods.
#[derive(Debug)]
pub(super) struct Schema {
    /// Fields of each message type, by field number.
    kinds: Vec<Vec<Field>>,
    methods: HashMap<String, Method>,
}

impl Schema {
    /// Reads the schema of the public protocol.
    pub(super) fn of_protocol() -> Self {
        let set = FileDescriptorSet::decode(DESCRIPTOR_SET).unwrap_or_default();
        let mut types = Vec::new();
        for file in &set.file {
            let package = format!(".{}", file.package());
            collect(&mut types, &package, &file.message_type);
        }
        let places = types.iter().enumerate();
        let places: HashMap<&str, usize> = places.map(|(at, (name, _))| (&**name, at)).collect();
        let sizes = Sizes {
            types: &types,
            places: &places,
        };
        let kinds = types.iter().map(|(_, message)| sizes.fields(message));
        let kinds = kinds.collect();
        let mut methods = HashMap::new();
        for file in &set.file {
            for service in &file.service {
                for method in &service.method {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    if let Some(at) = places.get(method.input_type()) {
                        let request = Kind(*at);
                        let is_stream = method.client_streaming();
                        methods.insert(path, Method { request, is_stream });
                    }
                }
            }
        }
        Self { kinds, methods }
    }

    /// Returns the method with this path; `None` if the protocol does not have it.
    pub(super) fn method(&self, path: &str) -> Option<Method> {
        self.methods.get(path).copied()
    }

    /// Returns the content of a length-delimited field.
    pub(super) fn field(&self, kind: Kind, number: u64) -> Field {
        let fields = self.kinds.get(kind.0);
        let number = usize::try_from(number).unwrap_or(usize::MAX);
        let field = fields.and_then(|fields| fields.get(number));
        field.copied().unwrap_or(Field::Plain)
    }
}

fn collect<'a>(
    types: &mut Vec<(String, &'a DescriptorProto)>,
    scope: &str,
    messages: &'a [DescriptorProto],
) {
    for message in messages {
        let name = format!("{scope}.{}", message.name());
        collect(types, &name, &message.nested_type);
        types.push((name, message));
    }
}

struct Sizes<'a> {
    types: &'a [(String, &'a DescriptorProto)],
    places: &'a HashMap<&'a str, usize>,
}

impl Sizes<'_> {
    fn fields(&self, message: &DescriptorProto) -> Vec<Field> {
        let mut fields = Vec::new();
        for field in &message.field {
            let number = usize::try_from(field.number()).unwrap_or(0);
            if fields.len() <= number {
                fields.resize(number + 1, Field::Plain);
            }
            fields[number] = self.field(field);
        }
        fields
    }

    fn field(&self, field: &FieldDescriptorProto) -> Field {
        let is_many = field.label() == Label::Repeated;
        match (field.r#type(), self.places.get(field.type_name())) {
            (Type::Message, Some(at)) if is_many => Field::Many(Kind(*at), self.bytes(*at, 0)),
            (Type::Message, Some(at)) => Field::One(Kind(*at)),
            (Type::String | Type::Bytes, _) if is_many => Field::Item(BYTES_BYTES),
            _ => Field::Plain,
        }
    }

    /// Memory of a message without the content of its lists and strings. Of the fields of a
    /// `oneof`, the largest counts.
    fn bytes(&self, at: usize, depth: u8) -> u32 {
        /// Upper bound for the depth of nested messages. A deeper one counts as `LIST_BYTES`.
        const DEPTH_MAX: u8 = 8;
        let Some((_, message)) = self.types.get(at).filter(|_| depth < DEPTH_MAX) else {
            return LIST_BYTES;
        };
        let mut choices: HashMap<i32, u32> = HashMap::new();
        let mut total = 0;
        for field in &message.field {
            let bytes = match (field.label(), field.r#type()) {
                (Label::Repeated, _) => LIST_BYTES,
                (_, Type::String) => TEXT_BYTES,
                (_, Type::Bytes) => BYTES_BYTES,
                (_, Type::Message) => {
                    let at = self.places.get(field.type_name()).copied();
                    NUMBER_BYTES + self.bytes(at.unwrap_or(usize::MAX), depth + 1)
                }
                _ => NUMBER_BYTES,
            };
            match field.oneof_index {
                Some(choice) if !field.proto3_optional() => {
                    let largest = choices.entry(choice).or_default();
                    *largest = bytes.max(*largest);
                }
                _ => total += bytes,
            }
        }
        total
            + choices
                .values()
                .map(|bytes| bytes + NUMBER_BYTES)
                .sum::<u32>()
    }
}

#[cfg(test)]
mod tests {
    use std::mem::size_of;

    use millrace_proto::v1;

    use super::*;

    #[test]
    fn memory_is_reckoned_as_large_as_it_is() {
        let schema = Schema::of_protocol();
        let publish = schema.method("/millrace.v1.Publisher/Publish").unwrap();
        let Field::Many(message, bytes) = schema.field(publish.request, 2) else {
            panic!("a publish has many messages");
        };
        assert!(
            (size_of::<v1::Message>()..1_000).contains(&(bytes as usize)),
            "{bytes}"
        );
        let Field::Many(_, bytes) = schema.field(message, 4) else {
            panic!("a message has many headers");
        };
        assert!(
            (size_of::<v1::Header>()..200).contains(&(bytes as usize)),
            "{bytes}"
        );
        assert!(!publish.is_stream);
        let consume = schema.method("/millrace.v1.Consumer/Consume").unwrap();
        assert!(consume.is_stream);
        assert!(schema.method("/millrace.v1.Consumer/Nothing").is_none());
    }
}
