//! Everything that the replicas of a shard send each other: Raft messages and chunks of snapshots.
//! The streams between nodes carry them.

use bytes::Bytes;
use millrace_types::{ReplicaId, ShardId};

use super::lane::Lane;
use super::message::{Message, Payload};

/// Maximum size of a chunk. A few chunks in flight fill a fast network, and a lost one is cheap to
/// send again.
pub const CHUNK_BYTES_MAX: usize = 1 << 20;

/// A message from one replica of a shard to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardMessage {
    /// The shard of both replicas.
    pub shard: ShardId,
    /// What the sender tells or asks.
    pub body: Body,
}

/// The content of a message between replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// A message for the receiver's Raft state machine.
    Raft(Message),
    /// A part of a snapshot.
    Chunk(SnapshotChunk),
    /// The answer to a chunk of a snapshot.
    Ack(SnapshotAck),
}

/// A part of a snapshot. The streams between nodes add a checksum and verify it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotChunk {
    /// The replica that sends the snapshot.
    pub from: ReplicaId,
    /// The replica that needs the snapshot.
    pub to: ReplicaId,
    /// Id of the snapshot, chosen by its sender.
    pub id: u64,
    /// Position of the chunk's first byte in the snapshot.
    pub offset: u64,
    /// Size of the whole snapshot in bytes. The chunk that ends there is the last.
    pub total: u64,
    /// At most [`CHUNK_BYTES_MAX`] bytes.
    pub data: Bytes,
    /// The snapshot leaves out bodies that the receiver has offered to keep.
    pub is_partial: bool,
}

impl SnapshotChunk {
    /// True if the chunk has no content, and asks for the receiver's offer.
    #[must_use]
    pub const fn asks_for_offer(&self) -> bool {
        self.is_partial && self.total == 0
    }
}

/// The answer to a chunk of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotAck {
    /// The replica that receives the snapshot.
    pub from: ReplicaId,
    /// The replica that sends the snapshot.
    pub to: ReplicaId,
    /// Id of the snapshot, as in the chunk.
    pub id: u64,
    /// How the sender has to continue.
    pub next: Next,
}

impl ShardMessage {
    /// The lane that carries the message. Small messages for which elections wait are kept apart
    /// from large ones.
    #[must_use]
    pub const fn lane(&self) -> Lane {
        match &self.body {
            Body::Raft(message) => match message.payload {
                Payload::Append { .. }
                | Payload::Received { .. }
                | Payload::Accepted { .. }
                | Payload::Rejected { .. } => Lane::Appends,
                Payload::Heartbeat { .. }
                | Payload::HeartbeatAnswer { .. }
                | Payload::Vote { .. }
                | Payload::VoteAnswer { .. }
                | Payload::TimeoutNow => Lane::Votes,
                Payload::Snapshot { .. } => Lane::Snapshots,
            },
            Body::Chunk(_) | Body::Ack(_) => Lane::Snapshots,
        }
    }

    /// The sender and the receiver.
    #[must_use]
    pub const fn ends(&self) -> (ReplicaId, ReplicaId) {
        match &self.body {
            Body::Raft(message) => (message.from, message.to),
            Body::Chunk(chunk) => (chunk.from, chunk.to),
            Body::Ack(ack) => (ack.from, ack.to),
        }
    }
}

/// How the sender of a snapshot has to continue after a chunk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// The receiver expects the chunk that begins at this byte.
    From(u64),
    /// The receiver does not want the snapshot any more.
    Refused,
    /// The receiver has these bodies, in at most [`CHUNK_BYTES_MAX`] bytes.
    Offer(Bytes),
}
