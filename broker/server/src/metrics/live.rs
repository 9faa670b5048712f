//! The metrics of watchers, client sessions and last values. A node reports its own watchers, and
//! the sessions and last values of the shards that it leads.

use std::fmt;

use millrace_node::{Broker, ClientFigures, LastValueFigures, LiveFigures};
use millrace_types::ShardId;
use prometheus_client::encoding::DescriptorEncoder;

use super::tables::{Kind, Metric, count, counter, gauge};
use super::{Labels, describe, family, value};

const WATCHERS: [Metric<LiveFigures>; 7] = [
    gauge(
        "watchers",
        "Connections of MQTT and watches on this node",
        |it| count(it.watchers),
    ),
    gauge(
        "watcher_subscriptions",
        "Subscriptions of these watchers",
        |it| count(it.subscriptions),
    ),
    gauge(
        "watcher_backlog_bytes",
        "Memory of the messages that wait for watchers",
        |it| count(it.backlog_bytes),
    ),
    counter(
        "live_published_messages",
        "Messages that were published on this node for watchers and inboxes",
        |it| count(it.published),
    ),
    counter(
        "watcher_delivered_messages",
        "Messages that watchers have been given",
        |it| count(it.delivered),
    ),
    counter(
        "watcher_dropped_messages",
        "Messages with QoS 0 for which a watcher, or the way to another node, had no capacity",
        |it| count(it.dropped),
    ),
    counter(
        "watchers_ended",
        "Watchers that were ended because they would have missed a message with QoS 1 or 2",
        |it| count(it.watchers_ended),
    ),
];

const SESSIONS: [Metric<ClientFigures>; 9] = [
    gauge(
        "client_session_subscriptions",
        "Subscriptions of lasting sessions",
        |it| count(it.subscriptions),
    ),
    counter(
        "client_sessions_expired",
        "Lasting sessions whose client did not return in time",
        |it| count(it.sessions_expired),
    ),
    counter(
        "client_session_takeovers",
        "Connections that were ended by another one with their client id",
        |it| count(it.takeovers),
    ),
    gauge(
        "inbox_messages",
        "Messages in the inboxes of sessions, counted once for each inbox",
        |it| count(it.inbox_messages),
    ),
    gauge("inbox_bytes", "Bytes of the messages in inboxes", |it| {
        count(it.inbox_bytes)
    }),
    gauge(
        "outbox_messages",
        "Wills, messages with QoS 2, due messages and dead letters on their way to their targets",
        |it| count(it.outbox_messages),
    ),
    gauge(
        "exchange_delayed_messages",
        "Messages that wait in delayed exchanges",
        |it| count(it.delayed_messages),
    ),
    counter("wills", "Wills that were published", |it| count(it.wills)),
    counter(
        "wills_dropped",
        "Wills that a bound queue did not get, because it and the outbox were full",
        |it| count(it.wills_dropped),
    ),
];

const LAST_VALUES: [Metric<LastValueFigures>; 3] = [
    gauge("last_values", "Subjects that have a last value", |it| {
        count(it.count)
    }),
    gauge("last_value_bytes", "Bytes of the last values", |it| {
        count(it.bytes)
    }),
    gauge(
        "held_bytes",
        "Bytes that the shard stores for last values, inboxes, wills and its outbox",
        |it| count(it.held_bytes),
    ),
];

/// A metric of sessions with one more label than the shard.
struct Split {
    name: &'static str,
    help: &'static str,
    kind: Kind,
    label: &'static str,
    values: fn(&ClientFigures) -> [(&'static str, u64); 2],
}

const SPLITS: [Split; 2] = [
    Split {
        name: "client_sessions",
        help: "Sessions of MQTT's clients, by state: connected or absent",
        kind: Kind::Gauge,
        label: "state",
        values: |it| [("connected", it.connected), ("absent", it.absent)],
    },
    Split {
        name: "inbox_dropped_messages",
        help: "Messages that inboxes have dropped, by reason: full or expired",
        kind: Kind::Counter,
        label: "reason",
        values: |it| [("full", it.dropped_full), ("expired", it.dropped_expired)],
    },
];

/// The figures of one scrape; empty before the broker has started.
#[derive(Debug, Default)]
pub(super) struct LiveMetrics {
    watchers: Option<LiveFigures>,
    sessions: Vec<ClientFigures>,
    last_values: Vec<LastValueFigures>,
}

impl LiveMetrics {
    pub(super) async fn of(broker: &Broker) -> Self {
        let (sessions, last_values) =
            tokio::join!(broker.client_figures(), broker.last_value_figures());
        Self {
            watchers: Some(broker.live_figures()),
            sessions,
            last_values,
        }
    }

    pub(super) fn encode(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let watchers: Vec<_> = self.watchers.iter().map(|it| (Labels::new(), it)).collect();
        family(encoder, &WATCHERS, &watchers)?;
        let sessions = self.sessions.iter().map(|it| (labels(it.shard), it));
        let sessions: Vec<_> = sessions.collect();
        family(encoder, &SESSIONS, &sessions)?;
        for split in &SPLITS {
            let mut metric = describe(encoder, split.name, split.help, split.kind)?;
            for (shard, figures) in &sessions {
                for (of, number) in (split.values)(figures) {
                    let mut labels = shard.clone();
                    labels.push((split.label, of.to_owned()));
                    let number = count(number).unwrap_or(0.0);
                    value(&mut metric, &labels, split.kind, number)?;
                }
            }
        }
        let values = self.last_values.iter().map(|it| (labels(it.shard), it));
        family(encoder, &LAST_VALUES, &values.collect::<Vec<_>>())
    }
}

fn labels(shard: ShardId) -> Labels {
    vec![("shard", shard.to_string())]
}
