//! Purges a queue. The form shows the count and wants the name typed. It is refused if messages
//! have come since, unless the person has said that these may go, too.

use hyper::StatusCode;
use maud::html;
use millrace_cluster::{Exit, PurgeOptions};
use millrace_types::Address;

use super::{Target, lacking, offered, queue, spend_ticket, ticket};
use crate::format::counted;
use crate::links::Href;
use crate::query::Query;
use crate::reply::{Fault, Reply};
use crate::text::Plain;
use crate::visit::Visit;

struct PurgeCounts {
    /// Messages that a purge removes.
    waiting: u64,
    in_flight: u64,
    /// All messages that the queue has had. Below feature level 4, only those that it has now.
    arrived: u64,
}

pub(super) async fn show(visit: &Visit<'_>) -> Result<Reply, Fault> {
    page(visit, None).await
}

pub(super) async fn run(visit: &Visit<'_>, form: &Query) -> Result<Reply, Fault> {
    let address = visit.query.address("address")?;
    if form.text("name").trim() != address.name().trim() {
        let fault = Fault::field("name", "is not the name of the queue; nothing was purged");
        return page(visit, Some(fault)).await;
    }
    let shown = |field| {
        let number = visit.query.number::<u64>(field)?;
        number.ok_or_else(|| Fault::field(field, "is missing"))
    };
    let (waiting, arrived) = (shown("waiting")?, shown("arrived")?);
    spend_ticket(visit, form).await?;
    let now = counts(visit, &address).await?;
    if (now.waiting > waiting || now.arrived > arrived) && form.get("later").is_none() {
        let text = "Messages have come since they were counted, so nothing was purged.";
        return page(visit, Some(Fault::new(StatusCode::CONFLICT, text))).await;
    }
    let target = Target::of(&address);
    let caller = visit.caller.clone().at_most_once();
    let purged = visit
        .cluster
        .purge(&caller, &address, PurgeOptions::default());
    let purged = target.audited(visit, "purge", purged.await)?;
    let text = html! {
        p {
            "The messages are gone. "
            @if now.in_flight > 0 { "Those that consumers hold have stayed. " }
            @if purged.left_in_topics > 0 {
                "Up to " (counted(purged.left_in_topics, "message"))
                " of bound topics will still come."
            }
        }
    };
    let title = format!("Purged {}", counted(purged.removed, "message"));
    Ok(target.done(visit, &title, text))
}

async fn counts(visit: &Visit<'_>, address: &Address) -> Result<PurgeCounts, Fault> {
    let (facts, description) = queue(visit, address).await?;
    let stats = facts.stats;
    let waiting = stats.ready + stats.delayed + description.condition.blocked;
    let gone: u64 = Exit::ALL.iter().map(|exit| stats.removed.by(*exit)).sum();
    Ok(PurgeCounts {
        waiting,
        in_flight: stats.in_flight,
        arrived: waiting + stats.in_flight + stats.dying + gone,
    })
}

async fn page(visit: &Visit<'_>, fault: Option<Fault>) -> Result<Reply, Fault> {
    let address = visit.query.address("address")?;
    let (target, now) = (Target::of(&address), counts(visit, &address).await?);
    if !offered(visit, &address).await.purge {
        return Err(lacking("manage", &target));
    }
    let action = Href::to("purge").with("address", &address);
    let action = action
        .with("waiting", now.waiting)
        .with("arrived", now.arrived);
    let (messages, ticket) = (counted(now.waiting, "message"), ticket(visit)?);
    let content = html! {
        section {
            header { h2 { "This removes " (messages) " for good" } }
            form method="post" action=(action) {
                (ticket)
                div.fields {
                    p { "To go on, type " b { (Plain(address.name())) } "." }
                    label {
                        "Name of the queue"
                        input name="name" required autocomplete="off" autocapitalize="off"
                            spellcheck="false";
                    }
                }
                p.pad { label {
                    input type="checkbox" name="later";
                    " Also remove messages that come in the meantime"
                } }
                div.plan {
                    p.grow {
                        "This cannot be undone. "
                        @if now.in_flight > 0 {
                            "Consumers keep the " (counted(now.in_flight, "message")) " in flight."
                        }
                    }
                    (target.cancel())
                    button.go.bad { "Purge " (messages) }
                }
            }
        }
    };
    let title = match address {
        Address::DeadLetter { .. } => "Purge the dead letters",
        Address::Queue { .. } | Address::Topic { .. } => "Purge the queue",
    };
    Ok(target.page(visit, title, fault.as_ref(), content))
}
