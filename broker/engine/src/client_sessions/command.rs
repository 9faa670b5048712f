//! What `Command::Clients` can do. A new kind of command or change goes to the end of its enum.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use millrace_types::{
    Address, LiveSource, NodeId, Qos, SESSION_HOMES_LEVEL, SessionLimits, SubjectFilter,
    SubjectSubscription, Wall,
};
use serde::{Deserialize, Serialize};

use super::limits::SESSION_WORK;
use crate::codec::fields::Needs;
use crate::command::Command;

/// One start of a node that has connections of clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClientHost {
    /// Id of the node.
    pub node: NodeId,
    /// Higher for a later start, unless the node has lost its disk.
    pub incarnation: u64,
}

/// A change of the client sessions of a shard. The entry's data has one record for each of
/// [`Self::sizes`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClientCommand {
    /// Makes the changes of one node's connections, in their order. The first batch of a start ends
    /// the connections of the node's earlier starts.
    Batch {
        /// The node that has the connections.
        host: ClientHost,
        /// Higher than that of the host's earlier batches. A repeat of the last batch changes
        /// nothing and gets the same answers; an earlier one is `ClientOutcome::Fenced`.
        number: u64,
        /// Each succeeds or fails on its own.
        changes: Vec<ClientChange>,
    },
    /// Puts messages into the inboxes that have a matching subscription. It may take only the first
    /// ones, so a source must know the outcome before it sends later numbers.
    Deliver {
        /// The sender that has numbered the messages.
        source: LiveSource,
        /// The exchange that they were published to.
        exchange: Address,
        /// In the order of their numbers. Those that the shard has passed for this source and
        /// exchange are skipped.
        offers: Vec<Offer>,
    },
    /// Ends the present connections of a node that is dead or cut off, with their wills.
    HostGone {
        /// The start of the node. It may connect clients again afterwards.
        host: ClientHost,
        /// The last batch that the proposer has seen of it. A later one makes this command void.
        batch: u64,
    },
    /// Ends a session and its connection, and sends its will.
    Delete {
        /// The exchange of the session.
        exchange: Address,
        /// Names the session within the exchange.
        client_id: String,
        /// A session with a higher [`super::StoredSession::number`] stays.
        upto: u64,
    },
    /// Ends all sessions of an exchange, without their wills.
    RemoveExchange {
        /// The exchange that the catalogue does not have any more.
        exchange: Address,
        /// A revision of the topology without the exchange. If a client has connected at a later
        /// one, nothing changes.
        revision: u64,
    },
}

/// One change of a connection. All but `Connect` are refused with `SESSION_TAKEN_OVER` if the
/// connection with this `epoch` is over.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClientChange {
    /// Answer: `Connected` or `Occupied`.
    Connect(Box<ClientConnect>),
    /// Answer: `Done`.
    Disconnect {
        /// The connection.
        epoch: u64,
        /// What becomes of the will.
        farewell: Farewell,
        /// Replaces the session's expiry, unless that is 0.
        expiry_ms: Option<u64>,
        /// This connection has sent no message with this inbox number or a higher one. With `None`,
        /// all of the window counts as sent.
        sent_end: Option<u64>,
    },
    /// Adds or replaces subscriptions of a lasting session. Answer: `Subscribed`.
    Subscribe {
        /// The connection.
        epoch: u64,
        /// Also those with QoS 0.
        subscriptions: Vec<SubjectSubscription>,
    },
    /// Removes subscriptions; their messages stay in the inbox. Answer: `Unsubscribed`.
    Unsubscribe {
        /// The connection.
        epoch: u64,
        /// The filters of the subscriptions.
        filters: Vec<SubjectFilter>,
    },
    /// Stores a shared subscription for the next connection. Answer: `Changed`, true if it was
    /// added or removed.
    RememberShared {
        /// The connection.
        epoch: u64,
        /// The subscription as the client wrote it.
        text: String,
        /// `None` forgets it.
        subscription: Option<SubjectSubscription>,
    },
    /// Removes messages from the window of the inbox. Answer: `Done`.
    Acknowledge {
        /// The connection.
        epoch: u64,
        /// Inbox numbers in any order; unknown ones are ignored.
        numbers: Vec<u64>,
    },
    /// Records that the client has a message with QoS 2, which is never sent again. Its packet id
    /// stays open until `Acknowledge`. Answer: `Changed`, false if the window has no such message.
    Received {
        /// The connection.
        epoch: u64,
        /// The inbox number.
        number: u64,
    },
    /// Stores a packet id and puts the message into the outbox. Answer: `Changed`, false if the id
    /// is open already. After a refusal, the batch's later messages of this connection are refused
    /// too.
    PublishOnce {
        /// The connection.
        epoch: u64,
        /// The id that the client has chosen.
        packet_id: u16,
        /// Size of the message's record.
        bytes: u32,
    },
    /// Frees the packet id of a `PublishOnce`. Answer: `Changed`, false if it was not open.
    Release {
        /// The connection.
        epoch: u64,
        /// The id that the client has chosen.
        packet_id: u16,
    },
    /// As `Connect`, with other limits than the fixed ones. Needs `SESSION_LIMITS_LEVEL`.
    ConnectWithin(Box<ClientConnect>, SessionLimits),
    /// Records how far subscriptions have got with their retained messages. Needs
    /// `RETAINED_LEVEL`. Answer: `Done`.
    NoteRetained {
        /// The connection.
        epoch: u64,
        /// Places of unknown subscriptions are ignored.
        places: RetainedPlaces,
    },
}

/// Filters, each with the subject after which its subscription lacks retained messages. That is
/// empty if it lacks all, and `None` if it has them all.
pub type RetainedPlaces = Vec<(SubjectFilter, Option<String>)>;

