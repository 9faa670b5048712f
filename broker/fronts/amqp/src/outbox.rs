//! The frames that wait to be written to a client, and the loop that writes them.
//!
//! Adding frames never waits. Deliveries ask for room before their messages are read. Replies are
//! bounded at their cause: a client that leaves many unread is not read itself.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use millrace_front::{Portion, Unread};
use parking_lot::Mutex;
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::wire::Reply;

/// Consumers wait above this many unwritten bytes of deliveries, so that replies follow soon.
const DELIVERY_BYTES_MAX: usize = 512 << 10;
/// The client is not read above this many unwritten bytes of replies, returned messages included.
const REPLY_BYTES_MAX: usize = 4 << 20;
/// The same while memory is short.
const REPLY_BYTES_MIN: usize = 16 << 10;

#[derive(Debug)]
pub(crate) struct Outbox {
    state: Mutex<Unwritten>,
    /// The connection's part of the memory budget.
    unread: Option<Arc<Unread>>,
    /// Wakes the writer.
    filled: Notify,
    /// Wakes the tasks that wait for room.
    emptied: Notify,
}

/// Selects the limit that frames count for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Traffic {
    Replies,
    Deliveries,
}

#[derive(Debug, Default)]
struct Unwritten {
    frames: BytesMut,
    memory: Vec<Portion>,
    /// Bytes of each kind of [`Traffic`], including those that are being written.
    bytes: [usize; 2],
    /// Longest time without a frame; `None` if the client wants no heartbeats.
    silence_max: Option<Duration>,
    heartbeat: &'static [u8],
    /// True after the last frame of the connection.
    is_sealed: bool,
}

impl Outbox {
    pub(crate) fn new(unread: Option<Arc<Unread>>) -> Self {
        Self {
            state: Mutex::default(),
            unread,
            filled: Notify::new(),
            emptied: Notify::new(),
        }
    }

    /// Adds frames that stay together. Returns false, without a call of `frames`, if the connection
    /// has ended.
    pub(crate) fn put(&self, traffic: Traffic, frames: impl FnOnce(&mut BytesMut)) -> bool {
        let mut state = self.state.lock();
        if state.is_sealed {
            return false;
        }
        let before = state.frames.len();
        frames(&mut state.frames);
        let added = state.frames.len() - before;
        state.bytes[traffic as usize] += added;
        let memory = self.unread.as_ref().map(|it| it.enter(added as u64));
        state.memory.extend(memory);
        drop(state);
        self.filled.notify_one();
        true
    }

    pub(crate) fn reply(&self, channel: u16, reply: Reply<'_>) {
        self.put(Traffic::Replies, |out| reply.encode(out, channel));
    }

    /// Sends a heartbeat now, if the client takes any. A host that has forgotten the connection
    /// answers with a reset.
    pub(crate) fn probe(&self) {
        let state = self.state.lock();
        let is_useful = state.silence_max.is_some() && state.bytes == [0, 0];
        let heartbeat = state.heartbeat;
        drop(state);
        if is_useful {
            self.put(Traffic::Replies, |out| out.extend_from_slice(heartbeat));
        }
    }

    pub(crate) fn beat_after(&self, silence: Duration, heartbeat: &'static [u8]) {
        let mut state = self.state.lock();
        (state.silence_max, state.heartbeat) = (Some(silence), heartbeat);
        self.filled.notify_one();
    }

    /// Takes no further frames after `last`. The writer ends when it has written all.
    pub(crate) fn seal(&self, last: impl FnOnce(&mut BytesMut)) {
        let mut state = self.state.lock();
        if !state.is_sealed {
            let before = state.frames.len();
            last(&mut state.frames);
            state.bytes[Traffic::Replies as usize] += state.frames.len() - before;
        }
        state.is_sealed = true;
        drop(state);
        self.filled.notify_one();
    }

