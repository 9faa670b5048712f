//! Connections to other nodes for forwarded calls. Each node gets a few connections, which are
//! opened on first use, kept, and replaced when the address of the node changes. Votes and log
//! entries have connections of their own, so that calls cannot delay them.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use millrace_engine::catalogue::Roster;
use millrace_node::{NodeFacts, Peer};
use millrace_peers::{Connector, Credential, NodeTls};
use millrace_types::{ErrorCode, NodeId, PEER_CALLS_LEVEL, Refusal};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tonic::Request;
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, Endpoint};

use crate::base::caller::headers::{self, Door, Token};
use crate::base::caller::{Caller, Recipient};
use crate::forward::shared_stream::SharedSlot;

/// Number of connections to one node. Calls are spread over them, so that a lost packet or a full
/// window on one connection does not delay the others.
const CONNECTIONS: usize = millrace_peers::CALL_CONNECTIONS;
/// Upper bound for concurrent calls to one node. It is a little below the number of streams that
/// the connections allow, so that no call waits inside the transport. A substream of a shared
/// stream counts only until the node has accepted it.
const CALLS_MAX: usize = 3_600;
/// Time limit for a connection attempt. A running node accepts at once, and the caller may also
/// have to wait for an election.
const CONNECT_WITHIN: Duration = Duration::from_secs(1);
/// Flow-control window of one stream; the server uses the same.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;
/// Flow-control window of one connection. It has room for many streams whose clients have stalled,
/// so that they do not delay the others.
const CONNECTION_WINDOW_BYTES: u32 = 64 << 20;
/// Interval of the pings on an idle connection.
const KEEP_ALIVE_EVERY: Duration = Duration::from_secs(2);
/// A connection is closed if a ping is not answered within this time, so that calls to an
/// unreachable node fail soon.
const KEEP_ALIVE_WITHIN: Duration = Duration::from_secs(4);
/// Approximate time in which a running call ends.
const RETRY_AFTER_MS: u64 = 100;
/// The token of the cluster is read again after this time. Calls that are refused in between,
/// because the token has changed, are repeated.
const TOKEN_KEPT: Duration = Duration::from_millis(200);

/// Connections to all other nodes.
pub(crate) struct Pool {
    cluster_id: String,
    entries: Mutex<BTreeMap<NodeId, NodeConnections>>,
    credential: Arc<dyn Credential>,
    tls: NodeTls,
    /// The token, and when it was read.
    token: Mutex<Option<(Instant, Option<Token>)>>,
}

#[derive(Debug)]
struct NodeConnections {
    address: String,
    recipient: Recipient,
    /// Each connection, with the connector that knows whether it is encrypted.
    channels: Vec<(Channel, Connector, Arc<SharedSlot>)>,
    calls: Arc<Semaphore>,
    next: AtomicUsize,
}

/// A connection, and the permit for one call on it.
#[derive(Debug)]
pub(crate) struct Line {
    /// The node that the connection was made for.
    pub(crate) recipient: Recipient,
    pub(crate) channel: Channel,
    pub(crate) door: Door,
    pub(crate) shared: Arc<SharedSlot>,
    permit: Mutex<Option<OwnedSemaphorePermit>>,
}

impl Line {
    /// Lets another call take the place of this one.
    pub(crate) fn end_call(&self) {
        *self.permit.lock() = None;
    }

    /// Builds a request on behalf of a caller.
    pub(crate) fn request<T>(&self, caller: &Caller, message: T) -> Request<T> {
        let mut request = headers::request(caller, &self.door, message);
        self.recipient.name_in(&mut request);
        request
    }
}

/// Whether a node accepts forwarded calls at its peer port.
fn takes_peer_calls(facts: &NodeFacts) -> bool {
    facts.feature_level >= PEER_CALLS_LEVEL && !facts.peer_address.is_empty()
}

impl Pool {
    /// Creates the pool without any connection. Nodes authenticate themselves by the token of
    /// `credential`.
    pub(crate) fn new(credential: Arc<dyn Credential>, cluster_id: String) -> Self {
        Self {
            cluster_id,
            entries: Mutex::default(),
            tls: credential.tls(),
            credential,
            token: Mutex::default(),
        }
    }

