//! The list of queue policies, and what they make of one queue.

use std::cmp::Reverse;

use maud::{Html, html};
use millrace_proto::v1;

use super::Page;
use super::parts::{aside, card, nothing, portion, table};
use crate::links::Href;
use crate::reply::Fault;
use crate::text::Short;
use crate::visit::Visit;

const CELL_CHARS_MAX: usize = 80;

pub(super) async fn page(visit: &Visit<'_>) -> Result<Page, Fault> {
    let scope = visit.query.text("ns");
    let mut all = visit
        .cluster
        .policies(Some(visit.caller.clone()), scope)
        .await?;
    all.sort_by_cached_key(|it| (it.namespace.clone(), Reverse(it.priority)));
    let (shown, pages) = portion(visit, Href::to("policies"), "from", &all)?;
    let rows = html! {
        @for one in shown {
            tr {
                td {
                    @if scope.is_empty() { small { (one.namespace) "/" } }
                    (Short(&one.name, CELL_CHARS_MAX))
                }
                td.l { code { (Short(&one.pattern, CELL_CHARS_MAX)) } }
                td.l { (one.target_text()) }
                td { (one.priority) }
                td.l { @for text in one.setting_texts() { div { (Short(&text, CELL_CHARS_MAX)) } } }
                td.l { (one.owner_text()) }
                @if visit.may_act {
                    @let edit = Href::to("policy").with("ns", &one.namespace);
                    td { @if one.declared_by() == v1::DeclaredBy::Client {
                        a.button href=(edit.with("name", &one.name)) { "Edit…" }
                    } }
                }
            }
        }
    };
    let mut columns = vec![
        "Policy",
        "<Pattern",
        "<Applies to",
        "Priority",
        "<Settings",
        "<Declared by",
    ];
    columns.extend(visit.may_act.then_some("Action"));
    let new = Href::to("policy").with("ns", scope);
    let body = html! {
        @if shown.is_empty() { (nothing("There is no policy that you may see.")) }
        @else { (table(&columns, rows)) }
        (pages)
    };
    let content = html! {
        header {
            div { h1 { "Policies" } }
            @if visit.may_act { a.button href=(new) { "New policy…" } }
        }
        (card("list", "For what clients declare", aside("The highest priority first"), body))
        p.others {
            "A queue gets the defaults of the first policy that matches, and the ceilings of all."
        }
    };
    Ok(Page::live("Policies", content))
}

/// The settings in force with their sources; nothing for a queue that no policy matches.
pub(super) fn sources(namespace: &str, described: &v1::DescribeResponse) -> Html {
    let Some(governed) = &described.governed else {
        return html! {};
    };
    let rows = html! {
        @for one in &governed.sources {
            tr {
                td { (one.field) }
                td.l { (Short(&one.value, CELL_CHARS_MAX)) }
                td.l { (Short(&one.origin_text(), CELL_CHARS_MAX)) }
            }
        }
    };
    let list = html! { a href=(Href::to("policies").with("ns", namespace)) { "All policies" } };
    card(
        "policies",
        "In force, with policies",
        list,
        table(&["Setting", "<Value", "<From"], rows),
    )
}
