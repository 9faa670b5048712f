//! The page of one message: its payload, properties, headers and way. Also its payload as a file.

use hyper::StatusCode;
use maud::{Html, html};
use millrace_proto::v1;
use millrace_proto::v1::peeked_message::State;
use millrace_types::Address;

use super::Page;
use super::parts::{Tone, address_link, aside, card, death_words, heading, nothing, state, table};
use super::payload::{FETCHED_BYTES, View, cell, header_text};
use crate::actions;
use crate::format::{bytes, counted, exact, moment, span};
use crate::links::{self, Href};
use crate::reply::{Fault, Reply};
use crate::schemas::{DECODED_BYTES_MAX, Decodings};
use crate::text::{Lines, Plain, Short};
use crate::visit::Visit;

const HIDDEN: &str = "This page is set up not to show the payloads, keys and headers of messages.";

/// A message, and where it is stored.
struct Located {
    address: Address,
    partition: u32,
    /// Size of the whole payload.
    payload_bytes: u64,
    peeked: v1::PeekedMessage,
    message: v1::Message,
}

/// `page` is `message`, `payload`, or an action for one message.
pub(super) fn message_href(
    page: &'static str,
    address: &Address,
    partition: u32,
    offset: u64,
) -> Href {
    let href = Href::to(page).with("address", address);
    match address.is_queue() {
        true => href.with("offset", offset),
        false => href.with("partition", partition).with("offset", offset),
    }
}

pub(super) fn message_state(peeked: &v1::PeekedMessage) -> Html {
    let death = peeked.message.as_ref().and_then(|it| it.death.as_ref());
    match (peeked.state(), death) {
        (State::Ready, Some(death)) => state(Tone::Warning, death_words(death.reason())),
        (other, _) => {
            let (tone, words) = state_words(other);
            state(tone, words)
        }
    }
}

const fn state_words(state: State) -> (Tone, &'static str) {
    match state {
        State::Unspecified => (Tone::Neutral, "Stored"),
        State::Ready => (Tone::Calm, "Waiting"),
        State::InFlight => (Tone::Good, "In flight"),
        State::Delayed => (Tone::Neutral, "Delayed"),
        State::Dying => (Tone::Warning, "Dying"),
        State::Blocked => (Tone::Neutral, "Behind its key"),
        State::Parked => (Tone::Bad, "Parked"),
    }
}

pub(super) async fn page(visit: &Visit<'_>) -> Result<Page, Fault> {
    let schemas = visit.schemas.filter(|_| visit.shows_payloads);
    let fetched = schemas.map_or(FETCHED_BYTES, |_| DECODED_BYTES_MAX + 1);
    let found = locate(visit, Some(fetched)).await?;
    let decodings = match schemas {
        Some(schemas) => schemas.decode(&[&found.message], DECODED_BYTES_MAX).await,
        None => Decodings::new(),
    };
    let (address, offset) = (&found.address, found.peeked.offset);
    let death = found.message.death.as_ref();
    let origin = death.and_then(|it| it.queue.parse::<Address>().ok());
    let mut repair = None;
    if let Some(origin) = origin.filter(|_| visit.shows_payloads && address.is_queue())
        && actions::offered(visit, &origin).await.publish
    {
        let href = Href::to("publish").with("address", origin);
        repair = Some(href.with("from", address).with("offset", offset));
    }
    let noun = if death.is_some() {
        "Dead letter"
    } else {
        "Message"
    };
    let title = format!("{noun} {offset}");
    let (namespace, name) = (address.namespace(), address.name());
    let path = match address.is_queue() {
        true => format!("Queues / {namespace} / {name}"),
        false => format!(
            "Topics / {namespace} / {name} / partition {}",
            found.partition
        ),
    };
    let offered = actions::offered(visit, address).await;
    let buttons = html! {
        @if let Some(href) = &repair { a.button href=(href) { "Repair and publish…" } }
        @if offered.send_back { a.button href=(found.href("move")) { "Move…" } }
        @if offered.purge { a.button.bad href=(found.href("remove")) { "Remove…" } }
    };
    let content = html! {
        (heading(links::object(address).at("tabs"), &path, &title, buttons))
        div.two {
            div.stack {
                (found.payload(visit, &decodings)?)
                @if visit.shows_payloads { (found.headers()) }
            }
            div.stack { (found.way()) (found.properties(visit, &decodings)) }
        }
    };
    Ok(Page::live(title, content).refreshed_if(false))
}

