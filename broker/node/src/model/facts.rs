//! Types that describe the broker's state: lists, descriptions, metadata, and figures for metrics.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use millrace_engine::Milestones;
use millrace_engine::catalogue::{DeclaredBinding, Object, Origin};
use millrace_engine::outcome::QueueStats;
use millrace_engine::spec::Paused;
use millrace_replica::Role;
use millrace_storage::{Area, Reached, TimesSeen};
use millrace_types::{
    Address, FILE_UID_PREFIX, LogIndex, NodeId, Offset, ReplicaId, ShardId, Term, Wall,
};
use serde::{Deserialize, Serialize};

/// Selects a page of queues and topics.
#[derive(Clone, Debug, Default)]
pub struct List {
    /// Whether to list queues. Dead-letter queues are counted with their queue and not listed.
    pub queues: bool,
    /// Whether to list topics.
    pub topics: bool,
    /// Lists this namespace only; `None` lists all.
    pub namespace: Option<String>,
    /// Start after this address; `None` starts at the beginning.
    pub after: Option<Address>,
    /// Size of the page: 1..=1000.
    pub objects_max: usize,
}

/// A page of a list.
#[derive(Clone, Debug)]
pub struct Listed {
    /// Sorted by address.
    pub items: Vec<Summary>,
    /// Pass as `after` for the next page; `None` on the last one.
    pub next: Option<Address>,
}

/// Figures of one queue or topic.
#[derive(Clone, Debug)]
pub struct Summary {
    /// Address of the queue or topic.
    pub address: Address,
    /// Whether the object is an orphan: its resource is gone and the messages are kept, frozen.
    pub orphaned: bool,
    /// `None` while the shard is unavailable or has not been configured yet.
    pub kind: Option<SummaryKind>,
    /// Whether a resource, a topology file or a client declared the object.
    pub declared_by: DeclaredBy,
    /// Encoded `millrace.v1.TopologyObject`; empty for a dead-letter queue.
    pub wire: Bytes,
    /// Bindings of a queue that clients have made, beside those of its declaration.
    pub client_bindings: Vec<DeclaredBinding>,
}

/// The origin of a queue or topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeclaredBy {
    /// A Kubernetes resource.
    Resource,
    /// A topology file.
    File,
    /// `Declare` of a client.
    Client,
}

impl DeclaredBy {
    pub(crate) fn of(object: &Object<'_>) -> Self {
        match object.origin {
            Origin::Client => Self::Client,
            _ if object.uid.starts_with(FILE_UID_PREFIX) => Self::File,
            Origin::Resource | Origin::Adopted { .. } => Self::Resource,
        }
    }
}

/// Figures of a queue or a topic.
#[derive(Clone, Debug)]
pub enum SummaryKind {
    /// Figures of a queue.
    Queue(QueueFacts),
    /// Figures of a topic.
    Topic(TopicFacts),
}

/// Figures of a queue.
#[derive(Clone, Copy, Debug, Default)]
pub struct QueueFacts {
    /// Figures of the queue itself.
    pub stats: QueueStats,
    /// Unsettled messages in its implicit dead-letter queue.
    pub dead_lettered: u64,
}

/// Figures of a topic.
#[derive(Clone, Copy, Debug, Default)]
pub struct TopicFacts {
    /// Number of partitions.
    pub partitions: u32,
    /// Number of messages in all partitions.
    pub messages: u64,
    /// Bytes of the messages in all partitions.
    pub bytes: u64,
}

/// Complete description of one queue or topic.
#[derive(Clone, Debug)]
pub struct Description {
    /// The same figures that a list has.
    pub summary: Summary,
    /// Encoded `millrace.v1.TopologyObject`; empty for a dead-letter queue.
    pub wire: Bytes,
    /// Sessions of a queue; empty for a topic.
    pub consumers: Vec<ConsumerFacts>,
    /// Positions of a queue's bindings; empty for a topic.
    pub bindings: Vec<BindingFacts>,
    /// Partitions of a topic; empty for a queue.
    pub partitions: Vec<PartitionFacts>,
    /// Pauses and special messages of a queue; the default for a topic.
    pub condition: QueueCondition,
    /// The bindings in the declaration of a queue, each with the start that counts for it.
    pub declared_bindings: Vec<DeclaredBinding>,
    /// What is wrong with the declaration.
    pub warnings: Vec<Warning>,
}

