//! Commands: the changes of a data shard that can be proposed. In the journal, a command is the
//! header of an entry. The message bodies that belong to it (a batch of records) are the entry's
//! data; the engine never sees them.
//!
//! The effect of an existing variant never changes, and neither does its position in the enum,
//! because old journals are replayed. A fix is a new variant at the end. A new field of an existing
//! variant is a numbered field, see `numbered!`.

mod batch;
mod compact;
mod consumers;
mod dedup;
mod leases;
mod manage;
mod needs;
mod part;
mod produced;
mod source;

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::num::NonZeroU64;

use millrace_types::{
    Address, BACKUP_LEVEL, BALANCE_LEVEL, COMPACTION_LEVEL, Count, DELETED_OUTBOX_LEVEL,
    EXCHANGES_LEVEL, Expression, GROUPS_LEVEL, JMS_LEVEL, LIVE_LEVEL, LogId, Offset,
    PATTERNS_LEVEL, RECEIVE_ID_LEVEL, RESTORE_LEVEL, RULES_LEVEL, SELECTORS_LEVEL,
    SESSION_LEASE_LEVEL, SessionId, Stamp, TRANSACTIONS_LEVEL, Wall,
};
use serde::{Deserialize, Serialize};

use crate::balance::BalanceChange;
use crate::client_sessions::ClientCommand;
use crate::codec::fields::numbered;
use crate::codec::with::with_fields;
use crate::group::{GroupChange, GroupName};
use crate::guard::ClockGuard;
use crate::last_values::LastValueChange;
use crate::mirror::{LINKS_LEVEL, LinkRole, MirrorChange};
use crate::outbox::OutboxChange;
use crate::policy::{FailurePolicy, Gone};
use crate::restored::{Expired, HoldStage, RENUMBER_LEVEL};
use crate::routing::Scan;
use crate::semantics::Semantics;
use crate::spec::{DeadLetters, PartitionSpec, QueueSpec};
use crate::transaction::TransactionChange;

pub use batch::BatchHeader;
pub use compact::{CompactionAction, CompactionStep, PassEnd, Superseded};
pub use consumers::{Settle, Settlement, Sharing, Usage};
pub use dedup::{Dedup, DedupId, OrderedBatch, SEQUENCE_MAX};
pub use leases::{Blame, LeaseId, SentLeases, Window};
pub use manage::{Change, PurgeExtras};
pub use part::{PUBLISH_PARTS_MAX, PublishPart};
pub use produced::ProducedTimes;
pub(crate) use source::dead_letter_lane;
pub use source::{is_outbox_source, outbox_source, queue_of_source, returning_source};

/// A command and the time at which it was proposed; together they are the whole header of an entry.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Entry {
    /// The only time that `apply` sees.
    pub stamp: Stamp,
    /// The change to apply.
    pub command: Command,
    /// How the time of day, by which messages become due and expire, differs from the stamp.
    #[serde(skip)]
    pub guard: ClockGuard,
}

numbered! { struct Entry { 40: guard since RULES_LEVEL } }

impl Entry {
    /// An entry whose stamp has the time of day.
    #[must_use]
    pub fn new(stamp: Stamp, command: Command) -> Self {
        let guard = ClockGuard::default();
        Self {
            stamp,
            command,
            guard,
        }
    }
}

