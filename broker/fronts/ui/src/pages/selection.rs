//! The messages that the filters of a query select: for the table, an export or a move. With a
//! schema registry, a text is also sought in the payloads as they are decoded.

use std::time::Duration;

use hyper::StatusCode;
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use maud::{Html, html};
use millrace_proto::v1;
use millrace_records::schema_id;
use millrace_types::Address;
use prost::Message as _;
use tokio::time::Instant;

use crate::format::counted;
use crate::links::Href;
use crate::query::Query;
use crate::reply::Fault;
use crate::schemas::{DECODED_BYTES_MAX, Decodings, Schemas};
use crate::visit::Visit;

/// Upper bound for the messages of one call.
const PAGE_MESSAGES: usize = 100;
/// Filters whose results would tell the content of messages.
const CONTENT_FIELDS: [&str; 4] = ["text", "key", "header", "value"];
const OTHER_FIELDS: [&str; 6] = ["subject", "since", "until", "partition", "offset", "reason"];

/// A selection ends with the call that reaches one of these.
#[derive(Clone, Copy)]
pub(crate) struct SelectionBounds {
    /// At least 1. This bound is never passed.
    pub(crate) messages: usize,
    pub(crate) bytes: usize,
    pub(crate) within: Duration,
}

#[derive(Default)]
pub(crate) struct Selection {
    /// The replies of all calls as one.
    pub(crate) found: v1::SearchResponse,
    /// Payloads that name a schema, and may have the text in a part that was not decoded.
    undecoded: usize,
}

pub(crate) fn has_filter(query: &Query) -> bool {
    let mut fields = CONTENT_FIELDS.iter().chain(&OTHER_FIELDS);
    fields.any(|it| !query.text(it).is_empty())
}

/// The link to an action for all that the query selects, from its beginning.
pub(super) fn action(page: &'static str, query: &Query, address: &Address) -> Href {
    let fields = CONTENT_FIELDS
        .into_iter()
        .chain(OTHER_FIELDS)
        .chain(["queue", "note"]);
    let href = Href::to(page).with("address", address);
    fields.fold(href, |href, it| href.with(it, query.text(it)))
}

pub(crate) fn request(visit: &Visit<'_>, address: &Address) -> Result<v1::SearchRequest, Fault> {
    let mut content_fields = CONTENT_FIELDS.iter();
    let used = content_fields.find(|it| !visit.query.text(it).is_empty());
    if let Some(field) = used.filter(|_| !visit.shows_payloads) {
        let text = format!("{field}: this page does not show or search the content of messages");
        return Err(Fault::new(StatusCode::FORBIDDEN, text));
    }
    filters(&visit.query, address)
}

pub(crate) async fn select(
    visit: &Visit<'_>,
    mut request: v1::SearchRequest,
    bounds: SelectionBounds,
) -> Result<Selection, Fault> {
    let schemas = visit.schemas.filter(|_| !request.text.is_empty());
    if schemas.is_some() {
        request.passes_encoded = true;
        request.payload_bytes_max = request.payload_bytes_max.and(Some(DECODED_BYTES_MAX + 1));
    }
    let (mut all, until) = (Selection::default(), Instant::now() + bounds.within);
    let (mut bytes, mut shortened) = (0, None);
    loop {
        let left = bounds.messages - all.found.messages.len();
        let usual = schemas.map_or(left.min(PAGE_MESSAGES), |_| PAGE_MESSAGES);
        request.messages_max = u32::try_from(shortened.take().unwrap_or(usual)).unwrap_or(1);
        let page = visit.cluster.search(&visit.caller, request.clone()).await?;
        let fits = match schemas {
            Some(schemas) => decoded_fits(schemas, &page, &request.text).await,
            None => vec![Some(true); page.messages.len()],
        };
        // A token stands for the end of a page, so a page with too many is asked for again.
        shortened = (0..fits.len())
            .filter(|at| fits[*at] == Some(true))
            .nth(left);
        if shortened.is_some() {
            continue;
        }
        for (message, fit) in page.messages.into_iter().zip(fits) {
            all.undecoded += usize::from(fit.is_none());
            if fit == Some(true) {
                bytes += message.encoded_len();
                all.found.messages.push(message);
            }
        }
        all.found.scanned_messages += page.scanned_messages;
        all.found.scanned_bytes += page.scanned_bytes;
        all.found.reached = page.reached.or(all.found.reached);
        request.page_token = page.next_page_token;
        let is_full = all.found.messages.len() >= bounds.messages || bytes >= bounds.bytes;
        if is_full || request.page_token.is_empty() || Instant::now() >= until {
            all.found.next_page_token = request.page_token;
            return Ok(all);
        }
    }
}

/// The messages of a reply.
pub(super) fn messages(page: &v1::SearchResponse) -> Vec<&v1::Message> {
    let peeked = page.messages.iter().flat_map(|it| &it.peeked);
    peeked.flat_map(|it| &it.message).collect()
}

impl Selection {
    /// Says what the selection lacks, with a link to its next part on the page of an action.
    pub(crate) fn extent(&self, visit: &Visit<'_>, page: &'static str) -> Html {
        let (here, next) = (
            Href::to(page).keeping(&visit.query),
            &self.found.next_page_token,
        );
        html! {
            (self.doubt())
            @if !next.is_empty() {
                p.none {
                    b { "More may fit. " }
                    "Afterwards, go on with "
                    a href=(here.with("after", next)) { "the next part" } "."
                }
            }
        }
    }

    pub(super) fn doubt(&self) -> Html {
        html! {
            @if self.undecoded > 0 {
                p.none { b {
                    (counted(self.undecoded as u64, "payload"))
                    " with a schema could not be decoded whole, and may have the text."
                } }
            }
        }
    }
}

/// For each message, whether it has the text; `None` if that is not known.
async fn decoded_fits(
    schemas: &Schemas,
    page: &v1::SearchResponse,
    text: &str,
) -> Vec<Option<bool>> {
    let messages = messages(page);
    let decodings = schemas.decode(&messages, DECODED_BYTES_MAX).await;
    let fit = |message: &&v1::Message| has_text(&message.payload, &decodings, text);
    messages.iter().map(fit).collect()
}

fn has_text(payload: &[u8], decodings: &Decodings, text: &str) -> Option<bool> {
    // The cluster has compared all other payloads.
    if schema_id(payload).is_none() || String::from_utf8_lossy(payload).contains(text) {
        return Some(true);
    }
    let decoded = decodings.get(payload)?;
    let json = decoded.json.as_ref().ok()?;
    // The page of a message indents the JSON, and people copy from there.
    let has = json.contains(text) || json.contains(&text.replace("\": ", "\":"));
    (has || !decoded.is_cut()).then_some(has)
}

fn filters(query: &Query, address: &Address) -> Result<v1::SearchRequest, Fault> {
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
        offset: query.number("offset")?,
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

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(query: &str) -> Result<v1::SearchRequest, Fault> {
        let address: Address = "queue/a/b".parse().unwrap();
        filters(&Query::parse(query.as_bytes()), &address)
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
