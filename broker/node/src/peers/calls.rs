//! The questions that nodes ask each other over `Network::call`, and their encoding: a version, the
//! question in postcard, and the records that belong to it, if any.
//!
//! Promises: a question that a node cannot decode, because it is damaged or from a later version,
//! has no effect and gets an empty answer. A node that gets no answer knows whether its question
//! was sent; if it was, it may have been carried out. Every question can be repeated.

mod answering;
mod asking;
mod current;
pub(crate) mod cutting;
#[cfg(test)]
mod golden;
mod informing;
mod leasing;
pub(crate) mod steering;
pub(crate) mod transacting;
pub(crate) mod usage;

use bytes::Bytes;
use millrace_engine::Needs;
use millrace_engine::catalogue::CatalogueCommand;
use millrace_engine::command::Command;
use millrace_types::{LogId, NodeId, Offset, Refusal, ShardId, Wall};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::live::frames::LiveFrame;

pub(crate) use answering::answer;
pub(crate) use current::unsure;

/// Version of questions and answers. A new kind of question goes to the end of the enum, and needs
/// no new version.
const VERSION: u8 = 1;
/// Upper bound of the encoded commands in one `Configure`, a small part of what a connection may
/// have in flight.
pub(crate) const CONFIGURE_BYTES_MAX: usize = 1 << 20;