/// A new connection of a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientConnect {
    /// The exchange whose subjects the client uses.
    pub exchange: Address,
    /// A revision of the topology at which the exchange exists.
    pub revision: u64,
    /// 1 to `CLIENT_ID_BYTES_MAX` bytes.
    pub client_id: String,
    /// The session of another user is refused with `FORBIDDEN`. Empty while rights are not
    /// enforced: such a client may use any session, and its own go to the first user to resume.
    pub user: String,
    /// What becomes of an existing session.
    pub start: SessionStart,
    /// What becomes of an existing connection.
    pub takeover: Takeover,
    /// How long the session outlasts the connection; cut to the session's limit.
    pub expiry_ms: u64,
    /// Number of messages that the client takes without acknowledging one.
    pub receive_max: u16,
    /// Its message is a record of the entry.
    pub will: Option<NewWill>,
}

/// What a new connection does with the session of its client id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionStart {
    /// Ends it, and begins a new one.
    Clean,
    /// Continues it, unless its expiry is 0.
    Resume,
}

/// What a new connection does if its client id is connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Takeover {
    /// Nothing, so that the other node can first commit what its client has acknowledged.
    Refuse,
    /// Ends the other connection, as `Farewell::WithWill` does.
    Force,
}

/// The will of a new connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewWill {
    /// Size of the message's record.
    pub bytes: u32,
    /// Time from the end of the connection to the will, unless the session ends earlier.
    pub delay_ms: u64,
}

/// How a connection ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Farewell {
    /// The client has said goodbye, and the will is dropped.
    Normal,
    /// The will is sent after its delay or with the end of the session, unless the client resumes
    /// the session before.
    WithWill,
    /// The broker restarts. As `WithWill`, but `DRAIN_GRACE_MS` later, and within this time a clean
    /// start cancels the will too.
    Drain,
    /// As `Drain`, and the inbox keeps the room of a connected client for `AWAITED_MS`. Needs
    /// `AWAITED_LEVEL`.
    Restart,
}

/// What the engine knows of a message that is offered to inboxes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// The number that its source has given it.
    pub number: u64,
    /// What the filters are matched against.
    pub subject: String,
    /// The QoS that it was published with.
    pub qos: Qos,
    /// True if it was published as a retained message.
    pub retain: bool,
    /// The client id of its publisher.
    pub sender: Option<String>,
    /// After this time of day it is not sent for the first time.
    pub expires: Option<Wall>,
    /// Size of its record.
    pub bytes: u32,
}

impl ClientCommand {
    pub(crate) const fn needs(&self) -> Option<Needs> {
        match self {
            Self::Deliver {
                source: LiveSource::DeadLetters(_),
                ..
            } => Some(Needs {
                level: SESSION_HOMES_LEVEL,
                field: "numbered dead letters for inboxes",
            }),
            _ => None,
        }
    }

    /// The sizes of the records that belong to the command, in their order.
    pub fn sizes(&self) -> impl Iterator<Item = u32> {
        let (changes, offers): (&[ClientChange], &[Offer]) = match self {
            Self::Batch { changes, .. } => (changes, &[]),
            Self::Deliver { offers, .. } => (&[], offers),
            Self::HostGone { .. } | Self::Delete { .. } | Self::RemoveExchange { .. } => (&[], &[]),
        };
        let of_changes = changes.iter().filter_map(ClientChange::record_bytes);
        of_changes.chain(offers.iter().map(|offer| offer.bytes))
    }
}

impl ClientChange {
    /// The new connection, if the change makes one.
    #[must_use]
    pub fn connect(&self) -> Option<&ClientConnect> {
        match self {
            Self::Connect(connect) | Self::ConnectWithin(connect, _) => Some(connect),
            _ => None,
        }
    }

    /// Size of the record that belongs to the change, if it has one.
    #[must_use]
    pub fn record_bytes(&self) -> Option<u32> {
        match self {
            Self::Connect(connect) | Self::ConnectWithin(connect, _) => {
                connect.will.map(|will| will.bytes)
            }
            Self::PublishOnce { bytes, .. } => Some(*bytes),
            _ => None,
        }
    }

    /// An estimate of the work and the size of the change, see `CLIENT_BATCH_WEIGHT_MAX`.
    #[must_use]
    pub fn weight(&self) -> usize {
        match self {
            Self::Connect(_) | Self::ConnectWithin(..) | Self::Disconnect { .. } => SESSION_WORK,
            Self::Subscribe { subscriptions, .. } => 1 + 4 * subscriptions.len(),
            Self::Unsubscribe { filters, .. } => 1 + 4 * filters.len(),
            Self::NoteRetained { places, .. } => 1 + 4 * places.len(),
            Self::Acknowledge { numbers, .. } => 1 + numbers.len(),
            Self::RememberShared { .. } | Self::PublishOnce { .. } => 4,
            Self::Received { .. } | Self::Release { .. } => 1,
        }
    }

    /// The connection that makes the change; `None` for `Connect`.
    #[must_use]
    pub const fn epoch(&self) -> Option<u64> {
        match self {
            Self::Connect(_) | Self::ConnectWithin(..) => None,
            Self::Disconnect { epoch, .. }
            | Self::Subscribe { epoch, .. }
            | Self::Unsubscribe { epoch, .. }
            | Self::RememberShared { epoch, .. }
            | Self::Acknowledge { epoch, .. }
            | Self::Received { epoch, .. }
            | Self::NoteRetained { epoch, .. }
            | Self::PublishOnce { epoch, .. }
            | Self::Release { epoch, .. } => Some(*epoch),
        }
    }
}

impl Command {
    /// The command that changes client sessions.
    #[must_use]
    pub fn clients(command: ClientCommand) -> Self {
        let client_command = Some(Box::new(command));
        Self::Clients { client_command }
    }
}
