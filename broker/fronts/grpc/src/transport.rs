//! The HTTP/2 settings of the servers: flow-control windows, keep-alive and limits. A client that
//! sends invalid HTTP/2 loses only its own connection.

mod client_port;
mod task_group;

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use millrace_front::Connection;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::transport::Server;
use tonic::transport::server::Connected;

pub use client_port::ClientPort;
pub(crate) use task_group::Spawner;

/// Number of bytes that every client sends first: the preface and the 9 bytes of the header of a
/// `SETTINGS` frame (RFC 9113 §3.4). After that, keep-alive finds out whether it is still there.
const GREETING_BYTES: usize = PREFACE.len() + 9;
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The header of a `GOAWAY` frame without debug data. A stream id and an error code follow.
const GO_AWAY: [u8; 9] = [0, 0, 8, 7, 0, 0, 0, 0, 0];
/// Flow-control window of a stream. It has 32 times the default size, with which one stream carries
/// only about 1 MB/s at a round trip of 64 ms.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;
/// Flow-control window of a connection, with room for four busy streams.
const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;
/// Interval of the pings on an idle connection.
const KEEP_ALIVE_EVERY: Duration = Duration::from_secs(20);
/// A connection is closed if a ping is not answered within this time.
const KEEP_ALIVE_WITHIN: Duration = Duration::from_secs(10);
/// Upper bound of the open calls on one connection. Clients have few streams, and unary calls end
/// soon.
const STREAMS_MAX: u32 = 1_000;
/// Upper bound of an HTTP/2 frame: large enough that a large message does not need a thousand
/// frames, and small enough that several streams can take turns.
const FRAME_BYTES_MAX: u32 = 1 << 20;
/// Upper bound of the headers of a call. A token and a trace context take a small part of it.
const HEADER_LIST_BYTES_MAX: u32 = 16 << 10;
/// Upper bound of a gRPC message: twice the largest batch. So a request that is a little too large
/// gets the broker's own error; beyond this bound, the transport refuses it with `OUT_OF_RANGE`.
pub const GRPC_MESSAGE_BYTES_MAX: usize = 2 * millrace_types::BATCH_BYTES_MAX as usize;

/// Creates an HTTP/2 server with these settings and without services.
#[must_use]
pub fn server() -> Server {
    Server::builder()
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .http2_keepalive_interval(Some(KEEP_ALIVE_EVERY))
        .http2_keepalive_timeout(Some(KEEP_ALIVE_WITHIN))
        .max_concurrent_streams(STREAMS_MAX)
        .max_frame_size(FRAME_BYTES_MAX)
        .http2_max_header_list_size(HEADER_LIST_BYTES_MAX)
}

/// A connection that reports the greeting of HTTP/2. Its requests have `I` as an extension.
#[derive(Debug)]
pub struct Http2Connection<I> {
    connection: Connection,
    info: I,
    /// Number of bytes of the greeting that have not arrived.
    greeting_left: usize,
    /// When the last read has ended; `None` before the first.
    heard: Option<Instant>,
    /// The error code, if the last write has ended with `GOAWAY`.
    go_away: Option<u8>,
}

impl<I> Http2Connection<I> {
    /// Wraps a connection from which nothing was read yet.
    pub const fn new(connection: Connection, info: I) -> Self {
        Self {
            connection,
            info,
            greeting_left: GREETING_BYTES,
            heard: None,
            go_away: None,
        }
    }

    fn note_write(&mut self, bytes: &[u8]) {
        let frame = bytes.last_chunk::<{ GO_AWAY.len() + 8 }>();
        self.go_away = frame
            .filter(|it| it.starts_with(&GO_AWAY))
            .map(|[.., code]| *code);
    }
}

/// The server does not report why it ends a connection, so the reason is taken from the traffic.
impl<I> Drop for Http2Connection<I> {
    fn drop(&mut self) {
        let (link, silence_max) = (self.connection.link(), KEEP_ALIVE_EVERY + KEEP_ALIVE_WITHIN);
        if let Some(code @ 1..) = self.go_away {
            link.closing(&format_args!(
                "the client has caused error {code} of HTTP/2"
            ));
        } else if self.heard.is_some_and(|at| at.elapsed() >= silence_max) {
            link.closing(&"the client has not answered a ping");
        }
    }
}

impl<I: Clone + Send + Sync + 'static> Connected for Http2Connection<I> {
    type ConnectInfo = I;

    fn connect_info(&self) -> I {
        self.info.clone()
    }
}

impl<I: Unpin> AsyncRead for Http2Connection<I> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.connection).poll_read(context, buffer))?;
        self.heard = Some(Instant::now());
        if self.greeting_left > 0 {
            let expected = PREFACE.iter().skip(GREETING_BYTES - self.greeting_left);
            let mut pairs = expected.zip(buffer.filled().iter().skip(before));
            // At the other ports, nodes try TLS first as a matter of course.
            if self.connection.link().is_of_client() && pairs.any(|(a, b)| a != b) {
                let reason = "the client does not speak HTTP/2, or uses TLS at a port without it";
                self.connection.link().closing(&reason);
            }
            let read = buffer.filled().len() - before;
            self.greeting_left = self.greeting_left.saturating_sub(read);
            if self.greeting_left == 0 {
                self.connection.link().greeted();
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<I: Unpin> AsyncWrite for Http2Connection<I> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.note_write(bytes);
        Pin::new(&mut self.connection).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let Some(last) = slices.iter().rfind(|it| !it.is_empty()) {
            self.note_write(last);
        }
        Pin::new(&mut self.connection).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.connection.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_shutdown(context)
    }
}
