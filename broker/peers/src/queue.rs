//! The messages that wait for one lane to one peer. The queue is bounded in messages and bytes, and
//! adding to it never waits.
//!
//! Messages are dropped if the queue is full, if there is no connection, or if the connection fails
//! while they wait: they would be out of date when the next one is made. All dropped messages are
//! counted. The others keep their order. The queue does not know the connection: a [`Frames`] reads
//! from it, and only the latest one may.
//!
//! [`Frames`]: crate::frames::Frames

use std::collections::VecDeque;
use std::task::{Poll, Waker};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::convert::{Packed, Ping};
use crate::limits::{FRAME_BYTES_TARGET, FRAME_ENTRIES_MAX, FRAME_MESSAGES_MAX, MESSAGE_BYTES_MAX};
use crate::options::QueueLimits;

/// The queue of one lane to one peer.
#[derive(Debug)]
pub(crate) struct Queue {
    limits: QueueLimits,
    state: Mutex<QueueState>,
    overflow: Notify,
}

/// Identifies the connection that may read. A new connection ends the reading of earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Epoch(u64);

/// The content of one frame.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    pub(crate) ping: Option<Ping>,
    pub(crate) messages: Vec<Packed>,
}

/// Counters of a queue, and its present size.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    pub(crate) queued_messages: usize,
    pub(crate) queued_bytes: usize,
    pub(crate) sent_messages: u64,
    pub(crate) sent_bytes: u64,
    pub(crate) dropped_messages: u64,
}

/// What happens to new messages, according to the state of the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Gate {
    /// There is no connection and none is being made: messages are dropped.
    Down,
    /// A connection is being made: messages wait for it.
    Dialling,
    /// The open connection ends, and another one will replace it: messages wait for that.
    Renewing,
    /// The connection is open: messages are sent.
    Up,
}

#[derive(Debug)]
struct QueueState {
    gate: Gate,
    epoch: Epoch,
    waiting: VecDeque<Packed>,
    ping: Option<Ping>,
    reader: Option<Waker>,
    counts: Counts,
}

impl Queue {
    /// An empty queue without a connection.
    pub(crate) fn new(limits: QueueLimits) -> Self {
        Self {
            limits,
            state: Mutex::new(QueueState {
                gate: Gate::Down,
                epoch: Epoch::default(),
                waiting: VecDeque::new(),
                ping: None,
                reader: None,
                counts: Counts::default(),
            }),
            overflow: Notify::new(),
        }
    }

    /// Adds the messages that fit, and returns how many were dropped.
    pub(crate) fn push(&self, messages: impl IntoIterator<Item = Packed>) -> usize {
        let mut state = self.lock();
        let mut dropped = 0;
        for packed in messages {
            if state.takes(&packed, self.limits) {
                state.counts.queued_messages += 1;
                state.counts.queued_bytes += packed.bytes;
                state.waiting.push_back(packed);
            } else {
                dropped += 1;
            }
        }
        state.counts.dropped_messages += dropped as u64;
        if dropped > 0 {
            // `Notify` keeps at most one permit, so the dialer reports any number of drops once.
            self.overflow.notify_one();
        }
        state.wake();
        dropped
    }

    /// Requests a ping, which is sent before any message.
    pub(crate) fn ping(&self, ping: Ping) {
        let mut state = self.lock();
        state.ping = Some(ping);
        state.wake();
    }

    /// Lets new messages wait, because a connection is being made. Returns the epoch with which
    /// that connection may read the queue.
    pub(crate) fn dialling(&self) -> Epoch {
        let mut state = self.lock();
        if state.gate != Gate::Renewing {
            state.drop_waiting();
        }
        state.gate = Gate::Dialling;
        state.epoch
    }

    /// Ends the present reader, and lets messages wait for the connection that replaces it.
    pub(crate) fn renew(&self) {
        let mut state = self.lock();
        state.end_reader();
        state.gate = Gate::Renewing;
    }

    /// Lets the connection read, because it is open.
    pub(crate) fn up(&self) {
        let mut state = self.lock();
        state.gate = Gate::Up;
        state.wake();
    }

    /// Drops all waiting and future messages, because the connection is lost.
    pub(crate) fn down(&self) {
        let mut state = self.lock();
        state.gate = Gate::Down;
        state.drop_waiting();
    }

    /// Takes the messages for the next frame. `None` if a newer connection has replaced this
    /// reader.
    pub(crate) fn take(&self, epoch: Epoch, waker: &Waker) -> Poll<Option<Batch>> {
        let mut state = self.lock();
        if state.epoch != epoch {
            return Poll::Ready(None);
        }
        if state.gate == Gate::Up {
            let batch = state.batch();
            if batch.ping.is_some() || !batch.messages.is_empty() {
                return Poll::Ready(Some(batch));
            }
        }
        state.reader = Some(waker.clone());
        Poll::Pending
    }

    /// Waits until a message has been dropped since the last call returned. Cancel-safe.
    pub(crate) async fn overflowed(&self) {
        self.overflow.notified().await;
    }

    pub(crate) fn counts(&self) -> Counts {
        self.lock().counts
    }

    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock()
    }
}

impl QueueState {
    fn takes(&self, packed: &Packed, limits: QueueLimits) -> bool {
        let is_too_large = packed.bytes > MESSAGE_BYTES_MAX || packed.entries > FRAME_ENTRIES_MAX;
        if self.gate == Gate::Down || is_too_large {
            return false;
        }
        let bytes = self.counts.queued_bytes.saturating_add(packed.bytes);
        self.waiting.is_empty()
            || (self.waiting.len() < limits.messages_max && bytes <= limits.bytes_max)
    }

