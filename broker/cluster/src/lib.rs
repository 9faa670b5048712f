//! The whole cluster as one broker, for every protocol.
//!
//! A front decodes the requests of its clients, calls [`Cluster`] and encodes the answers. This
//! crate finds the leader of a queue or partition, checks messages and decides when to repeat a
//! call, so that no front has to do it. The first argument of every call is its [`Caller`].
//! Messages go in as `millrace_proto::v1::Message`, or encoded as such, and come out encoded.

#![expect(clippy::async_yields_async, reason = "a send returns its confirm")]

mod admin;
mod api;
mod auth;
mod base;
mod catalogue;
mod consume;
mod forward;
mod publish;

// Turns an `async fn` into a `fn` that returns a boxed future. Every public one has it: otherwise
// each front compiles the future again, with all that it awaits.
use millrace_boxed::boxed;

pub use admin::AdminLayer;
pub use admin::autoscale::{Activations, DemandMetric, DemandSource, GroupStart, ScaleTrigger};
pub use admin::backups::encoded_backup_run;
pub use admin::describe::encoded::{encoded_origin, encoded_warnings};
pub use admin::health::{
    ActivityDetail, Watched, WatchedName, WatchedNamespace, WatchedObject, WatchedShard,
    add_activity,
};
pub use admin::link_source::LinkStream;
pub use admin::manage::Purged;
pub use admin::overview::replicas::{CatalogueQuorum, DiskUse, InSyncNodes};
pub use api::cluster::Cluster;
#[cfg(feature = "test-util")]
#[doc(hidden)]
pub use api::fuzz;
pub use auth::AuthLayer;
pub use auth::authorize::Lapse;
pub use auth::authorize::subjects::SubjectRights;
pub use auth::browser::{BrowserLogin, LoginCode, VerbDecisions};
pub use auth::connections::{
    Arrival, ClientId, CloseRequest, Direction, NO_MAJORITY, OpenConnection, WhenCutOff,
};
pub use auth::login::{LoggedIn, Login};
pub use auth::quotas::{NamespaceQuotas, NamespaceUse, QuotaLimits};
pub use base::BaseLayer;
pub use base::amount::Amount;
pub use base::caller::{Caller, Recipient, Trace, headers, time_left};
pub use base::content::check_message;
pub use base::dedup_id::fitted_dedup_id;
pub use base::failed::{DETAIL_TYPE_URL, detail, refusal_in};
pub use base::memory::{Budget, MemoryAccount, Portion, Reservation, Share, Tenant, Unread};
pub use base::reply_address::AnswerAddress;
pub use base::reply_subject::ReplySubject;
pub use base::retry::RetryPolicy;
pub use base::rules::paused;
pub use base::tasks::{Kind, Stop, Tasks, draining};
pub use base::{argument, topology};
pub use catalogue::CatalogueLayer;
pub use catalogue::declare::queue::DeclareQueue;
pub use catalogue::declare::{BindReport, ClientQuotas, QuotasError};
pub use catalogue::exchanges::{
    ExchangeBind, ExchangeBindings, ExchangeDeclaration, ExchangeDeletion, ExchangeOwner,
    JmsTopicResource,
};
pub use catalogue::hiding::check_hides_nothing;
pub use catalogue::layout::{Layout, NodeDirectory};
pub use catalogue::lookup::{QueueDeclaration, QueueSearch};
pub use catalogue::owner::QueueOwner;
pub use catalogue::policies::checked::CheckedPolicy;
pub use catalogue::policies::govern_upserts;
pub use catalogue::virtual_hosts::VirtualHosts;
pub use consume::ConsumeLayer;
pub use consume::client_sessions::ClientSession;
pub use consume::commit::Commit;
pub use consume::consumer::{Consumer, LeaderChange};
pub use consume::groups::{FoundCursors, GroupEvent, GroupReader, ReadInGroup};
pub use consume::queue_consumer::QueueConsumer;
pub use consume::receive::{ANSWER_BYTES_MAX, Received, SETTLE_TAGS_MAX, check_settle};
pub use consume::shared_consumer::{SHARED_WINDOW_MAX, SharedConsumer, SharedDelivery, SharedTag};
pub use consume::subscription::{PartitionRecords, Subscribe, Subscription};
pub use consume::transactions::{TransactionClaim, transactional_id};
pub use forward::ForwardLayer;
pub use forward::operation::{OPERATION_BYTES_MAX, OPERATION_PATH, OperationCall};
pub use forward::shared_stream::{
    CONSUME_METHOD, Inbound, PARCEL_BYTES_MAX, PUBLISH_METHOD, Parcel, Parcels, SHARED_STREAM_PATH,
    SubstreamCall, SubstreamMessage, SubstreamReader, SubstreamSource,
};
pub use publish::PublishLayer;
pub use publish::last_values::LastValues;
pub use publish::live::{LiveOptions, LivePublisher, SubjectWatch};
pub use publish::publisher::{Decided, Decision, Publisher};
pub use publish::repeating::{
    CommitMessage, Confirmation, CopyCount, LiveProgress, RepeatingPublisher, Shortfall,
};
pub use publish::replies::{AnswerEvent, AnswerStream, is_requester_behind};
pub use publish::routed_counts::IfUnroutable;
pub use publish::{Acknowledge, Entries, Partitioning, Publish, Published};

