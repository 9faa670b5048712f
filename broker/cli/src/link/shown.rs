//! The status of links as tables, sentences and JSON.

use std::time::Duration;

use millrace_proto::v1::link_status::Stage;
use millrace_proto::v1::promote_link_request::Mode;
use millrace_proto::v1::{LinkOffsets, LinkStatus, LinkedObject, SetAsideCopy, UncopiedState};
use serde_json::{Value, json};

use crate::describe::FieldTable;
use crate::exit::Failure;
use crate::output::{self, TableOrJson};
use crate::table::{self, table};

pub(super) fn list(links: &[LinkStatus], format: &TableOrJson) -> Result<(), Failure> {
    if format.is_json() {
        return output::text(&format!(
            "{:#}",
            Value::from_iter(links.iter().map(as_json))
        ));
    }
    let row = |link: &LinkStatus| {
        vec![
            link.name().to_owned(),
            link.source().to_owned(),
            link.stage().name().to_owned(),
            link.object_count.to_string(),
            span(link.lag),
            link.lag_messages.to_string(),
            link.trouble().unwrap_or_default(),
        ]
    };
    let head = [
        "NAME", "SOURCE", "STAGE", "OBJECTS", "LAG", "BEHIND", "PROBLEM",
    ];
    output::text(&table(&head, &Vec::from_iter(links.iter().map(row))))
}

pub(super) fn one(link: &LinkStatus, format: &TableOrJson) -> Result<(), Failure> {
    if format.is_json() {
        return output::text(&format!("{:#}", as_json(link)));
    }
    let (mut fields, spec) = (FieldTable::default(), link.spec.clone().unwrap_or_default());
    let force = if link.forced { ", by force" } else { "" };
    let clients = match link.sends_clients_away {
        true => "are sent away since the last promotion; `link reclaim` lets them read the copies",
        false => "",
    };
    for (name, text) in [
        ("Name", spec.name),
        ("Source", spec.source),
        ("Source cluster", link.source_cluster_id.clone()),
        ("Topics", spec.topics.join(", ")),
        ("Queues", spec.queues.join(", ")),
        ("Stage", format!("{}{force}", link.stage().name())),
        ("Problem", link.trouble().unwrap_or_default()),
        ("Clients", clients.to_owned()),
        ("Last promotion", link.promotion_failure.clone()),
        ("Groups not copied", link.busy_groups.join(", ")),
        ("Groups moved here", link.moved_groups.join(", ")),
        ("Deletions", deletions(link)),
        ("Policies", policies(link).to_owned()),
    ] {
        if !text.is_empty() {
            fields.add(name, text);
        }
    }
    if link.lag.is_some() {
        add_risk(&mut fields, link);
        fields.add("Last contact", table::age(link.last_contact));
        fields.add("Missed messages", link.missed_messages);
        let (rounds, at_limit) = (link.rounds, link.rounds_at_limit);
        fields.add(
            "Rounds",
            format!("{rounds}, {at_limit} at the limit of passes"),
        );
    }
    let title = format!("Objects ({} of {})", link.objects.len(), link.object_count);
    fields.section("Not copied", &uncopied(link));
    fields.section(&title, &objects(&link.objects));
    fields.section("Set aside", &set_aside(&link.set_aside));
    output::text(&fields.0)
}

pub(super) fn stage(link: &LinkStatus) -> String {
    format!(
        "link {} is {}",
        link.name(),
        link.stage().name().to_lowercase()
    )
}

/// What a promotion loses.
pub(super) fn forecast(link: &LinkStatus, mode: Mode) -> String {
    if link.stage() == Stage::Promoted {
        return stage(link);
    }
    let mut fields = FieldTable::default();
    if mode == Mode::Forced {
        add_risk(&mut fields, link);
    } else {
        let lost = match link.uncopied.is_empty() {
            _ if link.stopped().next().is_some() => "what the stopped objects lack; see below",
            true if link.missed_messages > 0 => "the messages that the link has missed",
            // An older broker does not check.
            true if link.options.is_none() => "no message of a linked queue or topic",
            true => "nothing",
            false => "what is not copied; see below",
        };
        fields.add("Lost", lost);
        fields.add("Messages to copy", link.lag_messages);
    }
    if let Some(trouble) = link.trouble() {
        fields.add("Problem", trouble);
    }
    let behind = |it: &&LinkedObject| it.lag_messages > 0 || !it.problem.is_empty();
    fields.section("Not copied", &uncopied(link));
    fields.section("Behind", &objects(link.objects.iter().filter(behind)));
    fields.0
}

/// Empty if there are none.
pub(super) fn objects<'a>(objects: impl IntoIterator<Item = &'a LinkedObject>) -> String {
    let range = |it: &LinkOffsets| format!("{}:{}..{}", it.partition, it.start, it.end);
    let row = |object: &LinkedObject| {
        vec![
            object.address.clone(),
            object.state().name().to_owned(),
            object.lag_messages.to_string(),
            Vec::from_iter(object.only_here.iter().map(range)).join(","),
            match object.written_after_promotion {
                count @ 1.. if object.problem.is_empty() => format!("Kafka has got {count} since"),
                _ => object.problem.clone(),
            },
        ]
    };
    match Vec::from_iter(objects.into_iter().map(row)).as_slice() {
        [] => String::new(),
        rows => table(
            &["ADDRESS", "STATE", "BEHIND", "ONLY HERE", "PROBLEM"],
            rows,
        ),
    }
}

