//! The names, help texts and sources of all metrics that are one number or one histogram.

use millrace_engine::outcome::QueueStats;
use millrace_node::{Role, ShardFacts, Stats, TimesSeen, TopicFacts};
use millrace_peers::{LaneStatus, PeerStatus};
use millrace_types::FEATURE_LEVEL;

use super::peers::is_up;

/// A metric: its name without prefix, its help text, and the function that returns its value.
/// `None` leaves the series out.
pub(super) struct Metric<T> {
    pub(super) name: &'static str,
    pub(super) help: &'static str,
    pub(super) kind: Kind,
    pub(super) value: fn(&T) -> Option<f64>,
}

/// The type of a metric.
#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    /// A value that only increases. Its name gets the suffix `_total`.
    Counter,
    /// A value that can also decrease.
    Gauge,
}

pub(super) const fn counter<T>(
    name: &'static str,
    help: &'static str,
    value: fn(&T) -> Option<f64>,
) -> Metric<T> {
    Metric {
        name,
        help,
        kind: Kind::Counter,
        value,
    }
}

pub(super) const fn gauge<T>(
    name: &'static str,
    help: &'static str,
    value: fn(&T) -> Option<f64>,
) -> Metric<T> {
    Metric {
        name,
        help,
        kind: Kind::Gauge,
        value,
    }
}

/// Metrics of the whole node. The name of a counter gets the suffix `_total`.
pub(super) const NODE: [Metric<Stats>; 32] = [
    counter(
        "published_messages",
        "Messages that publishers sent and this node acknowledged",
        |s| count(s.published_messages),
    ),
    counter(
        "published_bytes",
        "Bytes of the acknowledged messages",
        |s| count(s.published_bytes),
    ),
    counter("delivered_messages", "Messages handed to consumers", |s| {
        count(s.delivered_messages)
    }),
    counter(
        "transferred_messages",
        "Messages that bindings moved from topics to queues",
        |s| count(s.transferred_messages),
    ),
    counter(
        "compacted_messages",
        "Messages that compaction removed from the partitions that this node leads",
        |s| count(s.compacted_messages),
    ),
    counter(
        "compaction_passes",
        "Passes of compaction over partitions that this node leads",
        |s| count(s.compaction_passes),
    ),
    counter(
        "dead_lettered_messages",
        "Messages that reached a dead-letter queue",
        |s| count(s.dead_lettered_messages),
    ),
    counter(
        "deleted_dead_letters",
        "Dead letters that were deleted with their queue before they could leave",
        |s| count(s.deleted_dead_letters),
    ),
    counter(
        "exchange_delayed_dropped_messages",
        "Delayed messages that had no route when they were due, or whose exchange was deleted",
        |s| count(s.delayed_dropped),
    ),
    counter(
        "commits",
        "Atomic commits of settlements, publishes and cursors that this broker has decided",
        |s| count(s.commits),
    ),
    counter(
        "nonatomic_commits",
        "AMQP transactions whose messages were stored before their acknowledgements",
        |s| count(s.split_commits),
    ),
    counter(
        "missed_messages",
        "Messages that retention trimmed before a binding had looked at them: lost for its queue",
        |s| count(s.missed_messages),
    ),
    gauge(
        "waiting_receives",
        "Receive calls that wait for a message",
        |s| count(s.waiting_receives),
    ),
    counter(
        "journal_fsyncs",
        "Batches of records that the journal has synced",
        |s| count(s.journal.fsyncs),
    ),
    counter(
        "journal_records",
        "Records that the journal has synced",
        |s| count(s.journal.records),
    ),
    counter("journal_bytes", "Bytes that the journal has synced", |s| {
        count(s.journal.bytes)
    }),
    gauge(
        "journal_live_bytes",
        "Bytes of the journal that no checkpoint covers yet",
        |s| count(s.journal.live_bytes),
    ),
    gauge(
        "journal_last_sync_seconds",
        "Time that the journal's last sync took",
        |s| Some(s.journal.last_sync.as_secs_f64()),
    ),
    gauge(
        "journal_longest_sync_seconds",
        "Time that the longest sync since the start took; journal_sync_seconds tells more",
        |s| Some(s.journal.syncs.longest.as_secs_f64()),
    ),
    gauge(
        "worker_longest_turn_seconds",
        "Longest turn of a worker since the start; worker_turn_seconds tells more",
        |s| Some(s.worker_turns.longest.as_secs_f64()),
    ),
    gauge(
        "disk_free_bytes",
        "Bytes that are free on the data directory's file system",
        |s| count(s.disk_free_bytes),
    ),
    gauge(
        "disk_size_bytes",
        "Size of the data directory's file system",
        |s| s.disk_size_bytes.and_then(count),
    ),
    gauge(
        "disk_reserve_bytes",
        "Bytes of free space below which publishes are refused",
        |s| count(s.disk_reserve_bytes),
    ),
    gauge(
        "state_memory_bytes",
        "Approximate memory for delayed messages, dedup ids and other state of the shards",
        |s| count(s.state_memory_bytes),
    ),
    counter(
        "snapshots_sent",
        "Snapshots of shards that other nodes have received from this one",
        |s| count(s.snapshots_sent),
    ),
    counter(
        "snapshot_sent_bytes",
        "Bytes of snapshots that this node has sent, whether they arrived or not",
        |s| count(s.snapshot_sent_bytes),
    ),
    counter(
        "snapshots_received",
        "Snapshots of other nodes that replaced a shard's state here",
        |s| count(s.snapshots_received),
    ),
    counter(
        "snapshot_received_bytes",
        "Bytes of snapshots that this node has received completely",
        |s| count(s.snapshot_received_bytes),
    ),
    counter(
        "snapshots_failed",
        "Snapshots that did not arrive or could not be used",
        |s| count(s.snapshots_failed),
    ),
    gauge(
        "snapshots_under_way",
        "Snapshots that are being sent or received, or wait for that",
        |s| count(s.snapshots_under_way),
    ),
    gauge(
        "node_feature_level",
        "Feature level that this node supports",
        |_| count(FEATURE_LEVEL.into()),
    ),
    gauge(
        "cluster_feature_level",
        "Feature level that the cluster uses, since every node supports it; it never falls",
        |s| count(s.cluster_feature_level.into()),
    ),
];