    /// Returns a connection to a node. Does not wait for the connection to be established.
    ///
    /// # Errors
    /// `OVERLOADED` if too many calls to the node are running; `NOT_LEADER` if its address is
    /// unknown.
    pub(crate) fn line(&self, peer: &Peer, roster: &Roster) -> Result<Line, Refusal> {
        let (mut line, calls) = self.choose(peer, |it| Some(&roster.node(it)?.facts))?;
        let permit = calls.try_acquire_owned().map_err(|_| overloaded(peer))?;
        line.permit = Mutex::new(Some(permit));
        Ok(line)
    }

    /// Like `line`, and waits up to `patience` for its turn.
    pub(crate) async fn line_within(
        &self,
        peer: &Peer,
        roster: &Roster,
        patience: Duration,
    ) -> Result<Line, Refusal> {
        let (mut line, calls) = self.choose(peer, |it| Some(&roster.node(it)?.facts))?;
        let permit = timeout(patience, calls.acquire_owned()).await;
        let permit = permit.ok().and_then(Result::ok);
        line.permit = Mutex::new(Some(permit.ok_or_else(|| overloaded(peer))?));
        Ok(line)
    }

    /// Returns a connection without a permit, and the semaphore that has these.
    fn choose<'a>(
        &self,
        peer: &Peer,
        facts_of: impl Fn(NodeId) -> Option<&'a NodeFacts>,
    ) -> Result<(Line, Arc<Semaphore>), Refusal> {
        let facts = facts_of(peer.node);
        let (address, door) = match facts.filter(|facts| takes_peer_calls(facts)) {
            Some(facts) => (&*facts.peer_address, Door::Peers(self.token())),
            None => (&*peer.client, Door::Clients),
        };
        let mut entries = self.entries.lock();
        let known = entries.get(&peer.node);
        if known.is_none_or(|entry| entry.address != address || entry.is_outdated()) {
            let recipient = Recipient::new(&self.cluster_id, peer.node);
            // The client port takes calls without a certificate.
            let tls = match door {
                Door::Peers(_) => self.tls.clone(),
                Door::Clients => NodeTls::default(),
            };
            let connector = || tls.connector(Some(peer.node));
            let connections = NodeConnections::new(recipient, address, connector)?;
            // Drops the connections to removed nodes, since each keeps a task. A catalogue that
            // does not know the called node is too old to tell which were removed.
            entries.retain(|node, _| facts.is_none() || facts_of(*node).is_some());
            entries.insert(peer.node, connections);
        }
        let Some(entry) = entries.get(&peer.node) else {
            return Err(Refusal::new(ErrorCode::Internal, "a connection vanished"));
        };
        let turn = entry.next.fetch_add(1, Ordering::Relaxed) % entry.channels.len().max(1);
        let Some((channel, _, shared)) = entry.channels.get(turn) else {
            return Err(Refusal::new(ErrorCode::Internal, "no connection"));
        };
        let line = Line {
            recipient: entry.recipient.clone(),
            channel: channel.clone(),
            door,
            shared: Arc::clone(shared),
            permit: Mutex::default(),
        };
        Ok((line, Arc::clone(&entry.calls)))
    }

    /// Whether the peer port takes a call with this token.
    pub(crate) fn accepts(&self, token: Option<&[u8]>) -> bool {
        self.credential.accepts(token)
    }

    /// Whether this is the cluster's token. False if the cluster has none.
    pub(crate) fn knows(&self, token: &[u8]) -> bool {
        self.token().is_some() && self.credential.accepts(Some(token))
    }

    pub(crate) fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    /// The cluster's token as the value of a header; `None` if the cluster has none.
    pub(crate) fn token(&self) -> Option<Token> {
        let mut known = self.token.lock();
        if let Some((read, token)) = &*known
            && read.elapsed() < TOKEN_KEPT
        {
            return token.clone();
        }
        // A token that is not a valid header value is treated as a missing one.
        let token = self.credential.token().and_then(|token| {
            let value = [b"Bearer ".as_slice(), &token].concat();
            let mut value: Token = MetadataValue::try_from(value).ok()?;
            value.set_sensitive(true);
            Some(value)
        });
        *known = Some((Instant::now(), token.clone()));
        token
    }
}

