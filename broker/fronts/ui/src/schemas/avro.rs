//! Writes Avro as plain JSON: a union is its value, and bytes are in base64.

use std::fmt;
use std::io::{BufRead as _, Write as _};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_avro_fast::Schema;
use serde_avro_fast::de::read::SliceRead;
use serde_avro_fast::de::{DeserializerConfig, DeserializerState};
use serde_avro_fast::schema::{RegularType, SchemaMut};
use serde_json::{Value, json};

use super::json::JsonText;
use super::registry::SchemaSources;
use super::{DEPTH_MAX, check_name, words};

/// Upper bound for the fields of all records, each with those of the records directly inside it.
const FIELDS_MAX: usize = 1_000_000;

/// Writes the value that it visits, with a separator before it.
struct Transcriber<'a>(&'a mut JsonText, &'static str);

/// The parser looks for records that contain themselves, in a time that can double with each
/// record. So it gets every field wrapped in an array, and the real ones after `check_nesting`.
pub(super) fn compile(sources: &SchemaSources) -> Result<Schema, String> {
    let prepared = |text: &String| {
        let mut schema: Value = serde_json::from_str(text).map_err(words)?;
        prepare(&mut schema).map(|()| schema.to_string())
    };
    let references: Result<Vec<_>, _> = sources.references.values().map(prepared).collect();
    let mut references = references?;
    // One text can define several of the names.
    references.sort_unstable();
    references.dedup();
    let mut schema =
        SchemaMut::from_schemata(&prepared(&sources.main)?, references).map_err(words)?;
    let wrapped = schema.nodes().to_vec();
    for node in schema.nodes_mut() {
        if let RegularType::Record(record) = &mut node.type_ {
            for field in &mut record.fields {
                if let RegularType::Array(array) = &wrapped[field.type_.idx()].type_ {
                    field.type_ = array.items;
                }
            }
        }
    }
    check_nesting(&schema)?;
    schema.freeze().map_err(words)
}

pub(super) fn decode(schema: &Schema, data: &[u8], out: &mut JsonText) -> Result<(), String> {
    let mut config = DeserializerConfig::new(schema);
    config.allowed_depth = DEPTH_MAX;
    let mut state = DeserializerState::with_config(SliceRead::new(data), config);
    Transcriber(out, "")
        .deserialize(state.deserializer())
        .map_err(words)?;
    match state.into_reader().fill_buf().map_err(words)?.len() {
        0 => Ok(()),
        left => Err(format!("bytes are left over: {left}")),
    }
}

fn check_nesting(schema: &SchemaMut) -> Result<(), String> {
    let (nodes, mut fields) = (schema.nodes(), 0);
    let mut open: Vec<usize> = (0..nodes.len()).collect();
    while let Some(at) = open.pop() {
        if let RegularType::Record(record) = &nodes[at].type_ {
            open.extend(record.fields.iter().map(|field| field.type_.idx()));
            fields += record.fields.len();
        }
        if fields > FIELDS_MAX {
            return Err(format!("its records nest more than {FIELDS_MAX} fields"));
        }
    }
    Ok(())
}

fn prepare(schema: &mut Value) -> Result<(), String> {
    let object = match schema {
        Value::Array(variants) => return variants.iter_mut().try_for_each(prepare),
        Value::Object(object) => object,
        _ => return Ok(()),
    };
    if object.contains_key("precision") {
        // Avro has this default for a decimal, and the parser does not.
        object.entry("scale").or_insert(json!(0));
    }
    for (key, value) in object {
        match (key.as_str(), value) {
            ("name" | "namespace", Value::String(name)) => check_name(name.len())?,
            ("items" | "values", inner) => prepare(inner)?,
            ("fields", Value::Array(fields)) => {
                for field in fields {
                    let inner = field.get_mut("type").ok_or("a field has no type")?;
                    prepare(inner)?;
                    *inner = json!({ "type": "array", "items": inner.take() });
                }
            }
            _ => {}
        }
    }
    Ok(())
}

impl Transcriber<'_> {
    fn mark<E: Error>(&mut self, mark: &str) -> Result<(), E> {
        self.0.write_all(mark.as_bytes()).map_err(E::custom)
    }

    fn value<E: Error>(self, value: impl Serialize) -> Result<(), E> {
        serde_json::to_writer(self.0, &value).map_err(E::custom)
    }
}

impl<'de> DeserializeSeed<'de> for Transcriber<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(mut self, data: D) -> Result<(), D::Error> {
        self.mark::<D::Error>(self.1)?;
        data.deserialize_any(self)
    }
}

/// Methods of a visitor, each with the JSON for its value.
macro_rules! scalars {
    ($($method:ident($($name:ident: $kind:ty)?) => $json:expr;)*) => {
        $(fn $method<E: Error>(self $(, $name: $kind)?) -> Result<(), E> { self.value($json) })*
    };
}

impl<'de> Visitor<'de> for Transcriber<'_> {
    type Value = ();

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("any value")
    }

    scalars! {
        visit_unit() => Value::Null;
        visit_bool(it: bool) => it;
        visit_i64(it: i64) => it;
        visit_u64(it: u64) => it;
        visit_f32(it: f32) => float(format!("{it:?}"));
        visit_f64(it: f64) => float(format!("{it:?}"));
        visit_str(it: &str) => it;
        visit_bytes(it: &[u8]) => STANDARD.encode(it);
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<(), A::Error> {
        self.mark::<A::Error>("[")?;
        let mut comma = "";
        while items
            .next_element_seed(Transcriber(self.0, comma))?
            .is_some()
        {
            comma = ",";
        }
        self.mark("]")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut fields: A) -> Result<(), A::Error> {
        self.mark::<A::Error>("{")?;
        let mut comma = "";
        while fields.next_key_seed(Transcriber(self.0, comma))?.is_some() {
            fields.next_value_seed(Transcriber(self.0, ":"))?;
            comma = ",";
        }
        self.mark("}")
    }
}

/// JSON has no number for NaN and the infinities, so they stay text.
fn float(text: String) -> Value {
    let number = text.parse().ok().and_then(serde_json::Number::from_f64);
    number.map_or(Value::String(text), Value::Number)
}