/// A question to another node. Variants keep their positions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[allow(clippy::large_enum_variant, reason = "a question is not kept")]
pub(crate) enum Question {
    /// Propose a command to a data shard. Its records follow the question. Answer: `Outcome`.
    Propose {
        /// Id of the shard.
        shard: ShardId,
        command: Command,
    },
    /// Propose these commands to a data shard, in this order. Answer: `()`, when all of them are
    /// applied.
    Configure {
        /// Id of the shard.
        shard: ShardId,
        commands: Vec<Command>,
    },
    /// Propose a change of the catalogue. Answer: `u64`, its revision.
    Catalogue(CatalogueCommand),
    /// How much room a queue has. Answer: `Option<Room>`; `None` if the queue is not configured.
    Room {
        /// The shard of the queue.
        shard: ShardId,
        queue: LogId,
    },
    /// The queue to which a queue sends its dead letters. Answer: `Sends`.
    Sends {
        /// The shard of the queue.
        shard: ShardId,
        queue: LogId,
    },
    /// Messages of a partition. Answer: `Records`.
    Read {
        /// The shard of the partition.
        shard: ShardId,
        partition: LogId,
        /// Offset of the first message.
        from: Offset,
    },
    /// How far partitions reach. Answer: an `Extent` for each, or `None` if it is not configured.
    Extents {
        /// The shard of the partitions.
        shard: ShardId,
        partitions: Vec<LogId>,
    },
    /// How far the queues of a shard have read these partitions. Answer: `Cursors`.
    Cursors {
        /// The shard of the queues.
        shard: ShardId,
        partitions: Vec<LogId>,
    },
    /// The state of the shards that the node leads. Answer: `Vec<ShardStanding>`.
    Standing,
    /// Hand over the leadership of a shard. Answer: `()`, when that has begun.
    HandOver {
        /// Id of the shard.
        shard: ShardId,
        /// The node that should lead.
        to: NodeId,
    },
    /// Reports that the asking node has less free disk space than its reserve. Answer: `()`.
    Short {
        /// Free disk space of the asking node.
        free_bytes: u64,
        /// Free disk space below which the asking node refuses publishes.
        reserve_bytes: u64,
    },
    /// The index up to which a replica must have applied the log to answer questions about the
    /// present state of a shard. Answer: `u64`.
    ReadIndex {
        /// Id of the shard.
        shard: ShardId,
    },
    /// The nodes and replicas in the node's catalogue. Answer: `Option<Roster>`, and behind it the
    /// numbered fields of the roster; `None` if the roster is not later than `known`.
    Roster {
        /// Revision of the roster that the asking node knows.
        known: u64,
    },
    /// The present revision of the topology. Answer: `u64`.
    Revision,
    /// Figures of queues and partitions, with everything that was acknowledged before. Answer:
    /// `LogFactsOf`.
    Figures {
        /// Id of the shard.
        shard: ShardId,
        /// The queues and partitions, a bounded number.
        logs: Vec<LogId>,
    },
    /// Messages of a partition, and when they were stored. Answer: `TimedRecords`. Nodes below the
    /// feature level `PATTERNS_LEVEL` do not know this question.
    ReadTimed {
        /// The shard of the partition.
        shard: ShardId,
        partition: LogId,
        /// Offset of the first message.
        from: Offset,
    },
    /// Wait until the node knows a revision of the topology, but not for long. Answer: `u64`, the
    /// revision that it knows then. Nodes below the feature level `CLIENT_OBJECTS_LEVEL` do not
    /// know this question.
    Await {
        /// The revision to wait for. Each change of the declared queues and topics has a new one.
        revision: u64,
    },
    /// What namespaces use at the node. Answer: `NodeUsage`. Nodes below the feature level
    /// `CLIENT_OBJECTS_LEVEL` do not know this question.
    Usage,
    /// As `Room`, for messages that a person sends, which displace none. Nodes below the feature
    /// level `RULES_LEVEL` do not know this question.
    RoomForRedrive {
        /// The shard of the queue.
        shard: ShardId,
        queue: LogId,
    },
    /// As `Revision`, and the asking node routes by that revision for a while. Nodes below the
    /// feature level `EXCHANGES_LEVEL` know neither this question nor the next.
    Lease,
    /// How long nodes may still route by an older revision. Answer: `LeasesLeft`.
    Leases,
    /// Put messages into the inboxes that want them. The messages follow the question as records.
    /// Answer: `Vec<bool>`, true for each message that an inbox wants.
    Offer {
        /// The shard of the sessions.
        shard: ShardId,
        source: millrace_types::LiveSource,
        exchange: millrace_types::Address,
        /// The number that the source has given each message.
        numbers: Vec<u64>,
    },
    /// Messages for the node's watchers, which follow the question. Answer: a `Reach` for each.
    /// Nodes below the feature level `LIVE_LEVEL` do not know this question.
    Live(LiveFrame),
    /// A call about the client sessions of a shard, with the records of a batch behind it. Answer:
    /// `SessionReply`.
    Sessions {
        /// The home shard of the sessions.
        shard: ShardId,
        call: crate::client_sessions::calls::SessionCall,
    },
    /// Last values of a shard. Answer: `ValuePage`. Nodes below the feature level `LIVE_LEVEL` know
    /// neither this question nor the next two.
    LastValues(Box<crate::last_values::page::PageRequest>),
    /// Which queues of groups the sessions of a shard need now. Answer: a `bool` for each.
    NeededGroups {
        /// The shard of the sessions.
        shard: ShardId,
        queues: Vec<millrace_types::Address>,
    },
    /// Abandon the queue of a group if nobody needs it. Answer: `bool`, true if it is abandoned.
    AbandonGroup {
        /// The shard of the queue.
        shard: ShardId,
        queue: LogId,
    },
    /// A call about a cut; each names its answer. Nodes below the feature level `BACKUP_LEVEL` do
    /// not know this question.
    Cut {
        /// Id of the cut.
        cut: u64,
        call: cutting::CutCall,
    },
    /// The loads of the shards that the node leads. Answer: `ShardLoads`. Nodes below the feature
    /// level `OPERATIONS_LEVEL` do not know this question.
    Loads,
    /// A call about the transactions of a shard. Answer: `TransactionReply`.
    Transaction(ShardId, Box<transacting::TransactionCall>),
    /// A question of a commit to the leader of a shard. Answer: `()`.
    Commit(ShardId, crate::commits::calls::CommitCall),
    /// A call for a link between clusters. Answer: `Bytes`, the encoded reply.
    Mirror(ShardId, crate::mirrors::wire::ShardCall),
}