/// The whole payload, as an attachment of a type that no browser runs.
pub(super) async fn saved(visit: &Visit<'_>) -> Result<Reply, Fault> {
    if !visit.shows_payloads {
        return Err(Fault::new(StatusCode::FORBIDDEN, HIDDEN));
    }
    let found = locate(visit, None).await?;
    Ok(Reply {
        attachment: Some(format!("message-{}.bin", found.peeked.offset)),
        ..Reply::new("application/octet-stream", found.message.payload)
    })
}

async fn locate(visit: &Visit<'_>, payload_bytes_max: Option<u32>) -> Result<Located, Fault> {
    let address = visit.query.address("address")?;
    let offset = visit.query.number::<u64>("offset")?;
    let offset = offset.ok_or_else(|| Fault::field("offset", "is missing"))?;
    let partition = visit.query.number::<u32>("partition")?;
    let request = v1::SearchRequest {
        address: address.to_string(),
        partition: partition.filter(|_| !address.is_queue()),
        offset: Some(offset),
        messages_max: 1,
        payload_bytes_max,
        ..v1::SearchRequest::default()
    };
    let found = visit.cluster.search(&visit.caller, request).await?;
    let gone = format!("{address} has no message at offset {offset}. It may have left already.");
    let located = found.messages.into_iter().next().and_then(|found| {
        let mut peeked = found.peeked?;
        Some(Located {
            address,
            partition: found.partition,
            payload_bytes: found.payload_bytes,
            message: peeked.message.take()?,
            peeked,
        })
    });
    located.ok_or_else(|| Fault::new(StatusCode::NOT_FOUND, gone))
}

impl Located {
    fn href(&self, page: &'static str) -> Href {
        message_href(page, &self.address, self.partition, self.peeked.offset)
    }

    fn payload(&self, visit: &Visit<'_>, decodings: &Decodings) -> Result<Html, Fault> {
        let (payload, size) = (&self.message.payload, bytes(self.payload_bytes));
        let plain = |text: &str| card("payload", "Payload", aside(&size), nothing(text));
        if !visit.shows_payloads {
            return Ok(plain(HIDDEN));
        } else if self.message.no_payload {
            return Ok(plain("The message has no payload: it deletes its key."));
        }
        let decoded = decodings.get(payload);
        let json = decoded.and_then(|it| it.json.as_deref().ok());
        let best = json.map_or_else(|| View::best(payload), |_| View::Json);
        let asked = View::ALL
            .into_iter()
            .find(|it| it.1 == visit.query.text("as"));
        let view = match (asked, visit.query.text("as")) {
            (Some((View::Json, ..)), _) | (None, "") => best,
            (Some((view, ..)), _) => view,
            (None, _) => return Err(Fault::field("as", "is none of json, text, hex")),
        };
        let (text, is_whole) = match json {
            Some(json) if view == View::Json => view.show(json.as_bytes()),
            _ => view.show(payload),
        };
        let is_whole = is_whole && payload.len() as u64 >= self.payload_bytes;
        let beside = html! {
            small { (size) }
            span.switch {
                @for (other, name, label) in View::ALL {
                    @if other != View::Json || best == View::Json {
                        @let current = (other == view).then_some("true");
                        a href=(self.href("message").with("as", name)) aria-current=[current] {
                            (label)
                        }
                    }
                }
            }
            a.button href=(self.href("payload")) { "Save" }
        };
        let body = html! {
            div.pad {
                @if let Some(decoded) = decoded {
                    p id="schema" { small {
                        "Schema " (decoded.schema) " of the registry."
                        @if let Err(why) = &decoded.json { " Not decoded: " (Short(why, 300)) }
                    } }
                }
                @if !is_whole {
                    p id="cut" { small { "The payload is cut. Save it to get all " (size) "." } }
                }
                pre.hex[view == View::Hex] tabindex="0" { "\n" (Lines(&text)) }
            }
        };
        Ok(card("payload", "Payload", beside, body))
    }

