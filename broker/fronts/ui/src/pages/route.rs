//! The route test: which bindings a message would fit, and why. It stores nothing.

use maud::{Html, html};
use millrace_proto::v1;
use millrace_types::Address;

use super::parts::{
    ROWS_MAX, Tone, address_link, aside, card, carried, condition, field, nothing, or_reason,
    state, table,
};
use super::{Page, named};
use crate::format::{count, counted};
use crate::reply::Fault;
use crate::text::{Lines, Short};
use crate::visit::Visit;

/// The test for any topic or exchange, whose name is typed.
pub(super) async fn page(visit: &Visit<'_>) -> Result<Page, Fault> {
    let namespace = match visit.query.text("ns") {
        "" => "default",
        namespace => namespace,
    };
    let result = match visit.query.text("name") {
        "" => html! {},
        _ => or_reason(result(visit, &named(&visit.query, "topic")?).await)?,
    };
    let body = html! {
        form.filter action="route" {
            label { "Namespace" input name="ns" value=(namespace) required; }
            label {
                "Topic or exchange" input name="name" value=(visit.query.text("name")) required;
            }
            (message_fields(visit))
        }
        (result)
    };
    let content = html! { header { div { h1 { "Route test" } } } (framed(body)) };
    Ok(Page::live("Route test", content).refreshed_if(false))
}

/// The test on the page of a topic or exchange.
pub(super) async fn tab(visit: &Visit<'_>, address: &Address) -> Result<Html, Fault> {
    let result = match visit.query.get("subject") {
        Some(_) => or_reason(result(visit, address).await)?,
        None => html! {},
    };
    Ok(framed(html! {
        form.filter action="topic#tabs" {
            (carried(visit, &["ns", "name", "tab"])) (message_fields(visit))
        }
        (result)
    }))
}

/// Asks which bindings fit a message.
pub(super) async fn test(
    visit: &Visit<'_>,
    address: &Address,
    message: v1::Message,
) -> Result<v1::RouteResponse, Fault> {
    let request = v1::RouteRequest {
        address: address.to_string(),
        message: Some(message),
        explain: true,
    };
    Ok(visit.cluster.test_route(&visit.caller, request).await?)
}

fn framed(body: Html) -> Html {
    let title = "Where would a message go?";
    card("route", title, aside("Nothing is stored"), body)
}

fn message_fields(visit: &Visit<'_>) -> Html {
    html! {
        (field(visit, "subject", "Subject"))
        label {
            "Headers, one on each line"
            textarea name="headers" rows="1" placeholder="name: value" {
                (Lines(visit.query.text("headers")))
            }
        }
        button.go { "Test" }
    }
}

fn headers(text: &str) -> Result<Vec<v1::Header>, Fault> {
    let lines = text.lines().map(str::trim).filter(|it| !it.is_empty());
    let header = |line: &str| match line.split_once([':', '=']) {
        Some((name, value)) => Ok(v1::Header {
            name: name.trim().to_owned(),
            value: Some(v1::header::Value::Text(value.trim().to_owned())),
        }),
        None => Err(Fault::field(
            "headers",
            "each line has the form name: value",
        )),
    };
    lines.map(header).collect()
}

async fn result(visit: &Visit<'_>, address: &Address) -> Result<Html, Fault> {
    let message = v1::Message {
        subject: visit.query.text("subject").to_owned(),
        headers: headers(visit.query.text("headers"))?,
        ..v1::Message::default()
    };
    let mut routed = test(visit, address, message).await?;
    let own = address.to_string();
    routed.targets.retain(|it| *it != own);
    let scope = address.namespace();
    let shown = &routed.bindings[..routed.bindings.len().min(ROWS_MAX as usize)];
    let others = routed.more_bindings + (routed.bindings.len() - shown.len()) as u64;
    let rows = html! {
        @for (tested, bound) in shown.iter().filter_map(|it| Some((it, it.binding.as_ref()?))) {
            tr {
                td { (address_link(&bound.queue, scope)) }
                td.l.quiet {
                    @if let Some(binding) = &bound.binding { (address_link(&binding.topic, scope)) }
                }
                td.l { @if let Some(binding) = &bound.binding { (condition(binding)) } }
                td.l {
                    @if tested.fits { (state(Tone::Good, "Fits")) }
                    @else { (state(Tone::Neutral, "Does not fit")) }
                }
                td.l.wrap { (Short(&tested.why, 200)) }
            }
        }
    };
    Ok(html! {
        p id="targets" class="plan" {
            @if routed.targets.is_empty() { b { "No queue would get it." } }
            @else {
                b { "It would go to " (counted(routed.targets.len() as u64, "target")) ":" }
                @for target in routed.targets.iter().take(12) { (address_link(target, scope)) }
                @if routed.targets.len() > 12 { "…" }
            }
        }
        @if shown.is_empty() { (nothing("There is no binding to be seen.")) }
        @else { (table(&["Target", "<Bound to", "<Takes", "<Result", "<Why"], rows)) }
        @if others > 0 { p.none { "Bindings that are not listed: " (count(others)) "." } }
    })
}
