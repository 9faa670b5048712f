//! Everything that can be observed from outside a node: what clients requested and received, and
//! when processes ended. Invariants are checked with these events only.

mod devices;

use std::fmt;
use std::ops::{Deref, Range};

use bytes::Bytes;
use millrace_engine::command::Change;
use millrace_types::LogId;

use crate::message;
use crate::plan::{End, Shape};
use crate::random::mix;

pub(crate) use devices::{BoundLog, DeviceEvent};

/// A stored message; printed as its number.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Body(pub(crate) Bytes);

/// A delivery tag; printed as a number.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Tag(pub(crate) Bytes);

impl Deref for Body {
    type Target = Bytes;

    fn deref(&self) -> &Bytes {
        &self.0
    }
}

impl fmt::Debug for Body {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bytes = self.0.len();
        match message::read(&self.0) {
            Ok(found) if found.death.is_some() => write!(f, "#{} dead {bytes} B", found.number),
            Ok(found) if found.deaths > 0 => write!(f, "#{} sent back {bytes} B", found.number),
            Ok(found) => write!(f, "#{} {bytes} B", found.number),
            Err(why) => write!(f, "{why}, {bytes} B"),
        }
    }
}

impl fmt::Debug for Tag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bits = self
            .0
            .iter()
            .fold(0, |bits, byte| mix(bits ^ u64::from(*byte)));
        write!(f, "{:08x}", bits >> 32)
    }
}

/// What a client knows about the outcome of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answer<T> {
    /// The request was carried out and will last.
    Done(T),
    /// The request was not carried out, and will not be.
    Refused(String),
    /// The request may have been carried out, or may still be.
    Unknown,
}

/// An observation. In the order of time.
#[derive(Clone, Debug)]
pub(crate) enum Event {
    /// A client sends a batch.
    Publishing {
        /// Index among all batches.
        #[expect(dead_code, reason = "for the trace and for people")]
        batch: usize,
    },
    /// The outcome of a batch is known.
    Published {
        /// Index among all batches.
        batch: usize,
        /// The offsets of the messages in the batch.
        answer: Answer<Range<u64>>,
    },
    /// A batch was acknowledged while a majority had it in memory. Its offsets are not known.
    Received {
        /// Index among all batches.
        batch: usize,
    },
    /// A client received a message.
    Delivered(Delivered),
    /// A client sends a settlement.
    Settling {
        /// Index among all leases.
        lease: usize,
        /// The requested outcome.
        end: End,
    },
    /// The result of a settlement is known.
    Settled {
        /// Index among all leases.
        lease: usize,
        /// The requested outcome.
        end: End,
        /// Refused if the lease had ended.
        answer: Answer<()>,
        /// Time of the request.
        asked_ms: u64,
        /// Number of events before the request.
        asked: u64,
    },
    /// A client was told that it has lost a lease.
    Lost {
        /// Tag of the lease.
        tag: Tag,
    },
    /// A reader received messages.
    Read(Read),
    /// A reader has read a partition from its first message to its end.
    ReadThrough {
        /// The log of the partition.
        log: LogId,
        /// Offsets of all messages.
        offsets: Vec<u64>,
    },
    /// A client was shown the messages of a queue.
    Peeked {
        /// The log of the queue.
        log: LogId,
        /// Time of the request.
        asked_ms: u64,
        /// Offset and content of each message.
        messages: Vec<(u64, Body)>,
    },
    /// A person requests a change of a queue.
    Intervening {
        /// The log of the queue.
        log: LogId,
        change: Change,
    },
    /// The result of such a request is known.
    Intervened {
        /// Index among all these requests.
        intervention: usize,
        /// Number of affected messages.
        answer: Answer<u64>,
    },
    /// The operator sends a declaration; `None` removes the object.
    Declaring {
        /// Index of the object.
        object: usize,
        /// The new shape.
        shape: Option<Shape>,
    },
    /// Every shard has applied a declaration, or it was refused.
    Declared {
        /// Index of the object.
        object: usize,
        /// The new revision of the topology.
        answer: Answer<u64>,
    },
    /// A client has an answer about a queue that it declares itself.
    ByClient {
        /// Index among the queues that clients declare.
        #[expect(dead_code, reason = "for the trace and for people")]
        queue: usize,
        /// The request and its answer.
        #[expect(dead_code, reason = "for the trace and for people")]
        what: String,
    },
    /// A client has an answer about the exchange.
    Routed {
        /// The request and its answer.
        #[expect(dead_code, reason = "for the trace and for people")]
        what: String,
    },
    /// A backup or a pruning begins or ends.
    Backup {
        /// The request or its result.
        #[expect(dead_code, reason = "for the trace and for people")]
        what: String,
    },
    /// A client with a session asks or is told something.
    Device(DeviceEvent),
    /// A revision of the topology is on disk.
    Confirmed { revision: u64 },
    /// The only node of a world has started.
    Started {
        /// Revision of the topology that the node has found.
        revision: u64,
        /// Number of events before the revision was requested.
        asked: u64,
    },
    /// A node of a cluster has started.
    Up {
        /// Index of the node.
        #[expect(dead_code, reason = "for the trace and for people")]
        node: usize,
    },
    /// A fault of the network or a command to the cluster.
    Trouble {
        /// Description for people.
        #[expect(dead_code, reason = "for the trace and for people")]
        what: String,
    },
    /// A node has stopped.
    Stopped {
        /// Index of the node.
        node: usize,
        /// Description of the reason.
        #[expect(dead_code, reason = "for the trace and for people")]
        why: String,
    },
    /// Figures of the shards on a node.
    Figures {
        /// Index of the node.
        node: usize,
        /// Number of events before the request.
        asked: u64,
        /// The figures of each shard.
        shards: Vec<ShardFigures>,
    },
    /// Checksum of a shard's state at a position in its log.
    Checksum {
        /// Index of the node.
        #[expect(dead_code, reason = "for the trace and for people")]
        node: usize,
        shard: u32,
        /// Number of applied entries.
        applied: u64,
        /// Checksum of the state.
        checksum: u64,
    },
    /// A silent fault of a disk has happened.
    SilentFault {
        /// Description of the fault.
        #[expect(dead_code, reason = "for the trace and for people")]
        what: String,
    },
    /// A member of a group or an ordered producer has got a reply, which it checks itself.
    Group {
        /// The reply.
        #[expect(dead_code, reason = "for the trace and for people")]
        what: String,
    },
    /// A shard that serves refuses to show its messages.
    Unreadable {
        shard: u32,
        /// The reason that it gives.
        why: String,
    },
    /// All messages have been taken and handled at the end of a run.
    Drained,
}

