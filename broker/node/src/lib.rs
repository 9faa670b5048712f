//! Runs one broker node: worker threads that own the shards, and the [`Broker`] handle through
//! which the other crates reach them.
//!
//! Guarantees: nothing is acknowledged before the `fdatasync` that covers it has returned. Commands
//! of a shard are applied in the order of their indexes. Every wait has an end or a limit. This
//! crate speaks no protocol: that is the job of `cluster` and the fronts.
//!
//! The folders, in the order in which a message comes through them:
//!
//! - `broker`: the calls of the [`Broker`] handle, and admission of publishes
//! - `worker`: the threads that own shards, their inboxes, and what they write and send
//! - `shards`: the metadata shard, the data shards, and the log of each
//! - `disk`: recovery, checkpoints, and reading records and message bodies
//! - `consumer`: consumers' connections, leases and tags
//! - `client_sessions`: the connections of MQTT's clients, and what their shards tell them
//! - `pumps`: carry messages from topics into bound queues, and from queues into dead-letter queues
//! - `live`: watchers, and the way of messages to them and to inboxes
//! - `inboxes`: offers messages to the sessions that a shard stores
//! - `last_values`: stores and finds the last value of each subject of an exchange
//! - `groups`: the coordinator of consumer groups, a pure value
//! - `activity`: what a leader counts for each queue, and the clients that consume
//! - `marks`: what messages ask of a queue
//! - `backups`: one moment across all shards, and the records of backups
//! - `mirrors`: both sides of a link between clusters
//! - `catalogue`: the node's view of the catalogue, and the placement of replicas
//! - `peers`: calls to other nodes, leaders of shards, and snapshots in transit
//! - `node`: the state that all of these share, the start of a node, its options and counters
//! - `retry`: which refusals are temporary, and how long calls are repeated
//! - `host`: the shards' clocks

mod activity;
mod backups;
mod broker;
mod catalogue;
mod client_sessions;
mod commits;
mod consumer;
mod disk;
#[cfg(feature = "test-util")]
#[doc(hidden)]
pub mod fuzz;
mod groups;
mod held;
mod host;
mod inboxes;
mod last_values;
mod live;
mod marks;
mod mirror_check;
mod mirrors;
mod node;
mod peers;
mod pumps;
mod retry;
mod selectable;
mod shards;
mod shared_groups;
mod worker;

#[cfg(test)]
mod tests;

