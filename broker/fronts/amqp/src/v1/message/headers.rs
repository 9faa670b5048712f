//! Converts between values of AMQP 1.0 and native headers, ids and times.

use std::ops::RangeInclusive;

use bytes::Bytes;
use millrace_proto::v1::header::Value as Native;
use millrace_proto::v1::{Header, HeaderList};
use millrace_types::{HEADER_DEPTH_MAX, HEADER_ENTRIES_MAX, HEADER_NAME_BYTES_MAX};
use prost_types::Timestamp;

use crate::v1::encoded::{
    ARRAY, BINARY, DOUBLE, Encoded, LIST, LONG, MAP, NULL, STRING, SYMBOL, TIMESTAMP, UUID, Writer,
};

/// The years 1 to 9999, which protobuf's times cover.
const SECONDS: RangeInclusive<i64> = -62_135_596_800..=253_402_300_799;
const UUID_PREFIX: &str = "urn:uuid:";

/// Leaves out the entries that break a native limit, or have a type without a native form.
pub(in crate::v1) fn native<'a>(
    entries: impl Iterator<Item = (Encoded<'a>, Encoded<'a>)>,
) -> impl Iterator<Item = Header> {
    let mut entries_left = HEADER_ENTRIES_MAX;
    entries.filter_map(move |(name, value)| {
        let (name, mut left) = (name.text().filter(|it| !it.is_empty())?, entries_left);
        let header = header(name, value, HEADER_DEPTH_MAX, &mut left)?;
        entries_left = left;
        Some(header)
    })
}

/// `levels` and `entries_left` bound the lists and maps in the value.
fn header(
    name: &str,
    value: Encoded<'_>,
    levels: usize,
    entries_left: &mut usize,
) -> Option<Header> {
    if name.len() > HEADER_NAME_BYTES_MAX || (value.kind() >= LIST && levels == 0) {
        return None;
    }
    let mut entry = |name: &str, value: Encoded<'_>| {
        *entries_left = entries_left.checked_sub(1)?;
        header(name, value, levels - 1, entries_left)
    };
    let value = match value.kind() {
        NULL => None,
        STRING | SYMBOL | UUID => Some(Native::Text(id_text(value)?)),
        BINARY => Some(Native::Binary(Bytes::copy_from_slice(value.data))),
        TIMESTAMP => Some(Native::Time(time(value.integer()?)?)),
        LIST | ARRAY => {
            let entries = value.items().map(|item| entry("", item));
            let entries = entries.collect::<Option<_>>()?;
            Some(Native::List(HeaderList { entries }))
        }
        MAP => {
            let entries = value.entries().map(|(name, it)| entry(name.text()?, it));
            let entries = entries.collect::<Option<_>>()?;
            Some(Native::Table(HeaderList { entries }))
        }
        _ => {
            let number = value.integer().map(Native::Integer);
            let number = number.or_else(|| value.float().map(Native::Decimal));
            Some(number.or_else(|| value.boolean().map(Native::Boolean))?)
        }
    };
    let name = name.to_owned();
    Some(Header { name, value })
}

/// The first header of each name, because the keys of a map are distinct.
pub(super) fn distinct(headers: &[Header]) -> impl Iterator<Item = &Header> {
    let mut names = std::collections::BTreeSet::new();
    headers.iter().filter(move |&it| names.insert(&it.name))
}

pub(in crate::v1) fn write_map(out: &mut Writer, headers: &[Header]) {
    out.compound(MAP, |out| {
        distinct(headers).for_each(|it| write_value(out.string(&it.name), it));
    });
}

pub(super) fn write_value(out: &mut Writer, header: &Header) {
    match &header.value {
        None => out.null(),
        Some(Native::Text(text)) => out.variable(STRING, text.as_bytes()),
        Some(Native::Binary(bytes)) => out.variable(BINARY, bytes),
        Some(Native::Integer(number)) => out.fixed(LONG, &number.to_be_bytes()),
        Some(Native::Decimal(number)) => out.fixed(DOUBLE, &number.to_be_bytes()),
        Some(Native::Boolean(truth)) => out.boolean(*truth),
        Some(Native::Time(time)) => write_time(out, Some(*time)),
        Some(Native::List(list)) => out.compound(LIST, |out| {
            list.entries.iter().for_each(|it| write_value(out, it));
        }),
        Some(Native::Table(table)) => write_map(out, &table.entries),
    }
}

pub(super) fn time(millis: i64) -> Option<Timestamp> {
    let seconds = Some(millis.div_euclid(1000)).filter(|it| SECONDS.contains(it))?;
    let nanos = i32::try_from(millis.rem_euclid(1000) * 1_000_000).ok()?;
    Some(Timestamp { seconds, nanos })
}

pub(super) fn millis(time: Timestamp) -> i64 {
    let whole = time.seconds.saturating_mul(1000);
    whole.saturating_add((time.nanos / 1_000_000).into())
}

pub(super) fn write_time(out: &mut Writer, time: Option<Timestamp>) {
    out.optional(TIMESTAMP, time.map(|it| millis(it).to_be_bytes()));
}

/// A message id or correlation id as text; `None` for a binary one that is not UTF-8.
pub(super) fn id_text(id: Encoded<'_>) -> Option<String> {
    if id.code == UUID {
        return Some(uuid_text(u128::from_be_bytes(id.data.try_into().ok()?)));
    }
    let number = || id.integer::<u64>().map(|it| it.to_string());
    id.text().map(str::to_owned).or_else(number)
}

/// A UUID gets its type back, so that a requester recognizes the reply from another protocol.
pub(super) fn write_id(out: &mut Writer, id: &str) {
    let digits = id.strip_prefix(UUID_PREFIX).map(|it| it.replace('-', ""));
    match digits.and_then(|it| u128::from_str_radix(&it, 16).ok()) {
        Some(uuid) if uuid_text(uuid) == id => out.fixed(UUID, &uuid.to_be_bytes()),
        _ => write_text(out, STRING, id),
    }
}

/// Writes null for an empty text, and for a symbol that is not ASCII.
pub(super) fn write_text(out: &mut Writer, code: u8, text: &str) {
    if text.is_empty() || (code == SYMBOL && !text.is_ascii()) {
        out.null();
    } else {
        out.variable(code, text.as_bytes());
    }
}

fn uuid_text(uuid: u128) -> String {
    let mut text = format!("{UUID_PREFIX}{uuid:032x}");
    for digits in [20, 16, 12, 8] {
        text.insert(UUID_PREFIX.len() + digits, '-');
    }
    text
}
