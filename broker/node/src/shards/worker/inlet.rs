//! Flow control for messages that other nodes send to a worker. The worker admits as many as it has
//! memory for; the others wait in their stream.
//!
//! Each lane has its own limit, so that votes never wait behind entries. A message counts until the
//! worker has handled it.

use std::sync::Arc;

use millrace_replica::{Body, Lane, Next, Payload, ShardMessage};
use millrace_types::NodeId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::input::Input;
use crate::base::inbox::Inbox;

/// Upper bounds of the bytes that wait in each lane, in the order of `Lane::index`. They suffice
/// for a heartbeat of each of thousands of shards, a few of the largest appends of each peer, and a
/// few snapshot chunks.
const BYTES_MAX: [u32; 3] = [4 << 20, 64 << 20, 16 << 20];
/// Approximate overhead of a message in memory.
const MESSAGE_BYTES: usize = 128;
/// Approximate overhead of an entry in memory.
const ENTRY_BYTES: usize = 96;

/// Admits messages to one worker.
pub(crate) struct Inlet {
    inbox: Arc<Inbox<Input>>,
    room: [Arc<Semaphore>; 3],
}

/// Messages from one node that the worker has not handled yet.
pub(crate) struct Arrived {
    /// The node that sent the messages.
    pub(crate) from: NodeId,
    /// The messages in the order in which they were sent.
    pub(crate) messages: Vec<ShardMessage>,
    /// Room in the lane. Dropping it admits further messages.
    _room: Option<OwnedSemaphorePermit>,
}

impl Arrived {
    /// Removes and returns all messages except those for which `later` is true.
    pub(crate) fn take_now(&mut self, later: impl Fn(&ShardMessage) -> bool) -> Vec<ShardMessage> {
        let all = std::mem::take(&mut self.messages);
        let (later, now) = all.into_iter().partition(later);
        self.messages = later;
        now
    }
}

impl Inlet {
    pub(crate) fn new(inbox: &Arc<Inbox<Input>>) -> Self {
        Self {
            inbox: Arc::clone(inbox),
            room: BYTES_MAX.map(|bytes| Arc::new(Semaphore::new(bytes as usize))),
        }
    }

    /// Waits for room and passes messages to the worker. Messages that exceed the limit by
    /// themselves are admitted when the lane is empty.
    pub(crate) async fn enter(&self, from: NodeId, lane: Lane, messages: Vec<ShardMessage>) {
        let bytes: usize = messages.iter().map(size).sum();
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let bytes = bytes.min(BYTES_MAX[lane.index()]);
        let room = Arc::clone(&self.room[lane.index()]);
        // The semaphore is never closed.
        let room = room.acquire_many_owned(bytes).await.ok();
        self.inbox.send(Input::Peer(Arrived {
            from,
            messages,
            _room: room,
        }));
    }
}

/// Approximate size of a message in memory.
fn size(message: &ShardMessage) -> usize {
    let data = match &message.body {
        Body::Raft(message) => match &message.payload {
            Payload::Append { entries, .. } => entries
                .iter()
                .map(|entry| entry.header.len() + entry.body.len() + ENTRY_BYTES)
                .sum(),
            _ => 0,
        },
        Body::Chunk(chunk) => chunk.data.len(),
        Body::Ack(ack) => match &ack.next {
            Next::Offer(offer) => offer.len(),
            Next::From(_) | Next::Refused => 0,
        },
    };
    data + MESSAGE_BYTES
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::FutureExt as _;
    use millrace_replica::SnapshotChunk;
    use millrace_types::{ReplicaId, ShardId};

    use super::*;

    fn chunk(bytes: usize) -> Vec<ShardMessage> {
        vec![ShardMessage {
            shard: ShardId::new(1),
            body: Body::Chunk(SnapshotChunk {
                from: ReplicaId::new(1),
                to: ReplicaId::new(2),
                id: 1,
                offset: 0,
                total: bytes as u64,
                data: Bytes::from(vec![0; bytes]),
                is_partial: false,
            }),
        }]
    }

    #[test]
    fn what_finds_no_room_waits_until_the_worker_has_looked_at_the_rest() {
        let inbox = Arc::new(Inbox::new());
        let inlet = Inlet::new(&inbox);
        let node = NodeId::new(7);
        let large = chunk(usize::try_from(BYTES_MAX[2]).unwrap());
        let first = inlet.enter(node, Lane::Snapshots, large);
        assert!(first.now_or_never().is_some(), "alone it always fits");
        let mut second = std::pin::pin!(inlet.enter(node, Lane::Snapshots, chunk(1)));
        assert!(second.as_mut().now_or_never().is_none());
        let vote = inlet.enter(node, Lane::Votes, chunk(1));
        assert!(
            vote.now_or_never().is_some(),
            "lanes do not wait for each other"
        );

        let taken = inbox.take();
        assert_eq!(taken.len(), 2);
        drop(taken);

        assert!(second.now_or_never().is_some());
    }
}
