//! The messages of a queue or topic, with a form that searches them.

use std::time::Duration;

use maud::{Html, html};
use millrace_proto::v1;
use millrace_types::Address;

use super::message::{message_href, message_state};
use super::parts::{self, carried, death_words, field, known, nothing, or_reason, pager, table};
use super::payload::cell;
use super::selection::{self, Selection, SelectionBounds};
use crate::actions;
use crate::format::{bytes, counted, moment};
use crate::links::{self, Href};
use crate::reply::Fault;
use crate::schemas::Decodings;
use crate::text::Short;
use crate::visit::Visit;

const MESSAGES_MAX: usize = 20;
/// A call brings few messages to decode, so such a search makes calls for this long.
const DECODING_WITHIN: Duration = Duration::from_secs(2);

/// Enough of a payload for its cell in the table.
const PREVIEW_BYTES: u32 = 120;
/// With a schema registry, the table decodes payloads up to this size.
const DECODED_BYTES: u32 = 16 << 10;

/// Filters that are folded away until one is used.
const FOLDED_FIELDS: [&str; 6] = ["header", "value", "since", "until", "partition", "order"];

/// True if the query has a filter, or asks for a later page.
pub(super) fn is_narrowed(visit: &Visit<'_>) -> bool {
    let is_set = |field: &str| !visit.query.text(field).is_empty();
    selection::has_filter(&visit.query) || is_set("order") || is_set("after")
}

pub(super) async fn card(visit: &Visit<'_>, address: &Address, title: &str) -> Result<Html, Fault> {
    let mut request = selection::request(visit, address)?;
    let schemas = visit.schemas.filter(|_| visit.shows_payloads);
    request.payload_bytes_max = Some(schemas.map_or(PREVIEW_BYTES, |_| DECODED_BYTES + 1));
    let bounds = SelectionBounds {
        messages: MESSAGES_MAX,
        bytes: usize::MAX,
        within: schemas.map_or(Duration::ZERO, |_| DECODING_WITHIN),
    };
    let cause = request.cause.clone();
    let selected = selection::select(visit, request, bounds).await;
    let is_plain_queue = matches!(address, Address::Queue { .. });
    let messages = match &selected {
        Ok(selected) => selection::messages(&selected.found),
        Err(_) => Vec::new(),
    };
    let is_empty = messages.is_empty();
    let may_move = !is_empty && actions::offered(visit, address).await.send_back;
    let has_letters = is_plain_queue && messages.iter().any(|it| it.death.is_some());
    let decodings = match schemas {
        Some(schemas) => schemas.decode(&messages, DECODED_BYTES).await,
        None => Decodings::new(),
    };
    let beside = html! {
        @if let Some(cause) = &cause {
            small { (death_words(cause.reason())) ": " code { (Short(&cause.note, 60)) } }
        }
        @if has_letters && visit.query.text("tab") != "dead" {
            a.more href=(links::tab(address, "dead").with("own", "1")) { "Count by cause →" }
        }
        small { "Looking takes no message" }
        @if visit.shows_payloads && !is_empty {
            a.button href=(selection::action("export", &visit.query, address)) { "Export…" }
        }
        @if may_move {
            a.button href=(selection::action("move", &visit.query, address)) { "Move…" }
        }
    };
    let results = or_reason(selected.map(|it| results(visit, address, &it, &decodings)))?;
    let body = html! { (form(visit, address)) (results) };
    Ok(parts::card("messages", title, beside, body))
}

fn page_of(address: &Address) -> Href {
    Href::to(if address.is_queue() { "queue" } else { "topic" }).at("messages")
}

fn form(visit: &Visit<'_>, address: &Address) -> Html {
    let query = &visit.query;
    let is_unfolded = FOLDED_FIELDS.iter().any(|it| !query.text(it).is_empty());
    let whole = ["ns", "name", "tab", "own"].into_iter();
    let whole = whole.fold(page_of(address), |href, it| href.with(it, query.text(it)));
    html! {
        form id="search" class="filter" action=(page_of(address)) {
            (carried(visit, &["ns", "name", "tab", "own", "queue", "reason", "note"]))
            @if visit.shows_payloads { (field(visit, "text", "Payload contains")) }
            (field(visit, "subject", "Subject or pattern"))
            @if visit.shows_payloads { (field(visit, "key", "Key")) }
            button { "Search" }
            @if is_narrowed(visit) { a.button href=(whole) { "Show all" } }
            details open[is_unfolded] {
                summary { "More filters" }
                div {
                    @if visit.shows_payloads {
                        (field(visit, "header", "Header")) (field(visit, "value", "Its value"))
                    }
                    @for (name, label) in [("since", "Since (UTC)"), ("until", "Until (UTC)")] {
                        label {
                            (label)
                            input type="datetime-local" step="1" name=(name)
                                value=(query.text(name));
                        }
                    }
                    @if !address.is_queue() { (field(visit, "partition", "Partition")) }
                    label { "Order" select name="order" {
                        option value="" { "Newest first" }
                        option value="oldest" selected[query.text("order") == "oldest"] {
                            "Oldest first"
                        }
                    } }
                }
            }
        }
    }
}

fn results(
    visit: &Visit<'_>,
    address: &Address,
    selected: &Selection,
    decodings: &Decodings,
) -> Html {
    let found = &selected.found;
    let mut columns = vec!["Offset"];
    columns.push(if address.is_queue() {
        "<State"
    } else {
        "<Partition"
    });
    columns.extend(["<Stored", "<Subject"]);
    if visit.shows_payloads {
        columns.extend(["<Key", "<Payload"]);
    }
    columns.push("Size");
    let rows = html! { @for it in &found.messages { (row(visit, address, it, decodings)) } };
    let is_complete = found.next_page_token.is_empty();
    let has_stopped = !is_complete && found.messages.len() < MESSAGES_MAX;
    html! {
        @if !found.messages.is_empty() { (table(&columns, rows)) }
        @else if is_narrowed(visit) { (nothing("No message that was read fits.")) }
        @else if is_complete { (nothing("There are no messages.")) }
        @if is_narrowed(visit) || has_stopped {
            p id="extent" class="none" {
                @if has_stopped { b { "The search has stopped at its bound. " } }
                "It has read " (counted(found.scanned_messages, "message"))
                " (" (bytes(found.scanned_bytes)) ")"
                @if is_complete { ", to the end." }
                @else if let Some(at) = found.reached { ", as far as " (moment(at)) "." }
                @else { "." }
            }
        }
        (selected.doubt())
        (pager(visit, page_of(address), &found.next_page_token))
    }
}

fn row(
    visit: &Visit<'_>,
    address: &Address,
    found: &v1::FoundMessage,
    decodings: &Decodings,
) -> Html {
    let Some((peeked, Some(message))) = found.peeked.as_ref().map(|it| (it, it.message.as_ref()))
    else {
        return html! {};
    };
    let href = message_href("message", address, found.partition, peeked.offset);
    html! {
        tr {
            td { a.offset href=(href) { (peeked.offset) } }
            td.l { @if address.is_queue() { (message_state(peeked)) } @else { (found.partition) } }
            td.l { (known(peeked.enqueued_at.map(moment))) }
            td.l { code { (Short(&message.subject, 32)) } }
            @if visit.shows_payloads {
                @let key = message.key_bytes().unwrap_or_default();
                td.l { code { (Short(&cell(key, decodings), 24)) } }
                td.l.fill { code { (Short(&cell(&message.payload, decodings), 200)) } }
            }
            td { (bytes(found.payload_bytes)) }
        }
    }
}
