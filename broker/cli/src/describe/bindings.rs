//! Shows the bindings of a queue by owner, each with the start that counts for it.

use millrace_proto::v1::topology_object::Spec;
use millrace_proto::v1::{Binding, DescribeResponse, binding};
use serde_json::{Value, json};

use super::{FieldTable, or_none};
use crate::table::table;

/// Adds a table for the bindings of each owner.
pub(super) fn add(fields: &mut FieldTable, described: &DescribeResponse) {
    let (declared, by_clients) = (declared(described), by_clients(described));
    for (name, bindings) in [("Bindings", declared), ("Bindings by clients", by_clients)] {
        let rows: Vec<_> = bindings.iter().map(row).collect();
        if !rows.is_empty() {
            let head = ["TOPIC", "PATTERN", "HEADERS", "START"];
            fields.section(name, &table(&head, &rows));
        }
    }
}

/// The starts of all bindings, for the JSON output.
pub(super) fn starts(described: &DescribeResponse) -> Value {
    let all = declared(described).iter().chain(by_clients(described));
    all.map(|it| json!({"topic": it.topic, "subject": it.pattern, "start": start(it)}))
        .collect()
}

fn declared(described: &DescribeResponse) -> &[Binding] {
    match described.declared.as_ref().and_then(|it| it.spec.as_ref()) {
        // Brokers of version 0.2.0 only send the declaration.
        Some(Spec::Queue(spec)) if described.declared_bindings.is_empty() => &spec.bindings,
        _ => &described.declared_bindings,
    }
}

fn by_clients(described: &DescribeResponse) -> &[Binding] {
    let summary = described.summary.as_ref();
    summary.map_or(&[], |summary| &summary.client_bindings)
}

/// The conditions of a binding on headers, and its selector, in one line.
pub(crate) fn conditions(binding: &Binding) -> String {
    let conditions = binding.headers.iter().map(|header| {
        let typed = header.typed.as_ref().and_then(|it| it.value.as_ref());
        match (&header.value, typed) {
            (Some(value), _) => format!("{}={value}", header.name),
            (None, Some(typed)) => format!("{}={typed:?}", header.name),
            (None, None) => header.name.clone(),
        }
    });
    let (joint, note) = match binding.r#match() {
        binding::Match::Any => (" or ", ""),
        binding::Match::All | binding::Match::Unspecified => (" and ", ""),
        binding::Match::AnyButX => (" or ", " (without x-*)"),
        binding::Match::AllButX => (" and ", " (without x-*)"),
        binding::Match::NotCompared => (", ", " (not compared)"),
    };
    let headers = conditions.collect::<Vec<_>>().join(joint) + note;
    match binding.selector.replace(char::is_control, " ").trim() {
        "" => headers,
        selector => format!("{headers} where {selector}")
            .trim_start()
            .to_owned(),
    }
}

fn row(binding: &Binding) -> Vec<String> {
    let conditions = conditions(binding);
    vec![
        binding.topic.clone(),
        binding.pattern.clone(),
        or_none(&conditions),
        start(binding),
    ]
}

fn start(binding: &Binding) -> String {
    match binding.start() {
        binding::Start::Earliest => "Earliest".to_owned(),
        binding::Start::Now => "Now".to_owned(),
        binding::Start::At => binding.start_at.unwrap_or_default().to_string(),
    }
}