/// Pauses of a queue, and messages that are not simply delivered in order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueCondition {
    /// What is paused in the queue.
    pub paused: Paused,
    /// Number of messages that are known to wait for an earlier one with the same key.
    pub blocked: u64,
    /// Number of messages that may have made their consumers vanish, and are delivered alone.
    pub suspects: u64,
}

/// The client of a session or of a `Receive` call. A text is empty if it is not known.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsumerClient {
    /// Name of its protocol, such as `amqp`.
    pub protocol: String,
    /// The user that it has proven to be.
    pub principal: String,
    /// `HOST:PORT`.
    pub address: String,
    /// When it was attached to this leader.
    pub since: Wall,
    /// When it has last ended a lease; `None` if never.
    pub last_settled: Option<Wall>,
}

impl ConsumerClient {
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        self.host() == other.host()
            && (&self.protocol, &self.principal) == (&other.protocol, &other.principal)
    }

    fn host(&self) -> Option<&str> {
        self.address.rsplit_once(':').map(|(host, _)| host)
    }
}

/// A session of a queue.
#[derive(Clone, Debug)]
pub struct ConsumerFacts {
    /// Name that the client gave.
    pub name: String,
    /// Number of messages under lease.
    pub in_flight: u32,
    /// Whether a client is connected to the session.
    pub connected: bool,
    /// Whether the session gets no messages, because another one is the queue's single consumer.
    pub waiting: bool,
    /// `None` unless a client is connected.
    pub client: Option<ConsumerClient>,
}

/// Progress of a queue's binding in one partition.
#[derive(Clone, Debug)]
pub struct BindingFacts {
    /// Address of the topic.
    pub topic: Address,
    /// Number of the partition.
    pub partition: u32,
    /// Next offset that the binding reads.
    pub cursor: Offset,
    /// Number of messages after the cursor.
    pub lag: u64,
    /// Why the binding makes no progress; empty if it does or has nothing to do.
    pub stalled: String,
}

/// State of one partition of a topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionFacts {
    /// Number of the partition in its topic.
    pub partition: u32,
    /// Shard that hosts the partition.
    pub shard: ShardId,
    /// Offsets of the messages that are kept.
    pub offsets: Range<Offset>,
    /// Bytes of the messages that are kept.
    pub bytes: u64,
    /// When the oldest message was stored.
    pub oldest: Option<Wall>,
    /// Number of offsets among them that have no message, because of a restore.
    #[serde(skip)]
    pub skipped: u64,
    /// Number of offsets among them whose messages compaction or an abort has removed.
    #[serde(skip)]
    pub compacted: u64,
    /// Where the messages between such offsets are.
    #[serde(skip)]
    pub milestones: Milestones,
    /// Number of offsets behind `offsets` that readers do not see yet, because a transaction is
    /// open.
    #[serde(skip)]
    pub unstable: u64,
}

impl PartitionFacts {
    /// Number of messages that are kept.
    #[must_use]
    pub const fn messages(&self) -> u64 {
        let width = self.offsets.start.until(self.offsets.end);
        width
            .saturating_sub(self.skipped)
            .saturating_sub(self.compacted)
    }
}

/// Identity of the cluster and state of its topology.
#[derive(Clone, Debug)]
pub struct Metadata {
    /// Generated with the data directory, or given.
    pub cluster_id: String,
    /// Generated at the node's first start.
    pub node_id: NodeId,
    /// Number of data shards.
    pub shards: u32,
    /// Revision of the last change by resources or topology files; 0 if there was none.
    pub revision: u64,
    /// Highest topology revision that all shards have applied, but at most `revision`.
    pub applied_revision: u64,
    /// SHA-256 over the objects of resources and topology files, sorted by address.
    pub digest: [u8; 32],
    /// Declared objects and orphans, also those of clients, without dead-letter queues.
    pub objects: Vec<ObjectState>,
}

