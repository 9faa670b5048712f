//! Moves messages to another queue, where each arrives once: those that a search has found, by
//! their offsets, or without a filter all that the form has counted, by a redrive.

use std::time::Duration;

use maud::{Html, html};
use millrace_proto::v1;
use millrace_proto::v1::peeked_message::State;
use millrace_types::{Address, Offset};

use super::declared::{input, typed};
use super::send_back::progress;
use super::{Target, lacking, offered, queue, same_log, spend_ticket, ticket};
use crate::format::counted;
use crate::links::Href;
use crate::pages::selection::{self, SelectionBounds};
use crate::query::Query;
use crate::reply::{Fault, Reply};
use crate::visit::Visit;

/// One call moves at most 1000 messages.
const BOUNDS: SelectionBounds = SelectionBounds {
    messages: 1_000,
    bytes: 16 << 20,
    within: Duration::from_secs(5),
};

pub(super) async fn show(visit: &Visit<'_>) -> Result<Reply, Fault> {
    page(visit, &Query::default(), None).await
}

pub(super) async fn run(visit: &Visit<'_>, form: &Query) -> Result<Reply, Fault> {
    match send(visit, form).await {
        Ok(reply) => Ok(reply),
        Err(fault) if fault.status == 400 || fault.status == 404 => {
            page(visit, form, Some(fault)).await
        }
        Err(fault) => Err(fault),
    }
}

async fn send(visit: &Visit<'_>, form: &Query) -> Result<Reply, Fault> {
    let address = visit.query.address("address")?;
    let to = match form.text("to").trim() {
        whole if whole.starts_with("queue/") || whole.starts_with("topic/") => {
            let to = whole.parse::<Address>();
            to.map_err(|error| Fault::field("to", error))?
        }
        _ => typed(form, "to", "queue", address.namespace())?,
    };
    let mut target = Target::of(&address);
    target.name = format!("{address} to {to}");
    let plan = form.required("plan")?.split(' ').map(str::parse::<u64>);
    let plan = plan.collect::<Result<Vec<u64>, _>>();
    let plan = plan.map_err(|_| Fault::field("plan", "is not that of this form"))?;
    spend_ticket(visit, form).await?;
    same_log(visit, &address).await?;
    if !selection::has_filter(&visit.query) {
        let request = v1::StartRedriveRequest {
            address: address.to_string(),
            to: to.to_string(),
            before: plan.first().copied(),
            messages_max: form.number("count")?,
            messages_per_second: form.number::<u64>("rate")?.unwrap_or_default(),
            exclusive: true,
            ..Default::default()
        };
        let started = visit.cluster.start_redrive(&visit.caller, request).await;
        let task = target.audited(visit, "move", started)?;
        return Ok(Reply::redirect(progress::href(&address, &task.id)));
    }
    let wanted = plan.len() as u64;
    let offsets: Vec<Offset> = plan.into_iter().map(Offset::new).collect();
    let sent = visit.cluster.send_on(&visit.caller, &address, &to, offsets);
    let sent = sent.await;
    if let Ok(sent) = &sent {
        target.name = format!("{}: {}", target.name, counted(*sent, "message"));
    }
    let sent = target.audited(visit, "move", sent)?;
    let text = html! {
        p {
            @if sent < wanted {
                "Not moved: " (counted(wanted - sent, "message")) ", held by a consumer or gone."
            } @else { "All are on their way. They wait here while the target is full." }
        }
    };
    Ok(target.done(visit, &format!("Moved {}", counted(sent, "message")), text))
}

async fn page(visit: &Visit<'_>, form: &Query, fault: Option<Fault>) -> Result<Reply, Fault> {
    let address = visit.query.address("address")?;
    let target = Target::of(&address);
    let (facts, description) = queue(visit, &address).await?;
    if !offered(visit, &address).await.send_back {
        return Err(lacking("manage", &target));
    }
    let action = Href::to("move").keeping(&visit.query);
    let action = action.with("log", same_log(visit, &address).await?);
    let is_whole = !selection::has_filter(&visit.query);
    let mut request = selection::request(visit, &address)?;
    (request.oldest_first, request.payload_bytes_max) = (!is_whole, Some(0));
    let mut bounds = BOUNDS;
    if is_whole {
        // The plan is the offset after the newest message.
        bounds.messages = 1;
    }
    let selected = selection::select(visit, request, bounds).await?;
    let found = selected.found.messages.iter().flat_map(|it| &it.peeked);
    let delayed = match is_whole {
        true => facts.stats.delayed,
        false => found
            .clone()
            .filter(|it| it.state() == State::Delayed)
            .count() as u64,
    };
    let plan = found.map(|it| (it.offset + u64::from(is_whole)).to_string());
    let plan: Vec<String> = plan.collect();
    let (messages, extent) = match is_whole {
        true => (
            facts.stats.ready + facts.stats.delayed + description.condition.blocked,
            html! {},
        ),
        false => (plan.len() as u64, selected.extent(visit, "move")),
    };
    let content = html! {
        section {
            header { h2 { "Dry run: " (counted(messages, "message")) " would move" } }
            (extent)
            @if messages == 0 || plan.is_empty() {
                div.plan { p.grow { "No such message waits here." } (target.cancel()) }
            } @else {
                form method="post" action=(action) {
                    (ticket(visit)?)
                    input type="hidden" name="plan" value=(plan.join(" "));
                    (fields(form, is_whole, delayed))
                    div.plan {
                        p.grow { "Each arrives once. Later ones stay, as do those in flight." }
                        (target.cancel())
                        button.go { "Move" }
                    }
                }
            }
        }
    };
    Ok(target.page(visit, "Move messages", fault.as_ref(), content))
}

fn fields(form: &Query, is_task: bool, delayed: u64) -> Html {
    html! {
        div.fields {
            (input(form, "to", "To the queue: a name, or queue/NAMESPACE/NAME", None))
            @if is_task {
                (input(form, "count", "Only the oldest", Some("All")))
                (input(form, "rate", "Messages a second", Some("No limit")))
            }
            @if delayed > 0 {
                label {
                    input type="checkbox" name="early" required;
                    " A move ends the delay of " (counted(delayed, "message")) ": deliver now"
                }
            }
        }
    }
}