    fn batch(&mut self) -> Batch {
        let mut batch = Batch {
            ping: self.ping.take(),
            messages: Vec::new(),
        };
        let (mut bytes, mut entries) = (0, 0);
        while let Some(next) = self.waiting.front() {
            let is_full = batch.messages.len() == FRAME_MESSAGES_MAX
                || bytes + next.bytes > FRAME_BYTES_TARGET
                || entries + next.entries > FRAME_ENTRIES_MAX;
            if is_full && !batch.messages.is_empty() {
                break;
            }
            bytes += next.bytes;
            entries += next.entries;
            batch.messages.extend(self.waiting.pop_front());
        }
        self.counts.queued_messages -= batch.messages.len();
        self.counts.queued_bytes -= bytes;
        self.counts.sent_messages += batch.messages.len() as u64;
        self.counts.sent_bytes += bytes as u64;
        batch
    }

    /// Drops all waiting messages and ends the present reader.
    fn drop_waiting(&mut self) {
        self.end_reader();
        self.counts.dropped_messages += self.waiting.len() as u64;
        self.counts.queued_messages = 0;
        self.counts.queued_bytes = 0;
        // A new queue instead of `clear`, so that the memory of a burst is freed.
        self.waiting = VecDeque::new();
    }

    fn end_reader(&mut self) {
        self.epoch.0 += 1;
        self.ping = None;
        self.wake();
    }

    fn wake(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use millrace_types::{ReplicaId, ShardId};

    use super::*;
    use millrace_replica::Lane;
    use millrace_replica::{Body, Next, ShardMessage, SnapshotAck, SnapshotChunk};

    const LIMITS: QueueLimits = QueueLimits {
        messages_max: 10_000,
        bytes_max: 64 << 20,
    };

    fn packed(body: Body) -> Packed {
        let shard = ShardId::new(1);
        ShardMessage { shard, body }.into()
    }

    fn small() -> Packed {
        packed(Body::Ack(SnapshotAck {
            from: ReplicaId::new(1),
            to: ReplicaId::new(2),
            id: 3,
            next: Next::From(4),
        }))
    }

    fn large(bytes: usize) -> Packed {
        packed(Body::Chunk(SnapshotChunk {
            from: ReplicaId::new(1),
            to: ReplicaId::new(2),
            id: 3,
            offset: 0,
            total: bytes as u64,
            data: vec![0; bytes].into(),
            is_partial: false,
        }))
    }

    fn take(queue: &Queue, epoch: Epoch) -> Poll<Option<Batch>> {
        queue.take(epoch, Waker::noop())
    }

    fn sizes(queue: &Queue, epoch: Epoch) -> Vec<usize> {
        let mut sizes = Vec::new();
        while let Poll::Ready(Some(batch)) = take(queue, epoch) {
            sizes.push(batch.messages.len());
        }
        sizes
    }

    #[test]
    fn what_waits_goes_into_frames_of_a_bounded_size() {
        let queue = Queue::new(LIMITS);
        let epoch = queue.dialling();
        queue.up();
        let half = FRAME_BYTES_TARGET / 2;
        queue.push([
            large(half),
            large(half / 2),
            large(half),
            large(4 * half),
            small(),
        ]);
        assert_eq!(sizes(&queue, epoch), [2, 1, 1, 1]);
        queue.push((0..FRAME_MESSAGES_MAX + 1).map(|_| small()));
        assert_eq!(sizes(&queue, epoch), [FRAME_MESSAGES_MAX, 1]);
        let counts = queue.counts();
        assert_eq!((counts.queued_messages, counts.queued_bytes), (0, 0));
        assert_eq!(counts.sent_messages, 6 + FRAME_MESSAGES_MAX as u64);
    }

    #[test]
    fn messages_wait_while_a_connection_is_made_and_only_its_reader_gets_them() {
        let queue = Queue::new(LIMITS);
        assert_eq!(queue.push([small()]), 1);
        let former = queue.dialling();
        let epoch = queue.dialling();
        assert_eq!(queue.push([small(), small()]), 0);
        assert!(take(&queue, epoch).is_pending());
        queue.ping(Ping { id: 1, synced: 0 });
        assert!(take(&queue, epoch).is_pending());
        queue.up();
        assert!(matches!(take(&queue, former), Poll::Ready(None)));
        assert_eq!(sizes(&queue, epoch), [2]);
    }

    #[test]
    fn messages_wait_for_the_connection_that_replaces_an_open_one() {
        let queue = Queue::new(LIMITS);
        let former = queue.dialling();
        queue.up();
        queue.push([small()]);
        queue.renew();
        assert!(matches!(take(&queue, former), Poll::Ready(None)));
        queue.push([small()]);
        let epoch = queue.dialling();
        queue.up();
        assert_eq!(sizes(&queue, epoch), [2]);
        assert_eq!(queue.counts().dropped_messages, 0);
    }

    #[test]
    fn what_waited_for_a_lost_connection_is_dropped_and_counted() {
        let queue = Queue::new(LIMITS);
        let epoch = queue.dialling();
        queue.up();
        queue.push([small(), small()]);
        queue.down();
        assert!(matches!(take(&queue, epoch), Poll::Ready(None)));
        assert_eq!(queue.push([small()]), 1);
        let counts = queue.counts();
        assert_eq!((counts.dropped_messages, counts.queued_messages), (3, 0));
        let epoch = queue.dialling();
        queue.up();
        assert!(take(&queue, epoch).is_pending());
    }

    #[test]
    fn the_largest_record_fits_the_usual_queues() {
        let queue = Queue::new(QueueLimits::of(Lane::Appends));
        queue.dialling();
        let dropped = queue.push([small(), large(32 << 20), large(32 << 20), large(64 << 10)]);
        assert_eq!(dropped, 0);
        assert_eq!(queue.push([large(MESSAGE_BYTES_MAX)]), 1);
    }
}