/// State of a declared object.
#[derive(Clone, Debug)]
pub struct ObjectState {
    /// Address of the queue or topic.
    pub address: Address,
    /// Kubernetes UID of the resource.
    pub uid: String,
    /// Generation of the resource.
    pub generation: i64,
    /// Whether every shard that hosts a part of the object has applied `generation`.
    pub applied: bool,
    /// Whether the object is an orphan: its resource is gone and the messages are kept, frozen.
    pub orphaned: bool,
    /// When an orphan is deleted; `None` keeps it.
    pub expires_at: Option<Wall>,
    /// Reasons why the object does not work as declared.
    pub problems: Vec<Problem>,
    /// Whether a resource, a topology file or a client declared the object.
    pub declared_by: DeclaredBy,
    /// Whether a client declared the object first, and a resource or topology file adopted it
    /// later.
    pub adopted: bool,
}

/// A reason why a queue or topic may not work as its owner expects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Warning {
    /// Address of the queue or topic.
    pub address: Address,
    /// Stable identifier in CamelCase.
    pub reason: String,
    /// Explanation for people.
    pub message: String,
}

impl Warning {
    /// Writes the warning to the log.
    pub fn log(&self) {
        let (address, reason, why) = (&self.address, &self.reason, &self.message);
        tracing::warn!(%address, %reason, %why, "a declaration may not work as intended");
    }
}

/// Reason why an object does not work as declared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// Stable identifier in CamelCase.
    pub reason: String,
    /// Explanation for people.
    pub message: String,
}

/// A queue that begins to read a topic from its earliest message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replay {
    /// Address of the queue.
    pub queue: Address,
    /// Address of the topic.
    pub topic: Address,
    /// Number of messages that the topic keeps; `None` if one of its shards did not answer.
    pub messages: Option<u64>,
}

/// Upper bounds of the publishes in flight in one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Admission {
    /// Number of messages in the publishes in flight. A good credit for one stream is a fraction of
    /// it.
    pub messages_max: u64,
    /// Bytes of the publishes in flight.
    pub bytes_max: u64,
}

/// Free space on a node's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskFacts {
    /// Free bytes in the data directory's file system; 0 if the journal cannot get its next file.
    pub free_bytes: u64,
    /// Publishes are refused if fewer bytes are free.
    pub reserve_bytes: u64,
}

