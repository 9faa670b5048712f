//! Reads and writes a stream of bytes through the frames of an open WebSocket. Each write begins a
//! binary frame of its own length; if the socket takes only a part, the next writes complete it.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::frames::{CLOSE, End, FINAL, PONG, Unframer, binary_header};

/// Upper bound for the slices of one write, with that of the header.
const SLICES_MAX: usize = 32;

/// The state of an open WebSocket.
#[derive(Debug, Default)]
pub(super) struct Framing {
    unframer: Unframer,
    /// Bytes that were read and are no payload, since the last [`Self::take_overhead`].
    overhead: usize,
    /// The rest of a header or of a control frame, which goes before anything else.
    unsent: Vec<u8>,
    /// Payload that the frame which is being written still lacks.
    frame_left: usize,
    /// True once Close is on its way; no frame may follow it.
    is_closing: bool,
    /// True while a control frame may wait in the buffer of TLS.
    needs_flush: bool,
}

impl Framing {
    pub(super) fn take_overhead(&mut self) -> usize {
        std::mem::take(&mut self.overhead)
    }

    pub(super) fn poll_read<S: AsyncRead + AsyncWrite + Unpin>(
        &mut self,
        socket: &mut S,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        loop {
            if let Some(end) = self.unframer.end {
                // The connection ends here, whether or not the socket takes the reply.
                self.close();
                drop(self.poll_flush(socket, context));
                return Poll::Ready(match end {
                    End::Closed => Ok(()),
                    End::Text => Err(invalid("MQTT needs binary frames")),
                    End::Broken(text) => Err(invalid(text)),
                });
            }
            // A client that does not read its pongs must not keep its packets from being read.
            if (self.unframer.ping.is_some() || self.needs_flush)
                && let Poll::Ready(flushed) = self.poll_flush(socket, context)
            {
                flushed?;
            }
            ready!(Pin::new(&mut *socket).poll_read(context, buffer))?;
            let read = &mut buffer.filled_mut()[start..];
            if read.is_empty() {
                return Poll::Ready(Ok(()));
            }
            let kept = self.unframer.unframe(read);
            self.overhead += read.len() - kept;
            buffer.set_filled(start + kept);
            if kept > 0 {
                return Poll::Ready(Ok(()));
            }
        }
    }

    pub(super) fn poll_write<S: AsyncWrite + Unpin>(
        &mut self,
        socket: &mut S,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let parts = || {
            slices
                .iter()
                .filter(|it| !it.is_empty())
                .take(SLICES_MAX - 1)
        };
        let offered: usize = parts().map(|it| it.len()).sum();
        if offered == 0 {
            return Poll::Ready(Ok(0));
        }
        loop {
            ready!(self.poll_unsent(socket, context))?;
            if self.is_closing {
                return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
            }
            let (length, (header, header_bytes)) = match self.frame_left {
                0 => (offered, binary_header(offered)),
                left => (left, Default::default()),
            };
            let mut all = [IoSlice::new(&header[..header_bytes]); SLICES_MAX];
            let (mut count, mut room) = (1, length);
            for part in parts() {
                let part = &part[..part.len().min(room)];
                all[count] = IoSlice::new(part);
                (count, room) = (count + 1, room - part.len());
            }
            let polled = Pin::new(&mut *socket).poll_write_vectored(context, &all[..count]);
            let written = ready!(polled)?;
            if written == 0 {
                return Poll::Ready(Ok(0));
            }
            let payload = written.saturating_sub(header_bytes);
            self.frame_left = length - payload;
            self.unsent = header[written.min(header_bytes)..header_bytes].to_vec();
            if payload > 0 {
                return Poll::Ready(Ok(payload));
            }
        }
    }

    pub(super) fn poll_flush<S: AsyncWrite + Unpin>(
        &mut self,
        socket: &mut S,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_unsent(socket, context))?;
        ready!(Pin::new(socket).poll_flush(context))?;
        self.needs_flush = false;
        Poll::Ready(Ok(()))
    }

    pub(super) fn poll_shutdown<S: AsyncWrite + Unpin>(
        &mut self,
        socket: &mut S,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        self.close();
        ready!(self.poll_unsent(socket, context))?;
        Pin::new(socket).poll_shutdown(context)
    }

    /// Queues Close, unless it would land in the middle of a frame.
    fn close(&mut self) {
        if !self.is_closing && self.frame_left == 0 {
            let status: u16 = match self.unframer.end {
                None | Some(End::Closed) => 1000,
                Some(End::Broken(_)) => 1002,
                Some(End::Text) => 1003,
            };
            self.queue_control(CLOSE, &status.to_be_bytes());
            self.is_closing = true;
        }
    }

    fn queue_control(&mut self, opcode: u8, payload: &[u8]) {
        let length = u8::try_from(payload.len()).expect("control frames are short");
        self.unsent.extend([FINAL | opcode, length]);
        self.unsent.extend(payload);
        self.needs_flush = true;
    }

    /// Writes all that has to go before the next payload. Only the newest ping gets a pong.
    fn poll_unsent<S: AsyncWrite + Unpin>(
        &mut self,
        socket: &mut S,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            if self.unsent.is_empty() {
                let is_between_frames = self.frame_left == 0 && !self.is_closing;
                match self.unframer.ping.take_if(|_| is_between_frames) {
                    Some(ping) => self.queue_control(PONG, &ping),
                    None => return Poll::Ready(Ok(())),
                }
            }
            match ready!(Pin::new(&mut *socket).poll_write(context, &self.unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => drop(self.unsent.drain(..written)),
            }
        }
    }
}

fn invalid(text: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}