fn deletions(link: &LinkStatus) -> String {
    let Some(options) = link.options else {
        return String::new();
    };
    match duration(options.keep_deleted).filter(|it| !it.is_zero()) {
        _ if !options.follow_deletions() => "not followed".to_owned(),
        Some(keep) => format!("followed; messages are set aside for {}", table::span(keep)),
        None => "followed; messages are set aside".to_owned(),
    }
}

fn policies(link: &LinkStatus) -> &'static str {
    match link.options.and_then(|it| it.copy_policies) {
        Some(true) => "copied",
        Some(false) => "not copied",
        None => "",
    }
}

/// Empty if everything is copied.
fn uncopied(link: &LinkStatus) -> String {
    let row = |it: &UncopiedState| {
        vec![
            it.kind.clone(),
            it.count.map_or("unknown".to_owned(), |it| it.to_string()),
            it.examples.join(", "),
            it.advice.clone(),
        ]
    };
    match Vec::from_iter(link.uncopied.iter().map(row)).as_slice() {
        [] => String::new(),
        rows => table(&["KIND", "COUNT", "EXAMPLES", "ADVICE"], rows),
    }
}

fn set_aside(copies: &[SetAsideCopy]) -> String {
    let row = |it: &SetAsideCopy| {
        vec![
            it.address.clone(),
            it.original.clone(),
            table::age(it.since),
            it.until.map_or("-".to_owned(), |it| it.to_string()),
        ]
    };
    match Vec::from_iter(copies.iter().map(row)).as_slice() {
        [] => String::new(),
        rows => table(&["ADDRESS", "ORIGINAL", "SINCE", "UNTIL"], rows),
    }
}

fn add_risk(fields: &mut FieldTable, link: &LinkStatus) {
    let (lag, known) = (span(link.lag), link.lag_messages);
    fields.add(
        "Lost if forced",
        format!("messages of the last {lag}; {known} are known"),
    );
    fields.add(
        "Repeated if forced",
        format!("work of the last {}", span(link.progress_lag)),
    );
}

fn duration(span: Option<prost_types::Duration>) -> Option<Duration> {
    span?.try_into().ok()
}

fn span(span: Option<prost_types::Duration>) -> String {
    duration(span).map_or_else(|| "-".to_owned(), table::span)
}

pub(super) fn object_json(it: &LinkedObject) -> Value {
    let range =
        |it: &LinkOffsets| json!({"partition": it.partition, "start": it.start, "end": it.end});
    json!({
        "address": it.address,
        "state": it.state().name(),
        "problem": it.problem,
        "stuck": it.stuck,
        "written_after_promotion": it.written_after_promotion,
        "lag_messages": it.lag_messages,
        "only_here": Value::from_iter(it.only_here.iter().map(range)),
    })
}

fn uncopied_json(it: &UncopiedState) -> Value {
    json!({"kind": it.kind, "count": it.count, "examples": it.examples, "advice": it.advice})
}

fn set_aside_json(it: &SetAsideCopy) -> Value {
    let [since, until] = [it.since, it.until].map(|time| time.map(|it| it.to_string()));
    json!({"address": it.address, "original": it.original, "since": since, "until": until})
}

pub(super) fn as_json(link: &LinkStatus) -> Value {
    let options = link.options.unwrap_or_default();
    json!({
        "name": link.name(),
        "source": link.source(),
        "source_cluster_id": link.source_cluster_id,
        "topics": link.spec.as_ref().map(|it| &it.topics),
        "queues": link.spec.as_ref().map(|it| &it.queues),
        "stage": link.stage().name(),
        "forced": link.forced,
        "epoch": link.epoch,
        "problem": link.trouble(),
        "promotion_failure": link.promotion_failure,
        "lag_messages": link.lag_messages,
        "lag_seconds": duration(link.lag).map(|it| it.as_secs_f64()),
        "progress_lag_seconds": duration(link.progress_lag).map(|it| it.as_secs_f64()),
        "last_contact": link.last_contact.map(|it| it.to_string()),
        "missed_messages": link.missed_messages,
        "rounds": link.rounds,
        "rounds_at_limit": link.rounds_at_limit,
        "busy_groups": link.busy_groups,
        "moved_groups": link.moved_groups,
        "sends_clients_away": link.sends_clients_away,
        "written_after_promotion": link.written_after_promotion,
        "follow_deletions": options.follow_deletions(),
        "copy_policies": options.copy_policies(),
        "keep_deleted_seconds": duration(options.keep_deleted).map(|it| it.as_secs_f64()),
        "uncopied": Value::from_iter(link.uncopied.iter().map(uncopied_json)),
        "set_aside": Value::from_iter(link.set_aside.iter().map(set_aside_json)),
        "object_count": link.object_count,
        "objects": Value::from_iter(link.objects.iter().map(object_json)),
    })
}
