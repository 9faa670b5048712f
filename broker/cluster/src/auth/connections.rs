//! The table of the connections that clients have to this node, whatever their protocol. The
//! acceptor adds and removes them, and a call that proves an identity names the user.

mod client_ids;
mod everywhere;
mod handover;
mod majority;
mod sent_away;

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll, Waker};
use std::time::{SystemTime, UNIX_EPOCH};

use futures::task::AtomicWaker;
use millrace_access::{Mode, Principal};
use millrace_proto::v1;
use millrace_types::{Address, NodeId};
use tokio::time::Instant;

use crate::auth::AuthLayer;
use crate::base::caller::{Caller, ClientOrigin};
use crate::base::system::lock;

pub use client_ids::ClientId;
pub(crate) use client_ids::ContestClientId;
pub(crate) use everywhere::{ConnectionSearch, EndConnection, FindConnections};
pub use majority::{NO_MAJORITY, WhenCutOff};
pub(crate) use sent_away::FindSentAway;

/// Upper bound for the name that a client gives itself. Longer ones are cut.
const CLIENT_NAME_CHARS_MAX: usize = 128;

/// Where a connection has arrived, and from where.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Arrival {
    /// Name of the protocol, such as `sqs`.
    pub protocol: &'static str,
    /// Name of the listener.
    pub listener: &'static str,
    /// Address of the client.
    pub client: SocketAddr,
    /// True if the client uses TLS.
    pub is_encrypted: bool,
    /// The rule of the listener.
    pub when_cut_off: WhenCutOff,
}

/// Why the cluster closes a connection.
#[derive(Debug, PartialEq, Eq)]
pub enum CloseRequest {
    /// By `Cluster::close_connection`, with the caller's reason, which may be empty.
    Asked(String),
    /// The node reaches no majority.
    CutOff,
    /// Another cluster has taken over what the connection uses, as the text says.
    HandedOver(String),
}

impl CloseRequest {
    /// The reason for the client.
    #[must_use]
    pub fn text(&self) -> &str {
        match self {
            Self::Asked(reason) if reason.is_empty() => "closed on request",
            Self::Asked(reason) | Self::HandedOver(reason) => reason,
            Self::CutOff => NO_MAJORITY,
        }
    }
}

/// An open connection of a client. It is in the table, and counts for quotas, until it is dropped.
pub struct OpenConnection {
    cluster: AuthLayer,
    row: Arc<ConnectionRow>,
}

#[derive(Debug)]
pub(crate) struct ConnectionTable {
    rows: Mutex<BTreeMap<u64, Arc<ConnectionRow>>>,
    client_ids: client_ids::ClientIds,
    sent_away: sent_away::SentAway,
    last_id: AtomicU64,
    is_cut_off: AtomicBool,
    has_handovers: AtomicBool,
    has_taken_over: AtomicBool,
}

#[derive(Debug)]
struct ConnectionRow {
    id: u64,
    arrival: Arrival,
    since: SystemTime,
    user: OnceLock<String>,
    home_namespace: OnceLock<Arc<str>>,
    client_name: OnceLock<String>,
    /// The connection is closed when another cluster takes this over.
    home: OnceLock<Box<Address>>,
    requests: AtomicU64,
    received_bytes: AtomicU64,
    sent_bytes: AtomicU64,
    close_reason: OnceLock<CloseRequest>,
    /// True if the front closes the connection on request, in the words of its protocol.
    is_closed_by_front: AtomicBool,
    /// See [`OpenConnection::stay_after_handover`].
    stays_after_handover: AtomicBool,
    /// When it was first refused for a handover without being closed.
    staying_since: OnceLock<Instant>,
    front: AtomicWaker,
    /// Wakes the reader and the writer of the connection when it is closed, and the reader at the
    /// login, after which its memory counts differently.
    wakers: [AtomicWaker; 2],
}

/// One of the two directions of a connection, each of which can have a task of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// From the client.
    Read,
    /// To the client.
    Write,
}

impl AuthLayer {
    /// Adds a connection to the table. It belongs to no user and no namespace before the client has
    /// proven its identity.
    #[must_use]
    pub fn opened(&self, arrival: Arrival) -> OpenConnection {
        let table = self.connection_table();
        let row = Arc::new(ConnectionRow {
            id: table.last_id.fetch_add(1, Ordering::Relaxed) + 1,
            arrival,
            since: SystemTime::now(),
            user: OnceLock::new(),
            home_namespace: OnceLock::new(),
            client_name: OnceLock::new(),
            home: OnceLock::new(),
            requests: AtomicU64::new(0),
            received_bytes: AtomicU64::new(0),
            sent_bytes: AtomicU64::new(0),
            close_reason: OnceLock::new(),
            is_closed_by_front: AtomicBool::new(false),
            stays_after_handover: AtomicBool::new(false),
            staying_since: OnceLock::new(),
            front: AtomicWaker::new(),
            wakers: Default::default(),
        });
        lock(&table.rows).insert(row.id, Arc::clone(&row));
        self.count_connection(row.id);
        let cluster = self.clone();
        OpenConnection { cluster, row }
    }

    /// Names the user of a caller's connection.
    pub(crate) fn identified(&self, caller: &Caller, principal: &Principal) {
        if let Some(row) = self.connection_table().row_of(caller)
            && row.user.get().is_none()
            && row.user.set(principal.user().to_owned()).is_ok()
        {
            if let Some(home) = &principal.home {
                row.home_namespace.get_or_init(|| Arc::clone(home));
            }
            row.wakers[Direction::Read as usize].wake();
        }
    }
}

