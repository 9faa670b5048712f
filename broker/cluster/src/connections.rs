//! The table of the connections that clients have to this node, whatever their protocol. The
//! acceptor adds and removes them, and a call that proves an identity names the user.

use std::collections::HashMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::Waker;
use std::time::SystemTime;

use futures::task::AtomicWaker;
use millrace_access::{Mode, Principal};
use millrace_types::Refusal;
use tracing::info;

use crate::caller::Caller;
use crate::cluster::Cluster;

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
}

/// A row of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionFacts {
    /// Number of the connection, unique until the node restarts.
    pub id: u64,
    /// Protocol, listener and address.
    pub arrival: Arrival,
    /// Time at which it was accepted.
    pub since: SystemTime,
    /// The first identity that a call has proven. Mode `Open` proves none.
    pub user: Option<String>,
    /// The name that the client gives itself, without control characters. Nothing proves it.
    pub client_name: Option<String>,
    /// Number of calls or requests.
    pub requests: u64,
    /// Bytes from the client, after decryption.
    pub received_bytes: u64,
    /// Bytes to the client, before encryption.
    pub sent_bytes: u64,
}

/// An open connection of a client. It is in the table, and counts for quotas, until it is dropped.
pub struct OpenConnection {
    cluster: Cluster,
    row: Arc<ConnectionRow>,
}

#[derive(Debug, Default)]
pub(crate) struct ConnectionTable {
    /// A client can use one port for several listeners, or again before this node has seen the old
    /// connection end.
    rows: Mutex<HashMap<SocketAddr, Vec<Arc<ConnectionRow>>>>,
    last_id: AtomicU64,
}

#[derive(Debug)]
struct ConnectionRow {
    id: u64,
    arrival: Arrival,
    since: SystemTime,
    user: OnceLock<String>,
    client_name: OnceLock<String>,
    requests: AtomicU64,
    received_bytes: AtomicU64,
    sent_bytes: AtomicU64,
    is_closed: AtomicBool,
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

impl Cluster {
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
            client_name: OnceLock::new(),
            requests: AtomicU64::new(0),
            received_bytes: AtomicU64::new(0),
            sent_bytes: AtomicU64::new(0),
            is_closed: AtomicBool::new(false),
            wakers: Default::default(),
        });
        let mut rows = table.rows();
        let same_address = rows.entry(arrival.client).or_default();
        same_address.push(Arc::clone(&row));
        drop(rows);
        self.count_connection(arrival.client);
        let cluster = self.clone();
        OpenConnection { cluster, row }
    }

    /// Lists the connections to this node, the oldest first. In mode `Enforce`, a caller without
    /// the control token gets only those of its own user.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`, `CREDENTIAL_EXPIRED`.
    pub async fn connections(&self, caller: &Caller) -> Result<Vec<ConnectionFacts>, Refusal> {
        let rows = self.visible_connections(caller).await?;
        Ok(rows.iter().map(|row| row.facts()).collect())
    }

    /// Closes a connection to this node, as if the network had lost it. Returns false if
    /// [`Cluster::connections`] has none with this id for the caller.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`, `CREDENTIAL_EXPIRED`.
    pub async fn close_connection(&self, caller: &Caller, id: u64) -> Result<bool, Refusal> {
        let rows = self.visible_connections(caller).await?;
        let Some(row) = rows.iter().find(|row| row.id == id) else {
            return Ok(false);
        };
        let (client, protocol) = (row.arrival.client, row.arrival.protocol);
        info!(%client, protocol, "closing a connection on request");
        row.is_closed.store(true, Ordering::Release);
        row.wakers.iter().for_each(AtomicWaker::wake);
        Ok(true)
    }

    /// Names the user of a caller's connection.
    pub(crate) fn identified(&self, caller: &Caller, principal: &Principal) {
        let Some(client) = caller.source().address.filter(|_| !caller.is_of_node()) else {
            return;
        };
        let rows = self.connection_table().rows();
        for row in rows.get(&client).into_iter().flatten() {
            if row.user.get().is_none() && row.user.set(principal.user().to_owned()).is_ok() {
                row.wakers[Direction::Read as usize].wake();
            }
        }
    }

    async fn visible_connections(
        &self,
        caller: &Caller,
    ) -> Result<Vec<Arc<ConnectionRow>>, Refusal> {
        let only = match self.access().mode() {
            Mode::Enforce => Some(self.identity(caller).await?).filter(|it| !it.is_control()),
            Mode::Open | Mode::Audit => None,
        };
        let is_visible = |row: &&Arc<ConnectionRow>| {
            let user = row.user.get().map(String::as_str);
            only.as_ref().is_none_or(|only| user == Some(only.user()))
        };
        let all = self.connection_table().rows();
        let mut rows: Vec<_> = all.values().flatten().filter(is_visible).cloned().collect();
        rows.sort_unstable_by_key(|row| row.id);
        Ok(rows)
    }
}

impl OpenConnection {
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

    /// True once `Cluster::close_connection` was called for this connection.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.row.is_closed.load(Ordering::Acquire)
    }

    /// Has a task woken when the connection is closed; a reader also when the client logs in.
    pub fn wake_on_close(&self, direction: Direction, waker: &Waker) {
        self.row.wakers[direction as usize].register(waker);
    }
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        let client = self.row.arrival.client;
        self.cluster.forget_connection(client);
        let mut rows = self.cluster.connection_table().rows();
        if let Some(same_address) = rows.get_mut(&client) {
            same_address.retain(|row| row.id != self.row.id);
            if same_address.is_empty() {
                rows.remove(&client);
            }
        }
    }
}

impl fmt::Debug for OpenConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.row.facts().fmt(f)
    }
}

impl ConnectionTable {
    fn rows(&self) -> MutexGuard<'_, HashMap<SocketAddr, Vec<Arc<ConnectionRow>>>> {
        // No code panics while it holds this lock.
        self.rows.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ConnectionRow {
    fn facts(&self) -> ConnectionFacts {
        ConnectionFacts {
            id: self.id,
            arrival: self.arrival,
            since: self.since,
            user: self.user.get().cloned(),
            client_name: self.client_name.get().cloned(),
            requests: self.requests.load(Ordering::Relaxed),
            received_bytes: self.received_bytes.load(Ordering::Relaxed),
            sent_bytes: self.sent_bytes.load(Ordering::Relaxed),
        }
    }
}