/// A change of a data shard's state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Command {
    /// Only advances the time, so that leases, backoffs and sessions that are due end.
    Tick,
    /// Creates or changes a queue. An orphaned queue is in use again.
    ConfigureQueue {
        /// Log id of the queue.
        log: LogId,
        /// Address of the queue.
        address: Address,
        /// Topology revision of this configuration. The queue ignores it if it has a newer one.
        revision: u64,
        /// The declared settings, with defaults filled in.
        spec: QueueSpec,
        /// Where the dead letters of the queue go.
        dead_letters: DeadLetters,
        /// What links have made of it.
        #[serde(skip)]
        role: Option<Box<LinkRole>>,
    },
    /// Creates or changes a partition of a topic. An orphaned partition is in use again.
    ConfigurePartition {
        /// Log id of the partition.
        log: LogId,
        /// Address of the topic.
        address: Address,
        /// Number of the partition in its topic, from 0.
        partition: u32,
        /// Topology revision of this configuration. The partition ignores it if it has a newer one.
        revision: u64,
        /// The declared settings, with defaults filled in.
        spec: PartitionSpec,
        /// What links have made of it.
        #[serde(skip)]
        role: Option<Box<LinkRole>>,
    },
    /// Freezes a queue or partition whose resource was removed and whose messages are kept: it
    /// delivers nothing and accepts nothing.
    Freeze {
        /// Log id of the queue or partition.
        log: LogId,
        /// Topology revision that removed the resource.
        revision: u64,
    },
    /// Removes a queue or partition and all its messages, because its resource was removed.
    Remove {
        /// Log id of the queue or partition.
        log: LogId,
        /// Topology revision that removed the resource.
        revision: u64,
        /// With a target, the dead letters of a queue stay until they have left.
        #[serde(skip)]
        outbox: Option<Box<crate::OutboxTarget>>,
    },
    /// Records that this shard has applied every topology change up to a revision.
    Configured {
        /// The topology revision.
        revision: u64,
    },
    /// Appends a batch, unless an earlier attempt appended it. The records are the entry's data.
    Publish {
        /// Log id of the queue or partition.
        log: LogId,
        /// Number and size of the records.
        batch: BatchHeader,
        /// Recognises a retry of this batch. With `None`, each attempt is appended.
        dedup: Option<Dedup>,
    },
    /// Copies matching messages of a bound partition to a queue and advances the binding's cursor.
    /// Applies only if the cursor is at `from` and the queue is still at `revision`.
    Transfer {
        /// The bound queue.
        queue: LogId,
        /// Revision of the queue's configuration whose filters selected the messages.
        revision: u64,
        /// The partition from which the messages were read.
        partition: LogId,
        /// The cursor at which the proposer started to read.
        from: Offset,
        /// The cursor after this transfer.
        to: Offset,
        /// The messages that matched; `None` if none did.
        batch: Option<BatchHeader>,
    },
    /// Appends dead letters of another queue, numbered `number..number + count`. If some of these
    /// numbers have arrived or were recalled, the whole batch is refused, and the outcome says
    /// which have arrived (`Outcome::Numbered`). A `number` higher than the expected one is
    /// accepted: the dead letters between went to another queue, which was the dead-letter queue at
    /// that time. A proposer must therefore send the batches of one source one after the other.
    /// The lanes of a shard's outbox travel the same way (`outbox_source`), also to partitions.
    AcceptDead {
        /// The dead-letter queue.
        queue: LogId,
        /// The queue in which the messages died.
        source: LogId,
        /// Outbox number of the first dead letter in the batch.
        number: u64,
        /// Number and size of the records, which are the entry's data.
        batch: BatchHeader,
    },
    /// Removes dead letters that have arrived in the dead-letter queue from the queue in which they
    /// died.
    ConfirmDead {
        /// The queue in which the messages died.
        queue: LogId,
        /// One past the outbox number of the last dead letter that has arrived.
        number: u64,
    },
    /// Opens a consumer's session; deliveries begin at once.
    OpenSession {
        /// Random id of the new session.
        session: SessionId,
        /// The queue that the session consumes.
        queue: LogId,
        /// Name of the consumer, only shown to people.
        consumer: String,
        /// Upper bound of what the session has in flight.
        window: Window,
        /// The session is closed after it has been without a connection for this long.
        ttl_ms: u64,
        /// Length of the session's leases; `None` stands for the queue's own. With `LEASE_UNTIMED`
        /// they do not end by time, only with the session.
        #[serde(skip)]
        lease_ms: Option<u64>,
        /// The meaning of leases that end without a settlement.
        #[serde(skip)]
        policy: FailurePolicy,
        /// The user who opens the session; `None` if the broker has not identified the client.
        #[serde(skip)]
        user: Option<String>,
        /// How the session shares the queue with others.
        #[serde(skip)]
        sharing: Sharing,
        /// With a selector, the session gets messages only by `Pick`.
        #[serde(skip)]
        selector: Option<Expression>,
        /// The client buffers messages without saying which it has begun; see `queue/prefetch.rs`.
        #[serde(skip)]
        prefetches: bool,
    },
    /// Attaches a new connection to a session: a new epoch begins, and the client's tags stay
    /// valid.
    AttachSession {
        /// Id of the session.
        session: SessionId,
        /// Upper bound of what the session has in flight.
        window: Window,
        /// The leases that the client still holds. The session's other messages are delivered
        /// again.
        held: Vec<LeaseId>,
    },
    /// Records that the connection of a session has ended. Messages that were sent to the client
    /// (`NoteSent`) stay leased until the session's time to live has passed; the others are
    /// released without counting a failure. Ignored when a connection with a newer epoch is
    /// attached. If the client is gone, the session of a single consumer ends at once, and so does
    /// one with `FailurePolicy::Requeue`.
    DetachSession {
        /// Id of the session.
        session: SessionId,
        /// Epoch of the connection that ended.
        epoch: u32,
        /// The side that ended the connection.
        #[serde(skip)]
        gone: Gone,
    },
    /// Changes how much a session may have in flight; a window of 0 messages stops deliveries.
    SetWindow {
        /// Id of the session.
        session: SessionId,
        /// The new upper bound.
        window: Window,
    },
    /// Closes a session and releases its messages without counting a failure.
    CloseSession {
        /// Id of the session.
        session: SessionId,
    },
    /// Leases messages without a session, for a `Receive` call.
    Acquire {
        /// The queue that the call consumes.
        queue: LogId,
        /// Random id that owns the leases.
        owner: SessionId,
        /// Upper bound of the number of messages.
        messages_max: Count,
        /// Approximate upper bound of the messages' bytes; the first message may exceed it.
        bytes_max: u64,
        /// Length of the leases; `None` stands for the queue's own.
        lease_ms: Option<u64>,
        /// The meaning of leases that end without a settlement.
        #[serde(skip)]
        policy: FailurePolicy,
        /// Number of other calls that wait at the leader for messages of this queue. They count as
        /// consumers, which only matters while the queue has suspects; 0 otherwise.
        #[serde(skip)]
        waiting: Count,
        /// The same in all tries of a call. A try takes over the leases of earlier ones.
        #[serde(skip)]
        call: Option<NonZeroU64>,
    },
    /// Settles or extends leases.
    Settle {
        /// The queue of the messages.
        queue: LogId,
        /// Each settlement succeeds or fails on its own.
        settlements: Vec<Settlement>,
    },
    /// Drops the messages of a partition below `first`.
    Trim {
        /// Log id of the partition.
        partition: LogId,
        /// Offset of the oldest message that stays.
        first: Offset,
    },
    /// The first entry of every leader, also after a restart. The connections of the previous
    /// leader are lost, so all sessions are detached and their time to live starts. This entry
    /// detaches some of them and the following entries the others, but each one before anything
    /// else happens in its queue. It is a command because a replay must detach sessions at the same
    /// point as the leader did. To find outstanding work, a new leader calls `Shard::outstanding`.
    Lead,
    /// Makes a dead-letter queue refuse all dead letters of `source` below `number`. The outcome
    /// says which have arrived (`Outcome::Numbered`); the later ones can then go to another queue.
    /// A removed queue answers too, until `ForgetDead`.
    RecallDead {
        /// The dead-letter queue to which they may have been sent.
        queue: LogId,
        /// The queue in which the messages died.
        source: LogId,
        /// One past the outbox number of the last dead letter that may have been sent.
        number: u64,
    },
    /// Removes the dead letters that have arrived from their queue. The others get new numbers and
    /// go to the present dead-letter queue. Applies only while the outbox starts at `first` and is
    /// bound to `from`.
    RedirectDead {
        /// The queue in which the messages died.
        queue: LogId,
        /// The dead-letter queue that recalled them.
        from: LogId,
        /// The first number in the outbox.
        first: u64,
        /// One past the last number that has arrived, from the outcome of `RecallDead`.
        arrived: u64,
    },
    /// Makes a dead-letter queue forget which dead letters of some sources have arrived, because
    /// these sources no longer send to it.
    ForgetDead {
        /// The dead-letter queue; it may have been removed.
        queue: LogId,
        /// Queues that were removed, or that send their dead letters to another queue.
        sources: Vec<LogId>,
    },
    /// Records that leases were sent to their clients, and what their end means. The end of a lease
    /// counts as a failure only if the client was sent the message. This is recorded before leases
    /// that are due at the entry's time end, so that a leader can still report them.
    NoteSent {
        /// The leases, by session.
        sent: Vec<SentLeases>,
    },
    /// Changes the content of a queue, or what it does, for a person or a publisher.
    Manage {
        /// Log id of the queue.
        queue: LogId,
        /// The change; every broker of the cluster has to know it.
        #[serde(skip)]
        change: Option<Change>,
    },
    /// Ends the use of all numbers that entries after this one may have given before they were
    /// lost. It is the first command after a restore. New messages of partitions get offsets that
    /// no message had, and dead letters get numbers that their dead-letter queues do not know.
    BeginAnew {
        /// Time of the restore, which is later than any before.
        #[serde(skip)]
        at: Wall,
    },
    /// Switches the shard to newer rules, for good. A leader proposes it once the cluster has the
    /// feature level for them, before any command that relies on them.
    Upgrade {
        /// The rules for all later entries.
        #[serde(skip)]
        semantics: Semantics,
    },
    /// Removes what `Change::Purge` removes, and more. The outcome says how many messages.
    Purge {
        /// Log id of the queue.
        queue: LogId,
        /// What else is removed; every broker of the cluster has to know this command.
        #[serde(skip)]
        also: Option<PurgeExtras>,
    },
    /// Records that a queue has all messages of a partition that its removed bindings select. The
    /// queue drops its cursor there, or begins the next period. Ignored unless the cursor belongs
    /// to this period.
    FinishPeriod {
        /// The bound queue.
        queue: LogId,
        /// Log id of the bound partition.
        partition: LogId,
        /// The number in `BoundTopic::period`.
        #[serde(skip)]
        period: Option<u64>,
    },
    /// As `ConfirmDead`, for routed dead letters of which some had no target.
    ConfirmRouted {
        /// The queue in which the messages died.
        queue: LogId,
        /// One past the outbox number of the last dead letter that is done.
        number: u64,
        /// The numbers of the letters without a target, in order. They count as dropped.
        #[serde(skip)]
        dropped: Vec<u64>,
    },
    /// Changes the members or the cursors of a consumer group.
    Group {
        /// The group, which lives in this shard.
        group: GroupName,
        /// The change; every broker of the cluster has to know this command.
        #[serde(skip)]
        group_change: Option<Box<GroupChange>>,
    },
    /// Records that a client uses a queue, or stops consuming it.
    NoteUse {
        /// Log id of the queue.
        queue: LogId,
        /// What the client has done; every broker of the cluster has to know this command.
        #[serde(skip)]
        usage: Option<Usage>,
    },
    /// Moves the cursors of all queues that a scan clears to its end.
    Advance {
        /// Log id of the bound partition.
        partition: LogId,
        /// The scan; every broker of the cluster has to know this command.
        #[serde(skip)]
        scan: Option<Box<Scan>>,
    },
    /// Publishes batches to several queues and partitions, each as `Publish` does, in their order.
    PublishMany {
        /// At most `PUBLISH_PARTS_MAX`.
        parts: Vec<PublishPart>,
    },
    /// Takes one step of a partition's compaction.
    Compact {
        /// Log id of the partition.
        partition: LogId,
        /// The step; every broker of the cluster has to know this command.
        #[serde(skip)]
        step: Option<Box<CompactionStep>>,
    },
    /// Records how far messages of the shard's outbox have come.
    Outbox {
        /// The step; every broker of the cluster has to know this command.
        #[serde(skip)]
        outbox_change: Option<Box<OutboxChange>>,
    },
    /// Changes the sessions of clients. Their wills and messages are the entry's data.
    Clients {
        /// The change; every broker of the cluster has to know this command.
        #[serde(skip)]
        client_command: Option<Box<ClientCommand>>,
    },
    /// Changes the last values of exchanges. The new values are the entry's data.
    LastValues {
        /// The change; every broker of the cluster has to know this command.
        #[serde(skip)]
        values: Option<Box<LastValueChange>>,
    },
    /// Marks the place in the log whose state goes into a backup. The shard remembers the id.
    Cut {
        /// Random id of the cut; every broker of the cluster has to know this command.
        #[serde(skip)]
        cut: Option<u64>,
    },
    /// Begins or ends the hold of a restored cluster in this shard. Can be repeated.
    Hold {
        /// Ignored unless it is later than the shard's.
        #[serde(skip)]
        stage: HoldStage,
    },
    /// Does what `BeginAnew` does, and also skips the offsets of queues, and of logs that are
    /// created later. It follows a restore or the loss of replicas. A repetition has no effect.
    Renumber {
        /// Time of the restore, or when the loss was confirmed.
        #[serde(skip)]
        at: Wall,
        /// What happens to messages whose TTL or retention had passed by then.
        #[serde(skip)]
        expired: Expired,
    },
    /// Removes the expired messages that a restore has kept. Answers with their number.
    ExpireRestored,
    /// Takes one step of a transaction, as its coordinator or as a participant.
    Transaction {
        /// The step; every broker of the cluster has to know this command.
        #[serde(skip)]
        transaction: Option<Box<TransactionChange>>,
    },
    /// Leases those of the messages that a session can get now. Answers with their number.
    Pick {
        /// A session with a selector.
        session: SessionId,
        /// Messages that the selector matches, in the order of delivery.
        offsets: Vec<Offset>,
    },
    /// Fills a mirrored topic or standby queue. Its records are the entry's data.
    Mirror {
        /// The change; every broker of the cluster has to know this command.
        #[serde(skip)]
        mirror: Option<Box<MirrorChange>>,
    },
    /// Opens the shard's balances, or adds to them.
    Balance {
        /// The change; every broker of the cluster has to know this command.
        #[serde(skip)]
        balance: Option<Box<BalanceChange>>,
    },
    /// Notes that the client of a session settles nothing before it has more messages.
    Widen {
        /// From now on it takes suspects like any message.
        session: SessionId,
        /// Until it settles one, it may hold this many, whatever the queue's limit in flight is.
        messages: Count,
    },
}

