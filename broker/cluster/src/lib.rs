//! The whole cluster as one broker, for every protocol.
//!
//! A front decodes the requests of its clients, calls [`Cluster`] and encodes the answers. This
//! crate finds the leader of a queue or partition, checks messages and decides when to repeat a
//! call, so that no front has to do it. The first argument of every call is its [`Caller`].
//! Messages go in as `millrace_proto::v1::Message`, or encoded as such, and come out encoded.

mod answers;
pub mod argument;
mod backups;
mod browser;
mod caller;
mod client_sessions;
mod cluster;
mod connections;
mod consumer;
mod content;
mod declare;
mod demand;
mod describe;
mod door;
mod exchanges;
mod failed;
#[cfg(feature = "test-util")]
#[doc(hidden)]
pub mod fuzz;
mod groups;
mod last_values;
mod layout;
mod leader;
mod live;
mod login;
mod lookup;
mod manage;
mod memory_queue;
mod operation;
mod overview;
mod owner;
mod pool;
mod publish;
mod publisher;
mod quotas;
mod read;
mod receive;
mod redrive;
mod remote;
mod repeating;
mod route_test;
mod routing;
mod rules;
mod search;
mod settle;
mod shared_consumer;
mod shared_stream;
mod subscription;
mod survey;
mod tasks;
pub mod topology;
mod trim;
mod usage;
mod watch;
mod wire;

pub use answers::{AnswerAddress, AnswerEvent, AnswerStream, ReplySubject};
pub use backups::encoded_backup_run;
pub use browser::{BrowserLogin, LoginCode};
pub use caller::{Caller, Recipient, Trace, headers, time_left};
pub use client_sessions::ClientSession;
pub use cluster::Cluster;
pub use connections::{Arrival, Direction, OpenConnection};
pub use consumer::{Consumer, LeaderChange};
pub use content::check_message;
pub use declare::queue::DeclareQueue;
pub use declare::{BindReport, ClientQuotas, QuotasError};
pub use demand::{Activations, DemandMetric, DemandSource, GroupStart, ScaleTrigger};
pub use describe::encoded::{encoded_origin, encoded_warnings};
pub use door::Lapse;
pub use door::subjects::SubjectRights;
pub use exchanges::{
    ExchangeBind, ExchangeBindings, ExchangeDeclaration, ExchangeDeletion, ExchangeOwner,
};
pub use failed::{DETAIL_TYPE_URL, detail, refusal_in};
pub use groups::{FoundCursors, GroupEvent, GroupReader, ReadInGroup};
pub use last_values::LastValues;
pub use layout::{Layout, NodeDirectory};
pub use leader::LeaderWait;
pub use live::{LiveOptions, LivePublisher, SubjectWatch};
pub use login::{LoggedIn, Login};
pub use lookup::{QueueDeclaration, QueueSearch};
pub use manage::Purged;
pub use memory_queue::{LentMemory, QueueConfirmation, QueueConsumer, QueuePublisher};
pub use operation::{OPERATION_BYTES_MAX, OPERATION_PATH, OperationCall};
pub use owner::QueueOwner;
pub use publish::{Acknowledge, Amount, Entries, Partitioning, Publish, Published};
pub use publisher::{Decided, Decision, Publisher};
pub use quotas::{NamespaceQuotas, NamespaceUse, QuotaLimits};
pub use receive::{ANSWER_BYTES_MAX, Received, SETTLE_TAGS_MAX, check_settle};
pub use repeating::{Confirmation, Confirmed, RepeatingPublisher, RoutedConfirm};
pub use rules::paused;
pub use shared_consumer::{SHARED_WINDOW_MAX, SharedConsumer, SharedDelivery, SharedTag};
pub use shared_stream::{
    CONSUME_METHOD, Inbound, PARCEL_BYTES_MAX, PUBLISH_METHOD, Parcel, Parcels, SHARED_STREAM_PATH,
    SubstreamCall, SubstreamMessage, SubstreamReader, SubstreamSource,
};
pub use subscription::{PartitionRecords, Subscribe, Subscription};
pub use tasks::{Kind, Stop, Tasks, draining};
pub use watch::{
    ActivityDetail, Watched, WatchedName, WatchedNamespace, WatchedObject, WatchedShard,
    activity_rank, add_activity, add_totals, consumer_facts, consumer_info,
};

/// Identities of callers, and what they may do.
pub use millrace_access::{
    Access, ClientCertificate, ConsumerGroup, DayKey, Mode, Principal, Proof, ScramExchange,
    ScramHash, Signer, SigningSecret,
};

/// Arguments and results of the calls about consumer groups.
pub use millrace_engine::group::{Committer, GroupFault, GroupName};
pub use millrace_node::{
    BeatReply, JoinGroup, JoinedMember, MemberBeat, MemberCall, MemberClaim, MemberReply,
    NamedBytes, NewCursor, OwnedPartition, OwnedPartitions, Presence, SyncGroup, TopicNames,
};

/// Arguments and results of the calls of a client's session.
pub use millrace_node::{
    ClientConfirm, ClientEvent, ClientWill, ConnectClient, Farewell, SessionEnd, SessionStart,
    StoredDelivery, Want,
};

/// Arguments and results of the calls.
pub use millrace_engine::command::{Settle, Window};
pub use millrace_engine::shared_subscription::SharedTarget;
pub use millrace_node::LastValueFigures;
pub use millrace_node::{
    Acknowledged, BindingFacts, ConsumerEvent, ConsumerFacts, Credit, DeclaredBy, Deletion,
    Delivered, Description, FailurePolicy, Handover, List, Listed, MESSAGES_MAX, Map, MapChanges,
    NodeAddress, OpenConsumer, PartitionFacts, Paused, Peek, PeekAnswer, Peeked, PeekedState,
    Position, QueueCondition, QueueFacts, RETRY_DELAY_MS_MAX, Read, ReadAnswer, Receive, Record,
    Resume, SettleResults, SettleTag, Summary, SummaryKind, Taken, TopicFacts, WAIT_MAX, Warning,
};
pub use millrace_node::{ConsumerClient, ConsumerOptions, QueueCounts};
pub use millrace_node::{Exit, ExitCounts, PurgeOptions};
pub use millrace_node::{Guarantee, Routed};
pub use millrace_node::{LiveConfirm, LiveDelivery, LiveFigures, LiveMessage};
pub use millrace_node::{Times, TimesSeen};
