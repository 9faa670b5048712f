//! Verdicts, rates and counters as cells, lines and JSON. A figure that is not known is `?` or
//! `null`, never 0.

use millrace_proto::v1::verdict::{Kind, Severity};
use millrace_proto::v1::{Activity, ConsumerCount, Counters, Departure, Inflow, Rates, Verdict};
use serde_json::{Value, json};

use crate::json::time;
use crate::table::age;

/// Stands for a figure that is not known.
pub(crate) const UNKNOWN: &str = "?";

pub(crate) fn kind(activity: Option<&Activity>) -> Kind {
    let verdict = activity.and_then(|it| it.verdict.as_ref());
    verdict.map_or(Kind::Unspecified, Verdict::kind)
}

pub(crate) fn evidence(activity: Option<&Activity>) -> &str {
    let verdict = activity.and_then(|it| it.verdict.as_ref());
    verdict.map_or("", |verdict| &verdict.evidence)
}

pub(crate) fn needs_a_look(kind: Kind) -> bool {
    kind.severity() >= Severity::Warning
}

/// Parses the name of a verdict in any case.
pub(crate) fn verdict_named(name: &str) -> Result<Kind, String> {
    Kind::from_name(name).ok_or_else(|| {
        let names = Kind::ALL.map(Kind::name).join(", ");
        format!("the health statuses are {names}")
    })
}

/// Formats messages in a second: `0`, `0.1`, `2.5`, `1200`. Any traffic is more than `0`.
pub(crate) fn rate(rate: Option<f64>) -> String {
    match rate.filter(|rate| rate.is_finite()) {
        None => UNKNOWN.to_owned(),
        Some(rate) if rate <= 0.0 => "0".to_owned(),
        Some(rate) if rate < 9.95 => format!("{:.1}", rate.max(0.1)),
        Some(rate) => format!("{rate:.0}"),
    }
}

/// The cells `VERDICT`, `IN/S` and `DONE/S`.
pub(crate) fn cells(activity: Option<&Activity>) -> [String; 3] {
    let rates = activity.and_then(|it| it.rates);
    [
        kind(activity).name().to_owned(),
        rate(rates.map(|it| it.received)),
        rate(rates.map(|it| it.done)),
    ]
}

/// Names and values for a description: the verdict with its evidence, then what is known.
pub(crate) fn fields(activity: &Activity) -> Vec<(&'static str, String)> {
    let mut fields = Vec::new();
    if let Some(verdict) = &activity.verdict {
        let since = verdict
            .since
            .map(|_| format!(", for {}", age(verdict.since)));
        let name = verdict.kind().name();
        fields.push(("Verdict", format!("{name}{}", since.unwrap_or_default())));
        fields.push(("Evidence", verdict.evidence.clone()));
        if needs_a_look(verdict.kind()) {
            fields.push(("Runbook", runbook(verdict.kind())));
        }
    }
    fields.push(("A second", rates(activity.rates)));
    fields.extend(activity.counters.map(|it| ("Counted", counters(&it))));
    if activity.recent_dead_letters > 0 {
        let count = activity.recent_dead_letters;
        fields.push(("New dead letters", format!("{count} in the last hour")));
    }
    fields.extend(late_by(activity).map(|it| ("Late by", format!("{it:.0}s"))));
    for pollers in activity.consumers.iter().filter(|it| it.polling) {
        let client = client(&pollers.name, &pollers.principal, &pollers.protocol);
        fields.push(("Polling", format!("{} of {client}", pollers.count)));
    }
    if let Some(left) = &activity.last_departure {
        let client = client(&left.name, &left.principal, &left.protocol);
        let how = if left.lost { "was lost" } else { "left" };
        let text = format!("{client} {how} {} ago", age(left.at));
        fields.push(("Last consumer", text));
    }
    fields.retain(|(_, value)| !value.is_empty());
    fields
}

/// The place in the manual that says what to do about a verdict.
pub(crate) fn runbook(kind: Kind) -> String {
    format!("docs/runbooks.md#{}", kind.runbook())
}

/// Messages in a second by what happens to them, such as `12 in, 11 done`.
pub(crate) fn rates(rates: Option<Rates>) -> String {
    let Some(rates) = rates else {
        return UNKNOWN.to_owned();
    };
    let others = [
        (rates.delivered, "delivered"),
        (rates.done, "done"),
        (rates.failed, "failed"),
        (rates.dead, "dead"),
        (rates.unroutable, "unroutable"),
    ];
    let others = others.into_iter().filter(|(it, _)| *it > 0.0);
    let all = [(rates.received, "in")].into_iter().chain(others);
    let all = all.map(|(it, what)| format!("{} {what}", rate(Some(it))));
    all.collect::<Vec<_>>().join(", ")
}