numbered! { enum Command {
    ConfigureQueue { 1: spec, 600: role since LINKS_LEVEL },
    ConfigurePartition { 1: spec, 600: role since LINKS_LEVEL },
    Remove { 860: outbox since DELETED_OUTBOX_LEVEL },
    Publish { 1: batch },
    Transfer { 1: batch },
    AcceptDead { 1: batch },
    OpenSession {
        1: lease_ms since SESSION_LEASE_LEVEL,
        30: policy since RULES_LEVEL,
        60: user since RULES_LEVEL,
        100: sharing since RULES_LEVEL,
        400: selector since SELECTORS_LEVEL,
        830: prefetches since JMS_LEVEL,
    },
    DetachSession { 30: gone since RULES_LEVEL },
    Acquire {
        30: policy since RULES_LEVEL, 31: waiting since RULES_LEVEL,
        870: call since RECEIVE_ID_LEVEL,
    },
    Settle { 1: settlements },
    NoteSent { 1: sent },
    Manage { 1: change since PATTERNS_LEVEL },
    BeginAnew { 1: at since RESTORE_LEVEL },
    Upgrade { 1: semantics since RULES_LEVEL },
    Purge { 1: also since RULES_LEVEL },
    FinishPeriod { 40: period since RULES_LEVEL },
    ConfirmRouted { 110: dropped since EXCHANGES_LEVEL },
    Group { 85: group_change since GROUPS_LEVEL },
    NoteUse { 100: usage since RULES_LEVEL },
    Advance { 160: scan since RULES_LEVEL },
    PublishMany { 160: parts },
    Compact { 130: step since COMPACTION_LEVEL },
    LastValues { 231: values since LIVE_LEVEL },
    Clients { 235: client_command since LIVE_LEVEL },
    Outbox { 240: outbox_change since LIVE_LEVEL },
    Cut { 260: cut since BACKUP_LEVEL },
    Hold { 270: stage since BACKUP_LEVEL },
    Renumber { 340: at since RENUMBER_LEVEL, 341: expired since RENUMBER_LEVEL },
    Transaction { 500: transaction since TRANSACTIONS_LEVEL },
    Mirror { 600: mirror since LINKS_LEVEL },
    Balance { 700: balance since BALANCE_LEVEL },
} }
with_fields!(Command);

/// Length of leases that last as long as their session.
pub const LEASE_UNTIMED: u64 = u64::MAX;
