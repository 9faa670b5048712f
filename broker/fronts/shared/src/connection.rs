//! One accepted connection as a stream of bytes, with or without TLS.
//!
//! Reads and writes fail once the connection has lost its place or was closed on request, and reads
//! fail if the greeting is late. Reads pause while the memory budget has no room for more bytes.
//!
//! A shutdown lingers: it ends the writing, and then discards what the client sends until that has
//! closed its side, too. Otherwise the system would answer these bytes with a reset, and a client
//! whose write fails may never read the last answers.

use std::fmt;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::FutureExt as _;
use millrace_cluster::{CloseRequest, Direction};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep};
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

use crate::acceptor::{ConnectionPlace, GreetingTimer, Recognition};
use crate::counters::Dropped;
use crate::link::Link;
use crate::memory::Throttle;

/// Time that a client has after a shutdown to read the last answers and close its side.
pub(crate) const LINGER_MAX: Duration = Duration::from_secs(1);
/// Size of the steps in which a shutdown discards bytes.
const DISCARD_BYTES: usize = 16 << 10;

pub(crate) type Socket = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// A connection. It has a place at its listener until it is dropped.
pub struct Connection {
    socket: Socket,
    link: Link,
    /// `None` once the greeting is over.
    greeting: Option<GreetingTimer>,
    throttle: Throttle,
    place: Arc<ConnectionPlace>,
    /// Set if the connection ends for a reason that is counted.
    dropped: Option<Dropped>,
    linger_max: Duration,
    /// `None` until the writing has ended.
    linger: Option<Pin<Box<Sleep>>>,
}

impl Connection {
    pub(crate) fn new(
        socket: Socket,
        link: Link,
        greeting: GreetingTimer,
        place: Arc<ConnectionPlace>,
        linger_max: Duration,
    ) -> Self {
        if let Some(account) = link.account() {
            account.counters.accepted.fetch_add(1, Ordering::Relaxed);
        }
        Self {
            socket,
            link,
            greeting: Some(greeting),
            throttle: Throttle::default(),
            place,
            dropped: None,
            linger_max,
            linger: None,
        }
    }

    /// The handle by which the front reports on this connection.
    #[must_use]
    pub const fn link(&self) -> &Link {
        &self.link
    }

    /// The address at which the client has reached this node.
    ///
    /// # Errors
    /// Those of the socket.
    pub fn local_address(&self) -> io::Result<SocketAddr> {
        match &self.socket {
            Either::Left(socket) => socket.local_addr(),
            Either::Right(stream) => stream.get_ref().0.local_addr(),
        }
    }

    /// For ports whose callers prove themselves by the control token, not in the cluster API.
    #[must_use]
    pub fn recognition(&self) -> Recognition {
        self.place.recognition()
    }

    /// The certificates that the other side has shown, its own first.
    #[must_use]
    pub fn peer_certificates(&self) -> Option<&[CertificateDer<'static>]> {
        peer_certificates(&self.socket)
    }

    fn fail<T>(&mut self, reason: Dropped, error: io::Error) -> Poll<io::Result<T>> {
        self.dropped = Some(reason);
        self.link.closing(&error);
        Poll::Ready(Err(error))
    }

    /// Passes on the result of an operation on the socket, unless the connection has to end.
    fn unless_ended<T>(
        &self,
        context: &Context<'_>,
        direction: Direction,
        polled: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if let Some(account) = self.link.account() {
            if polled.is_pending() {
                account.row.wake_on_close(direction, context.waker());
            }
            if account.row.is_closed()
                && let Some(request) = account.row.close_request()
            {
                let text = request.text();
                self.link.closing(&text);
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, text)));
            }
        }
        let polled = self.place.unless_lost(context, direction, polled);
        if let Poll::Ready(Err(error)) = &polled {
            self.link.failed(error);
        }
        polled
    }

    /// Ends the writing, and waits for the end of the client's bytes or of its time.
    fn poll_close(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.linger.is_none() {
            ready!(Pin::new(&mut self.socket).poll_shutdown(context))?;
        }
        let start = || Box::pin(sleep(self.linger_max));
        let linger = self.linger.get_or_insert_with(start);
        let mut space = [const { MaybeUninit::uninit() }; DISCARD_BYTES];
        while linger.poll_unpin(context).is_pending() {
            let mut unread = ReadBuf::uninit(&mut space);
            let read = ready!(Pin::new(&mut self.socket).poll_read(context, &mut unread));
            if read.is_err() || unread.filled().is_empty() {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }

    fn written(
        &self,
        context: &Context<'_>,
        polled: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if let (Poll::Ready(Ok(bytes)), Some(account)) = (&polled, self.link.account()) {
            account.row.count_bytes(Direction::Write, *bytes);
        }
        self.unless_ended(context, Direction::Write, polled)
    }
}

pub(crate) fn peer_certificates(socket: &Socket) -> Option<&[CertificateDer<'static>]> {
    match socket {
        Either::Left(_) => None,
        Either::Right(stream) => stream.get_ref().1.peer_certificates(),
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let account = this.link.account();
        let admission = account.map_or(Poll::Ready(Ok(())), |account| {
            let is_unauthenticated = || account.row.is_unauthenticated();
            this.throttle
                .poll_admit(context, &account.buffered, is_unauthenticated)
        });
        let before = buffer.filled().len();
        let read = match admission {
            Poll::Ready(Ok(())) => Pin::new(&mut this.socket).poll_read(context, buffer),
            Poll::Ready(Err(_)) => {
                let text = "memory is short, and the client has proven no identity";
                let error = io::Error::new(io::ErrorKind::ConnectionAborted, text);
                return this.fail(Dropped::Evicted, error);
            }
            Poll::Pending => Poll::Pending,
        };
        if let (Poll::Ready(_), Some(account)) = (&read, account) {
            let bytes = buffer.filled().len() - before;
            account.buffered.add(bytes);
            account.row.count_bytes(Direction::Read, bytes);
        }
        if let Some(greeting) = &mut this.greeting {
            if this.link.0.has_greeted.load(Ordering::Relaxed) {
                this.greeting = None;
            } else if read.is_ready() {
                greeting.heard();
            } else if greeting.poll_late(context).is_ready() {
                let text = "the client sent no request in time";
                let error = io::Error::new(io::ErrorKind::TimedOut, text);
                return this.fail(Dropped::Silent, error);
            }
        }
        this.unless_ended(context, Direction::Read, read)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.socket).poll_write(context, bytes);
        self.written(context, polled)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.socket).poll_write_vectored(context, slices);
        self.written(context, polled)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.socket).poll_flush(context);
        self.unless_ended(context, Direction::Write, polled)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = self.poll_close(context);
        self.unless_ended(context, Direction::Write, polled)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if let Some(account) = self.link.account() {
            account.counters.ended.fetch_add(1, Ordering::Relaxed);
            let request = account.row.close_request();
            match request {
                Some(request) => self.link.closing(&request.text()),
                None if self.link.0.stop.is_draining() => self.link.closing(&"the broker stops"),
                None => {}
            }
            let sent_away = (request == Some(&CloseRequest::CutOff)).then_some(Dropped::NoMajority);
            if let Some(reason) = self.dropped.or(sent_away) {
                account.counters.count_dropped(reason);
            }
        }
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection")
            .field("address", &self.link.address())
            .finish_non_exhaustive()
    }
}