/// A message that a client received.
#[derive(Clone, Debug)]
pub(crate) struct Delivered {
    /// The log of the queue.
    pub log: LogId,
    pub offset: u64,
    /// Tag of the lease.
    pub tag: Tag,
    /// The session that holds the lease; `None` for a single call.
    pub session: Option<u64>,
    /// Number of the call or event that delivered the message. Messages of one call have the same
    /// number.
    pub call: u64,
    /// True for a single call with `FailurePolicy::Count`.
    pub counts: bool,
    /// Number of deliveries, including this one.
    pub acquired: u32,
    /// Number of failed deliveries.
    pub attempts: u32,
    pub lease_ms: u64,
    /// Earliest time at which the lease can have begun.
    pub since_ms: u64,
    /// Content of the message.
    pub message: Body,
}

/// The result of a read.
#[derive(Clone, Debug)]
pub(crate) struct Read {
    /// The log of the partition.
    pub log: LogId,
    /// The requested offset; `None` if the read began at a time.
    pub from: Option<u64>,
    /// Whether the read began at the end of the partition.
    pub from_latest: bool,
    /// The requested start time.
    pub since_wall: Option<u64>,
    /// Offset, storing time and content of each message.
    pub records: Vec<(u64, u64, Body)>,
    /// Offset at which to continue.
    pub next: u64,
    /// Offsets that the partition has.
    pub available: Range<u64>,
    /// Time of the request.
    pub asked_ms: u64,
    /// Number of events before the request. What they prove must be in the answer.
    pub asked: u64,
}

/// Progress of a replica.
#[derive(Clone, Debug)]
pub(crate) struct ShardFigures {
    /// Number of the shard.
    pub shard: u32,
    /// Id of the replica.
    pub replica: Option<u64>,
    /// Why the shard does not serve; `None` if it does.
    pub unavailable: Option<String>,
    /// Index of the last entry in the log.
    pub last: u64,
    /// Index of the last entry on disk.
    pub synced: u64,
    /// Index of the last entry that is known to be committed.
    pub committed: u64,
    /// Raft term.
    pub term: u64,
    /// Number of applied entries.
    pub applied: u64,
    /// Number of entries that the checkpoint covers.
    pub checkpoint: u64,
}
