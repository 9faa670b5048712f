//! Writes the deaths of a dead letter as RabbitMQ's headers `x-death`, `x-first-death-*` and
//! `x-last-death-*`.
//!
//! A client that publishes a dead letter again sends its `x-death` along, and gives up at some
//! count. So the counts in the sender's header are added to those of the broker.

use millrace_proto::v1;
use millrace_proto::v1::death::Reason;

use super::expiration;
use crate::names;
use crate::wire::{Properties, Table, Value};

const FIELDS: [&str; 3] = ["queue", "reason", "exchange"];
const FIRST: [&str; 3] = [
    "x-first-death-queue",
    "x-first-death-reason",
    "x-first-death-exchange",
];
const LAST: [&str; 3] = [
    "x-last-death-queue",
    "x-last-death-reason",
    "x-last-death-exchange",
];

pub(super) fn add(message: &v1::Message, properties: &mut Properties) {
    if message.death.is_some() {
        properties.expiration = None;
    }
    let counts = counts(message);
    let mut deaths: Vec<Table> = counts.iter().map(table).collect();
    let headers = properties.headers.get_or_insert_default();
    let first = counts.iter().position(|count| count.first);
    let first = first.unwrap_or(deaths.len().saturating_sub(1));
    if let Some(death) = deaths.get_mut(first) {
        add_copied_keys(death, headers);
    }
    if headers.get(FIRST[0]).is_none() {
        copy(deaths.get(first), FIRST, headers);
    }
    copy(deaths.first(), LAST, headers);
    let mut others = Vec::new();
    if let Some(Value::Array(sent)) = headers.remove("x-death") {
        others.extend(sent.into_iter().filter(|sent| !merge(&mut deaths, sent)));
    }
    let all = deaths.into_iter().map(Value::Table).chain(others);
    headers.set("x-death", Value::Array(all.collect()));
}

/// The deaths by queue and reason, the latest first. Only letters that have passed an exchange
/// carry these counts.
pub(crate) fn counts(message: &v1::Message) -> Vec<v1::DeathCount> {
    let mut counts = message.death_counts.clone();
    let counted = counts.len();
    for death in message.death.iter().chain(&message.earlier_deaths) {
        let is_same = |it: &v1::DeathCount| it.queue == death.queue && it.reason == death.reason;
        match counts.iter().position(is_same) {
            Some(at) if at < counted => {}
            Some(at) => counts[at].count += 1,
            None => counts.push(v1::DeathCount {
                queue: death.queue.clone(),
                reason: death.reason,
                count: 1,
                died_at: death.died_at,
                published_to: message.published_to.clone(),
                subject: message.subject.clone(),
                ..v1::DeathCount::default()
            }),
        }
    }
    counts
}

pub(crate) fn reason(death: &v1::DeathCount) -> &'static str {
    match death.reason() {
        Reason::MaxDeliveries => "delivery_limit",
        Reason::Expired => "expired",
        Reason::Displaced => "maxlen",
        Reason::Rejected | Reason::Unspecified => "rejected",
    }
}

fn table(death: &v1::DeathCount) -> Table {
    let seconds = death.died_at.map_or(0, |time| time.seconds);
    let count = death.count.try_into().unwrap_or(i64::MAX);
    let keys = vec![death.subject.as_str().into()];
    let mut table = Table::from([
        ("count", Value::I64(count)),
        ("reason", reason(death).into()),
        ("queue", names::of_text(&death.queue).as_str().into()),
        ("time", Value::Time(seconds.try_into().unwrap_or(0))),
        (
            "exchange",
            names::of_text(&death.published_to).as_str().into(),
        ),
        ("routing-keys", Value::Array(keys)),
    ]);
    if let Some(expiration) = death.ttl.and_then(expiration) {
        table.set("original-expiration", Value::Text(expiration));
    }
    table
}

/// The keys in the header `CC` are routing keys of the message as it was published.
fn add_copied_keys(death: &mut Table, headers: &Table) {
    if let (Some(Value::Array(keys)), Some(Value::Array(copied))) =
        (death.get("routing-keys"), headers.get("CC"))
    {
        let copied = copied.iter().filter(|key| key.text().is_some());
        let all = keys.iter().chain(copied).cloned().collect();
        death.set("routing-keys", Value::Array(all));
    }
}

fn copy(death: Option<&Table>, names: [&'static str; 3], headers: &mut Table) {
    for (field, name) in FIELDS.into_iter().zip(names) {
        if let Some(value) = death.and_then(|death| death.get(field)) {
            headers.set(name, value.clone());
        }
    }
}

/// Adds the count of a death that the sender has named. Returns false if the broker has no death
/// of that queue and reason.
fn merge(deaths: &mut [Table], sent: &Value) -> bool {
    let Value::Table(sent) = sent else {
        return false;
    };
    let is_same = |own: &&mut Table| {
        ["queue", "reason"]
            .iter()
            .all(|it| own.get(it) == sent.get(it))
    };
    let Some(own) = deaths.iter_mut().find(is_same) else {
        return false;
    };
    let count = |death: &Table| death.get("count").and_then(Value::integer).unwrap_or(0);
    let sum = count(own).saturating_add(count(sent));
    own.set("count", Value::I64(sum));
    true
}