    /// Reserves memory in `place` for deliveries of up to `bytes`, and returns its size; 0 if the
    /// client has to read first.
    pub(crate) fn reserve(&self, bytes: u64, place: &Mutex<Option<Portion>>) -> u64 {
        let mut place = place.lock();
        *place = None;
        if bytes == 0 || !self.has_room(Traffic::Deliveries) {
            return 0;
        }
        let bytes = bytes.min(DELIVERY_BYTES_MAX as u64);
        let Some(unread) = &self.unread else {
            return bytes;
        };
        *place = unread.try_take(bytes);
        place.as_ref().map_or(0, Portion::bytes)
    }

    /// Resolves when there is room for more traffic of a kind. Cancel-safe.
    pub(crate) async fn roomy(&self, traffic: Traffic) {
        self.short(traffic).await;
        if let (Traffic::Deliveries, Some(unread)) = (traffic, &self.unread) {
            unread.roomy().await;
        }
    }

    /// As `roomy`, for deliveries that have their memory already.
    pub(crate) async fn short(&self, traffic: Traffic) {
        while !self.has_room(traffic) {
            let mut emptied = pin!(self.emptied.notified());
            emptied.as_mut().enable();
            if !self.has_room(traffic) {
                emptied.await;
            }
        }
    }

    /// Resolves when the connection may keep another message in memory. Cancel-safe.
    pub(crate) async fn affordable(&self) {
        match &self.unread {
            Some(unread) => unread.roomy().await,
            None => self.short(Traffic::Deliveries).await,
        }
    }

    /// Charges the connection for a message that waits outside the outbox.
    pub(crate) fn charge(&self, bytes: usize) -> Option<Portion> {
        self.unread.as_ref().map(|it| it.enter(bytes as u64))
    }

    fn has_room(&self, traffic: Traffic) -> bool {
        let state = self.state.lock();
        let bytes = state.bytes[traffic as usize];
        match traffic {
            Traffic::Replies if bytes < REPLY_BYTES_MIN => true,
            Traffic::Replies => {
                bytes < REPLY_BYTES_MAX && self.unread.as_ref().is_none_or(|it| it.has_room())
            }
            Traffic::Deliveries => bytes < DELIVERY_BYTES_MAX && !state.is_sealed,
        }
    }

    /// Writes frames and heartbeats until the outbox is sealed and empty.
    pub(crate) async fn write_to(&self, socket: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        // The writer also wakes for a read that has found nothing, which the client does not hear.
        let mut silent_since = Instant::now();
        loop {
            let taken = {
                let state = &mut *self.state.lock();
                Unwritten {
                    frames: std::mem::take(&mut state.frames),
                    memory: std::mem::take(&mut state.memory),
                    ..*state
                }
            };
            if !taken.frames.is_empty() {
                socket.write_all(&taken.frames).await?;
                socket.flush().await?;
                let [replies, deliveries] = &mut self.state.lock().bytes;
                *replies -= taken.bytes[0];
                *deliveries -= taken.bytes[1];
            } else if taken.is_sealed {
                return Ok(());
            } else {
                let silence = taken.silence_max.unwrap_or(Duration::MAX);
                let left = silence.saturating_sub(silent_since.elapsed());
                if left.is_zero() || timeout(left, self.filled.notified()).await.is_err() {
                    self.probe();
                    silent_since = Instant::now();
                }
                continue;
            }
            silent_since = Instant::now();
            drop(taken);
            self.emptied.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;

    use super::*;
    use crate::wire::HEARTBEAT;

    #[tokio::test]
    async fn reads_that_deliver_nothing_do_not_delay_a_heartbeat() {
        let outbox = Outbox::new(None);
        outbox.beat_after(Duration::from_millis(200), HEARTBEAT);
        let (mut socket, mut client) = tokio::io::duplex(64);
        let empty_reads = async {
            while outbox.put(Traffic::Deliveries, |_| {}) {
                tokio::task::yield_now().await;
            }
        };
        let mut heard = vec![0; HEARTBEAT.len()];
        tokio::select! {
            biased;
            read = timeout(Duration::from_secs(20), client.read_exact(&mut heard)) => {
                assert!(matches!(read, Ok(Ok(_))), "no heartbeat: {read:?}");
            }
            _ = outbox.write_to(&mut socket) => {}
            () = empty_reads => {}
        }
        assert_eq!(heard, HEARTBEAT);
    }
}
