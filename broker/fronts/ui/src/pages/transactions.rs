//! The open transactions of Kafka's producers, for which readers of committed messages wait.

use maud::{Html, html};
use millrace_proto::v1;
use millrace_proto::v1::transaction_summary::State;

use super::Page;
use super::parts::{address_link, aside, card, known, link, nothing, or_dash, portion, table};
use crate::actions;
use crate::format::{age, counted, span};
use crate::links::{self, Href};
use crate::reply::Fault;
use crate::visit::Visit;

/// Topics, and groups, that one row names.
const NAMED_MAX: usize = 3;

pub(super) async fn page(visit: &Visit<'_>) -> Result<Page, Fault> {
    let scope = visit.query.text("ns");
    let namespace = Some(scope).filter(|it| !it.is_empty());
    let open = visit
        .cluster
        .open_transactions(&visit.caller, namespace)
        .await?;
    let (shown, pages) = portion(visit, Href::to("transactions"), "from", &open.transactions)?;
    let mut columns = vec![
        "Transactional id",
        "<State",
        "Open for",
        "Timeout",
        "<Holds up",
        "<Groups",
    ];
    let mut buttons = Vec::new();
    for one in shown {
        buttons.push(actions::abort::link(visit, one).await);
    }
    columns.extend(buttons.iter().any(Option::is_some).then_some("Action"));
    let rows = html! {
        @for (one, button) in shown.iter().zip(buttons) { (row(one, scope, button)) }
    };
    let body = html! {
        @if shown.is_empty() { (nothing("No Kafka producer has an open transaction.")) }
        @else { (table(&columns, rows)) }
        @if open.truncated { (nothing("Younger ones are not listed.")) }
        (pages)
    };
    let remark = html! { @if open.filtered { (aside("Only what you may browse")) } };
    let content = html! {
        header { div { h1 { "Transactions" } } }
        (card("list", "Open, the oldest first", remark, body))
        p.others {
            "Consumers with read_committed wait behind an open transaction until it ends or \
             times out. The permission manage for its id, or for such a topic, aborts it."
        }
    };
    Ok(Page::live("Transactions", content))
}

fn row(one: &v1::TransactionSummary, scope: &str, button: Option<Html>) -> Html {
    let state = match one.state() {
        State::Committing => "Committing",
        State::Aborting => "Aborting",
        _ => "Open",
    };
    let groups = one.groups.iter().take(NAMED_MAX);
    let groups = groups.filter_map(|it| it.strip_prefix("group/")?.split_once('/'));
    let rest = |all: usize| {
        html! {
            @if all == 0 { (or_dash("")) }
            @if all > NAMED_MAX { small { "and " (all - NAMED_MAX) " more" } }
        }
    };
    html! {
        tr {
            td {
                @if one.namespace != scope { small { (one.namespace) "/" } }
                b { (or_dash(&one.id)) }
            }
            td.l { (state) }
            td { (known(one.begun_at.map(age))) }
            td { (known(one.timeout.map(|it| span(it.seconds)))) }
            td.l {
                @for held in one.partitions.iter().take(NAMED_MAX) {
                    div {
                        (address_link(&held.topic, scope)) " "
                        small { (counted(held.partitions.len() as u64, "partition")) }
                    }
                }
                (rest(one.partitions.len()))
            }
            td.l {
                @for (namespace, name) in groups {
                    div { (link(&links::group(namespace, name), namespace, name, scope)) }
                }
                (rest(one.groups.len()))
            }
            @if let Some(button) = button { td { (button) } }
        }
    }
}
