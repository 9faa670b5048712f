//! The card of the overview that says where the messages of namespaces are.

use maud::{Html, html};
use millrace_proto::v1;

use super::parts::{Tone, aside, card, nothing, state, table};
use crate::format::{count, moment};
use crate::links::Href;
use crate::text::Plain;

/// The whole balance of a single namespace, or a row for each of several.
pub(super) fn balance_card(balances: &[v1::NamespaceBalance]) -> Html {
    let Some(first) = balances.first() else {
        return html! {};
    };
    let since = first.since.map(|at| format!("Since {}", moment(at)));
    let caveat = balances.iter().find_map(v1::NamespaceBalance::caveat);
    let body = html! {
        @if balances.len() == 1 { (whole(first)) } @else { (sums(balances)) }
        @if let Some(caveat) = caveat { (nothing(&caveat)) }
    };
    let remark = aside(&since.unwrap_or_default());
    card("balance", "Where the messages are", remark, body)
}

fn sums(balances: &[v1::NamespaceBalance]) -> Html {
    let rows = html! {
        @for one in balances {
            @let href = Href::to("overview").with("ns", &one.namespace).at("balance");
            tr {
                td { a href=(href) { (Plain(&one.namespace)) } }
                @for number in one.sums() { td { (count(number)) } }
            }
        }
    };
    let columns = [
        "Namespace",
        "Confirmed",
        "Entered",
        "Held",
        "Left",
        "Lost",
        "Missed",
    ];
    table(&columns, rows)
}

fn whole(balance: &v1::NamespaceBalance) -> Html {
    let times = |it: &v1::BalanceItem| {
        html! { @for at in [it.first, it.last] { td { (at.map(moment).unwrap_or_default()) } } }
    };
    let rows = html! {
        @for (part, item) in balance.rows() {
            tr {
                td { @if item.lost { (state(Tone::Warning, part)) } @else { (part) } }
                td { (count(item.messages)) }
                td.l { (Plain(&item.text)) }
                (times(item))
            }
            @for own in balance.objects_of(item) {
                tr {
                    td {}
                    td { small { (count(own.messages)) } }
                    td.l.wrap { small { "of these at " (Plain(&own.object)) } }
                    (times(own))
                }
            }
        }
    };
    let [_, entered, held, left, ..] = balance.sums().map(count);
    html! {
        (nothing(&format!("{entered} entered: {held} are held, and {left} have left.")))
        (table(&["Part", "Messages", "<What", "First", "Last"], rows))
    }
}
