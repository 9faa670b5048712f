//! Runs one broker node: worker threads that own the shards, and the [`Broker`] handle through
//! which the other crates reach them.
//!
//! Guarantees: nothing is acknowledged before the `fdatasync` that covers it has returned. Commands
//! of a shard are applied in the order of their indexes. Every wait has an end or a limit. This
//! crate speaks no protocol: that is the job of `cluster` and the fronts.
//!
//! Each folder uses only those below it in this list. `docs/internals/layers.md` has details.
//!
//! - `api`: [`Broker`], the start of a node, and the table of the calls of other nodes
//! - `services`: pumps, live messages, client sessions, commits, backups, links and more
//! - `shards`: workers, replicas and consumers; `Core`, which reaches any shard on any node
//! - `disk`: recovery, the schedule of checkpoints, and reads of message bodies
//! - `view`: the catalogue and the leaders, as this node knows them
//! - `model`: plain values and pure decisions
//! - `base`: options, refusals, retries and clocks

mod api;
mod base;
mod disk;
mod model;
mod services;
mod shards;
#[cfg(test)]
mod tests;
mod view;

// Turns an `async fn` into a `fn` that returns a boxed future, which no calling crate compiles
// again. Every public one has it, unless messages pass through its file.
use millrace_boxed::boxed;