fn overloaded(peer: &Peer) -> Refusal {
    let text = format!("{CALLS_MAX} calls are under way to node {}", peer.node);
    Refusal::new(ErrorCode::Overloaded, text)
        .with("limit", CALLS_MAX.to_string())
        .retry_after_millis(RETRY_AFTER_MS)
}

impl NodeConnections {
    fn new(
        recipient: Recipient,
        address: &str,
        connector: impl Fn() -> Connector,
    ) -> Result<Self, Refusal> {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|_| {
            let text = format!("node {recipient} has no address: {address:?}");
            Refusal::new(ErrorCode::NotLeader, text).retry_after_millis(RETRY_AFTER_MS)
        })?;
        let endpoint = endpoint
            .connect_timeout(CONNECT_WITHIN)
            .tcp_nodelay(true)
            .http2_keep_alive_interval(KEEP_ALIVE_EVERY)
            .keep_alive_timeout(KEEP_ALIVE_WITHIN)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
        let channel = |_| {
            let connector = connector();
            (connector.connect_lazy(&endpoint), connector, Arc::default())
        };
        Ok(Self {
            address: address.to_owned(),
            recipient,
            channels: (0..CONNECTIONS).map(channel).collect(),
            calls: Arc::new(Semaphore::new(CALLS_MAX)),
            next: AtomicUsize::new(0),
        })
    }

    /// Whether new connections would be encrypted, and some of these are not.
    fn is_outdated(&self) -> bool {
        let mut channels = self.channels.iter();
        channels.any(|(_, connector, _)| connector.is_outdated())
    }
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pool")
            .field("entries", &self.entries)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Secret;

    impl Credential for Secret {
        fn token(&self) -> Option<Vec<u8>> {
            Some(b"secret".to_vec())
        }

        fn accepts(&self, _token: Option<&[u8]>) -> bool {
            true
        }
    }

    #[tokio::test]
    async fn calls_go_to_the_peer_port_of_nodes_that_take_them_there() {
        let pool = Pool::new(Arc::new(Secret), "ours".into());
        let peer = Peer {
            node: NodeId::new(7),
            client: "127.0.0.1:1".into(),
        };
        let facts = |feature_level| NodeFacts {
            peer_address: "127.0.0.1:2".to_owned(),
            feature_level,
            ..NodeFacts::default()
        };
        let address = |facts: Option<&NodeFacts>| {
            let door = pool.choose(&peer, |_| facts).unwrap().0.door;
            let entries = pool.entries.lock();
            (entries[&peer.node].address.clone(), door)
        };
        for old in [None, Some(&facts(PEER_CALLS_LEVEL - 1))] {
            let (address, door) = address(old);
            assert_eq!(address, "127.0.0.1:1");
            assert!(matches!(door, Door::Clients));
        }
        let (address, door) = address(Some(&facts(PEER_CALLS_LEVEL)));
        assert_eq!(address, "127.0.0.1:2");
        let Door::Peers(Some(token)) = door else {
            panic!("{door:?}");
        };
        assert_eq!(token, "Bearer secret");
    }

    #[tokio::test]
    async fn the_connections_to_a_replaced_node_are_dropped() {
        let pool = Pool::new(Arc::new(Secret), "ours".into());
        let facts = NodeFacts::default();
        let kept_after = |called: u64, members: &[u64]| {
            let (node, client) = (NodeId::new(called), "127.0.0.1:1".into());
            let facts_of = |it: NodeId| members.contains(&it.get()).then_some(&facts);
            pool.choose(&Peer { node, client }, facts_of).unwrap();
            Vec::from_iter(pool.entries.lock().keys().map(|it| it.get()))
        };
        assert_eq!(kept_after(1, &[]), [1]);
        assert_eq!(kept_after(2, &[]), [1, 2]);
        assert_eq!(kept_after(3, &[1, 3]), [1, 3]);
    }
}
