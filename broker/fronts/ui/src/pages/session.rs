//! One session of a client of MQTT: its connection, subscriptions, inbox and will.

use maud::{Html, html};
use millrace_proto::v1;

use super::parts::{
    Tone, address_link, aside, card, figure, heading, nothing, or_dash, state, table,
};
use super::{Page, named};
use crate::format::{age, bytes, count, counted, moment, span};
use crate::layout::user_name;
use crate::links::Href;
use crate::reply::Fault;
use crate::text::Short;
use crate::visit::Visit;

/// A filter or subject is cut to so many characters.
const SUBJECT_CHARS_MAX: usize = 80;

pub(super) async fn page(visit: &Visit<'_>) -> Result<Page, Fault> {
    let exchange = named(&visit.query, "topic")?;
    let client_id = visit.query.required("id")?;
    let request = v1::DescribeClientSessionRequest {
        exchange: exchange.to_string(),
        client_id: client_id.to_owned(),
    };
    let described = visit
        .cluster
        .describe_client_session(&visit.caller, request);
    let described = described.await?;
    let session = described.session.clone().unwrap_or_default();
    let inbox = described.inbox.unwrap_or_default();
    let list = Href::to("sessions").with("ns", exchange.namespace());
    let path = format!("MQTT sessions / {}", exchange.namespace());
    let content = html! {
        (heading(list, &path, client_id, presence(&session)))
        @if inbox.dropped_full > 0 {
            section.why.warn {
                h2.is { "The inbox has been full" }
                p {
                    "It has dropped " (counted(inbox.dropped_full, "message")) ", the oldest "
                    "first. It holds " (counted(inbox.messages_max, "message")) " or "
                    (bytes(inbox.bytes_max)) "."
                }
            }
        }
        @if expiry_seconds(&session).is_some() || inbox.messages > 0 { (figures(inbox)) }
        (facts(&session, described.shard, exchange.namespace()))
        (subscriptions(&session, &described.subscriptions))
        (will(described.will.as_ref()))
    };
    Ok(Page::live(client_id, content))
}

pub(super) fn presence(session: &v1::ClientSessionSummary) -> Html {
    match session.connected {
        true => state(Tone::Good, "Connected"),
        false => state(Tone::Neutral, "Absent"),
    }
}

/// `None` for a session that ends with its connection.
pub(super) fn expiry_seconds(session: &v1::ClientSessionSummary) -> Option<i64> {
    (session.expiry.map(|it| it.seconds)).filter(|seconds| *seconds > 0)
}

fn figures(inbox: v1::ClientInbox) -> Html {
    let messages_max = format!("of {}", counted(inbox.messages_max, "message"));
    let bytes_max = format!("of {}", bytes(inbox.bytes_max));
    let none = || (inbox.messages == 0).then(|| "–".to_owned());
    html! {
        dl id="figures" {
            (figure("Inbox", Some(count(inbox.messages)), &messages_max))
            (figure("Size", Some(bytes(inbox.bytes)), &bytes_max))
            (figure("Oldest", inbox.oldest_at.map(age).or_else(none), ""))
            (figure("Dropped", Some(count(inbox.dropped_full)), "from a full inbox"))
            (figure("Expired", Some(count(inbox.dropped_expired)), "messages"))
        }
    }
}

fn facts(session: &v1::ClientSessionSummary, shard: u32, scope: &str) -> Html {
    let ends = match (session.expires_at, expiry_seconds(session)) {
        (Some(end), _) => moment(end),
        (None, Some(expiry)) => format!("{} after the connection", span(expiry)),
        (None, None) => "With the connection".to_owned(),
    };
    let since = match session.connected {
        true => "<Connected at",
        false => "<Left at",
    };
    let row = html! {
        tr {
            td.quiet { (address_link(&session.exchange, scope)) }
            td.l { (or_dash(user_name(&session.user))) }
            td.l { (or_dash(&session.node)) }
            td.l { (or_dash(&session.since.map(moment).unwrap_or_default())) }
            td.l { (ends) }
            td { (shard) }
        }
    };
    let columns = ["Exchange", "<User", "<Broker", since, "<Ends", "Shard"];
    card("session", "Session", html! {}, table(&columns, row))
}

fn subscriptions(session: &v1::ClientSessionSummary, all: &[v1::ClientSubscription]) -> Html {
    let rows = html! {
        @for one in all {
            tr {
                td { code { (Short(&one.filter, SUBJECT_CHARS_MAX)) } }
                td.l { code { (or_dash(&one.pattern)) } }
                td.l { (or_dash(&options(one))) }
                td { (one.qos) }
            }
        }
    };
    let body = match (all.is_empty(), expiry_seconds(session)) {
        (false, _) => table(&["Filter", "<Pattern of subjects", "<Options", "QoS"], rows),
        (true, Some(_)) => nothing("The session has no subscriptions."),
        (true, None) => nothing("The session does not last, so only its connection knows them."),
    };
    card("subscriptions", "Subscriptions", html! {}, body)
}

fn options(one: &v1::ClientSubscription) -> String {
    let options = [
        one.shared.then(|| "shared".to_owned()),
        one.no_local.then(|| "no local".to_owned()),
        (one.retain_as_published).then(|| "retain as published".to_owned()),
        (one.id > 0).then(|| format!("id {}", one.id)),
    ];
    options.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

fn will(will: Option<&v1::ClientSessionWill>) -> Html {
    let Some(will) = will else {
        return card("will", "Will", html! {}, nothing("There is none."));
    };
    let delay = will.delay.map(|it| it.seconds).filter(|it| *it > 0);
    let row = html! {
        tr {
            td { code { (Short(&will.subject, SUBJECT_CHARS_MAX)) } }
            td.l { @if will.retain { "Yes" } @else { "No" } }
            td { (will.qos) }
            td { (bytes(will.payload_bytes)) }
            td { (or_dash(&delay.map(span).unwrap_or_default())) }
            td { (or_dash(&will.due_at.map(moment).unwrap_or_default())) }
        }
    };
    let columns = ["Subject", "<Retained", "QoS", "Size", "Delay", "Due at"];
    let remark = aside("Published when the connection is lost");
    card("will", "Will", remark, table(&columns, row))
}