pub use activity::attendance::{Audience, ConsumerClient, ConsumerExit};
pub use activity::counts::{Counted, EventCounts, LEFTOVERS_MAX};
pub use activity::tallies::{DropTotals, LogTally, ShardTallies};
pub use backups::cut::Cut;
pub use backups::cut_shard::CutShard;
pub use backups::records::{BackupBegun, BackupCancel, BackupStatus, BackupVerdict};
pub use broker::PackedAnswer;
pub use broker::api::{
    Acknowledge, Acknowledged, Batch, Credit, Delivered, Guarantee, OpenConsumer, Peek, PeekAnswer,
    Peeked, PeekedState, Position, PublishOptions, Read, ReadAnswer, Receive, Record, Resume,
    Routed, SettleTag, Taken,
};
pub use broker::api::{ConsumerOptions, Isolation, QueueCounts};
pub use broker::browse::{Browse, Browser, LogContent};
pub use broker::facts::{
    Admission, BindingFacts, ConsumerFacts, DeclaredBy, Description, DiskFacts, JournalFacts, List,
    Listed, Metadata, ObjectState, PartitionFacts, Paused, Problem, QueueCondition, QueueFacts,
    QueueStats, Replay, ShardFacts, Stats, Summary, SummaryKind, TopicFacts, Warning,
};
pub use broker::groups::{GroupFacts, GroupSearch, NewCursor, PartitionEnds};
pub use broker::manage::PurgeOptions;
pub use broker::partition::partition_for;
pub use broker::pipeline::Pipeline;
pub use broker::sampling::{CursorLag, CursorMove, LogSample, QueueSample, RunningPoll};
pub use broker::seek::produced_time;
pub use broker::shown::SeriesClaim;
pub use broker::tag_queues::TagGroup;
pub use broker::work::{
    GroupProbe, PartitionProbe, WorkCursors, WorkFound, WorkProbe, WorkSubject,
};
pub use broker::{
    Broker, Compare, Deletion, Failure, Map, MapChanges, NodeFacts, NodePlace, NodeState, Peer,
    PublishFuture, Registered, Registration, Route, ShardLeader, TopologyDelta, Wanted,
};
pub use catalogue::placement::standing::{Blocker, BlockerReason, MemberStanding, ShardStanding};
pub use catalogue::restored::cluster_held;
pub use catalogue::routing::{MessageRoutes, asked_delay_ms, header_value};
pub use catalogue::streams::is_stream;
pub use catalogue::view::{Capacity, CatalogueView, Object, ObjectKind};
pub use client_sessions::api::{
    ClientConfirm, ClientEvent, ClientWill, ConnectClient, SessionEnd, StoredDelivery, Want,
};
pub use client_sessions::managing::{
    ClientDetails, ClientPage, ClientSearch, ClientSummary, ClientTotals,
};
pub use client_sessions::session::ClientSession;
pub use commits::copies::{CommitCopies, within as within_commit};
pub use commits::{CommitCursors, Committed, PlannedCommit, WhenFull};
pub use consumer::handover::Handover;
pub use consumer::{Consumer, ConsumerEvent, ConsumerEvents, SettleResults};
pub use groups::beats::{
    BeatReply, FoundTopic, FoundTopics, MemberBeat, OwnedPartition, OwnedPartitions, Presence,
    TopicNames,
};
pub use groups::calls::{
    JoinGroup, JoinedMember, MemberCall, MemberClaim, MemberReply, NamedBytes, SyncGroup,
};
pub use groups::subscription::assigned_partitions;
pub use host::{Host, Join, SystemHost, runtime};
pub use inboxes::ClientFigures;
pub use last_values::{
    LastValueConfirm, LastValueFigures, LastValues, NAMESPACE_VALUE_BYTES_MAX, NAMESPACE_VALUES_MAX,
};
pub use live::confirm::LiveConfirm;
pub use live::delivery::LiveDelivery;
pub use live::figures::LiveFigures;
pub use live::message::LiveMessage;
pub use live::publishing::LiveExchange;
pub use live::watcher::{Takes, WATCHER_SUBSCRIPTIONS_MAX, WatchOptions, Watcher};
pub use millrace_engine::RENUMBER_LEVEL;
pub use millrace_engine::Restored;
pub use millrace_engine::catalogue::{
    BackupOrder, BackupPhase, BackupProgress, BackupRun, BackupSeries,
};
pub use millrace_engine::catalogue::{Hosting, Leading, NODE_ADDRESSES_MAX, NodeAddress};
pub use millrace_engine::client_sessions::{Farewell, SessionStart};
pub use millrace_engine::command::Change;
pub use millrace_engine::{BrowseCursor, PageSize, ReadOrder};
pub use millrace_engine::{Exit, ExitCounts, FailurePolicy, RETRY_DELAY_MS_MAX};
pub use millrace_replica::{Lane, Role, ShardMessage};
pub use millrace_storage::{Area, Cluster, PackedBatch, Times, TimesSeen};
pub use mirror_check::check_mirrored;
pub use mirrors::{
    LINK_FRAME_BYTES, LinkEndpoint, LinkFrames, LinkPull, LinkRight, LinkRights, LinkTransport,
};
pub use node::leader_wait::is_elsewhere;
pub use node::levels::check_level;
pub use node::options::{
    ANSWER_WAIT_MAX, Advertised, LEADER_WAIT, MESSAGES_MAX, NodeOptions, PUBLISH_WAIT_MAX,
    StartError, WAIT_MAX,
};
pub use peers::calls::transacting::TransactionSearch;
pub use peers::calls::usage::{ClientUsage, NodeUsage};
pub use peers::network::{Alone, Network, Unreachable};
pub use pumps::delayed::delayed_record;
pub use pumps::has_header;
pub use retry::{Drain, Obstacle, RETRY_PAUSE, Retry, RetryPolicy};
pub use selectable::{Selectable, selects};
pub use worker::bereft::{RecoveredShard, Recovery};
