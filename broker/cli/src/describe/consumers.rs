//! The consumers of a queue, with the identity of each from feature level 4 on.

use millrace_proto::v1::ConsumerInfo;
use serde_json::{Value, json};

use super::{FieldTable, or_none};
use crate::activity::moment;
use crate::table::{age, table};

const HEAD: [&str; 8] = [
    "NAME",
    "IN-FLIGHT",
    "CONNECTED",
    "PROTOCOL",
    "PRINCIPAL",
    "ADDRESS",
    "AGE",
    "LAST-SETTLED",
];
/// Number of the columns that every broker fills.
const FIRST_COLUMNS: usize = 3;

pub(super) fn add(fields: &mut FieldTable, consumers: &[ConsumerInfo]) {
    if consumers.is_empty() {
        return;
    }
    let columns = match consumers.iter().any(|it| it.since.is_some()) {
        true => HEAD.len(),
        false => FIRST_COLUMNS,
    };
    let rows = consumers.iter().map(|it| row(it)[..columns].to_vec());
    let rows: Vec<_> = rows.collect();
    fields.section("Consumers", &table(&HEAD[..columns], &rows));
}

pub(super) fn as_json(consumer: &ConsumerInfo) -> Value {
    let mut value = json!({
        "name": consumer.name,
        "in_flight": consumer.in_flight,
        "connected": consumer.connected,
        "waiting": consumer.waiting,
    });
    if consumer.since.is_some() {
        value["protocol"] = consumer.protocol.as_str().into();
        value["principal"] = consumer.principal.as_str().into();
        value["client_address"] = consumer.client_address.as_str().into();
        value["since"] = moment(consumer.since).into();
        value["last_settled_at"] = moment(consumer.last_settled_at).into();
    }
    value
}

fn row(consumer: &ConsumerInfo) -> [String; HEAD.len()] {
    let connected = match (consumer.connected, consumer.waiting) {
        (true, true) => "waiting",
        (true, false) => "yes",
        (false, _) => "no",
    };
    [
        or_none(&consumer.name),
        consumer.in_flight.to_string(),
        connected.to_owned(),
        or_none(&consumer.protocol),
        or_none(&consumer.principal),
        or_none(&consumer.client_address),
        age(consumer.since),
        age(consumer.last_settled_at),
    ]
}
