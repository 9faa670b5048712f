//! Writes Avro as plain JSON: a union is its value, and bytes are in base64.

use std::collections::{BTreeMap, BTreeSet};

use apache_avro::reader::datum::GenericDatumReader;
use apache_avro::schema::{NamesRef, ResolvedSchema};
use apache_avro::types::Value as Datum;
use apache_avro::{BigDecimal, Schema, util};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use super::json::JsonText;
use super::registry::SchemaSources;
use super::{DEPTH_MAX, check_name, words};

/// Upper bound for a decoded value in memory. A few bytes of data can stand for any amount.
const MEMORY_BYTES_MAX: usize = 8 << 20;

/// Returns the schemas in an order in which each needs only earlier ones. The main one is last.
pub(super) fn compile(sources: &SchemaSources) -> Result<Vec<Schema>, String> {
    // The library keeps both limits for the whole process.
    util::max_allocation_bytes(MEMORY_BYTES_MAX);
    util::max_decode_recursion_depth(DEPTH_MAX);
    // One text can define several of the names.
    let references: BTreeSet<&String> = sources.references.values().collect();
    for text in references.iter().chain([&&sources.main]) {
        check_names(&serde_json::from_str(text).map_err(words)?)?;
    }
    let (main, mut open) = Schema::parse_str_with_list(&sources.main, references).map_err(words)?;
    let mut ordered = Vec::new();
    while !open.is_empty() {
        let known = ResolvedSchema::new_with_schemata(ordered.iter().collect()).map_err(words)?;
        let is_ready = |it: &Schema| {
            ResolvedSchema::new_with_known_schemata(vec![it], None, known.get_names()).is_ok()
        };
        // If none is ready, the next resolution says why.
        let next = open.iter().position(is_ready).unwrap_or(0);
        ordered.push(open.swap_remove(next));
    }
    ordered.push(main);
    Ok(ordered)
}

pub(super) fn decode(all: &[Schema], mut data: &[u8], out: &mut JsonText) -> Result<(), String> {
    let main = all.last().ok_or("there is no schema")?;
    let resolved = ResolvedSchema::new_with_schemata(all.iter().collect()).map_err(words)?;
    let reader = GenericDatumReader::builder(main).resolved_writer_schemata(resolved.clone());
    let datum = reader.build().and_then(|it| it.read_value(&mut data));
    let json = plain(datum.map_err(words)?, main, resolved.get_names())?;
    match data.len() {
        0 => serde_json::to_writer(out, &json).map_err(words),
        left => Err(format!("bytes are left over: {left}")),
    }
}

fn check_names(schema: &Value) -> Result<(), String> {
    match schema {
        Value::Array(items) => items.iter().try_for_each(check_names),
        Value::Object(object) => object
            .iter()
            .try_for_each(|it| match (it.0.as_str(), it.1) {
                ("name" | "namespace", Value::String(name)) => check_name(name.len()),
                (_, inner) => check_names(inner),
            }),
        _ => Ok(()),
    }
}

/// The library's own JSON has decimals without their scale, and bytes as lists of numbers.
fn plain(datum: Datum, schema: &Schema, names: &NamesRef<'_>) -> Result<Value, String> {
    match (datum, schema) {
        (datum, Schema::Ref { name }) => plain(
            datum,
            names.get(name).ok_or("a name is not defined")?,
            names,
        ),
        (Datum::Union(index, inner), Schema::Union(union)) => {
            plain(*inner, &union.variants()[index as usize], names)
        }
        (Datum::Array(items), Schema::Array(array)) => {
            let items = items.into_iter();
            items.map(|it| plain(it, &array.items, names)).collect()
        }
        (Datum::Map(entries), Schema::Map(map)) => {
            let entry = |(key, value)| Ok((key, plain(value, &map.types, names)?));
            BTreeMap::from_iter(entries)
                .into_iter()
                .map(entry)
                .collect()
        }
        (Datum::Record(values), Schema::Record(record)) => (values.into_iter().zip(&record.fields))
            .map(|((name, value), field)| Ok((name, plain(value, &field.schema, names)?)))
            .collect(),
        (Datum::Decimal(digits), Schema::Decimal(decimal)) => {
            let scale = i64::try_from(decimal.scale).map_err(words)?;
            Ok(BigDecimal::new(digits.into(), scale).to_string().into())
        }
        (Datum::Bytes(bytes) | Datum::Fixed(_, bytes), _) => Ok(STANDARD.encode(bytes).into()),
        (Datum::Float(it), _) => Ok(float(format!("{it:?}"))),
        (Datum::Double(it), _) => Ok(float(format!("{it:?}"))),
        (other, _) => other.try_into().map_err(words),
    }
}

/// JSON has no number for NaN and the infinities, so they stay text.
fn float(text: String) -> Value {
    let number = text.parse().ok().and_then(serde_json::Number::from_f64);
    number.map_or(Value::String(text), Value::Number)
}
