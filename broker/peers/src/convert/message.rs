//! Converts the messages of shards, and adds and checks their checksums.

use bytes::Bytes;
use millrace_proto::peer::v1 as proto;
use millrace_proto::peer::v1::raft_message::Payload;
use millrace_proto::peer::v1::shard_message::Body as Wire;
use millrace_replica::{Body, CHUNK_BYTES_MAX, Next, ShardMessage, SnapshotAck, SnapshotChunk};
use millrace_types::{ReplicaId, ShardId};
use prost::Message as _;

use super::raft;

/// Bytes that a checksum adds to a message. `encoded_len` does not count it before it is set. It
/// has a tag and four bytes, and the length before the surrounding field may grow by one byte.
const CHECKSUM_BYTES: usize = 6;
/// Bytes that a frame adds to a message: tag and length, and the growth of the lengths inside.
const AROUND_BYTES: usize = 12;

/// A message in its wire type, still without checksums, with an upper bound of its bytes in a
/// frame.
#[derive(Debug)]
pub(crate) struct Packed {
    message: proto::ShardMessage,
    pub(crate) bytes: usize,
    pub(crate) entries: usize,
}

/// Why a received message is not passed on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BadMessage {
    /// Only newer versions know this kind of message; it is skipped.
    #[error("of an unknown kind")]
    Unknown,
    /// The checksum does not match.
    #[error("damaged on its way")]
    Damaged,
    /// No version sends such a message.
    #[error("malformed")]
    Malformed,
}

impl From<ShardMessage> for Packed {
    fn from(message: ShardMessage) -> Self {
        let (from, to) = message.ends();
        let (body, entries) = match message.body {
            Body::Raft(message) => {
                let message = raft::to_wire(message);
                let entries = match &message.payload {
                    Some(Payload::Append(append)) => append.entries.len(),
                    _ => 0,
                };
                (Wire::Raft(message), entries)
            }
            Body::Chunk(chunk) => (Wire::Chunk(chunk_to_wire(chunk)), 0),
            Body::Ack(ack) => (Wire::Ack(ack_to_wire(ack)), 0),
        };
        let message = proto::ShardMessage {
            shard: message.shard.get(),
            from: from.get(),
            to: to.get(),
            body: Some(body),
        };
        // A chunk has one checksum although it has no entries.
        let checksums = entries + 1;
        let bytes = message.encoded_len() + checksums * CHECKSUM_BYTES + AROUND_BYTES;
        Self {
            message,
            bytes,
            entries,
        }
    }
}

impl Packed {
    /// Computes the checksums.
    pub(crate) fn sealed(self) -> proto::ShardMessage {
        let mut message = self.message;
        match &mut message.body {
            Some(Wire::Raft(raft)) => {
                if let Some(Payload::Append(append)) = &mut raft.payload {
                    for entry in &mut append.entries {
                        entry.crc32c = raft::checksum(entry);
                    }
                }
            }
            Some(Wire::Chunk(chunk)) => chunk.crc32c = crc32c::crc32c(&chunk.data),
            Some(Wire::Ack(_)) | None => {}
        }
        message
    }
}

/// Checks and converts a received message.
pub(crate) fn unpacked(message: proto::ShardMessage) -> Result<ShardMessage, BadMessage> {
    let (from, to) = (ReplicaId::new(message.from), ReplicaId::new(message.to));
    let body = match message.body.ok_or(BadMessage::Unknown)? {
        Wire::Raft(raft) => Body::Raft(raft::from_wire(from, to, raft)?),
        Wire::Chunk(chunk) => Body::Chunk(stretch(from, to, chunk)?),
        Wire::Ack(ack) => Body::Ack(SnapshotAck {
            from,
            to,
            id: ack.id,
            next: match ack.offer {
                _ if ack.refused => Next::Refused,
                Some(offer) if offer.len() > CHUNK_BYTES_MAX => return Err(BadMessage::Malformed),
                Some(offer) => Next::Offer(offer),
                None => Next::From(ack.next),
            },
        }),
    };
    Ok(ShardMessage {
        shard: ShardId::new(message.shard),
        body,
    })
}

fn chunk_to_wire(chunk: SnapshotChunk) -> proto::SnapshotChunk {
    let end = chunk.offset.checked_add(chunk.data.len() as u64);
    proto::SnapshotChunk {
        id: chunk.id,
        offset: chunk.offset,
        total: chunk.total,
        last: end == Some(chunk.total),
        data: chunk.data,
        crc32c: 0,
        partial: chunk.is_partial,
    }
}

fn stretch(
    from: ReplicaId,
    to: ReplicaId,
    chunk: proto::SnapshotChunk,
) -> Result<SnapshotChunk, BadMessage> {
    let data: Bytes = chunk.data;
    let end = chunk.offset.checked_add(data.len() as u64);
    let end = end.ok_or(BadMessage::Malformed)?;
    let is_last = end == chunk.total;
    if data.len() > CHUNK_BYTES_MAX || end > chunk.total || chunk.last != is_last {
        return Err(BadMessage::Malformed);
    }
    if chunk.crc32c != crc32c::crc32c(&data) {
        return Err(BadMessage::Damaged);
    }
    Ok(SnapshotChunk {
        from,
        to,
        id: chunk.id,
        offset: chunk.offset,
        total: chunk.total,
        data,
        is_partial: chunk.partial,
    })
}

fn ack_to_wire(ack: SnapshotAck) -> proto::SnapshotAck {
    let (next, refused, offer) = match ack.next {
        Next::From(offset) => (offset, false, None),
        Next::Refused => (0, true, None),
        Next::Offer(offer) => (0, false, Some(offer)),
    };
    proto::SnapshotAck {
        id: ack.id,
        next,
        refused,
        offer,
    }
}
