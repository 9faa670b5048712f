//! The bytes that wait for a client. All packets of a turn leave in one write, and large payloads
//! are shared with the other subscribers instead of being copied.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes, BytesMut};
use millrace_cluster::LiveMessage;
use millrace_front::{Link, Portion};
use tokio::io::AsyncWrite;

use crate::codec::{self, PublishBody, PublishHeader};
use crate::packet::{Packet, Version};

/// Deliveries are gathered up to this size, or up to the smaller one while memory is short.
const GATHERED_BYTES_MAX: usize = 64 << 10;
const GATHERED_BYTES_MIN: usize = 4 << 10;
/// A payload of this size is not copied.
const SHARED_BYTES_MIN: usize = 8 << 10;
/// A client that leaves this many bytes of replies unread is not read either.
const REPLY_BYTES_MAX: usize = 64 << 10;
const FIRST_BUFFER_BYTES: usize = 512;
const SLICES_MAX: usize = 32;

/// What the client has said in its CONNECT about the packets that it takes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Dialect {
    pub(super) version: Version,
    pub(super) packet_bytes_max: usize,
    /// False if only CONNACK and DISCONNECT may have a Reason String.
    pub(super) takes_problems: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flow {
    Open,
    /// The socket has not taken everything.
    Blocked,
    /// A write has failed, and packets are dropped. The client's last packets can still be read.
    Broken,
}

#[derive(Debug)]
pub(super) struct Output {
    pub(super) dialect: Dialect,
    /// These go before `tail`.
    chunks: VecDeque<Bytes>,
    tail: BytesMut,
    /// Bytes in `chunks`.
    chunk_bytes: usize,
    /// Bytes of replies since the output was last empty.
    reply_bytes: usize,
    flow: Flow,
    /// Counts the bytes in the node's budget while the socket is blocked.
    portion: Option<Portion>,
    /// The last large message. It counts for the backlogs of its namespace until it is written.
    large: Option<Arc<LiveMessage>>,
}

impl Output {
    pub(super) fn new() -> Self {
        Self {
            dialect: Dialect {
                version: Version::default(),
                packet_bytes_max: usize::MAX,
                takes_problems: true,
            },
            chunks: VecDeque::new(),
            tail: BytesMut::new(),
            chunk_bytes: 0,
            reply_bytes: 0,
            flow: Flow::Open,
            portion: None,
            large: None,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.chunk_bytes + self.tail.len()
    }

    pub(super) fn is_blocked(&self) -> bool {
        self.flow == Flow::Blocked
    }

    /// True if another message may be added.
    pub(super) fn has_room(&self, link: &Link) -> bool {
        self.flow == Flow::Open
            && (self.len() < GATHERED_BYTES_MIN
                || self.len() < GATHERED_BYTES_MAX && link.unread().is_none_or(|it| it.has_room()))
    }

    pub(super) const fn takes_replies(&self) -> bool {
        self.reply_bytes < REPLY_BYTES_MAX
    }

    /// Adds any packet but PUBLISH. Returns false if it is too large for the client.
    pub(super) fn reply(&mut self, mut packet: Packet) -> bool {
        let dialect = self.dialect;
        if !dialect.takes_problems
            && !matches!(packet, Packet::ConnAck(_) | Packet::Disconnect(_))
            && let Some(diagnostics) = packet.diagnostics_mut()
        {
            diagnostics.reason_string = None;
        }
        let before = self.tail.len();
        let bytes_max = dialect.packet_bytes_max;
        let fits = codec::encode_within(&packet, dialect.version, bytes_max, self.buffer());
        self.reply_bytes += self.tail.len() - before;
        fits
    }

    /// Adds a PUBLISH. Returns false if it is too large for the client.
    pub(super) fn publish(&mut self, body: &PublishBody, header: &PublishHeader<'_>) -> bool {
        let version = self.dialect.version;
        if body.packet_len(header, version) > self.dialect.packet_bytes_max {
            return false;
        }
        if body.payload().len() < SHARED_BYTES_MIN {
            body.encode(header, version, self.buffer());
        } else {
            body.encode_head(header, version, self.buffer());
            self.chunk_bytes = self.len() + body.payload().len();
            let head = self.tail.split().freeze();
            self.chunks.extend([head, body.payload().clone()]);
        }
        true
    }

    /// Notes the message of the PUBLISH that was added last.
    pub(super) fn hold(&mut self, message: &Arc<LiveMessage>) {
        if message.record.len() >= SHARED_BYTES_MIN {
            self.large = Some(Arc::clone(message));
        }
    }

    /// Writes until nothing is left.
    pub(super) fn poll_flush(
        &mut self,
        context: &mut Context<'_>,
        socket: &mut (impl AsyncWrite + Unpin),
        link: &Link,
    ) -> Poll<()> {
        if self.len() == 0 && self.flow != Flow::Blocked {
            return Poll::Ready(());
        }
        let written = match self.flow {
            Flow::Broken => Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
            Flow::Open | Flow::Blocked => self.poll_write(context, Pin::new(socket)),
        };
        let Poll::Ready(written) = written else {
            let bytes = self.len() as u64;
            self.flow = Flow::Blocked;
            if self.portion.as_ref().is_none_or(|it| it.bytes() != bytes) {
                self.portion = link.unread().map(|unread| unread.enter(bytes));
            }
            return Poll::Pending;
        };
        *self = Self {
            dialect: self.dialect,
            flow: written.map_or(Flow::Broken, |()| Flow::Open),
            ..Self::new()
        };
        Poll::Ready(())
    }

    fn buffer(&mut self) -> &mut BytesMut {
        if self.tail.capacity() == 0 {
            self.tail.reserve(FIRST_BUFFER_BYTES);
        }
        &mut self.tail
    }

    fn poll_write(
        &mut self,
        context: &mut Context<'_>,
        mut socket: Pin<&mut impl AsyncWrite>,
    ) -> Poll<io::Result<()>> {
        while self.len() > 0 {
            let written = if self.chunks.is_empty() {
                socket.as_mut().poll_write(context, &self.tail)
            } else {
                let parts = self.chunks.iter().map(|it| &it[..]).chain([&self.tail[..]]);
                let slices: Vec<_> = parts.take(SLICES_MAX).map(IoSlice::new).collect();
                socket.as_mut().poll_write_vectored(context, &slices)
            };
            match ready!(written)? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                bytes => self.advance(bytes),
            }
        }
        socket.poll_flush(context)
    }

    fn advance(&mut self, mut bytes: usize) {
        while let Some(first) = self.chunks.front_mut() {
            let part = bytes.min(first.len());
            first.advance(part);
            self.chunk_bytes -= part;
            bytes -= part;
            if !first.is_empty() {
                return;
            }
            self.chunks.pop_front();
        }
        self.tail.advance(bytes);
    }
}