impl OpenConnection {
    /// Says that a call has arrived on this connection.
    #[must_use]
    pub fn carrying(&self, mut caller: Caller) -> Caller {
        caller.connection = Some(self.row.id);
        caller
    }

    /// True once a call on the connection has proven an identity.
    #[must_use]
    pub fn is_identified(&self) -> bool {
        self.row.user.get().is_some()
    }

    /// True while the client has to prove an identity, and has not.
    #[must_use]
    pub fn is_unauthenticated(&self) -> bool {
        !self.is_identified() && self.cluster.access().mode() == Mode::Enforce
    }

    /// Records the name that the client gives itself. The first one stays.
    pub fn name_client(&self, name: &[u8]) {
        self.row.client_name.get_or_init(|| {
            let name = String::from_utf8_lossy(name);
            let printable = name.chars().filter(|letter| !letter.is_control());
            printable.take(CLIENT_NAME_CHARS_MAX).collect()
        });
    }

    /// Adds one to the requests in the table, and returns how many there were before.
    pub fn count_request(&self) -> u64 {
        self.row.requests.fetch_add(1, Ordering::Relaxed)
    }

    /// Adds to the traffic in the table.
    pub fn count_bytes(&self, direction: Direction, bytes: usize) {
        let counter = match direction {
            Direction::Read => &self.row.received_bytes,
            Direction::Write => &self.row.sent_bytes,
        };
        counter.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// The name that the client has given itself.
    #[must_use]
    pub fn client_name(&self) -> Option<&str> {
        self.row.client_name.get().map(String::as_str)
    }

    /// The user that the client has proven to be.
    #[must_use]
    pub fn user(&self) -> Option<&str> {
        self.row.user.get().map(String::as_str)
    }

    /// Set once the cluster wants the connection closed.
    #[must_use]
    pub fn close_request(&self) -> Option<&CloseRequest> {
        self.row.close_reason.get()
    }

    /// True if reads and writes have to fail, because of a [`CloseRequest`].
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.row.close_reason.get().is_some()
            && !self.row.is_closed_by_front.load(Ordering::Relaxed)
    }

    /// Polls for a [`CloseRequest`]. From the first poll on, the front has to close the connection
    /// itself. For one task only.
    pub fn poll_close_request(&self, context: &Context<'_>) -> Poll<&CloseRequest> {
        self.row.is_closed_by_front.store(true, Ordering::Relaxed);
        self.row.front.register(context.waker());
        let reason = self.row.close_reason.get();
        reason.map_or(Poll::Pending, Poll::Ready)
    }

    /// While this is set, requests for objects that were handed over are at first only refused.
    pub fn stay_after_handover(&self, stays: bool) {
        (self.row.stays_after_handover).store(stays, Ordering::Relaxed);
    }

    /// Has a task woken when the connection is closed; a reader also when the client logs in.
    pub fn wake_on_close(&self, direction: Direction, waker: &Waker) {
        self.row.wakers[direction as usize].register(waker);
    }
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.cluster.forget_connection(self.row.id);
        lock(&self.cluster.connection_table().rows).remove(&self.row.id);
    }
}

impl fmt::Debug for OpenConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.row.fmt(f)
    }
}

impl Default for ConnectionTable {
    /// Numbers begin at the time in microseconds, so that an id from before a restart closes no
    /// other connection.
    fn default() -> Self {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let first = u64::try_from(now.unwrap_or_default().as_micros());
        Self {
            rows: Mutex::default(),
            client_ids: Mutex::default(),
            sent_away: Mutex::default(),
            is_cut_off: AtomicBool::new(false),
            has_handovers: AtomicBool::new(false),
            has_taken_over: AtomicBool::new(false),
            last_id: AtomicU64::new(first.unwrap_or(0)),
        }
    }
}

impl ConnectionTable {
    fn row_of(&self, caller: &Caller) -> Option<Arc<ConnectionRow>> {
        let id = caller.connection?;
        lock(&self.rows).get(&id).cloned()
    }

    /// How a caller is connected to this node.
    pub(crate) fn origin_of(&self, caller: &Caller) -> Option<ClientOrigin> {
        let row = self.row_of(caller)?;
        Some(ClientOrigin {
            protocol: row.arrival.protocol.to_owned(),
            address: row.arrival.client,
            name: row.client_name.get().cloned().unwrap_or_default(),
        })
    }
}

impl ConnectionRow {
    fn namespace(&self) -> Option<&str> {
        let home = self.home_namespace.get().map(|it| &**it);
        home.or_else(|| Principal::namespace_of(self.user.get()?))
    }

    fn facts(&self, node: NodeId) -> v1::Connection {
        v1::Connection {
            id: format!("{node}-{}", self.id),
            node: node.to_string(),
            protocol: self.arrival.protocol.to_owned(),
            listener: self.arrival.listener.to_owned(),
            client_address: self.arrival.client.to_string(),
            encrypted: self.arrival.is_encrypted,
            since: Some(self.since.into()),
            user: self.user.get().cloned().unwrap_or_default(),
            client_name: self.client_name.get().cloned().unwrap_or_default(),
            requests: self.requests.load(Ordering::Relaxed),
            received_bytes: self.received_bytes.load(Ordering::Relaxed),
            sent_bytes: self.sent_bytes.load(Ordering::Relaxed),
            namespace: self.namespace().unwrap_or_default().to_owned(),
        }
    }

    fn close(&self, reason: CloseRequest) {
        self.close_reason.get_or_init(|| reason);
        self.front.wake();
        self.wakers.iter().for_each(AtomicWaker::wake);
    }
}
