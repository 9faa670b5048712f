//! Client sessions as tables and as JSON.

use std::time::Duration;

use millrace_proto::v1::{
    ClientSessionSummary, ClientSessionTotals, ClientSessionWill, ClientSubscription,
    DeleteClientSessionResponse, DescribeClientSessionResponse, ListClientSessionsResponse,
};
use serde_json::{Value, json};

use crate::activity::moment;
use crate::describe::FieldTable;
use crate::table::{age, bytes, span, table};

const NONE: &str = "<none>";

pub(super) fn sessions_table(sessions: &[ClientSessionSummary]) -> String {
    let mut head = vec!["EXCHANGE", "CLIENT ID", "STATE", "FOR", "NODE", "USER"];
    head.extend(["EXPIRY", "SUBSCRIPTIONS", "INBOX", "DROPPED"]);
    let rows = sessions.iter().map(|one| {
        let expiry = lasting(one.expiry);
        let stored = |number: u64| expiry.map_or_else(|| "-".to_owned(), |_| number.to_string());
        vec![
            one.exchange.clone(),
            one.client_id.clone(),
            state(one).to_owned(),
            age(one.since),
            or_none(&one.node).to_owned(),
            or_none(&one.user).to_owned(),
            expiry.map_or_else(|| NONE.to_owned(), span),
            stored(one.subscriptions.into()),
            stored(one.inbox_messages),
            stored(one.dropped),
        ]
    });
    table(&head, &rows.collect::<Vec<_>>())
}

pub(super) fn totals_text(totals: ClientSessionTotals) -> String {
    format!(
        "sessions: {}, connected: {}, lasting: {}; messages in inboxes: {}, dropped: {}",
        totals.sessions, totals.connected, totals.lasting, totals.inbox_messages, totals.dropped
    )
}

pub(super) fn described_text(described: &DescribeClientSessionResponse) -> String {
    let session = described.session.clone().unwrap_or_default();
    let inbox = described.inbox.unwrap_or_default();
    let mut fields = FieldTable::default();
    fields.add("Client id", &session.client_id);
    fields.add("Exchange", &session.exchange);
    fields.add("User", or_none(&session.user));
    let since = age(session.since);
    fields.add("State", format_args!("{} for {since}", state(&session)));
    if session.connected {
        fields.add("Node", or_none(&session.node));
    }
    fields.add("Shard", described.shard);
    match lasting(session.expiry) {
        Some(expiry) => fields.add("Lasts", format_args!("{} after a connection", span(expiry))),
        None => fields.add("Lasts", "as long as its connection"),
    }
    if let Some(end) = moment(session.expires_at) {
        fields.add("Expires at", end);
    }
    if lasting(session.expiry).is_some() || inbox.messages > 0 {
        let (size, size_max) = (bytes(inbox.bytes), bytes(inbox.bytes_max));
        let (messages, messages_max) = (inbox.messages, inbox.messages_max);
        let held = format!("{messages} of {messages_max} messages, {size} of {size_max} bytes");
        fields.add("Inbox", held);
        if inbox.oldest_at.is_some() {
            fields.add("Oldest message", age(inbox.oldest_at));
        }
        let (full, expired) = (inbox.dropped_full, inbox.dropped_expired);
        let dropped = format!("{full} from a full inbox, {expired} expired");
        fields.add("Dropped", dropped);
    }
    if described.unreleased > 0 {
        fields.add("Unreleased QoS 2", described.unreleased);
    }
    let will = described.will.as_ref().map(will_text);
    fields.add("Will", will.as_deref().unwrap_or(NONE));
    match described.subscriptions.as_slice() {
        [] if lasting(session.expiry).is_none() => {
            fields.add("Subscriptions", "known only to the connection");
        }
        [] => fields.add("Subscriptions", NONE),
        some => fields.section("Subscriptions", &subscriptions_table(some)),
    }
    fields.0
}

pub(super) fn deleted_text(deleted: DeleteClientSessionResponse) -> String {
    let closed = match deleted.was_connected {
        true => ", and its connection is closed",
        false => "",
    };
    let messages = deleted.inbox_messages;
    format!("is deleted{closed}; messages in its inbox: {messages}")
}

pub(super) fn deleted_json(deleted: DeleteClientSessionResponse) -> Value {
    json!({"was_connected": deleted.was_connected, "inbox_messages": deleted.inbox_messages})
}

pub(super) fn list_json(listed: &ListClientSessionsResponse) -> Value {
    let totals = listed.totals.unwrap_or_default();
    json!({
        "sessions": listed.sessions.iter().map(summary_json).collect::<Value>(),
        "totals": {
            "sessions": totals.sessions,
            "connected": totals.connected,
            "lasting": totals.lasting,
            "inbox_messages": totals.inbox_messages,
            "inbox_bytes": totals.inbox_bytes,
            "dropped": totals.dropped,
        },
        "silent_shards": listed.silent_shards,
    })
}

