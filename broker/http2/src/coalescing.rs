//! Joins the small writes of an HTTP/2 connection. The library writes and flushes whenever a stream
//! has a frame, so with many streams each message would cost a system call on both sides.
//!
//! Promises: bytes keep their order. They wait only until the runtime has run the tasks that are
//! ready, never for a timer. A connection on which nothing joins them writes at once.
//!
//! A flush does not wait for bytes that are held: the library would take no further frame
//! meanwhile. Instead the task is woken, and its next read or flush sends them. So does a shutdown.

#[cfg(test)]
mod tests;

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker, ready};

use futures::task::AtomicWaker;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Upper bound of a write that is held. Copying a larger one costs more than its system call.
const WRITE_BYTES_MAX: usize = 8 << 10;
/// Upper bound of the bytes that are held.
const HELD_BYTES_MAX: usize = 32 << 10;
/// Holding stops after this many writes in a row that nothing has joined.
const MISSES_MAX: u8 = 4;
/// Number of writes that go to the socket at once before holding is tried again.
const DIRECT_WRITES: u8 = 32;

/// A socket that one task reads and writes.
#[derive(Debug)]
pub struct Coalescing<S> {
    socket: S,
    /// Takes no memory while it is empty.
    held: Vec<u8>,
    /// Number of the held bytes that the socket has taken.
    sent: usize,
    /// Number of writes in `held`.
    writes: usize,
    pause: Arc<Pause>,
    misses: u8,
    direct_left: u8,
}

/// Lasts while the runtime runs other tasks.
#[derive(Debug, Default)]
struct Pause {
    is_running: AtomicBool,
    task: AtomicWaker,
}

impl<S> Coalescing<S> {
    /// Wraps a socket. Its first writes, such as those of a handshake, are not held.
    pub fn new(socket: S) -> Self {
        Self {
            socket,
            held: Vec::new(),
            sent: 0,
            writes: 0,
            pause: Arc::default(),
            misses: MISSES_MAX,
            direct_left: DIRECT_WRITES,
        }
    }

    fn is_due(&self, context: &Context<'_>) -> bool {
        !self.held.is_empty() && self.pause.is_over(context)
    }
}

impl<S: AsyncWrite + Unpin> Coalescing<S> {
    /// Passes all held bytes to the socket.
    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.held.is_empty() {
            return Poll::Ready(Ok(()));
        }
        while self.sent < self.held.len() {
            let rest = &self.held[self.sent..];
            match ready!(Pin::new(&mut self.socket).poll_write(context, rest))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                bytes => self.sent += bytes,
            }
        }
        self.misses = match self.writes {
            1 => self.misses.saturating_add(1),
            _ => 0,
        };
        if self.misses >= MISSES_MAX {
            self.direct_left = DIRECT_WRITES;
        }
        (self.held, self.sent, self.writes) = (Vec::new(), 0, 0);
        Poll::Ready(Ok(()))
    }
}

impl Pause {
    fn begin(self: &Arc<Self>, context: &Context<'_>) {
        self.task.register(context.waker());
        if !self.is_running.swap(true, Ordering::AcqRel) {
            // The first poll hands the waker to the scheduler, which wakes it after other tasks.
            let waker = Waker::from(Arc::clone(self));
            let yielded = pin!(tokio::task::yield_now()).poll(&mut Context::from_waker(&waker));
            if yielded.is_ready() {
                waker.wake();
            }
        }
    }

    /// If it is not, the task is woken at its end.
    fn is_over(&self, context: &Context<'_>) -> bool {
        self.task.register(context.waker());
        !self.is_running.load(Ordering::Acquire)
    }
}

impl Wake for Pause {
    fn wake(self: Arc<Self>) {
        self.is_running.store(false, Ordering::Release);
        self.task.wake();
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Coalescing<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.socket).poll_read(context, buffer);
        // The other side may wait for the held bytes before it sends anything.
        if read.is_pending() && self.is_due(context) {
            ready!(self.poll_flush(context))?;
        }
        read
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Coalescing<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let bytes: usize = slices.iter().map(|slice| slice.len()).sum();
        let is_small = (1..=WRITE_BYTES_MAX).contains(&bytes);
        if !is_small || self.held.len() + bytes > HELD_BYTES_MAX {
            ready!(self.poll_send(context))?;
        }
        if self.held.is_empty() {
            if !is_small || self.direct_left > 0 {
                self.direct_left = self.direct_left.saturating_sub(1);
                return Pin::new(&mut self.socket).poll_write_vectored(context, slices);
            }
            self.pause.begin(context);
        }
        if self.held.capacity() < self.held.len() + bytes {
            // The buffer moves once at most.
            let more = match self.held.len() {
                0 => bytes.max(1 << 9),
                held => HELD_BYTES_MAX - held,
            };
            self.held.reserve_exact(more);
        }
        for slice in slices {
            self.held.extend_from_slice(slice);
        }
        self.writes += 1;
        Poll::Ready(Ok(bytes))
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.is_due(context) {
            ready!(self.poll_send(context))?;
        }
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(context))?;
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}
