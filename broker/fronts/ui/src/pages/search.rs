//! The messages of a queue or topic, with a form that searches them.

use hyper::StatusCode;
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use maud::{Markup, html};
use millrace_proto::v1;
use millrace_types::Address;

use super::message::{message_href, message_state};
use super::parts::{self, carried, death_words, field, known, nothing, or_reason, pager, table};
use super::payload::cell;
use crate::format::{bytes, counted, moment};
use crate::links::{self, Href};
use crate::query::Query;
use crate::reply::Fault;
use crate::schemas::Decodings;
use crate::text::Short;
use crate::visit::Visit;

const MESSAGES_MAX: u32 = 20;

/// Enough of a payload for its cell in the table.
const PREVIEW_BYTES: u32 = 120;
/// With a schema registry, the table decodes payloads up to this size.
const DECODED_BYTES: u32 = 16 << 10;

/// Filters whose results would tell the content of messages.
const CONTENT_FIELDS: [&str; 4] = ["text", "key", "header", "value"];

/// Filters that are folded away until one is used.
const FOLDED_FIELDS: [&str; 6] = ["header", "value", "since", "until", "partition", "order"];

/// True if the query has a filter, or asks for a later page.
pub(super) fn is_narrowed(visit: &Visit<'_>) -> bool {
    let others = ["subject", "reason", "after"];
    let mut fields = CONTENT_FIELDS.iter().chain(&FOLDED_FIELDS).chain(&others);
    fields.any(|it| !visit.query.text(it).is_empty())
}

pub(super) async fn card(
    visit: &Visit<'_>,
    address: &Address,
    title: &str,
) -> Result<Markup, Fault> {
    let mut content_fields = CONTENT_FIELDS.iter();
    let used = content_fields.find(|it| !visit.query.text(it).is_empty());
    if let Some(field) = used.filter(|_| !visit.shows_payloads) {
        let text = format!("{field}: this page does not show or search the content of messages");
        return Err(Fault::new(StatusCode::FORBIDDEN, text));
    }
    let mut request = request(&visit.query, address)?;
    let schemas = visit.schemas.filter(|_| visit.shows_payloads);
    if schemas.is_some() {
        request.payload_bytes_max = Some(DECODED_BYTES + 1);
    }
    let cause = request.cause.clone();
    let found = visit.cluster.search(&visit.caller, request).await;
    let found = found.map_err(Fault::from);
    let is_plain_queue = matches!(address, Address::Queue { .. });
    let messages: Vec<&v1::Message> = found
        .iter()
        .flat_map(|it| &it.messages)
        .filter_map(|it| it.peeked.as_ref()?.message.as_ref())
        .collect();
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
    };
    let results = or_reason(found.map(|it| results(visit, address, &it, &decodings)))?;
    let body = html! { (form(visit, address)) (results) };
    Ok(parts::card("messages", title, beside, body))
}

fn request(query: &Query, address: &Address) -> Result<v1::SearchRequest, Fault> {
    let filled = |field: &str| Some(query.text(field)).filter(|it| !it.is_empty());
    if filled("value").is_some() && filled("header").is_none() {
        return Err(Fault::field("value", "needs the name of a header"));
    }
    let cause = filled("reason").map(|name| {
        let unknown = "is none of REJECTED, MAX_DELIVERIES, EXPIRED, DISPLACED";
        let reason = v1::death::Reason::from_str_name(name);
        Ok::<_, Fault>(v1::Cause {
            queue: query.text("queue").to_owned(),
            reason: reason
                .ok_or_else(|| Fault::field("reason", unknown))?
                .into(),
            note: query.text("note").to_owned(),
        })
    });
    Ok(v1::SearchRequest {
        address: address.to_string(),
        partition: query.number("partition")?,
        oldest_first: match query.text("order") {
            "" | "newest" => false,
            "oldest" => true,
            _ => return Err(Fault::field("order", "is neither newest nor oldest")),
        },
        subject: query.text("subject").to_owned(),
        key: filled("key").map(|it| it.to_owned().into()),
        header: query.text("header").to_owned(),
        header_value: filled("value").map(str::to_owned),
        text: query.text("text").to_owned(),
        since: time(query, "since")?,
        until: time(query, "until")?,
        cause: cause.transpose()?,
        messages_max: MESSAGES_MAX,
        payload_bytes_max: Some(PREVIEW_BYTES),
        page_token: query.text("after").to_owned(),
        ..v1::SearchRequest::default()
    })
}

/// A time with an offset, or one in UTC without.
fn time(query: &Query, field: &str) -> Result<Option<prost_types::Timestamp>, Fault> {
    let text = query.text(field).trim();
    if text.is_empty() {
        return Ok(None);
    }
    let in_utc = |_| TimeZone::UTC.to_timestamp(text.parse::<DateTime>()?);
    let time = text.parse::<Timestamp>().or_else(in_utc);
    let time = time.map_err(|_| Fault::field(field, "is not a time such as 2026-03-01T14:02"))?;
    Ok(Some(prost_types::Timestamp {
        seconds: time.as_second(),
        nanos: time.subsec_nanosecond(),
    }))
}

fn page_of(address: &Address) -> Href {
    Href::to(if address.is_queue() { "queue" } else { "topic" }).at("messages")
}

fn form(visit: &Visit<'_>, address: &Address) -> Markup {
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
    found: &v1::SearchResponse,
    decodings: &Decodings,
) -> Markup {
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
    let has_stopped = !is_complete && found.messages.len() < MESSAGES_MAX as usize;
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
        (pager(visit, page_of(address), &found.next_page_token))
    }
}

fn row(
    visit: &Visit<'_>,
    address: &Address,
    found: &v1::FoundMessage,
    decodings: &Decodings,
) -> Markup {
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

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(query: &str) -> Result<v1::SearchRequest, Fault> {
        let address: Address = "queue/a/b".parse().unwrap();
        request(&Query::parse(query.as_bytes()), &address)
    }

    #[test]
    fn a_time_is_in_utc_unless_it_has_an_offset() {
        let request = parsed("since=1970-01-01T00:01&until=1970-01-01T02:00:00%2B01:00").unwrap();
        assert_eq!(request.since.unwrap().seconds, 60);
        assert_eq!(request.until.unwrap().seconds, 3_600);
    }

    #[test]
    fn a_bad_filter_is_named() {
        for field in ["since", "until", "order", "partition", "reason", "value"] {
            let fault = parsed(&format!("{field}=x")).unwrap_err();
            assert!(fault.text.starts_with(&format!("{field}: ")), "{fault:?}");
        }
    }
}