pub(super) fn described_json(described: &DescribeClientSessionResponse) -> Value {
    let inbox = described.inbox.unwrap_or_default();
    let mut value = summary_json(&described.session.clone().unwrap_or_default());
    value["shard"] = described.shard.into();
    value["unreleased"] = described.unreleased.into();
    value["subscriptions"] = (described.subscriptions.iter().map(subscription_json)).collect();
    value["inbox"] = json!({
        "messages": inbox.messages,
        "bytes": inbox.bytes,
        "messages_max": inbox.messages_max,
        "bytes_max": inbox.bytes_max,
        "oldest_at": moment(inbox.oldest_at),
        "dropped_full": inbox.dropped_full,
        "dropped_expired": inbox.dropped_expired,
    });
    value["will"] = described.will.as_ref().map_or(Value::Null, |will| {
        json!({
            "subject": will.subject,
            "qos": will.qos,
            "retain": will.retain,
            "payload_bytes": will.payload_bytes,
            "delay_seconds": lasting(will.delay).unwrap_or_default().as_secs(),
            "due_at": moment(will.due_at),
        })
    });
    value
}

fn summary_json(one: &ClientSessionSummary) -> Value {
    json!({
        "exchange": one.exchange,
        "client_id": one.client_id,
        "user": unless_empty(&one.user),
        "connected": one.connected,
        "node": unless_empty(&one.node),
        "since": moment(one.since),
        "expiry_seconds": lasting(one.expiry).unwrap_or_default().as_secs(),
        "expires_at": moment(one.expires_at),
        "subscription_count": one.subscriptions,
        "inbox_messages": one.inbox_messages,
        "inbox_bytes": one.inbox_bytes,
        "dropped": one.dropped,
        "has_will": one.has_will,
    })
}

fn subscription_json(one: &ClientSubscription) -> Value {
    json!({
        "filter": one.filter,
        "pattern": unless_empty(&one.pattern),
        "qos": one.qos,
        "no_local": one.no_local,
        "retain_as_published": one.retain_as_published,
        "id": (one.id > 0).then_some(one.id),
        "shared": one.shared,
    })
}

fn subscriptions_table(subscriptions: &[ClientSubscription]) -> String {
    let rows = subscriptions.iter().map(|one| {
        let options = [
            one.shared.then(|| "shared".to_owned()),
            one.no_local.then(|| "no local".to_owned()),
            (one.retain_as_published).then(|| "retain as published".to_owned()),
            (one.id > 0).then(|| format!("id {}", one.id)),
        ];
        let options = options.into_iter().flatten().collect::<Vec<_>>().join(", ");
        vec![
            one.filter.clone(),
            or_none(&one.pattern).to_owned(),
            one.qos.to_string(),
            or_none(&options).to_owned(),
        ]
    });
    let head = ["FILTER", "PATTERN", "QOS", "OPTIONS"];
    table(&head, &rows.collect::<Vec<_>>())
}

fn will_text(will: &ClientSessionWill) -> String {
    let parts = [
        Some(format!("{} bytes to {}", will.payload_bytes, will.subject)),
        Some(format!("QoS {}", will.qos)),
        will.retain.then(|| "retained".to_owned()),
        lasting(will.delay).map(|delay| format!("after {}", span(delay))),
        moment(will.due_at).map(|due| format!("due at {due}")),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

const fn state(session: &ClientSessionSummary) -> &'static str {
    if session.connected {
        "Connected"
    } else {
        "Absent"
    }
}

/// `None` for a duration that is unset or 0.
fn lasting(duration: Option<prost_types::Duration>) -> Option<Duration> {
    let duration = Duration::try_from(duration?).ok();
    duration.filter(|it| !it.is_zero())
}

fn or_none(text: &str) -> &str {
    unless_empty(text).unwrap_or(NONE)
}

fn unless_empty(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_texts_of_a_client_cannot_control_the_terminal() {
        let hostile = "a\x1b[2J\nb".to_owned();
        let session = ClientSessionSummary {
            client_id: hostile.clone(),
            user: hostile.clone(),
            ..ClientSessionSummary::default()
        };
        let described = DescribeClientSessionResponse {
            session: Some(session.clone()),
            subscriptions: vec![ClientSubscription {
                filter: hostile.clone(),
                ..ClientSubscription::default()
            }],
            will: Some(ClientSessionWill {
                subject: hostile,
                ..ClientSessionWill::default()
            }),
            ..DescribeClientSessionResponse::default()
        };
        let escaped = r"a\u001b[2J\u000ab";
        assert_eq!(sessions_table(&[session]).matches(escaped).count(), 2);
        assert_eq!(described_text(&described).matches(escaped).count(), 4);
    }
}