/// Metrics of each shard, labelled `shard`.
pub(super) const SHARD: [Metric<ShardFacts>; 13] = [
    gauge(
        "shard_serving",
        "1 while this node's replica is sound and knows a leader of the shard, 0 otherwise",
        |s| Some(f64::from(u8::from(s.unavailable.is_none() && s.is_led))),
    ),
    gauge(
        "shard_leads",
        "1 while this node leads the shard, 0 otherwise",
        |s| s.role.map(|role| f64::from(u8::from(role == Role::Leader))),
    ),
    gauge("shard_term", "Raft term of the shard", |s| {
        count(s.term.get())
    }),
    gauge(
        "shard_last_index",
        "Index of the last entry in this node's log of the shard",
        |s| count(s.last.get()),
    ),
    gauge(
        "shard_committed_index",
        "Index of the shard's last entry that this node knows to be committed",
        |s| count(s.committed.get()),
    ),
    gauge(
        "shard_applied_index",
        "Index of the shard's last entry that this node has applied",
        |s| count(s.applied.get()),
    ),
    gauge(
        "shard_checkpoint_index",
        "Index of the shard's last entry that a checkpoint covers",
        |s| count(s.checkpoint.get()),
    ),
    gauge(
        "shard_in_flight_entries",
        "Entries of the shard that are not on this node's disk yet",
        |s| count(s.in_flight_entries),
    ),
    gauge(
        "shard_in_flight_bytes",
        "Bytes of the entries that are not on this node's disk yet",
        |s| count(s.in_flight_bytes),
    ),
    gauge(
        "shard_resident_bytes",
        "Bytes of message bodies in memory",
        |s| count(s.resident_bytes),
    ),
    gauge(
        "shard_segment_bytes",
        "Bytes of message bodies in segments on disk",
        |s| count(s.segment_bytes),
    ),
    gauge(
        "shard_sessions",
        "Consumers that are connected to the shard's queues here",
        |s| count(s.sessions),
    ),
    counter(
        "shard_work_seconds",
        "Estimated processor time for the shard's commands that this node has led, and for reads",
        |s| Some(s.work.as_secs_f64()),
    ),
];

/// Metrics of each other node, labelled `node`.
pub(super) const PEER: [Metric<PeerStatus>; 2] = [
    gauge(
        "peer_round_trip_seconds",
        "Round-trip time of the last ping to the node, or the time that it has been unanswered",
        |p| p.round_trip.map(|took| took.as_secs_f64()),
    ),
    gauge(
        "peer_encrypted",
        "1 while all connections with the node use mutual TLS, 0 otherwise",
        |p| p.is_encrypted().map(|is| f64::from(u8::from(is))),
    ),
];

