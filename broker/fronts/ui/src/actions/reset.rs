//! Resets the cursors of a group. The form carries the offsets of its dry run, and exactly these
//! are set, also if the topic has grown since.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use maud::{Html, html};
use millrace_cluster::{GroupName, Position};
use millrace_proto::v1;
use millrace_types::{Offset, Wall};
use prost::Message as _;

use super::{Target, lacking, may_reset, spend_ticket, ticket};
use crate::format::{count, counted};
use crate::links::{self, Href};
use crate::query::Query;
use crate::reply::{Fault, Reply};
use crate::text::Plain;
use crate::visit::Visit;

/// Upper bound for the cursors that a page lists.
const ROWS_MAX: usize = 256;
const POSITIONS: [(&str, &str); 4] = [
    ("earliest", "The oldest message"),
    ("latest", "The end"),
    ("time", "A time"),
    ("offset", "An offset"),
];

pub(super) async fn show(visit: &Visit<'_>) -> Result<Reply, Fault> {
    let (group, target) = group(&visit.query)?;
    if !may_reset(visit, group.namespace(), group.name()).await {
        return Err(lacking("consume or manage", &target));
    }
    let cursors = visit.cluster.fetch_cursors(&visit.caller, &group, None);
    let topics: Vec<String> = cursors.await?.keys().map(ToString::to_string).collect();
    let (planned, fault) = match visit.query.get("to") {
        None => (html! {}, None),
        Some(_) => match dry_run(visit, &group, &target).await {
            Ok(planned) => (planned, None),
            Err(fault) => (html! {}, Some(fault)),
        },
    };
    let content = html! { (choice(&visit.query, &topics)) (planned) };
    Ok(target.page(visit, "Reset the group", fault.as_ref(), content))
}

pub(super) async fn run(visit: &Visit<'_>, form: &Query) -> Result<Reply, Fault> {
    let (group, target) = group(&visit.query)?;
    let plan = URL_SAFE_NO_PAD.decode(form.required("plan")?).ok();
    let plan = plan.and_then(|it| v1::ResetGroupResponse::decode(&it[..]).ok());
    let plan = plan.ok_or_else(|| Fault::field("plan", "is not that of a dry run"))?;
    spend_ticket(visit, form).await?;
    let reset = (visit.cluster).reset_group_as_planned(&visit.caller, &group, &plan.cursors);
    target.audited(visit, "reset", reset.await)?;
    let title = format!("Reset {}", counted(plan.cursors.len() as u64, "offset"));
    let text = html! { p { "Members that join now read from there." } };
    Ok(target.done(visit, &title, text))
}

pub(super) fn group(query: &Query) -> Result<(GroupName, Target), Fault> {
    let group = GroupName::new(query.required("ns")?, query.required("group")?)?;
    let target = Target {
        name: format!("group/{}/{}", group.namespace(), group.name()),
        page: links::group(group.namespace(), group.name()),
    };
    Ok((group, target))
}

fn position(query: &Query) -> Result<Position, Fault> {
    match query.text("to") {
        "earliest" => Ok(Position::Earliest),
        "latest" => Ok(Position::Latest),
        "offset" => {
            let offset = query.number::<u64>("at")?;
            let offset = offset.ok_or_else(|| Fault::field("at", "needs an offset"))?;
            Ok(Position::Offset(Offset::new(offset)))
        }
        "time" => {
            let text = query.text("at").trim().trim_end_matches(" UTC");
            let parse = |text: &str| text.parse::<jiff::Timestamp>().ok();
            let time = parse(text).or_else(|| parse(&format!("{text}Z")));
            let millis = time.and_then(|it| u64::try_from(it.as_millisecond()).ok());
            let wrong = || Fault::field("at", "needs a time such as 2030-01-31 14:00, in UTC");
            Ok(Position::Time(Wall::from_millis(millis.ok_or_else(wrong)?)))
        }
        _ => Err(Fault::field("to", "is not a known position")),
    }
}

