//! A front's handle to one connection: it tells what is known about the client, and takes the
//! front's reports about greeting, requests and memory.

use std::fmt;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use millrace_cluster::{Caller, ClientCertificate, CloseRequest, Delivered, OpenConnection, Stop};
use millrace_types::{Address, ErrorCode, Refusal};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::time::{Instant, sleep, timeout};

use crate::close_log::CloseLog;
use crate::counters::ProtocolCounters;
use crate::memory::{Backlog, Buffered, Charge};
use crate::{MemoryAccount, Reservation, Share, Unread};

/// Upper bound of the time that a request waits for memory, the same as for a publish that waits
/// for the disk.
const MEMORY_WAIT_MAX: Duration = Duration::from_secs(5);
/// Interval at which a waiting request checks that the bytes behind it may still wait.
const LOOK_EVERY: Duration = Duration::from_millis(50);
const RETRY_AFTER_MS: u64 = 100;
/// Upper bound for a pause in the middle of a request. It is longer than the recovery from some
/// lost packets, and short enough to release the memory for other requests.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// Size of the steps in which a request is read.
const STEP_BYTES: usize = 64 << 10;
/// A drain tells one connection of a listener each millisecond, and all within this many, so that
/// the other nodes do not get all handshakes and logins at once.
const DRAIN_SPREAD_MS: u64 = 4_096;

/// Selects the share of memory for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The request has messages, and may wait long for the disk.
    Publish,
    /// Any other request.
    Other,
}

/// The handle. Cheap to clone. The connection stays in the node's table while a clone exists.
#[derive(Clone, Debug)]
pub struct Link(pub(crate) Arc<LinkState>);

#[derive(Debug)]
pub(crate) struct LinkState {
    pub(crate) address: SocketAddr,
    pub(crate) is_encrypted: bool,
    pub(crate) certificate: Option<ClientCertificate>,
    pub(crate) has_greeted: AtomicBool,
    pub(crate) close_log: Arc<CloseLog>,
    pub(crate) is_close_logged: AtomicBool,
    pub(crate) stop: Stop,
    /// Number of the listener's connections that know of the drain.
    pub(crate) drained: Arc<AtomicU64>,
    /// `None` at a port that is not for clients, and while the node has no cluster.
    pub(crate) account: Option<Account>,
}

/// The entries of a client's connection in the table, the counters and the budget.
#[derive(Debug)]
pub(crate) struct Account {
    pub(crate) row: OpenConnection,
    pub(crate) counters: Arc<ProtocolCounters>,
    pub(crate) memory: MemoryAccount,
    pub(crate) buffered: Arc<Buffered>,
    pub(crate) unread: Arc<Unread>,
}

