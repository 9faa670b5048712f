//! The results of `apply`: an outcome for the proposer of the command, changes of stored bodies
//! that every replica makes, and effects that only the leader carries out.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::Range;

use millrace_types::{Count, Elapsed, LogId, Offset, Refusal, SessionId};

use serde::{Deserialize, Serialize};

use crate::client_sessions::{ClientNews, ClientOutcome};
use crate::command::{Blame, LeaseId};
use crate::commit::CommitReceipt;
use crate::transaction::{Ticket, TransactionOutcome};

/// Everything that applying one entry results in.
#[derive(Debug, Default, PartialEq)]
pub struct Applied {
    /// The answer to the proposer.
    pub outcome: Outcome,
    /// Changes of stored bodies. Every replica makes them, on replay too.
    pub bodies: Vec<BodyChange>,
    /// Work for the leader; followers and a replay drop it. Correctness does not depend on any
    /// effect: `Shard::outstanding` finds lost work again, and `Queue::session_leases` shows lost
    /// deliveries.
    pub effects: Vec<Effect>,
}

/// The answer to the proposer of a command.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum Outcome {
    /// The command was applied and has no result.
    #[default]
    Done,
    /// The batch was appended at these offsets.
    Appended(Range<Offset>),
    /// An earlier attempt appended the batch at these offsets; it was not appended again.
    Repeated(Range<Offset>),
    /// A session was opened, or a connection attached to it.
    Session {
        /// Number of the session's connection, from 1. Commands of earlier connections are ignored.
        epoch: u32,
        /// Leases that the client claimed to hold and that have ended.
        lost: Vec<LeaseId>,
    },
    /// Messages leased for a `Receive` call.
    Acquired(Vec<Delivery>),
    /// One result for each settlement, in their order.
    Settled(Vec<Result<(), Refusal>>),
    /// The `Transfer` was not applied because it started at another offset than the cursor, or was
    /// made for another configuration of the queue. The value is the present cursor.
    ///
    /// For `AcceptDead`: only the messages below this number can be taken at once, because the next
    /// one has a known dedup id. Nothing was stored.
    Cursor(Offset),
    /// For a refused `AcceptDead` and for `RecallDead`: one past the last dead letter that has
    /// arrived. For `ConfirmDead` and `RedirectDead`: the number of the first unconfirmed dead
    /// letter. An accepted `AcceptDead` results in `Appended`. For `Change::Purge`, `Change::Send`
    /// and `Change::Retry`: the number of messages.
    Numbered(u64),
    /// The command was refused and changed nothing.
    Refused(Refusal),
    /// The result of a `Command::Clients`.
    Clients(ClientOutcome),
    /// The coordinator's reply to a `Command::Transaction`.
    Transaction(TransactionOutcome),
    /// A commit has succeeded.
    Committed(CommitReceipt),
    /// The outcome of each part of a `PublishMany`, in their order. It never leaves the leader's
    /// node.
    #[serde(skip)]
    Several(Vec<Self>),
}

/// A change of stored message bodies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BodyChange {
    /// Stores the records in the entry's data at these offsets.
    Store {
        /// Log id of the queue or partition.
        log: LogId,
        /// One offset for each record.
        offsets: Range<Offset>,
    },
    /// Discards the bodies at these offsets; they will not be read again.
    Discard {
        /// Log id of the queue or partition.
        log: LogId,
        /// The offsets to discard. Bodies of the same batch may lie outside this range and stay.
        offsets: Range<Offset>,
    },
    /// Discards bodies between others that stay for long, because compaction or an abort has
    /// removed their messages.
    Thin {
        /// Log id of the partition.
        log: LogId,
        /// The offsets to discard, in ascending order.
        offsets: Vec<Range<Offset>>,
    },
    /// Discards all bodies of a queue or partition that was removed.
    DiscardAll {
        /// Log id of the queue or partition.
        log: LogId,
    },
}

/// One delivery of a message, under a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    /// Offset of the message.
    pub offset: Offset,
    /// How often the message has been delivered, including this time; part of the delivery's tag.
    pub acquired: u32,
    /// Number of failed deliveries before this one.
    pub attempts: u32,
    /// Time until the lease ends.
    pub lease_ms: u64,
    /// When the message was delivered first; `None` if that was below feature level 4.
    #[serde(skip)]
    pub first_delivered: Option<millrace_types::Wall>,
    /// Time of day at which the message expires; `None` if it never does.
    #[serde(skip)]
    pub expires: Option<millrace_types::Wall>,
    /// True if one more failure brings the message to the queue's limit of deliveries.
    #[serde(skip)]
    pub is_last_attempt: bool,
    /// True if a client that prefetches may have handled the message, also without a failure.
    #[serde(skip)]
    pub may_be_seen: bool,
}

/// A lease that is about to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DueLease {
    /// The queue of the message.
    pub queue: LogId,
    /// The session, or the id of the `Receive` call, that owns the lease.
    pub owner: SessionId,
    /// Number of the session's latest connection; `None` for a `Receive` call.
    pub epoch: Option<u32>,
    /// The lease.
    pub held: LeaseId,
    /// When the lease began or was extended last.
    pub since: Elapsed,
    /// Whether the message is known to have been sent to the client.
    pub is_sent: bool,
    /// What the end of the lease means, as far as it is decided.
    pub blame: Blame,
}

