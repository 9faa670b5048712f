//! What the two clusters of a link say to each other: a version, and then a value in postcard.
//! Variants keep their positions; any other change needs a new version.

#[cfg(test)]
mod golden;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use bytes::Bytes;
use millrace_engine::catalogue::{HandoverStage, SourceObject};
use millrace_engine::group::{GroupCursors, GroupName};
use millrace_engine::mirror::{
    DelayFacts, DelayKey, DelaySource, Demotion, Leeway, MirrorAppend, MirrorChange, ProgressPage,
    SourceMark,
};
use millrace_engine::transaction::Ticket;
use millrace_types::{Address, LogId, Offset, Refusal, ShardId, Wall};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::invalid;
use super::state_calls::{StateCall, StateQuery};

const VERSION: u8 = 1;
/// Upper bound of the logs or objects in one call, so that it does not block a worker.
pub(super) const NAMES_MAX: usize = 1_000;
/// A page ends with the item that passes this size.
pub(super) const PAGE_BYTES: usize = 1 << 20;
/// Every version refuses a call that it does not know with these words.
pub(super) const UNREADABLE: &str = "a frame of a link cannot be read";

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SourceRequest<T> {
    /// Id of the source; empty at the first contact.
    pub(super) source: String,
    /// Id of the calling cluster.
    pub(super) receiver: String,
    pub(super) patterns: Vec<String>,
    pub(super) call: T,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum SourceCall {
    /// Reply: `u64`, the present topology revision.
    Revision,
    /// The objects after an address. Reply: `ObjectPage`.
    Describe(Option<Address>),
    /// Reply: a `MirrorFacts` for each log that exists and may be browsed.
    Facts(NamedLogs),
    /// Reply: a `QueuePage` for each of the first queues.
    Progress(NamedLogs),
    /// The groups of a shard after a name, and those of later shards. Reply: `GroupPage`.
    Groups(ShardId, Option<GroupName>),
    /// Waits for the messages that are on their way to linked objects. The addresses are the
    /// exchanges of whose delayed messages the receiver has copies. Reply: `FlushReply`.
    Flush(FlushFor, BTreeSet<Address>),
    /// Without a stage, only checks the permissions. Reply: `()`.
    Demote(Vec<Address>, Option<Demotion>),
    /// Takes the receiver's demotions back. Reply: `u64`, their number.
    Reinstate,
    /// The messages of a delayed exchange in a shard, from a body on. Reply: `DelayPage`.
    Delayed(ShardId, Address, Offset),
    /// Reply: `bool`, true if the caller may browse all of these names, used or not.
    MayBrowse(Vec<Address>),
    /// As `Flush`, but a target that takes nothing is no error. Reply: `FlushReply` and
    /// `WaitingCounts`. This and later calls need feature level 6.
    FlushAround(FlushOrder),
    /// Reply: `SourceSurvey`.
    Survey,
    /// Brings the attempt with this number, and these objects, to a stage. Reply: `bool`, false if
    /// the attempt has ended.
    Step(u64, HandoverStage, Vec<Address>),
    State(StateCall),
    /// Reply: a `NewestMessage` for each of the first logs, below its position.
    Newest(NamedLogs),
    /// A delayed exchange's newest message in a shard, below a body. Reply: `Option<DelayKey>`.
    NewestDelayed(ShardId, Address, Offset),
}

/// A call of any node to the leader of a shard in its own cluster. Replies are encoded.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum ShardCall {
    Facts(Vec<LogId>),
    Progress(Vec<LogPosition>),
    Groups(Vec<String>, Option<GroupName>),
    /// Reply: `UnfinishedWork`.
    Flush(Vec<String>, FlushFor, BTreeSet<Address>),
    /// About this many bytes. Reply: a `LogChunk` for each log with news; none after a second.
    Read(Vec<LogPosition>, u64),
    /// Of the link with this name, or of all. Reply: `millrace.v1.LinkStatusResponse` as `Bytes`.
    Status(String),
    /// Reply: `DelayPage`.
    Delayed(Address, Offset),
    /// Reply: a `DelayFacts` for each exchange and shard of a source.
    DelayedCopies,
    /// Reply: `UnfinishedWork` and `WaitingCounts`. This and later calls need feature level 6.
    FlushAround(Vec<String>, FlushOrder),
    /// Reply: `SourceSurvey`.
    Survey(Vec<String>),
    State(StateQuery),
    /// Of a copy, from the first offset to the second. Reply: `ChecksumPage`.
    Checksums(LogId, Offset, Offset),
    /// Stores a change with its records in the disk's reserve. Reply: whether it is stored.
    Borrow(Box<MirrorChange>, Bytes),
    Newest(Vec<LogPosition>),
    NewestDelayed(Address, Offset),
    /// Of a delayed message. Reply: `bool`.
    HasCopy(Address, DelaySource, DelayKey),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum FlushFor {
    Pass,
    /// Also aborts the transactions in sealed partitions. Refused while delayed messages wait for
    /// an object outside the link.
    Promotion,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct FlushOrder {
    pub(super) purpose: FlushFor,
    /// The exchanges of whose delayed messages the receiver has copies.
    pub(super) named: BTreeSet<Address>,
    /// The targets that the receiver has left out, so that a long wait is useless.
    pub(super) stuck: BTreeSet<Address>,
}

/// The numbers of messages in the source's outboxes that are late, by their targets.
pub(super) type WaitingCounts = BTreeMap<Address, u64>;

/// What a planned promotion has to wait for. Of each shard, at most `NAMES_MAX` of a kind.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct SourceSurvey {
    /// The queues that have been `Queue::is_finishing` for some seconds, with no dead letter sent.
    pub(super) unfinished: BTreeSet<Address>,
    /// The groups whose members read linked topics, with all topics of these members.
    pub(super) running: BTreeMap<GroupName, BTreeSet<Address>>,
    /// The queues of which workers hold messages, with the first and the last of these.
    pub(super) held: BTreeMap<Address, RangeInclusive<Offset>>,
    /// The queues that have a `Queue::leeway`.
    pub(super) leeways: BTreeMap<Address, Leeway>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct FlushReply {
    pub(super) revision: u64,
    /// Of the exchanges that the caller may browse, if it has named them or messages wait.
    pub(super) delays: Vec<DelayFacts>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct DelayPage {
    pub(super) life: u64,
    /// The next page begins with this body.
    pub(super) to: Offset,
    /// The records are as the shard holds them.
    pub(super) messages: Vec<(DelayKey, Bytes)>,
}

/// The work in a shard of the source that has not reached a linked log.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct UnfinishedWork {
    /// All that has left these exchanges before has arrived.
    pub(super) delays: Vec<DelayFacts>,
    /// The transactions that are open in sealed partitions; only for a promotion.
    pub(super) open: Vec<(LogId, Vec<Ticket>)>,
}

/// Logs of one shard of the source, with the objects for which permissions are checked.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct NamedLogs {
    pub(super) shard: ShardId,
    pub(super) logs: Vec<(Address, LogPosition)>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct LogPosition {
    pub(super) log: LogId,
    pub(super) from: Offset,
    /// The `SourceMark::life` and `SourceMark::first` that the receiver knows.
    pub(super) life: Option<u64>,
    pub(super) first: Offset,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct ObjectPage {
    pub(super) cluster: String,
    pub(super) revision: u64,
    pub(super) objects: Vec<OfferedObject>,
    pub(super) has_more: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct OfferedObject {
    pub(super) object: SourceObject,
    /// A bound topic or dead-letter target that the patterns leave out. A delayed exchange names
    /// itself if rules by subject hide its messages, so that receivers of every version stop it.
    pub(super) outside: Option<Address>,
    /// True for an exchange that routes to an object which the patterns leave out.
    pub(super) routes_outside: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct QueuePage {
    pub(super) page: ProgressPage,
    pub(super) has_more: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct GroupPage {
    pub(super) groups: Vec<(GroupName, GroupCursors)>,
    /// Number of groups that the caller may not browse.
    pub(super) hidden: u64,
    /// True if an open transaction may still move a cursor.
    pub(super) is_pending: bool,
    pub(super) next: Option<(ShardId, Option<GroupName>)>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LogChunk {
    /// Without the receiver's log and epoch.
    pub(crate) append: MirrorAppend,
    pub(crate) body: Bytes,
    pub(super) size: LogSize,
}

/// The last message that a log holds below some offset.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct NewestMessage {
    pub(super) mark: SourceMark,
    /// The end of the whole log.
    pub(super) end: Offset,
    /// Its offset and stored time.
    pub(super) message: Option<(Offset, Wall)>,
    /// The latest stored time that a partition has copied. Zero if it has skipped the last offset
    /// that was asked for, since it never had a record there.
    pub(super) copied_until: Wall,
}

/// How far a log of the source reaches.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct LogSize {
    pub(super) end: Offset,
    pub(super) messages: u64,
}

impl FlushOrder {
    pub(super) const fn new(purpose: FlushFor, named: BTreeSet<Address>) -> Self {
        Self {
            purpose,
            named,
            stuck: BTreeSet::new(),
        }
    }
}

impl LogPosition {
    pub(super) fn start(log: LogId) -> Self {
        Self {
            log,
            ..Self::default()
        }
    }
}

pub(super) fn encode<T: Serialize>(value: &T) -> Bytes {
    let mut bytes = Vec::with_capacity(1 + encoded_bytes(value));
    bytes.push(VERSION);
    let encoded = postcard::serialize_with_flavor(value, bytes);
    encoded.expect("every collection knows its length").into()
}

pub(super) fn encoded_bytes<T: Serialize>(value: &T) -> usize {
    postcard::serialized_size(value).unwrap_or(0)
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Refusal> {
    let Some((&VERSION, rest)) = bytes.split_first() else {
        return Err(invalid(format!(
            "a frame of a link is not of version {VERSION}"
        )));
    };
    let value = postcard::from_bytes(rest);
    value.map_err(|error| invalid(format!("{UNREADABLE}: {error:?}")))
}

/// Refuses a call whose feature level the source has not reached, as an older broker would.
pub(super) fn unknown_call() -> Refusal {
    invalid(format!("{UNREADABLE} at this feature level"))
}
