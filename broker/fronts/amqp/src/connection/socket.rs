//! Reads frames from a socket. The buffer grows with the bytes that arrive, not with those that a
//! frame announces.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Weak;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use millrace_front::{Connection, Link};
use tokio::io::{AsyncReadExt as _, ReadHalf};
use tokio::time::timeout;

use super::Ending;
use crate::client::Client;
use crate::fault::Fault;
use crate::wire::{Frame, FrameKind, Method, PROTOCOL_HEADER};

/// Upper bound for a frame of the handshake. It has room for the longest token.
const GREETING_FRAME_BYTES_MAX: usize = 24 << 10;
/// Size of a new buffer after a small read, and after a large one.
const BUFFER_BYTES: [usize; 2] = [2 << 10, 64 << 10];
/// A new buffer is taken when the old one has less room than this.
const ROOM_BYTES_MIN: usize = 1 << 10;

#[derive(Debug)]
pub(crate) struct FrameSource {
    socket: ReadHalf<Connection>,
    link: Link,
    buffer: BytesMut,
    /// True if the last read has filled the buffer.
    is_busy: bool,
    /// False during the handshake, so that a client without a login gets no large buffer.
    is_open: bool,
    frame_bytes_max: usize,
    /// Its silence does not count while it is blocked: py-amqp sends no heartbeats while it waits.
    pub(super) client: Weak<Client>,
    pub(super) excuses_blocked: bool,
}

impl FrameSource {
    pub(crate) fn new(socket: ReadHalf<Connection>, link: Link) -> Self {
        Self {
            socket,
            link,
            buffer: BytesMut::new(),
            is_busy: false,
            is_open: false,
            frame_bytes_max: GREETING_FRAME_BYTES_MAX,
            client: Weak::new(),
            excuses_blocked: false,
        }
    }

    /// Ends the limits of the handshake.
    pub(crate) const fn open(&mut self, frame_bytes_max: usize) {
        self.is_open = true;
        self.frame_bytes_max = frame_bytes_max;
    }

    /// Reads the bytes by which a client names its protocol.
    pub(crate) async fn protocol_header(&mut self) -> Result<[u8; 8], Ending> {
        while self.buffer.len() < PROTOCOL_HEADER.len() {
            self.fill(None).await?;
        }
        Ok(self.buffer.get_u64().to_be_bytes())
    }

    /// The next frame. The connection counts as lost if no byte arrives for `silence_max`.
    /// Cancel-safe.
    pub(super) async fn next(&mut self, silence_max: Option<Duration>) -> Result<Frame, Ending> {
        self.next_with(Frame::split, silence_max).await
    }

    /// The same for the frames that `split` takes from a buffer, given their upper bound.
    pub(crate) async fn next_with<T, E: Into<Fault>>(
        &mut self,
        split: impl Fn(&mut BytesMut, usize) -> Result<Option<T>, E>,
        silence_max: Option<Duration>,
    ) -> Result<T, Ending> {
        loop {
            if let Some(frame) = split(&mut self.buffer, self.frame_bytes_max)? {
                self.link.consumed_all();
                return Ok(frame);
            }
            self.fill(silence_max).await?;
        }
    }

    /// Drops frames until the client has closed the connection, in words or otherwise.
    pub(super) async fn skip_to_close(&mut self) {
        loop {
            match self.next(None).await {
                Ok(frame) if frame.kind == FrameKind::Method && frame.channel == 0 => {
                    if let Ok((_, Method::Close | Method::CloseOk)) = Method::decode(frame.payload)
                    {
                        return;
                    }
                }
                Ok(_) => {}
                Err(Ending::Failed(_)) => return self.skip_to_end().await,
                Err(Ending::Closed | Ending::Lost) => return,
            }
        }
    }

    /// Drops bytes until the socket ends.
    pub(crate) async fn skip_to_end(&mut self) {
        while self.fill(None).await.is_ok() {
            self.buffer.clear();
            self.link.consumed_all();
        }
    }

    async fn fill(&mut self, silence_max: Option<Duration>) -> Result<(), Ending> {
        let limit = silence_max.unwrap_or(Duration::MAX);
        let is_excused = |it: &Self| {
            let client = it.client.upgrade().filter(|_| it.excuses_blocked);
            client.is_some_and(|it| it.was_blocked_within(limit))
        };
        let read = loop {
            let read = timeout(limit, poll_fn(|context| self.poll_fill(context))).await;
            if read.is_ok() || !is_excused(self) {
                break read;
            }
        };
        match read {
            Ok(Ok(1..)) => {
                self.is_busy = self.is_open && self.buffer.len() == self.buffer.capacity();
                return Ok(());
            }
            Ok(Ok(0) | Err(_)) => {}
            Err(_) => self.link.closing(&"the client has missed its heartbeats"),
        }
        Err(Ending::Lost)
    }

    fn poll_fill(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        if self.buffer.capacity() - self.buffer.len() < ROOM_BYTES_MIN {
            self.buffer.reserve(BUFFER_BYTES[usize::from(self.is_busy)]);
        }
        let polled = pin!(self.socket.read_buf(&mut self.buffer)).poll(context);
        if polled.is_pending() && self.buffer.is_empty() {
            // An idle connection keeps no buffer.
            self.buffer = BytesMut::new();
        }
        polled
    }
}