/// Adds `verdict` and `activity` to the JSON of an object, if the broker has told them.
pub(crate) fn add_json(value: &mut Value, activity: Option<&Activity>) {
    let Some(activity) = activity else {
        return;
    };
    let kind = kind(Some(activity));
    let verdict = activity.verdict.as_ref();
    value["verdict"] = json!({
        "name": kind.name(),
        "severity": severity(kind),
        "evidence": evidence(Some(activity)),
        "since": moment(verdict.and_then(|it| it.since)),
    });
    let losses = activity
        .losses
        .iter()
        .map(|it| (it.cause.clone(), Value::from(it.messages)));
    value["activity"] = json!({
        "rates": activity.rates.map(rates_json),
        "counters": activity.counters.as_ref().map(counters_json),
        "recent_dead_letters": activity.rates.map(|_| activity.recent_dead_letters),
        "losses": Value::Object(losses.collect()),
        "late_by_seconds": late_by(activity),
        "inflows": activity.inflows.iter().map(inflow_json).collect::<Value>(),
        "consumers": activity.consumers.iter().map(consumers_json).collect::<Value>(),
        "last_departure": activity.last_departure.as_ref().map(departure_json),
    });
}

pub(crate) fn rates_json(rates: Rates) -> Value {
    json!({
        "received": rates.received,
        "delivered": rates.delivered,
        "done": rates.done,
        "failed": rates.failed,
        "dead": rates.dead,
        "unroutable": rates.unroutable,
    })
}

/// A time for JSON, if it is known.
pub(crate) fn moment(at: Option<prost_types::Timestamp>) -> Option<String> {
    at.map(|_| time(millrace_client::timestamp(at)))
}

/// In seconds.
pub(crate) fn late_by(activity: &Activity) -> Option<f64> {
    let late = std::time::Duration::try_from(activity.late_by?).ok()?;
    Some(late.as_secs_f64())
}

const fn severity(kind: Kind) -> &'static str {
    match kind.severity() {
        Severity::Unspecified => "Unknown",
        Severity::Good => "Good",
        Severity::Neutral => "Neutral",
        Severity::Warning => "Warning",
        Severity::Bad => "Bad",
    }
}

/// A client by as much as is known of it, such as `billing (ann, amqp)`.
fn client(name: &str, principal: &str, protocol: &str) -> String {
    let details = [principal, protocol]
        .into_iter()
        .filter(|it| !it.is_empty());
    let details = details.collect::<Vec<_>>().join(", ");
    match (name, details.as_str()) {
        ("", "") => "<unnamed>".to_owned(),
        (one, "") | ("", one) => one.to_owned(),
        (name, details) => format!("{name} ({details})"),
    }
}

const fn named_counters(counters: &Counters) -> [(&'static str, u64); 14] {
    [
        ("received", counters.received),
        ("delivered", counters.delivered),
        ("redelivered", counters.redelivered),
        ("accepted", counters.accepted),
        ("retried", counters.retried),
        ("rejected", counters.rejected),
        ("released", counters.released),
        ("lapsed", counters.lapsed),
        ("dead_max_deliveries", counters.dead_max_deliveries),
        ("dead_rejected", counters.dead_rejected),
        ("dead_expired", counters.dead_expired),
        ("dead_displaced", counters.dead_displaced),
        ("unroutable", counters.unroutable),
        ("read", counters.read),
    ]
}

/// The counters that are not 0, and the time that they cover.
fn counters(counters: &Counters) -> String {
    let some = named_counters(counters).into_iter();
    let some = some.filter(|(_, count)| *count > 0).map(|(name, count)| {
        let name = name.replace("dead_", "dead: ").replace('_', " ");
        format!("{count} {name}")
    });
    let text = some.collect::<Vec<_>>().join(", ");
    match counters.since {
        Some(_) if !text.is_empty() => format!("{text}, within {}", age(counters.since)),
        _ => text,
    }
}

fn counters_json(counters: &Counters) -> Value {
    let mut value = json!({ "since": moment(counters.since) });
    for (name, count) in named_counters(counters) {
        value[name] = count.into();
    }
    value
}

fn inflow_json(inflow: &Inflow) -> Value {
    json!({
        "topic": inflow.topic,
        "patterns": inflow.patterns,
        "rate": inflow.rate,
        "copied": inflow.copied,
        "lag": inflow.lag,
        "stalled": inflow.stalled,
    })
}

fn consumers_json(consumers: &ConsumerCount) -> Value {
    json!({
        "principal": consumers.principal,
        "protocol": consumers.protocol,
        "name": consumers.name,
        "count": consumers.count,
        "polling": consumers.polling,
    })
}

fn departure_json(left: &Departure) -> Value {
    json!({
        "name": left.name,
        "principal": left.principal,
        "protocol": left.protocol,
        "at": moment(left.at),
        "lost": left.lost,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_no_traffic_is_zero() {
        let rates = [None, Some(f64::NAN), Some(0.0), Some(0.01), Some(9.96)];
        assert_eq!(rates.map(rate), ["?", "?", "0", "0.1", "10"]);
    }
}