    fn headers(&self) -> Html {
        let rows = html! {
            @for header in &self.message.headers {
                tr {
                    td.wrap { code { (Plain(&header.name)) } }
                    td.l.wrap { code { (Short(&header_text(header), 300)) } }
                }
            }
        };
        let body = match self.message.headers.is_empty() {
            true => nothing("The message has none."),
            false => table(&["Name", "<Value"], rows),
        };
        card("headers", "Headers", html! {}, body)
    }

    fn properties(&self, visit: &Visit<'_>, decodings: &Decodings) -> Html {
        let message = &self.message;
        let time = |it: Option<prost_types::Timestamp>| it.map(exact).unwrap_or_default();
        let key = message.key_bytes().filter(|_| visit.shows_payloads);
        let origin = message.origin.as_ref().map(|it| it.protocol.clone());
        let all = [
            ("Subject", message.subject.clone()),
            ("Key", key.map(|it| cell(it, decodings)).unwrap_or_default()),
            ("Stored", time(self.peeked.enqueued_at)),
            ("Id", message.id.clone()),
            ("Type", message.r#type.clone()),
            ("Content type", message.content_type.clone()),
            ("Encoding", message.content_encoding.clone()),
            ("Correlation id", message.correlation_id.clone()),
            ("Reply to", message.reply_to.clone()),
            ("Dedup id", message.dedup_id.clone()),
            (
                "Priority",
                message
                    .priority
                    .map(|it| it.to_string())
                    .unwrap_or_default(),
            ),
            (
                "Time to live",
                message.ttl.map(|it| span(it.seconds)).unwrap_or_default(),
            ),
            ("Not before", time(message.deliver_at)),
            ("Produced", time(message.produced_at)),
            ("App", message.app_id.clone()),
            ("User, unproven", message.user_id.clone()),
            ("Trace", message.traceparent.clone()),
            ("Protocol", origin.unwrap_or_default()),
        ];
        let body = html! {
            table { tbody {
                @for (name, value) in all.iter().filter(|(_, value)| !value.is_empty()) {
                    tr { th scope="row" { (name) } td.l.wrap { code { (Short(value, 300)) } } }
                }
            } }
        };
        card("properties", "Properties", html! {}, body)
    }

    /// The stations that the message itself records. The broker keeps no history of deliveries.
    fn way(&self) -> Html {
        let (message, peeked) = (&self.message, &self.peeked);
        let scope = self.address.namespace();
        let deaths = message.earlier_deaths.iter().rev().chain(&message.death);
        let first = deaths.clone().next();
        let at = |it: Option<prost_types::Timestamp>| it.map(moment).unwrap_or_default();
        let (tone, now) = state_words(peeked.state());
        let body = html! {
            div.pad { ol.way {
                @if !message.published_to.is_empty() {
                    li { "Routed by " (address_link(&message.published_to, scope)) }
                }
                @if let Some(death) = first.filter(|it| it.count <= 1) {
                    li {
                        "Stored in " (address_link(&death.queue, scope))
                        small { (at(death.first_stored_at)) " · offset " (death.offset) }
                    }
                }
                @for death in deaths {
                    li.bad {
                        (death_words(death.reason())) " in " (address_link(&death.queue, scope))
                        small {
                            (at(death.died_at))
                            @if death.attempts > 0 {
                                " · " (counted(death.attempts.into(), "failed attempt"))
                            }
                        }
                        @if !death.note.is_empty() { code { (Plain(&death.note)) } }
                    }
                }
                li {
                    @if matches!(self.address, Address::DeadLetter { .. }) { "A dead letter of " }
                    @else { "Stored in " }
                    (address_link(&self.address.to_string(), scope))
                    small { (at(peeked.enqueued_at)) " · offset " (peeked.offset) }
                }
                @if self.address.is_queue() {
                    li class=(tone.class()) {
                        (now)
                        small { "delivered: " (peeked.acquired) " · failed: " (peeked.attempts) }
                        @if !peeked.note.is_empty() { code { (Plain(&peeked.note)) } }
                    }
                }
            } }
        };
        card("way", "Its way", html! {}, body)
    }
}
