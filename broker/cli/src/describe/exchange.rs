//! Shows the settings and bindings of an exchange, and how a queue routes its dead letters.

use millrace_crds::ExchangeType;
use millrace_proto::v1::{Binding, DescribeResponse, Exchange, queue_spec};
use serde_json::{Value, json};

use super::bindings::conditions;
use super::{FieldTable, or_none};
use crate::table::table;

pub(super) fn settings(fields: &mut FieldTable, exchange: &Exchange) {
    let kind = ExchangeType::from(exchange.r#type());
    fields.add("Exchange type", format_args!("{kind:?}"));
    fields.add("Alternate", or_none(&exchange.alternate));
    for (name, is_set) in [
        ("Internal", exchange.internal),
        ("Auto-delete", exchange.auto_delete),
        ("Delays by x-delay", exchange.delayed),
    ] {
        if is_set {
            fields.add(name, "yes");
        }
    }
    let rows = exchange.subjects.iter().map(|rule| {
        let lists = [&rule.users, &rule.groups, &rule.publish, &rule.subscribe];
        lists.map(|texts| or_none(&texts.join(", "))).to_vec()
    });
    let rows: Vec<_> = rows.collect();
    if !rows.is_empty() {
        let text = table(&["USERS", "GROUPS", "PUBLISH", "SUBSCRIBE"], &rows);
        fields.section("Permissions by subject", &text);
    }
}

/// Where dead letters are routed; `None` if they are not.
pub(super) fn dead_route(spec: &queue_spec::DeadLetter) -> Option<String> {
    let way = match spec.topic.as_str() {
        "" if spec.by_subject => "to the queue that their subject names".to_owned(),
        "" => return None,
        topic => format!("to {topic}"),
    };
    Some(match &spec.subject {
        Some(subject) => format!("{way}, with the subject {subject:?}"),
        None => way,
    })
}

pub(super) fn bindings(fields: &mut FieldTable, described: &DescribeResponse) {
    let rows = all(described).map(|(destination, it)| {
        let (pattern, headers) = (or_none(&it.pattern), or_none(&conditions(it)));
        vec![it.topic.clone(), destination.to_owned(), pattern, headers]
    });
    let rows: Vec<_> = rows.collect();
    if rows.is_empty() {
        return;
    }
    let mut text = table(&["EXCHANGE", "DESTINATION", "PATTERN", "HEADERS"], &rows);
    let more = (described.exchange_binding_count).saturating_sub(rows.len() as u64);
    if more > 0 {
        text.push_str(&format!("and {more} more"));
    }
    fields.section("Exchange bindings", &text);
}

pub(super) fn bindings_as_json(described: &DescribeResponse) -> Value {
    let one = |(destination, it): (&str, &Binding)| {
        json!({
            "exchange": it.topic,
            "destination": destination,
            "subject": it.pattern,
            "headers": conditions(it),
        })
    };
    all(described).map(one).collect()
}

fn all(described: &DescribeResponse) -> impl Iterator<Item = (&str, &Binding)> {
    let all = described.exchange_bindings.iter();
    all.filter_map(|one| Some((one.queue.as_str(), one.binding.as_ref()?)))
}
