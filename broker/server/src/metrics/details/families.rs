//! The names and help texts of the details.

use crate::metrics::tables::Kind;

/// A metric whose series are chosen by their size.
#[derive(Debug)]
pub(super) struct Family {
    pub(super) name: &'static str,
    pub(super) help: &'static str,
    pub(super) kind: Kind,
}

const fn counter(name: &'static str, help: &'static str) -> Family {
    let kind = Kind::Counter;
    Family { name, help, kind }
}

const fn gauge(name: &'static str, help: &'static str) -> Family {
    let kind = Kind::Gauge;
    Family { name, help, kind }
}

pub(super) const FAMILIES: [&Family; 29] = [
    &QUEUES,
    &LEADERLESS,
    &QUEUE_VERDICT,
    &GROUPS,
    &GROUP_VERDICT,
    &LOST,
    &RECENT_DEAD,
    &RECEIVED,
    &DELIVERED,
    &REDELIVERED,
    &SETTLED,
    &DEAD,
    &REMOVED,
    &MISSED,
    &COPIED,
    &BINDING_LAG,
    &STALLED,
    &TOPIC_RECEIVED,
    &ROUTED,
    &UNROUTABLE,
    &GROUP_READ,
    &GROUP_LATE,
    &BALANCE_ENTERED,
    &BALANCE_HELD,
    &BALANCE_LEFT,
    &BALANCE_MISSED,
    &BALANCE_LAST,
    &OMITTED,
    &HISTORY,
];

pub(super) const QUEUES: Family = gauge("queues", "Queues that this node leads, by verdict");
pub(super) const LEADERLESS: Family = gauge(
    "queues_without_leader",
    "Queues whose shard has no leader that this node knows; every node reports all of them",
);
pub(super) const QUEUE_VERDICT: Family = gauge(
    "queue_verdict",
    "1 for the verdict of a queue, unless that is KeepsUp or Idle",
);
pub(super) const GROUPS: Family = gauge(
    "groups",
    "Consumer groups that this node coordinates, by verdict",
);
pub(super) const GROUP_VERDICT: Family = gauge(
    "group_verdict",
    "1 for the verdict of a consumer group, unless that is KeepsUp or Idle",
);
pub(super) const LOST: Family = gauge(
    "lost_messages",
    "Confirmed messages that the queue or exchange has dropped, until an hour after the last one",
);
pub(super) const RECENT_DEAD: Family = gauge(
    "queue_recent_dead_letters",
    "Dead letters of the last hour that still wait for a person",
);
pub(super) const RECEIVED: Family = counter(
    "queue_received_messages",
    "Messages that the queue has stored under this leader",
);
pub(super) const DELIVERED: Family = counter(
    "queue_delivered_messages",
    "Deliveries of the queue under this leader",
);
pub(super) const REDELIVERED: Family = counter(
    "queue_redelivered_messages",
    "Deliveries of messages that had been delivered before",
);
pub(super) const SETTLED: Family = counter(
    "queue_settled_messages",
    "Leases of the queue that ended, by outcome: accepted, retried, rejected, released or expired",
);
pub(super) const DEAD: Family = counter(
    "queue_dead_lettered_messages",
    "Messages that became dead letters, by reason: max_deliveries, rejected, expired or displaced",
);
pub(super) const REMOVED: Family = counter(
    "queue_removed_messages",
    "Messages that have left the queue, by reason: accepted, dead, moved, expired, displaced, \
     purged, cancelled or dropped",
);
pub(super) const MISSED: Family = counter(
    "queue_missed_messages",
    "Messages trimmed from a topic before this bound queue had taken them",
);
pub(super) const COPIED: Family = counter(
    "binding_copied_messages",
    "Messages that the queue has got from the topic under this leader",
);
pub(super) const BINDING_LAG: Family = gauge(
    "binding_lag_messages",
    "Messages of the topic that the bindings of the queue have not looked at",
);
pub(super) const STALLED: Family = gauge(
    "binding_stalled",
    "1 while the bindings of the queue to the topic cannot go on, 0 otherwise",
);
pub(super) const TOPIC_RECEIVED: Family = counter(
    "topic_received_messages",
    "Messages that the topic's partitions in the shard have stored under this leader",
);
pub(super) const ROUTED: Family = counter(
    "exchange_received_messages",
    "Messages that this node has routed for the exchange",
);
pub(super) const UNROUTABLE: Family = counter(
    "exchange_unroutable_messages",
    "Messages at this node that matched no binding of the exchange",
);
pub(super) const GROUP_READ: Family = counter(
    "group_read_messages",
    "Messages that the group's cursors have passed under this coordinator",
);
pub(super) const GROUP_LATE: Family = gauge(
    "group_lag_seconds",
    "Age of the oldest message that the group has not read",
);
pub(super) const BALANCE_ENTERED: Family = gauge(
    "balance_entered_messages",
    "Messages that have entered the namespace in the shards that this node leads, by way",
);
pub(super) const BALANCE_HELD: Family = gauge(
    "balance_held_messages",
    "Those of them that are held, by place",
);
pub(super) const BALANCE_LEFT: Family = gauge(
    "balance_left_messages",
    "Those of them that have left, by cause",
);
pub(super) const BALANCE_MISSED: Family = gauge(
    "balance_missed_messages",
    "Messages that a reader has not got, by cause; they are held or have left as well",
);
pub(super) const BALANCE_LAST: Family = gauge(
    "balance_last_loss_timestamp_seconds",
    "When a message was last lost or missed for the cause",
);
pub(super) const OMITTED: Family = gauge(
    "omitted_details",
    "Objects in use whose verdict or counters have no series, since there are too many",
);
pub(super) const HISTORY: Family = gauge(
    "history_memory_bytes",
    "Memory for the last hour of queues, topics and groups",
);