/// Figures for metrics, at one moment.
#[derive(Clone, Debug, Default)]
pub struct Stats {
    /// Figures by shard, including the metadata shard.
    pub shards: BTreeMap<ShardId, ShardFacts>,
    /// Whether this node knows the leader of any shard. If not, it cannot serve clients.
    pub knows_leaders: bool,
    /// Queues that this node leads, including dead-letter queues.
    pub queues: BTreeMap<Address, QueueStats>,
    /// Topics with partitions that this node leads; counts only these partitions.
    pub topics: BTreeMap<Address, TopicFacts>,
    /// Number of busy queues and topics that this node leads and that `queues` and `topics` leave
    /// out, because there are too many. Busy objects hold messages or have consumers.
    pub omitted_objects: u64,
    /// Number of all queues that this node leads, by shard and namespace.
    pub led_queues: BTreeMap<ShardId, BTreeMap<String, u64>>,
    /// Number of the queues whose shard has no leader that this node knows, by namespace.
    pub leaderless_queues: BTreeMap<String, u64>,
    /// The first of those queues.
    pub first_leaderless: Vec<Address>,
    /// The first of the declared exchanges.
    pub first_exchanges: Vec<Address>,
    /// Size of the data directory's file system; `None` if it is not known.
    pub disk_size_bytes: Option<u64>,
    /// Figures of the journal that all shards share.
    pub journal: JournalFacts,
    /// Free bytes in the data directory's file system.
    pub disk_free_bytes: u64,
    /// Publishes are refused if fewer bytes are free.
    pub disk_reserve_bytes: u64,
    /// Approximate memory for the state of the replicas, without message bodies.
    pub state_memory_bytes: u64,
    /// `Receive` calls that wait for messages.
    pub waiting_receives: u64,
    /// Published messages in acknowledged batches.
    pub published_messages: u64,
    /// Size of the published messages.
    pub published_bytes: u64,
    /// Messages handed to consumers.
    pub delivered_messages: u64,
    /// Ended leases by outcome: `accepted`, `retried`, `rejected`, `released`, `expired`.
    pub settled_messages: Vec<(&'static str, u64)>,
    /// Messages that bindings moved from topics to queues.
    pub transferred_messages: u64,
    /// Messages that compaction has removed from the partitions that this node leads.
    pub compacted_messages: u64,
    /// Passes of compaction that have ended.
    pub compaction_passes: u64,
    /// Messages that arrived in a dead-letter queue.
    pub dead_lettered_messages: u64,
    /// Dead letters that were deleted with their queue before they could leave.
    pub deleted_dead_letters: u64,
    /// Delayed messages that had no route when they were due, or whose exchange was deleted.
    pub delayed_dropped: u64,
    /// Commits that this node has decided.
    pub commits: u64,
    /// Transactions of AMQP that were applied in two steps.
    pub split_commits: u64,
    /// Messages that were trimmed from a partition before a binding had read them.
    pub missed_messages: u64,
    /// Missed messages by queue; only queues that missed any.
    pub missed_by_queue: BTreeMap<Address, u64>,
    /// Snapshots that reached other nodes.
    pub snapshots_sent: u64,
    /// Bytes of snapshots that left, whether they arrived or not.
    pub snapshot_sent_bytes: u64,
    /// Snapshots from other nodes that replaced the state of a replica here.
    pub snapshots_received: u64,
    /// Bytes of snapshots that were received completely.
    pub snapshot_received_bytes: u64,
    /// Snapshots that did not arrive or were not accepted.
    pub snapshots_failed: u64,
    /// Snapshots that are being sent or received, or wait to be sent.
    pub snapshots_under_way: u64,
    /// Feature level that all nodes of the cluster support; 0 if it is not known yet.
    pub cluster_feature_level: u32,
    /// Durations of the workers' turns.
    pub worker_turns: TimesSeen,
    /// Durations of the checkpoints of all shards.
    pub checkpoints: TimesSeen,
    /// Bytes written and durations of syncs, by area of the data directory; empty if the disk does
    /// not count them.
    pub traffic: Vec<(Area, u64, TimesSeen)>,
}

/// Figures of a shard.
#[derive(Clone, Debug, Default)]
pub struct ShardFacts {
    /// Why the shard does not serve on this node; `None` if it does.
    pub unavailable: Option<String>,
    /// Whether this node knows the leader of the shard.
    pub is_led: bool,
    /// Id of the replica on this node; `None` if none runs.
    pub replica: Option<ReplicaId>,
    /// Raft role of the replica; `None` if none runs.
    pub role: Option<Role>,
    /// Raft term of the replica.
    pub term: Term,
    /// Last entry in the log.
    pub last: LogIndex,
    /// Last entry that is synced to this node's disk.
    pub synced: LogIndex,
    /// Last entry known to be committed.
    pub committed: LogIndex,
    /// Last entry that was applied.
    pub applied: LogIndex,
    /// Last entry that a checkpoint covers.
    pub checkpoint: LogIndex,
    /// Number of commands that were proposed on this node and are not applied yet.
    pub in_flight_entries: u64,
    /// Bytes of the commands that were proposed on this node and are not applied yet.
    pub in_flight_bytes: u64,
    /// Size of message bodies in memory, for whatever reason.
    pub resident_bytes: u64,
    /// Size of message bodies in segments.
    pub segment_bytes: u64,
    /// Number of connected consumers.
    pub sessions: u64,
    /// Estimated processor time for the commands that this node has led and the reads that it has
    /// served, since its start. Leaders are balanced by the rate of this figure.
    pub work: Duration,
    /// How much of the log the replica has. When a majority is lost, it shows which replica is the
    /// best one to recover from. Also known for outdated replicas.
    pub reached: Reached,
}

/// Figures of the journal.
#[derive(Clone, Debug, Default)]
pub struct JournalFacts {
    /// Number of synced batches.
    pub fsyncs: u64,
    /// Number of records in the synced batches.
    pub records: u64,
    /// Bytes of the records in the synced batches.
    pub bytes: u64,
    /// Size of the records that no checkpoint covers yet.
    pub live_bytes: u64,
    /// Duration of the last sync.
    pub last_sync: Duration,
    /// Durations of all syncs.
    pub syncs: TimesSeen,
}