impl Question {
    /// The field that needs the highest feature level, of all commands in the question.
    pub(crate) fn needs(&self) -> Option<Needs> {
        match self {
            Self::Propose { command, .. } => command.needs(),
            Self::Configure { commands, .. } => commands.iter().filter_map(Command::needs).max(),
            Self::Catalogue(command) => command.needs(),
            Self::Commit(..) => Some(millrace_engine::commit::NEEDS),
            Self::Mirror(..) => Some(crate::mirrors::NEEDS),
            Self::Offer { .. } => Some(crate::inboxes::NEEDS),
            Self::Sessions { .. } => Some(crate::client_sessions::NEEDS),
            Self::Transaction(..) => Some(millrace_engine::transaction::NEEDS),
            Self::Cut { .. } => Some(crate::backups::NEEDS),
            Self::Room { .. }
            | Self::RoomForRedrive { .. }
            | Self::Sends { .. }
            | Self::Read { .. }
            | Self::Extents { .. }
            | Self::Cursors { .. }
            | Self::Standing
            | Self::HandOver { .. }
            | Self::Short { .. }
            | Self::ReadIndex { .. }
            | Self::Roster { .. }
            | Self::Revision
            | Self::Lease
            | Self::Leases
            | Self::Live(_)
            | Self::LastValues(_)
            | Self::NeededGroups { .. }
            | Self::AbandonGroup { .. }
            | Self::Figures { .. }
            | Self::ReadTimed { .. }
            | Self::Await { .. }
            | Self::Loads
            | Self::Usage => None,
        }
    }
}

/// Answer to `Sends`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sends {
    /// The shard has applied at least this topology revision.
    pub(crate) revision: u64,
    /// The queue to which the dead letters go.
    pub(crate) to: Option<LogId>,
}

/// Answer to `Read`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Records {
    /// The first offset that the partition still has.
    pub(crate) first: Offset,
    /// The offset after the last message of the partition.
    pub(crate) end: Offset,
    /// Messages from the requested offset on, with their offsets.
    pub(crate) messages: Vec<(Offset, Vec<u8>)>,
}

/// Answer to `ReadTimed`: messages of a partition with the times at which they were stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TimedRecords {
    /// The first offset that the partition still has.
    pub(crate) first: Offset,
    /// The offset after the last message of the partition.
    pub(crate) end: Offset,
    /// Messages from the requested offset on, with their offsets and the times at which they were
    /// stored. From `TRANSACTIONS_LEVEL` on, it is empty only if there are none up to `end`.
    pub(crate) messages: Vec<(Offset, Wall, Vec<u8>)>,
}

/// Answer to `Cursors`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cursors {
    /// The shard has applied at least this topology revision.
    pub(crate) revision: u64,
    /// For each partition the lowest cursor of the queues that are bound to it.
    pub(crate) lowest: Vec<Option<Offset>>,
}

/// Encodes a question, and the records that belong to it.
fn encode(question: &Question, body: &[u8]) -> Bytes {
    let mut bytes = with_version(question);
    bytes.extend_from_slice(body);
    bytes.into()
}

/// Decodes a question, and the records that belong to it; `None` if it is not understood.
fn decode(request: &Bytes) -> Option<(Question, Bytes)> {
    let (&version, rest) = request.split_first()?;
    if version != VERSION {
        return None;
    }
    let (question, body) = postcard::take_from_bytes(rest).ok()?;
    let start = request.len().checked_sub(body.len())?;
    Some((question, request.slice(start..)))
}

fn encode_answer<T: Serialize>(answer: &Result<T, Refusal>) -> Bytes {
    with_version(answer).into()
}

/// Decodes an answer, and returns the bytes behind it; `None` if the question or the answer was not
/// understood.
fn decode_answer<T: DeserializeOwned>(answer: &[u8]) -> Option<(Result<T, Refusal>, &[u8])> {
    let (&version, rest) = answer.split_first()?;
    if version != VERSION {
        return None;
    }
    postcard::take_from_bytes(rest).ok()
}

fn with_version<T: Serialize>(value: &T) -> Vec<u8> {
    postcard::to_extend(value, Vec::from([VERSION]))
        .expect("a vector grows and every collection knows its length")
}
