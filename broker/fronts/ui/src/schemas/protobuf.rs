//! Writes Protobuf in its JSON mapping. Imports come from references, never from files.

use std::collections::BTreeMap;

use prost::encoding::decode_varint;
use prost_reflect::{DynamicMessage, FileDescriptor, MessageDescriptor, SerializeOptions};
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorProto, UninterpretedOption};
use protox::file::{File, FileResolver, GoogleFileResolver};

use super::json::{DepthLimit, JsonText};
use super::registry::SchemaSources;
use super::{check_name, words};

/// The name of the schema itself among its imports.
const MAIN: &str = "(schema)";

/// Usual imports that registries know by themselves, and so do not list as references.
const BUILT_IN: [(&str, &str); 6] = [
    ("confluent/meta.proto", ""),
    (
        "confluent/type/decimal.proto",
        "message Decimal { bytes value = 1; uint32 precision = 2; int32 scale = 3; }",
    ),
    (
        "google/type/date.proto",
        "message Date { int32 year = 1; int32 month = 2; int32 day = 3; }",
    ),
    (
        "google/type/latlng.proto",
        "message LatLng { double latitude = 1; double longitude = 2; }",
    ),
    (
        "google/type/money.proto",
        "message Money { string currency_code = 1; int64 units = 2; int32 nanos = 3; }",
    ),
    (
        "google/type/timeofday.proto",
        "message TimeOfDay { int32 hours=1; int32 minutes=2; int32 seconds=3; int32 nanos=4; }",
    ),
];

struct Imports(BTreeMap<String, FileDescriptorProto>);

impl FileResolver for Imports {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        GoogleFileResolver::new()
            .open_file(name)
            .or_else(|missing| {
                if let Some(file) = self.0.get(name) {
                    return Ok(File::from_file_descriptor_proto(file.clone()));
                }
                let (_, types) = BUILT_IN.iter().find(|it| it.0 == name).ok_or(missing)?;
                let package = name
                    .rsplit_once('/')
                    .unwrap_or_default()
                    .0
                    .replace('/', ".");
                File::from_source(
                    name,
                    &format!("syntax = 'proto3'; package {package}; {types}"),
                )
            })
    }
}

pub(super) fn compile(sources: &SchemaSources) -> Result<FileDescriptor, String> {
    let mut files = BTreeMap::new();
    let references = sources.references.iter().map(|it| (it.0.as_str(), it.1));
    for (name, text) in references.chain([(MAIN, &sources.main)]) {
        let parsed = File::from_source(name, text).map_err(words)?;
        let mut file = parsed.file_descriptor_proto().clone();
        (file.options, file.source_code_info, file.service) = (None, None, Vec::new());
        file.extension.iter_mut().for_each(|it| it.options = None);
        let scope_bytes = file.package().len();
        prepare(&mut file.message_type, &mut file.enum_type, scope_bytes)?;
        files.insert(name.to_owned(), file);
    }
    let mut compiler = protox::Compiler::with_file_resolver(Imports(files));
    let pool = compiler.open_file(MAIN).map_err(words)?.descriptor_pool();
    pool.get_file_by_name(MAIN)
        .ok_or_else(|| "it is empty".to_owned())
}

pub(super) fn decode(
    file: &FileDescriptor,
    mut data: &[u8],
    out: &mut JsonText,
) -> Result<(), String> {
    let kind = message_type(file, &mut data).ok_or("it names no message of the schema")?;
    let message = DynamicMessage::decode(kind, data).map_err(words)?;
    if let Some(field) = message.unknown_fields().next() {
        return Err(format!("the schema has no field {}", field.number()));
    }
    let options = SerializeOptions::new()
        .use_proto_field_name(true)
        .stringify_64_bit_integers(false)
        .skip_default_fields(false);
    let mut json = serde_json::Serializer::with_formatter(out, DepthLimit::default());
    message
        .serialize_with_options(&mut json, &options)
        .map_err(words)
}

/// Reads the path to a nested message: a count and indexes in zigzag, or 0 for the first message.
fn message_type(file: &FileDescriptor, data: &mut &[u8]) -> Option<MessageDescriptor> {
    let mut next = || {
        let zigzag = decode_varint(data).ok().filter(|it| it & 1 == 0)?;
        usize::try_from(zigzag >> 1).ok()
    };
    let count = next()?;
    let mut kind = file.messages().nth(if count == 0 { 0 } else { next()? })?;
    for _ in 1..count {
        let child = kind.child_messages().nth(next()?)?;
        kind = child;
    }
    Some(kind)
}

/// Drops the options that decoding does not need. Their definitions are often missing, and their
/// values can nest without limit.
fn prepare(
    messages: &mut [DescriptorProto],
    enums: &mut [EnumDescriptorProto],
    scope_bytes: usize,
) -> Result<(), String> {
    check_name(scope_bytes)?;
    let is_plain = |it: &UninterpretedOption| {
        it.aggregate_value.is_none() && matches!(&it.name[..], [name] if !name.is_extension)
    };
    for kind in enums {
        kind.value.iter_mut().for_each(|it| it.options = None);
        if let Some(options) = &mut kind.options {
            options.uninterpreted_option.retain(is_plain);
        }
    }
    for kind in messages {
        let fields = kind.field.iter_mut().chain(&mut kind.extension);
        fields.for_each(|it| it.options = None);
        kind.oneof_decl.iter_mut().for_each(|it| it.options = None);
        kind.extension_range
            .iter_mut()
            .for_each(|it| it.options = None);
        if let Some(options) = &mut kind.options {
            options.uninterpreted_option.retain(is_plain);
        }
        let scope_bytes = scope_bytes + kind.name().len();
        prepare(&mut kind.nested_type, &mut kind.enum_type, scope_bytes)?;
    }
    Ok(())
}
