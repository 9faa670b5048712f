//! Reads packets, writes the output, and notices a client that has vanished. The read buffer grows
//! with the bytes that arrive, not with those that a packet announces.

use std::future::poll_fn;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::BytesMut;
use millrace_front::Link;
use tokio::io::{AsyncRead as _, AsyncWriteExt as _, ReadBuf};
use tokio::time::{Instant, Sleep, sleep, sleep_until, timeout};

use super::Ending;
use super::output::Output;
use crate::codec::{self, Malformed};
use crate::fault::Fault;
use crate::packet::{Packet, ReasonCode};
use crate::websocket::Transport;

/// Size of one read. Its space is on the stack.
const READ_BYTES: usize = 16 << 10;
/// Upper bound for a pause in the middle of a packet, whatever the keep-alive is.
const STALL_MAX: Duration = Duration::from_secs(60);
/// Time in which the client has to read the last packets and close its side.
const FAREWELL_MAX: Duration = Duration::from_secs(2);

pub(super) struct Socket {
    transport: Transport,
    pub(super) output: Output,
    input: BytesMut,
    /// True if `input` may begin with a whole packet.
    is_fresh: bool,
    /// One and a half times the keep-alive.
    silence_max: Option<Duration>,
    /// The last sign of life; `None` while the broker does not listen.
    heard_at: Option<Instant>,
    /// Never later than the deadline. It is not moved for each packet.
    timer: Option<Pin<Box<Sleep>>>,
    /// Runs from `leave_unread` until a packet is asked for.
    unread: Option<Pin<Box<Sleep>>>,
}

impl Socket {
    pub(super) fn new(transport: Transport) -> Self {
        Self {
            transport,
            output: Output::new(),
            input: BytesMut::new(),
            is_fresh: false,
            silence_max: None,
            heard_at: None,
            timer: None,
            unread: None,
        }
    }

    pub(super) fn link(&self) -> &Link {
        self.transport.link()
    }

    pub(super) fn keep_alive(&mut self, seconds: u16) {
        self.silence_max = (seconds > 0).then(|| Duration::from_millis(1_500) * seconds.into());
        self.pause();
    }

    /// Stops the keep-alive until the next read, since the client is not to blame for the silence.
    pub(super) const fn pause(&mut self) {
        self.heard_at = None;
    }

    /// Like `pause`, for as long as the client's requests lack room. Fails once its pings are
    /// overdue: it then connects anew, and the broker would never see this connection close.
    pub(super) fn leave_unread(&mut self, context: &mut Context<'_>) -> Result<(), Fault> {
        self.pause();
        let Some(limit) = self.silence_max else {
            return Ok(());
        };
        let timer = self.unread.get_or_insert_with(|| Box::pin(sleep(limit)));
        if timer.as_mut().poll(context).is_pending() {
            return Ok(());
        }
        let text = format!(
            "its requests found no room for {:.1} s",
            limit.as_secs_f32()
        );
        Err(Fault::new(ReasonCode::ServerBusy, text))
    }

    /// True if another message may be added to the output.
    pub(super) fn has_room(&self) -> bool {
        self.output.has_room(self.link())
    }

    /// The next packet that has been read.
    pub(super) fn packet(
        &mut self,
        bytes_max: usize,
    ) -> Result<Option<(Packet, usize)>, Malformed> {
        self.unread = None;
        let before = self.input.len();
        let packet = codec::decode(&mut self.input, self.output.dialect.version, bytes_max)?;
        self.is_fresh = packet.is_some();
        let bytes = before - self.input.len();
        if self.input.is_empty() {
            (self.input, self.is_fresh) = (BytesMut::new(), false);
        }
        Ok(packet.map(|packet| (packet, bytes)))
    }

    /// Reports that no packet waits for memory. That also covers the bytes of WebSocket's framing.
    pub(super) fn release_read_bytes(&self) {
        if self.input.len() <= READ_BYTES {
            self.link().consumed_all();
        }
    }

    /// Ready when [`Socket::packet`] may have a packet.
    pub(super) fn poll_readable(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Ending>> {
        if !self.is_fresh {
            ready!(self.poll_fill(context))?;
        }
        Poll::Ready(Ok(()))
    }

    /// Resolves when the client has closed the connection without sending more than what has been
    /// decoded; never once it has sent more. Cancel-safe.
    pub(super) async fn abandoned(&mut self) {
        if !self.input.is_empty() || poll_fn(|it| self.poll_fill(it)).await.is_ok() {
            std::future::pending::<()>().await;
        }
    }

    /// Writes as much as the socket takes, and has the task woken when it takes more.
    pub(super) fn flush(&mut self, context: &mut Context<'_>, link: &Link) {
        let before = self.output.len();
        let _ = self
            .output
            .poll_flush(context, &mut self.transport, link)
            .is_ready();
        // Without a keep-alive, reading is the only sign of life that a subscriber gives.
        if self.silence_max.is_none() && self.output.len() < before {
            self.heard_at = Some(Instant::now());
        }
    }

    /// Ready when the client has been silent for too long.
    pub(super) fn poll_silence(&mut self, context: &mut Context<'_>) -> Poll<Fault> {
        let is_stalled =
            !self.input.is_empty() || self.silence_max.is_none() && self.output.is_blocked();
        let limits = [self.silence_max, is_stalled.then_some(STALL_MAX)];
        let heard_at = *self.heard_at.get_or_insert_with(Instant::now);
        let Some(limit) = limits.into_iter().flatten().min() else {
            self.timer = None;
            return Poll::Pending;
        };
        let deadline = heard_at + limit;
        let timer = (self.timer).get_or_insert_with(|| Box::pin(sleep_until(deadline)));
        if timer.deadline() > deadline {
            timer.as_mut().reset(deadline);
        }
        while timer.as_mut().poll(context).is_ready() {
            if timer.deadline() >= deadline {
                let text = format!("the client was silent for {:.1} s", limit.as_secs_f32());
                return Poll::Ready(Fault::new(ReasonCode::KeepAliveTimeout, text));
            }
            timer.as_mut().reset(deadline);
        }
        Poll::Pending
    }

    /// Writes what is left, and closes the connection.
    pub(super) async fn close(&mut self) {
        let link = self.link().clone();
        let closing = async {
            poll_fn(|context| self.output.poll_flush(context, &mut self.transport, &link)).await;
            self.input.clear();
            link.consumed_all();
            self.transport.shutdown().await.ok();
            // The shutdown waits for a second only, and devices are often busy for longer.
            while poll_fn(|context| self.poll_fill(context)).await.is_ok() {
                self.input.clear();
                link.consumed_all();
            }
        };
        timeout(FAREWELL_MAX, closing).await.ok();
    }

    fn poll_fill(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Ending>> {
        let mut space = [const { MaybeUninit::uninit() }; READ_BYTES];
        let mut read = ReadBuf::uninit(&mut space);
        if let Err(error) = ready!(Pin::new(&mut self.transport).poll_read(context, &mut read)) {
            self.link().failed(&error);
        }
        if read.filled().is_empty() {
            return Poll::Ready(Err(Ending::Lost));
        }
        self.input.extend_from_slice(read.filled());
        (self.is_fresh, self.heard_at) = (true, Some(Instant::now()));
        Poll::Ready(Ok(()))
    }
}