pub use api::backups::{BackupBegun, BackupCancel, BackupStatus, BackupVerdict};
pub use api::balance::ShardBalances;
pub use api::browse::{Browse, Browser, LogContent};
pub use api::client_sessions::ClientFigures;
pub use api::declare::{Compare, Deletion, Wanted};
pub use api::groups::{GroupFacts, GroupSearch, NewCursor, PartitionEnds};
pub use api::live::LastValueFigures;
pub use api::manage::PurgeOptions;
pub use api::membership::Registered;
pub use api::nodes::NodeState;
pub use api::packed::PackedAnswer;
pub use api::publish::PublishFuture;
pub use api::route::{Map, MapChanges, NodePlace, Peer, Route, ShardLeader};
pub use api::sampling::{
    CursorLag, CursorMove, HeldPartition, Holdup, LogSample, QueueSample, RunningPoll,
};
pub use api::tag_queues::TagGroup;
pub use api::topology::TopologyDelta;
pub use api::work::{GroupProbe, PartitionProbe, WorkCursors, WorkFound, WorkProbe, WorkSubject};
pub use api::{Broker, Failure};
pub use base::json_body::WithBody;
pub use base::marks::produced_time;
pub use base::message::has_header;
pub use base::network::{Alone, Network, Unreachable};
pub use base::options::{
    ANSWER_WAIT_MAX, Advertised, LEADER_WAIT, MESSAGES_MAX, NodeOptions, PUBLISH_WAIT_MAX,
    StartError, WAIT_MAX,
};
pub use base::partition::{partition_for, partition_of_id};
pub use base::pipeline::Pipeline;
pub use base::retry::{Drain, Obstacle, RETRY_PAUSE, Retry, RetryPolicy};
pub use base::selectable::{Selectable, selects};
pub use millrace_engine::balance;
pub use millrace_engine::catalogue::{
    BackupOrder, BackupPhase, BackupProgress, BackupRun, BackupSeries, Capacity, Hosting, Leading,
    NODE_ADDRESSES_MAX, NodeAddress, NodeFacts, Object, ObjectKind, Registration,
};
pub use millrace_engine::client_sessions::{Farewell, SessionStart};
pub use millrace_engine::command::Change;
pub use millrace_engine::outcome::QueueStats;
pub use millrace_engine::spec::Paused;
pub use millrace_engine::{
    BrowseCursor, Exit, ExitCounts, FailurePolicy, PageSize, RENUMBER_LEVEL, RETRY_DELAY_MS_MAX,
    ReadOrder, Restored,
};
pub use millrace_host::{Host, Join, SystemHost, runtime};
pub use millrace_replica::{Lane, Role, ShardMessage, TERMS_SKIPPED};
pub use millrace_storage::{Area, Cluster, PackedBatch, Times, TimesSeen};
pub use model::activity::counts::{Counted, EventCounts, LEFTOVERS_MAX};
pub use model::activity::tallies::{DropTotals, LogTally, ShardTallies};
pub use model::facts::{
    Admission, BindingFacts, ConsumerClient, ConsumerFacts, DeclaredBy, Description, DiskFacts,
    JournalFacts, List, Listed, Metadata, ObjectState, PartitionFacts, Problem, QueueCondition,
    QueueFacts, Replay, ShardFacts, Stats, Summary, SummaryKind, TopicFacts, Warning,
};
pub use model::groups::beats::{
    BeatReply, FoundTopic, FoundTopics, MemberBeat, OwnedPartition, OwnedPartitions, Presence,
    TopicNames,
};
pub use model::groups::calls::{
    JoinGroup, JoinedMember, MemberCall, MemberClaim, MemberReply, NamedBytes, SyncGroup,
};
pub use model::groups::subscription::assigned_partitions;
pub use model::mirror_check::check_mirrored;
pub use model::placement::standing::{
    Blocker, BlockerReason, CopyProgress, MemberStanding, ReplicaCopy, ShardStanding,
};
pub use model::reach::{Reach, ReachCounts, has_lasting_bindings};
pub use model::requests::{
    Acknowledge, Acknowledged, Batch, ConsumerOptions, Credit, Delivered, Guarantee, Isolation,
    Movable, OpenConsumer, Peek, PeekAnswer, Peeked, PeekedState, Position, PublishOptions,
    QueueCounts, Read, ReadAnswer, Receive, Record, Resume, Routed, SettleTag, Taken,
};
pub use model::shown::SeriesClaim;
pub use services::backups::cut::Cut;
pub use services::backups::cut_shard::CutShard;
pub use services::client_sessions::api::{
    ClientConfirm, ClientEvent, ClientWill, ConnectClient, SessionEnd, StoredDelivery, Want,
};
pub use services::client_sessions::managing::{
    ClientDetails, ClientPage, ClientSearch, ClientSummary, ClientTotals,
};
pub use services::client_sessions::session::ClientSession;
pub use services::commits::copies::{CommitCopies, within as within_commit};
pub use services::commits::{CommitCursors, Committed, PlannedCommit, WhenFull};
pub use services::delays::delayed_record;
pub use services::last_values::batch::{NAMESPACE_VALUE_BYTES_MAX, NAMESPACE_VALUES_MAX};
pub use services::last_values::keeper::LastValueConfirm;
pub use services::last_values::reader::LastValues;
pub use services::live::arrears::InboxArrears;
pub use services::live::confirm::LiveConfirm;
pub use services::live::delivery::LiveDelivery;
pub use services::live::figures::LiveFigures;
pub use services::live::message::LiveMessage;
pub use services::live::publishing::LiveExchange;
pub use services::live::watcher::{Takes, WATCHER_SUBSCRIPTIONS_MAX, WatchOptions, Watcher};
pub use services::mirrors::readers::ArrivingReader;
pub use services::mirrors::serving::{LINK_FRAME_BYTES, LinkPull};
pub use services::mirrors::{
    KafkaSettings, KafkaSource, LinkEndpoint, LinkFrames, LinkRight, LinkRights, LinkTransport,
};
pub use services::pumps::BlockedBinding;
pub use services::pumps::deleted::{DeletedOutbox, LetterWait};
pub use services::transactions::TransactionSearch;
pub use services::usage::{ClientUsage, NodeUsage};
pub use shards::consumer::attendance::{Audience, ConsumerExit, ConsumerProgress};
pub use shards::consumer::handover::Handover;
pub use shards::consumer::{Consumer, ConsumerEvent, ConsumerEvents, SettleResults};
pub use shards::core::attempts::is_elsewhere;
pub use shards::core::levels::check_level;
pub use shards::worker::bereft::{RecoveredShard, Recovery};
pub use view::catalogue_view::CatalogueView;
pub use view::restored::cluster_held;
pub use view::routing::{MessageRoutes, asked_delay_ms, header_value};
pub use view::streams::is_stream;

#[cfg(feature = "test-util")]
#[doc(hidden)]
pub use api::fuzz;
