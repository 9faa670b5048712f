//! The list of the sessions of MQTT's clients, with filters, totals and pages.

use maud::{Html, html};
use millrace_proto::v1;
use millrace_proto::v1::list_client_sessions_request::State;
use millrace_types::Address;

use super::Page;
use super::parts::{
    ROWS_MAX, address_link, aside, carried, field, figure, known, link, nothing, or_dash, pager,
    table,
};
use super::session::{expiry_seconds, presence};
use crate::format::{age, bytes, count, span};
use crate::layout::user_name;
use crate::links::{self, Href};
use crate::reply::Fault;
use crate::visit::Visit;

/// The values of the field `show`, with their labels.
const CHOICES: [(&str, &str); 5] = [
    ("", "All"),
    ("connected", "Connected"),
    ("absent", "Absent"),
    ("backlog", "With messages in the inbox"),
    ("dropped", "With dropped messages"),
];

pub(super) async fn page(visit: &Visit<'_>) -> Result<Page, Fault> {
    let (scope, show) = (visit.query.text("ns"), visit.query.text("show"));
    let request = request(visit)?;
    let has_filter = !(show.is_empty() && request.search.is_empty() && request.user.is_empty());
    let listed = visit.cluster.list_client_sessions(&visit.caller, request);
    let listed = listed.await?;
    let silent: Vec<String> = listed.silent_shards.iter().map(u32::to_string).collect();
    let none = match (has_filter, listed.next_page_token.is_empty()) {
        (_, false) => "None so far. The next page goes on.",
        _ if !silent.is_empty() => "None is known.",
        (true, true) => "None fits the filter.",
        (false, true) => "No client of MQTT has a session.",
    };
    let content = html! {
        header { div { h1 { "MQTT sessions" } } }
        @if !silent.is_empty() {
            section.why.warn {
                h2.is { "The list is not complete" }
                p { "These shards do not answer: " (silent.join(", ")) "." }
            }
        }
        @if let Some(totals) = listed.totals.filter(|_| silent.is_empty()) { (figures(totals)) }
        section id="list" tabindex="0" {
            form.filter action="sessions" {
                (carried(visit, &["ns"]))
                (field(visit, "q", "Client id contains"))
                (field(visit, "user", "User"))
                label { "Show" select name="show" {
                    @for (value, label) in CHOICES {
                        option value=(value) selected[show == value] { (label) }
                    }
                } }
                button { "Filter" }
                @if listed.filtered { (aside("Only what you may browse")) }
            }
            @if listed.sessions.is_empty() { (nothing(none)) }
            @else { (listing(&listed.sessions, scope)) }
            (pager(visit, Href::to("sessions"), &listed.next_page_token))
        }
    };
    // With a filter, the brokers look at every session.
    Ok(Page::live("MQTT sessions", content).refreshed_if(!has_filter))
}

fn request(visit: &Visit<'_>) -> Result<v1::ListClientSessionsRequest, Fault> {
    let query = &visit.query;
    let show = query.text("show");
    if !CHOICES.iter().any(|(value, _)| *value == show) {
        let why = "is none of connected, absent, backlog, dropped";
        return Err(Fault::field("show", why));
    }
    let state = match show {
        "connected" => State::Connected,
        "absent" => State::Absent,
        _ => State::Unspecified,
    };
    Ok(v1::ListClientSessionsRequest {
        namespace: query.text("ns").to_owned(),
        exchange: String::new(),
        search: query.text("q").trim().to_owned(),
        user: query.text("user").trim().to_owned(),
        state: state.into(),
        with_backlog: show == "backlog",
        with_dropped: show == "dropped",
        page_size: ROWS_MAX,
        page_token: query.text("after").to_owned(),
    })
}

fn figures(totals: v1::ClientSessionTotals) -> Html {
    let number = |label, number, unit| figure(label, Some(count(number)), unit);
    let size = format!("messages, {}", bytes(totals.inbox_bytes));
    html! {
        dl id="figures" {
            (number("Sessions", totals.sessions, ""))
            (number("Connected", totals.connected, ""))
            (number("Persistent", totals.lasting, ""))
            (number("In inboxes", totals.inbox_messages, &size))
            (number("Dropped", totals.dropped, "messages"))
        }
    }
}

fn listing(sessions: &[v1::ClientSessionSummary], scope: &str) -> Html {
    let rows = html! {
        @for session in sessions {
            @let expiry = expiry_seconds(session);
            tr {
                td {
                    @if let Ok(exchange) = session.exchange.parse::<Address>() {
                        (link(&links::session(&exchange, &session.client_id), "",
                            &session.client_id, ""))
                    } @else { (or_dash(&session.client_id)) }
                }
                td.l { (presence(session)) }
                td.l.quiet { (address_link(&session.exchange, scope)) }
                td.l { (or_dash(user_name(&session.user))) }
                td.l { (or_dash(&session.node)) }
                td { (known(session.since.map(age))) }
                @if let Some(expiry) = expiry {
                    td { (span(expiry)) }
                    td { (count(session.subscriptions.into())) }
                    td { (count(session.inbox_messages)) }
                    td { (count(session.dropped)) }
                } @else { @for _ in 0..4 { td { (or_dash("")) } } }
            }
        }
    };
    let mut columns = vec!["Client id", "<State", "<Exchange", "<User", "<Broker"];
    columns.extend(["For", "Expiry", "Subscriptions", "Inbox", "Dropped"]);
    table(&columns, rows)
}