impl Link {
    /// Address of the client.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.0.address
    }

    /// False at the control port and the peer port.
    #[must_use]
    pub fn is_of_client(&self) -> bool {
        self.account().is_some()
    }

    /// True if the client uses TLS.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.0.is_encrypted
    }

    /// The certificate that the client has shown in the handshake.
    #[must_use]
    pub fn certificate(&self) -> Option<&ClientCertificate> {
        self.0.certificate.as_ref()
    }

    /// The caller at this connection, still without credentials. A call that proves the identity of
    /// this caller logs the connection in.
    #[must_use]
    pub fn caller(&self) -> Caller {
        self.carrying(Caller::anyone())
    }

    /// As [`Link::caller`], for a call that brings its own credentials.
    #[must_use]
    pub fn carrying(&self, caller: Caller) -> Caller {
        let caller = caller.at(Some(self.0.address)).charged_to(self.memory());
        match self.account() {
            Some(account) => account.row.carrying(caller),
            None => caller,
        }
    }

    /// True while the client has to prove an identity, and has not.
    #[must_use]
    pub fn is_unauthenticated(&self) -> bool {
        self.account().is_some_and(|it| it.row.is_unauthenticated())
    }

    /// Ends the time limit of a new connection. From now on, the front has to notice by itself when
    /// its client is gone.
    pub fn greeted(&self) {
        self.0.has_greeted.store(true, Ordering::Relaxed);
    }

    /// Records the name that the client gives itself, for the table of connections.
    pub fn name_client(&self, name: &[u8]) {
        if let Some(account) = self.account() {
            account.row.name_client(name);
        }
    }

    /// Counts a call or request. Returns true for the first one of the connection.
    pub fn count_request(&self) -> bool {
        self.account().is_some_and(|account| {
            account.counters.requests.fetch_add(1, Ordering::Relaxed);
            account.row.count_request() == 0
        })
    }

    /// Counts refused messages, or one refused request that has none.
    pub fn count_refusals(&self, reason: ErrorCode, count: u64) {
        if let Some(account) = self.account() {
            account.counters.refusals.add(reason, count);
        }
    }

    /// Counts the acknowledged messages of a publish that the front read at `since`.
    pub fn count_published(&self, messages: u64, since: Instant) {
        if let Some(account) = self.account() {
            account.counters.meter.published(messages, since);
        }
    }

    /// Counts messages that are sent to the client.
    pub fn count_delivered(&self, messages: usize) {
        if let Some(account) = self.account() {
            account.counters.meter.delivered(messages);
        }
    }

    /// Records how long messages of a queue have waited for this client.
    pub fn count_waits(&self, queue: &Address, delivered: &[Delivered]) {
        if let Some(account) = self.account() {
            account.counters.meter.waited(queue, delivered);
        }
    }

    /// Reports that bytes from the socket have left the buffers, or count in a [`Reservation`] now.
    pub fn consumed(&self, bytes: usize) {
        if let Some(account) = self.account() {
            account.buffered.release(bytes as u64);
        }
    }

    /// Reports the same for all bytes so far. A front that reads through one small buffer calls
    /// this after each request; otherwise its connection stalls when memory is short.
    pub fn consumed_all(&self) {
        self.consumed(usize::MAX);
    }

    /// Declares that the protocol's library keeps a buffer of up to `stream_bytes_max` for each
    /// stream, and drops bytes without a report. Only streams with a [`Backlog`] count then.
    pub fn multiplex(&self, stream_bytes_max: u64) {
        if let Some(account) = self.account() {
            account.buffered.multiplex(stream_bytes_max);
        }
    }

    /// Marks one stream as busy until the result is dropped.
    #[must_use]
    pub fn backlog(&self) -> Option<Backlog> {
        self.account().map(|account| account.buffered.backlog())
    }

    /// Takes memory for something that a client begins before its login, such as a stream; `None`
    /// if the share for such clients is full.
    #[must_use]
    pub fn charge_unauthenticated(&self, bytes: u64) -> Option<Charge> {
        self.account()?.buffered.charge(bytes)
    }

    /// True if this connection is not read, because its client has not logged in and others have
    /// filled the share for such clients. It is closed after some seconds of that.
    #[must_use]
    pub fn waits_for_unauthenticated_memory(&self) -> bool {
        self.is_unauthenticated() && self.account().is_some_and(|it| it.buffered.is_shut_out())
    }

    /// What this connection holds of the budget; `None` at a port that is not for clients.
    #[must_use]
    pub fn memory(&self) -> Option<&MemoryAccount> {
        self.account().map(|account| &account.memory)
    }

    /// The replies that this client has not read; `None` at a port that is not for clients.
    #[must_use]
    pub fn unread(&self) -> Option<&Arc<Unread>> {
        self.account().map(|account| &account.unread)
    }

    /// Reads the next `length` bytes, which the protocol has announced as one request. The front
    /// checks `length` against its own limit first, and keeps the reservation until it has replied.
    ///
    /// After a login, this waits for the memory of the whole request before it reads. Before one,
    /// bytes count as they arrive.
    ///
    /// # Errors
    /// Those of the socket; `TimedOut` if the client pauses for long, and `OutOfMemory` if no
    /// memory is free in time. The request was not read to its end, so the connection is useless.
    pub async fn read_request(
        &self,
        socket: &mut (impl AsyncRead + Unpin),
        length: usize,
        purpose: Purpose,
    ) -> io::Result<(Bytes, Option<Reservation>)> {
        let lacking = |refusal: Refusal| {
            self.count_refusals(refusal.code, 1);
            io::Error::new(io::ErrorKind::OutOfMemory, refusal.message)
        };
        let is_trusted = !self.is_unauthenticated();
        let (mut request, mut memory) = (BytesMut::new(), None);
        if is_trusted {
            memory = self.reserve(purpose, length).await.map_err(lacking)?;
            request.reserve(length);
        }
        while request.len() < length {
            let step = STEP_BYTES.min(length - request.len());
            request.reserve(step);
            let mut part = (&mut request).limit(step);
            let read = timeout(SILENCE_MAX, socket.read_buf(&mut part)).await;
            match read
                .inspect_err(|_| self.closing(&"the client has paused within a request"))??
            {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                bytes if is_trusted => self.consumed(bytes),
                _ => {}
            }
        }
        if !is_trusted {
            memory = self
                .memory()
                .map(|it| it.enter(Share::Unauthenticated, length as u64));
        }
        self.consumed_all();
        Ok((request.freeze(), memory))
    }

    /// Waits for the memory of a request from a client that need not log in any more. Returns
    /// `None` at a port that is not for clients.
    ///
    /// # Errors
    /// As for [`Link::grow`].
    pub async fn reserve(
        &self,
        purpose: Purpose,
        bytes: usize,
    ) -> Result<Option<Reservation>, Refusal> {
        let Some(account) = self.memory() else {
            return Ok(None);
        };
        let memory = match purpose {
            Purpose::Publish => account.enter(Share::Publishes, 0),
            Purpose::Other => account.enter(Share::Requests, 0),
        };
        Self::grow(Some(self), &memory, bytes as u64).await?;
        Ok(Some(memory))
    }

    /// Waits until a reservation has `bytes`. `link` is the connection of the request, if that is a
    /// client's.
    ///
    /// # Errors
    /// `OVERLOADED` after five seconds, or as soon as the bytes that pile up behind the request
    /// lack memory, too.
    pub async fn grow(
        link: Option<&Self>,
        memory: &Reservation,
        bytes: u64,
    ) -> Result<(), Refusal> {
        if memory.try_grow(bytes) {
            return Ok(());
        }
        let (account, until) = (
            link.and_then(Self::account),
            Instant::now() + MEMORY_WAIT_MAX,
        );
        while Instant::now() < until && !account.is_some_and(|it| it.buffered.is_crowding()) {
            if memory.grow(bytes, LOOK_EVERY).await {
                return Ok(());
            }
        }
        let text = format!(
            "there is no memory for a request that takes {bytes} bytes: {}",
            memory.describe()
        );
        Err(Refusal::new(ErrorCode::Overloaded, text)
            .with("actual", bytes.to_string())
            .retry_after_millis(RETRY_AFTER_MS))
    }

    /// Resolves when the node drains and this connection's turn has come. The front then finishes
    /// its requests, and closes the connection in the words of its protocol. Each call waits for a
    /// turn of its own, so a loop should keep one future.
    pub async fn draining(&self) {
        self.0.stop.draining().await;
        let turn = self.0.drained.fetch_add(1, Ordering::Relaxed);
        sleep(Duration::from_millis(turn % DRAIN_SPREAD_MS)).await;
    }

    /// Logs that the broker closes this connection. Only the first reason counts.
    pub fn closing(&self, reason: &dyn fmt::Display) {
        if !self.0.is_close_logged.swap(true, Ordering::Relaxed) {
            let row = self.account().map(|account| &account.row);
            self.0.close_log.write(self.0.address, row, reason);
        }
    }

    /// As `closing`, unless the error only says that the client has gone.
    pub fn failed(&self, error: &io::Error) {
        if !is_client_gone(error) {
            self.closing(error);
        }
    }

    /// Resolves when the cluster wants this connection closed. A front that awaits this
    /// closes the connection in the words of its protocol; otherwise reads and writes just fail.
    /// Cancel-safe; for one task only.
    pub async fn close_requested(&self) -> &CloseRequest {
        poll_fn(|context| match self.account() {
            Some(account) => account.row.poll_close_request(context),
            None => Poll::Pending,
        })
        .await
    }

    /// True if the connection is to be closed because another cluster has taken over what it uses.
    #[must_use]
    pub fn is_handed_over(&self) -> bool {
        let request = self.account().and_then(|it| it.row.close_request());
        matches!(request, Some(CloseRequest::HandedOver(_)))
    }

    /// While this is set, requests for objects that were handed over are at first only refused.
    pub fn stay_after_handover(&self, stays: bool) {
        if let Some(account) = self.account() {
            account.row.stay_after_handover(stays);
        }
    }

    pub(crate) fn account(&self) -> Option<&Account> {
        self.0.account.as_ref()
    }
}

pub(crate) fn is_client_gone(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, NotConnected, UnexpectedEof};
    matches!(
        error.kind(),
        BrokenPipe | ConnectionReset | NotConnected | UnexpectedEof
    )
}