fn choice(query: &Query, topics: &[String]) -> Html {
    let (topic, to) = (query.text("topic"), query.text("to"));
    html! {
        section {
            header { h2 { "Where should the group go on?" } }
            form action="reset" {
                input type="hidden" name="ns" value=(query.text("ns"));
                input type="hidden" name="group" value=(query.text("group"));
                div.fields {
                    label for="topic" { "Topic" }
                    select id="topic" name="topic" {
                        option value="" { "All topics" }
                        @for name in topics {
                            option value=(name) selected[name == topic] { (Plain(name)) }
                        }
                    }
                    label {
                        "Partition"
                        input type="number" name="partition" min="0" placeholder="All"
                            value=(query.text("partition"));
                    }
                    label for="to" { "Move to" }
                    select id="to" name="to" {
                        @for (value, words) in POSITIONS {
                            option value=(value) selected[value == to] { (words) }
                        }
                    }
                    label {
                        "Time or offset"
                        input name="at" value=(query.text("at")) placeholder="2030-01-31 14:00";
                    }
                }
                div.plan {
                    p.grow { "The group must have no members. Times are in UTC." }
                    button { "Dry run" }
                }
            }
        }
    }
}

async fn dry_run(visit: &Visit<'_>, group: &GroupName, target: &Target) -> Result<Html, Fault> {
    let request = v1::ResetGroupRequest {
        namespace: group.namespace().to_owned(),
        name: group.name().to_owned(),
        topic: visit.query.text("topic").to_owned(),
        partitions: visit
            .query
            .number::<u32>("partition")?
            .into_iter()
            .collect(),
        to: None,
        dry_run: true,
    };
    let to = position(&visit.query)?;
    let plan = visit
        .cluster
        .reset_group(&visit.caller, &request, to)
        .await?;
    let action = Href::to("reset").with("ns", group.namespace());
    let cursors = counted(plan.cursors.len() as u64, "offset");
    let ticket = ticket(visit)?;
    Ok(html! {
        section {
            header { h2 { "Dry run: " (cursors) " would be set" } }
            @if !plan.cursors.is_empty() {
                (table(&plan.cursors))
                form.plan method="post" action=(action.with("group", group.name())) {
                    (ticket)
                    input type="hidden" name="plan"
                        value=(URL_SAFE_NO_PAD.encode(plan.encode_to_vec()));
                    p.grow { "Exactly these offsets are set, unless the group commits first." }
                    (target.cancel())
                    button.go.bad { "Reset " (cursors) }
                }
            }
        }
    })
}

fn table(cursors: &[v1::CursorReset]) -> Html {
    let effect = |cursor: &v1::CursorReset| match (cursor.before, cursor.after) {
        (None, _) => "Begins here".to_owned(),
        (Some(before), after) if before > after => format!("Back by {}", count(before - after)),
        (Some(before), after) if before < after => format!("Skips {}", count(after - before)),
        (Some(_), _) => "Stays".to_owned(),
    };
    let unlisted = cursors.len().saturating_sub(ROWS_MAX) as u64;
    html! {
        table {
            thead { tr {
                th { "Topic" } th { "Partition" } th { "Now" } th { "Then" } th { "Effect" }
            } }
            tbody {
                @for cursor in cursors.iter().take(ROWS_MAX) {
                    tr {
                        td { (Plain(&cursor.topic)) }
                        td { (cursor.partition) }
                        td { (cursor.before.map_or_else(|| "None".to_owned(), count)) }
                        td { (count(cursor.after)) }
                        td { (effect(cursor)) }
                    }
                }
                @if unlisted > 0 { tr { td colspan="5" { "And " (count(unlisted)) " more" } } }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_in_utc_unless_it_has_an_offset() {
        let at = |text: &str| position(&Query::parse(format!("to=time&at={text}").as_bytes()));
        let minute = Position::Time(Wall::from_millis(60_000));
        for text in ["1970-01-01+00:01", "1970-01-01T01:01:00%2B01:00"] {
            assert_eq!(at(text).unwrap(), minute, "{text}");
        }
        for wrong in ["", "yesterday", "1969-01-01+00:00"] {
            assert!(at(wrong).unwrap_err().text.starts_with("at: "), "{wrong}");
        }
    }
}