/// Work that a command causes for the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Send messages on a session's connection.
    Deliver {
        /// The session that leased the messages.
        session: SessionId,
        /// The queue of the messages.
        queue: LogId,
        /// The messages, in order of delivery.
        deliveries: Vec<Delivery>,
    },
    /// Tell a session that leases have run out. Leases of a `Receive` call have no session to tell.
    LeasesLost {
        /// The session, or the id of the `Receive` call, that owned the leases.
        session: SessionId,
        /// The queue of the messages.
        queue: LogId,
        /// The leases that have run out.
        held: Vec<LeaseId>,
    },
    /// End the connection of a session that was closed.
    SessionClosed {
        /// Id of the session.
        session: SessionId,
    },
    /// Wake waiting `Receive` calls: a queue has messages that no session took.
    Available {
        /// The queue that has messages.
        queue: LogId,
        /// Number of messages that a call with `FailurePolicy::Suspect` can get. Other calls can
        /// also get `Queue::suspects_available`.
        ready: u64,
    },
    /// Wake the readers of a queue or partition and the bindings to it, because it has new
    /// messages.
    Appended {
        /// Log id of the queue or partition.
        log: LogId,
        /// One past the offset of the last message.
        end: Offset,
    },
    /// Try transfers to a queue again, because it has room again or a new binding. Dead letters on
    /// their way to this queue may move too.
    TransferDue {
        /// The queue that accepts messages again.
        queue: LogId,
    },
    /// Send dead letters from a queue's outbox.
    DeadLettersDue {
        /// The queue in which the messages died.
        queue: LogId,
    },
    /// Have the catalogue remove a queue that has lost its last consumer or was not used in time.
    Abandoned {
        /// The queue, which takes no consumers any more.
        queue: LogId,
    },
    /// React to a queue or partition that was configured, frozen or removed.
    Reconfigured {
        /// Log id of the queue or partition.
        log: LogId,
    },
    /// Tell nodes about the connections of their clients.
    Clients(Box<ClientNews>),
    /// Pass on the messages in the shard's outbox.
    OutboxDue {
        /// The target whose lane has messages; `None` for the messages that are not routed yet.
        lane: Option<LogId>,
    },
    /// Have the participants of a decided transaction finish it.
    FinishDue(Ticket),
    /// Ask the coordinators about transactions that stay open in this shard.
    ParticipationsOpen,
}

/// A dead letter in the outbox of its queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetter {
    /// Its number in the outbox.
    pub number: u64,
    /// Offset of its body in the queue in which it died.
    pub offset: Offset,
    /// Number of failed deliveries.
    pub attempts: u32,
    /// Number of all deliveries.
    pub acquired: u32,
    /// When the message was delivered first; `None` if never, or below feature level 4.
    pub first_delivered: Option<millrace_types::Wall>,
    /// Why the message died.
    pub cause: DeathCause,
    /// The reason that the consumer gave; may be empty.
    pub note: alloc::string::String,
    /// Wall time of its death.
    pub died_at: millrace_types::Wall,
}

/// Why a message became a dead letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeathCause {
    /// Its deliveries failed as often as the queue allows.
    Failed,
    /// A consumer rejected it.
    Rejected,
    /// Its time to live had passed.
    Expired,
    /// The queue was full and removed it to make room for newer messages.
    Displaced,
}

/// The state of an unsettled message in a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageState {
    /// Ready for delivery.
    Ready,
    /// Leased by a consumer.
    InFlight,
    /// Waiting until its backoff or delay has passed.
    Delayed,
    /// A dead letter, waiting in the outbox.
    Dying,
    /// Waiting for an earlier message with the same key.
    Blocked,
    /// It has failed, and stays until a person retries or cancels it.
    Parked,
}

/// An unsettled message of a queue, without its body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageView {
    /// Offset of the message.
    pub offset: Offset,
    /// Whether the message is ready, in flight, delayed or dead.
    pub state: MessageState,
    /// Number of failed deliveries.
    pub attempts: u32,
    /// How often the message has been delivered.
    pub acquired: u32,
}

/// How much more a queue accepts, from bindings and as dead letters; `u64::MAX` stands for no
/// limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Room {
    /// Number of messages.
    pub messages: u64,
    /// Bytes of all these messages.
    pub bytes: u64,
    /// True if the queue refused a transfer or dead letter: `Effect::TransferDue` will follow when
    /// it accepts messages again, so a proposer need not try earlier.
    pub awaited: bool,
}

/// A session, as shown to people.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionView {
    /// Id of the session.
    pub session: SessionId,
    /// Name that the client gave its consumer.
    pub consumer: alloc::string::String,
    /// Number of the session's latest connection.
    pub epoch: u32,
    /// True if that connection is still attached.
    pub attached: bool,
    /// Number of leases that the session holds.
    pub in_flight: Count,
    /// Upper bound of what the session has in flight.
    pub window: crate::command::Window,
}

/// Counts of a queue, for people and metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueStats {
    /// Messages that are ready for delivery.
    pub ready: u64,
    /// Messages that are leased.
    pub in_flight: u64,
    /// Messages that wait until their backoff or delay has passed, or that are parked.
    pub delayed: u64,
    /// Dead letters that wait in the outbox.
    pub dying: u64,
    /// Bytes of all unsettled messages.
    pub bytes: u64,
    /// Wall time at which the oldest unsettled message was stored, or slightly earlier.
    pub oldest: Option<millrace_types::Wall>,
    /// Number of sessions whose client is connected.
    pub consumers: Count,
    /// Of the delayed messages, those that have failed and stay until a person retries or cancels
    /// them.
    #[serde(skip)]
    pub parked: u64,
    /// Messages that have expired only by a clock that is not proven. Those that no consumer holds
    /// count as delayed. Only known on the node that has the queue.
    #[serde(skip)]
    pub overdue: u64,
    /// Like `oldest`, but a delayed message counts from its due time, and not before. Only known on
    /// the node that has the queue.
    #[serde(skip)]
    pub waiting_since: Option<millrace_types::Wall>,
    /// Messages that have left the queue, by the way in which they left.
    #[serde(skip)]
    pub removed: crate::ExitCounts,
}