/// Identities of callers, and what they may do.
pub use millrace_access::{
    Access, ClientCertificate, ConsumerGroup, DayKey, Discovery, MissingClaims, Mode, OidcEntry,
    Principal, Proof, ScramExchange, ScramHash, Signer, SigningSecret,
};

/// Edits of a message, which each front carries into the origins of its protocol.
pub use millrace_records::{HeaderEdit, MessageEdit, OriginEditor, edited};

/// Arguments and results of the calls about consumer groups.
pub use millrace_engine::group::{Committer, GroupFault, GroupName};
pub use millrace_node::is_stream;
pub use millrace_node::{
    ArrivingReader, BeatReply, JoinGroup, JoinedMember, MemberBeat, MemberCall, MemberClaim,
    MemberReply, NamedBytes, NewCursor, OwnedPartition, OwnedPartitions, Presence, SyncGroup,
    TopicNames,
};

/// Arguments and results of commits.
pub use millrace_engine::commit::{COMMIT_COPIES_MAX, COMMIT_SETTLEMENTS_MAX};
pub use millrace_node::{CommitCursors, Committed, WhenFull, within_commit};

/// Arguments and results of the calls about transactions.
pub use millrace_engine::transaction::{
    Decision as TransactionDecision, Enlisting, EpochRule, Participant, ProducerEpoch, Ticket,
    TransactionFault,
};
pub use millrace_node::Isolation;

/// Arguments and results of the calls of a client's session.
pub use millrace_node::{
    ClientConfirm, ClientEvent, ClientWill, ConnectClient, Farewell, SessionEnd, SessionStart,
    StoredDelivery, Want,
};

/// Arguments and results of the calls.
pub use millrace_engine::command::{Settle, Window};
pub use millrace_engine::shared_subscription::SharedTarget;
pub use millrace_node::{
    Acknowledged, BindingFacts, ConsumerClient, ConsumerEvent, ConsumerFacts, ConsumerOptions,
    Credit, DeclaredBy, Deletion, Delivered, Description, Exit, ExitCounts, FailurePolicy,
    Guarantee, Handover, LastValueFigures, List, Listed, LiveConfirm, LiveDelivery, LiveFigures,
    LiveMessage, MESSAGES_MAX, Map, MapChanges, NodeAddress, OpenConsumer, PartitionFacts, Paused,
    Peek, PeekAnswer, Peeked, PeekedState, Position, PurgeOptions, QueueCondition, QueueCounts,
    QueueFacts, RETRY_DELAY_MS_MAX, Read, ReadAnswer, Receive, Record, Resume, Routed,
    SettleResults, SettleTag, Summary, SummaryKind, Taken, Times, TimesSeen, TopicFacts, WAIT_MAX,
    Warning, selects,
};
