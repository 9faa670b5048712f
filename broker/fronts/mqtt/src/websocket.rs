//! MQTT over WebSocket (RFC 6455) on the port of plain MQTT. The first byte tells them apart: a
//! request for an upgrade begins with `GET`, and CONNECT with 16.
//!
//! The framing is done here and not by a library, because a library keeps whole frames in buffers
//! of its own: the limit for packets would come too late, and idle connections would hold memory.

mod frames;
#[cfg(feature = "test-util")]
#[doc(hidden)]
pub mod fuzz;
mod handshake;
mod stream;
#[cfg(test)]
mod tests;

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use millrace_front::{Connection, Link};
use millrace_types::ErrorCode;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};

use self::stream::Framing;

/// A connection as a stream of MQTT's bytes. It has no buffers, and one task has to do both its
/// reads and its writes. Bytes of a write that has returned may wait for a flush, as with TLS.
#[derive(Debug)]
pub struct Transport {
    connection: Connection,
    /// The first byte of a plain connection, until it is read.
    first: Option<u8>,
    /// `None` for plain MQTT.
    framing: Option<Box<Framing>>,
}

impl Transport {
    /// Waits for the first byte, and does the handshake if the client asks for a WebSocket.
    /// `origins` are those of the web pages that may connect.
    ///
    /// # Errors
    /// Those of the connection, which limits the time. A refused handshake has got its reply, and
    /// is `PermissionDenied` for an origin and `InvalidData` otherwise.
    pub async fn accept(mut connection: Connection, origins: &[String]) -> io::Result<Self> {
        let first = connection.read_u8().await?;
        if first != b'G' {
            return Ok(Self {
                connection,
                first: Some(first),
                framing: None,
            });
        }
        // Boxed, so that the tasks of plain connections do not have its size.
        let upgraded = Box::pin(handshake::upgrade(&mut connection, origins)).await;
        connection.link().consumed_all();
        let link = connection.link();
        let refused = match upgraded.as_ref().map_err(io::Error::kind) {
            Err(io::ErrorKind::PermissionDenied) => Some(ErrorCode::Forbidden),
            Err(io::ErrorKind::InvalidData) => Some(ErrorCode::InvalidArgument),
            _ => None,
        };
        if let Some(code) = refused {
            link.count_refusals(code, 1);
            connection.shutdown().await.ok();
        }
        upgraded.map(|()| Self {
            connection,
            first: None,
            framing: Some(Box::default()),
        })
    }

    /// The handle by which the front reports on this connection.
    #[must_use]
    pub const fn link(&self) -> &Link {
        self.connection.link()
    }

    /// True if the packets travel in frames.
    #[must_use]
    pub const fn is_websocket(&self) -> bool {
        self.framing.is_some()
    }
}

impl AsyncRead for Transport {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if let Some(framing) = &mut this.framing {
            let polled = framing.poll_read(&mut this.connection, context, buffer);
            // The front reports only the bytes that it gets.
            this.connection.link().consumed(framing.take_overhead());
            return polled;
        }
        match this.first.take_if(|_| buffer.remaining() > 0) {
            Some(first) => {
                buffer.put_slice(&[first]);
                Poll::Ready(Ok(()))
            }
            None => Pin::new(&mut this.connection).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for Transport {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        match &mut this.framing {
            Some(it) => it.poll_write(&mut this.connection, context, &[IoSlice::new(bytes)]),
            None => Pin::new(&mut this.connection).poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        match &mut this.framing {
            Some(framing) => framing.poll_write(&mut this.connection, context, slices),
            None => Pin::new(&mut this.connection).poll_write_vectored(context, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        self.connection.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        match &mut this.framing {
            Some(framing) => framing.poll_flush(&mut this.connection, context),
            None => Pin::new(&mut this.connection).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        match &mut this.framing {
            Some(framing) => framing.poll_shutdown(&mut this.connection, context),
            None => Pin::new(&mut this.connection).poll_shutdown(context),
        }
    }
}