/// Metrics of each lane to another node, labelled `node` and `lane`: votes, appends or snapshots.
pub(super) const LANE: [Metric<LaneStatus>; 8] = [
    gauge(
        "peer_connected",
        "1 while the lane to the node is connected, 0 otherwise",
        is_up,
    ),
    gauge(
        "peer_queued_messages",
        "Messages that wait for the lane to the node",
        |l| count(l.queued_messages as u64),
    ),
    gauge(
        "peer_queued_bytes",
        "Bytes of the messages that wait for the lane",
        |l| count(l.queued_bytes as u64),
    ),
    counter(
        "peer_sent_messages",
        "Messages that this node has sent to the other one",
        |l| count(l.sent_messages),
    ),
    counter(
        "peer_sent_bytes",
        "Bytes of the messages that this node has sent to the other one",
        |l| count(l.sent_bytes),
    ),
    counter(
        "peer_dropped_messages",
        "Messages that were dropped for want of a connection or of room, or for their size",
        |l| count(l.dropped_messages),
    ),
    counter(
        "peer_received_messages",
        "Messages that this node has received from the other one",
        |l| count(l.incoming.received_messages),
    ),
    counter(
        "peer_received_bytes",
        "Bytes of the messages received from the other node",
        |l| count(l.incoming.received_bytes),
    ),
];

/// Metrics of each queue, labelled `namespace`, `name` and `part` (`queue`, or `dead` for its
/// implicit dead-letter queue).
pub(super) const QUEUE: [Metric<QueueStats>; 10] = [
    gauge(
        "queue_ready_messages",
        "Messages of the queue that may be delivered now",
        |q| count(q.ready),
    ),
    gauge(
        "queue_in_flight_messages",
        "Messages of the queue that consumers hold",
        |q| count(q.in_flight),
    ),
    gauge(
        "queue_delayed_messages",
        "Messages of the queue that wait for their next attempt, or are parked",
        |q| count(q.delayed),
    ),
    gauge(
        "queue_parked_messages",
        "Messages that have failed and hold back their keys until a person retries them",
        |q| count(q.parked),
    ),
    gauge(
        "queue_dying_messages",
        "Messages that are on their way to a dead-letter queue",
        |q| count(q.dying),
    ),
    gauge(
        "queue_bytes",
        "Bytes of all messages of the queue that are not settled",
        |q| count(q.bytes),
    ),
    gauge(
        "queue_oldest_timestamp_seconds",
        "Unix time at which the queue's oldest unsettled message was stored",
        |q| {
            q.oldest
                .and_then(|wall| count(wall.as_millis()))
                .map(|millis| millis / 1e3)
        },
    ),
    gauge(
        "queue_waiting_since_timestamp_seconds",
        "Unix time since which the queue's longest waiting message has been due",
        |q| {
            q.waiting_since
                .and_then(|wall| count(wall.as_millis()))
                .map(|millis| millis / 1e3)
        },
    ),
    gauge(
        "queue_overdue_messages",
        "Messages that have expired by a clock that is not proven yet, and are held back",
        |q| count(q.overdue),
    ),
    gauge(
        "queue_consumers",
        "Consumers that are connected to the queue",
        |q| count(q.consumers.into()),
    ),
];

/// Metrics of each topic, labelled `namespace` and `name`.
pub(super) const TOPIC: [Metric<TopicFacts>; 3] = [
    gauge(
        "topic_partitions",
        "Partitions of the topic that this node leads",
        |t| count(t.partitions.into()),
    ),
    gauge(
        "topic_messages",
        "Messages in the topic's partitions that this node leads",
        |t| count(t.messages),
    ),
    gauge(
        "topic_bytes",
        "Bytes of messages in the topic's partitions that this node leads",
        |t| count(t.bytes),
    ),
];

/// Converts a number to the type of metric values. It is exact up to 2^53, which no value here
/// reaches.
#[expect(
    clippy::unnecessary_wraps,
    reason = "the shape that tables of values want"
)]
#[expect(clippy::cast_precision_loss, reason = "see above")]
pub(super) const fn count(number: u64) -> Option<f64> {
    Some(number as f64)
}

/// Histograms of the whole node.
pub(super) const TIMES: [Times; 3] = [
    Times {
        name: "journal_sync_seconds",
        help: "Time that syncs of the journal took",
        value: |s| &s.journal.syncs,
    },
    Times {
        name: "worker_turn_seconds",
        help: "Time that workers were busy without looking at new work",
        value: |s| &s.worker_turns,
    },
    Times {
        name: "checkpoint_seconds",
        help: "Time that checkpoints took, from the snapshot to the release of the journal",
        value: |s| &s.checkpoints,
    },
];

/// A histogram of durations.
pub(super) struct Times {
    pub(super) name: &'static str,
    pub(super) help: &'static str,
    pub(super) value: fn(&Stats) -> &TimesSeen,
}
