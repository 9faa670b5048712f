//! Accepts the connections of a listener and limits their number, because each needs a file
//! descriptor and memory. A connection above the limit takes the place of a stranger ([`places`]).
//! If there is none, it is closed at once, and its client tries again later.
//!
//! A connection on which the client sends no request within [`GREETING_MAX`] is closed. Otherwise
//! silent connections could use up the limit and delay the stop of the node.
//!
//! A listener with a certificate accepts connections with and without TLS on the same port. The
//! first byte from the client tells them apart. So nodes and probes can connect without TLS, and no
//! second port is needed.

mod places;

use std::fmt;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, Stream, StreamExt as _};
use millrace_access::ClientCertificate;
use millrace_peers::{NodeName, NodeTls, ProvenNode, handshake_error};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::{Instant, sleep};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;
use tonic::transport::server::{Connected, TcpConnectInfo};
use tracing::{debug, info, warn};

use self::places::{ConnectionPlace, ConnectionPlaces};
use crate::tls::Tls;
use millrace_cluster::{Cluster, Mode, Stop};

pub(crate) use places::Recognition;

/// Upper bound for the connections of one listener: several times the clients of a busy cluster,
/// and a quarter of the file descriptors that a container usually has.
const CONNECTIONS_MAX: usize = 4_096;
/// Upper bound for the connections that wait to be accepted. The default of 128 is too low when all
/// clients return at once: the system drops the rest, which try again only after seconds.
const BACKLOG: u32 = 4_096;
/// Time limit for a TLS handshake and the first bytes of HTTP/2. It covers many round trips of a
/// slow network.
const GREETING_MAX: Duration = Duration::from_secs(10);
/// The same limit while the node drains. One round trip is enough for connections that were just
/// made.
const LAST_GREETING_MAX: Duration = Duration::from_secs(1);
/// Number of bytes that every HTTP/2 client sends first: the preface and the 9 bytes of the header
/// of a `SETTINGS` frame (RFC 9113 §3.4). After that, keep-alive finds out whether the client is
/// still connected.
const GREETING_BYTES: usize = 24 + 9;
/// First byte of a TLS handshake (RFC 8446 §5.1). HTTP/2 starts with a letter.
const HANDSHAKE: u8 = 22;
/// Pause between two attempts to accept a connection while the system has no file descriptors or
/// memory.
const ACCEPT_AGAIN_AFTER: Duration = Duration::from_millis(100);

/// A problem that has not occurred for this long is over.
const TROUBLE_OVER_AFTER: Duration = Duration::from_secs(10);

/// The connections of one listener.
pub(crate) struct Connections {
    listener: TcpListener,
    stop: Stop,
    places: ConnectionPlaces,
    /// Certificates for TLS. The first one that exists is used.
    tls: Vec<Encryption>,
    /// Counts the connections for the quotas of namespaces; `None` if they are not of clients.
    cluster: Option<Cluster>,
    /// Time limit for the first bytes of a client; `None` if the server has its own limit.
    greeting_max: Option<Duration>,
    /// TLS handshakes in progress.
    handshakes: FuturesUnordered<BoxFuture<'static, io::Result<Connection>>>,
    /// Pause because the system has no file descriptors or memory for another connection.
    pause: Option<BoxFuture<'static, ()>>,
    /// True while `accept` fails because the system has no file descriptors or memory.
    failing: Trouble,
    /// Connections are closed because the limit is reached.
    full: Trouble,
    /// TLS handshakes with nodes fail.
    unproven: Trouble,
}

/// The certificate of a listener, and the rules for those of the other side.
#[derive(Clone, Debug)]
enum Encryption {
    /// Clients need no certificate.
    Clients(Arc<Tls>),
    /// Other nodes prove themselves with certificates.
    Nodes(NodeTls),
}

impl Encryption {
    /// `None` if there is no certificate yet.
    fn acceptor(&self) -> Option<TlsAcceptor> {
        match self {
            Self::Clients(tls) => tls.acceptor(),
            Self::Nodes(tls) => tls.acceptor(),
        }
    }
}

/// Time of the last occurrence of a problem. Near a limit, a problem can come and go with every
/// connection, but it is logged only once.
#[derive(Debug, Default)]
struct Trouble(Option<Instant>);

/// One connection. It counts until it is dropped. `I` is what its requests have as an extension.
#[derive(Debug)]
pub(crate) struct Connection<I = TcpConnectInfo> {
    socket: Either<TcpStream, Box<TlsStream<TcpStream>>>,
    info: I,
    /// `None` once the client has sent its first bytes.
    greeting: Option<Greeting>,
    place: Arc<ConnectionPlace>,
}

/// Where the requests of another node come from.
#[derive(Clone, Debug)]
pub(crate) struct FromNode {
    pub(crate) tcp: TcpConnectInfo,
    /// `None` if the connection is not encrypted.
    pub(crate) proof: Option<ProvenNode>,
    pub(crate) recognition: Recognition,
}

/// Where the requests at the control port come from.
#[derive(Clone, Debug)]
pub(crate) struct FromOperator {
    pub(crate) tcp: TcpConnectInfo,
    pub(crate) recognition: Recognition,
}

/// Where the requests of a client come from.
#[derive(Clone, Debug)]
pub(crate) struct FromClient {
    pub(crate) tcp: TcpConnectInfo,
    /// The certificate that the client has shown, if it has one.
    pub(crate) certificate: Option<ClientCertificate>,
}

/// Number of bytes that the client still has to send, and the time limit for them.
struct Greeting {
    bytes: usize,
    late: BoxFuture<'static, ()>,
}

/// Opens a port.
///
/// # Errors
/// If the address is in use, or not one of this machine.
pub(crate) fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    }?;
    // Connections of the last process may linger.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

impl Connections {
    /// Connections of gRPC clients, which are accepted until the node drains.
    pub(crate) fn new(listener: TcpListener, stop: &Stop) -> Self {
        Self {
            listener,
            stop: stop.clone(),
            places: ConnectionPlaces::new(CONNECTIONS_MAX),
            tls: Vec::new(),
            cluster: None,
            greeting_max: Some(GREETING_MAX),
            handshakes: FuturesUnordered::new(),
            pause: None,
            failing: Trouble::default(),
            full: Trouble::default(),
            unproven: Trouble::default(),
        }
    }

    /// Sets another upper bound for the number of connections.
    pub(crate) fn with_places(self, places: usize) -> Self {
        let places = ConnectionPlaces::new(places);
        Self { places, ..self }
    }

    /// Counts the connections for the quotas of namespaces.
    pub(crate) fn counted_by(self, cluster: &Cluster) -> Self {
        let cluster = Some(cluster.clone());
        Self { cluster, ..self }
    }

    /// Removes the time limit for the first bytes of a connection. For HTTP/1, whose first bytes
    /// have no fixed length; the server must then limit the time of each request itself.
    pub(crate) fn without_greeting(self) -> Self {
        Self {
            greeting_max: None,
            ..self
        }
    }

    /// Accepts TLS as well, if there is a certificate. Several can be added, of which the first one
    /// that exists is used.
    pub(crate) fn with_tls(mut self, tls: Arc<Tls>) -> Self {
        self.tls.push(Encryption::Clients(tls));
        self
    }

    /// Accepts TLS from nodes as well, as soon as this node has a certificate.
    pub(crate) fn with_node_tls(mut self, tls: NodeTls) -> Self {
        self.tls.push(Encryption::Nodes(tls));
        self
    }

    /// Returns the next socket. After an error, accepting continues: at once if only one connection
    /// was lost, otherwise after a pause. A lasting problem is logged once.
    fn poll_accept(&mut self, context: &mut Context<'_>) -> Poll<TcpStream> {
        loop {
            if let Some(pause) = &mut self.pause {
                ready!(pause.poll_unpin(context));
                self.pause = None;
            }
            match ready!(self.listener.poll_accept(context)) {
                Ok((socket, _)) => {
                    if self.failing.is_over() {
                        info!("new connections are accepted again");
                    }
                    // Send without Nagle's delay, because replies are small and a client waits for
                    // each. If this fails, the first read will fail, too.
                    socket.set_nodelay(true).ok();
                    return Poll::Ready(socket);
                }
                Err(error) if is_of_one_connection(&error) => {
                    debug!(%error, "a connection was lost before it was accepted");
                }
                Err(error) => {
                    if self.failing.is_new() {
                        warn!(%error, "no connection can be accepted; trying again");
                    }
                    self.pause = Some(sleep(ACCEPT_AGAIN_AFTER).boxed());
                }
            }
        }
    }

    /// Takes a place for one more connection, if there is one.
    fn place(&mut self) -> Option<Arc<ConnectionPlace>> {
        if let Some(place) = self.places.take_free() {
            if self.full.is_over() {
                info!("there is room for new connections again");
            }
            return Some(place);
        }
        if self.full.is_new() {
            warn!("too many connections; those of strangers are closed, and then new ones");
        }
        // Clients are no strangers where they need not prove an identity.
        let admits_all = |cluster: &Cluster| cluster.access().mode() != Mode::Enforce;
        match self.cluster.as_ref().is_some_and(admits_all) {
            true => None,
            false => self.places.take_from_stranger(),
        }
    }
}

impl Connections {
    /// Lets a new connection count until it ends.
    fn counted(&self, connection: Connection) -> Connection {
        let client = connection.info.remote_addr();
        if let Some((cluster, client)) = self.cluster.as_ref().zip(client) {
            connection.place.count(|| cluster.opened(client));
        }
        connection
    }

    /// Logs why a connection has ended before its first request.
    fn came_to_nothing(&mut self, error: &io::Error) {
        let is_of_node = matches!(self.tls.first(), Some(Encryption::Nodes(_)));
        let is_untrusted = error.kind() == io::ErrorKind::InvalidData;
        self.unproven.is_over();
        if is_of_node && is_untrusted && self.unproven.is_new() {
            warn!(%error, "no encrypted connection with a node");
        } else {
            debug!(%error, "a connection failed before its first request");
        }
    }
}

impl Trouble {
    /// Records an occurrence. Returns whether it is the first one, which is worth a log line.
    fn is_new(&mut self) -> bool {
        self.0.replace(Instant::now()).is_none()
    }

    /// Returns whether a problem has ended since the last call.
    fn is_over(&mut self) -> bool {
        let is_over = self
            .0
            .is_some_and(|last| last.elapsed() >= TROUBLE_OVER_AFTER);
        if is_over {
            self.0 = None;
        }
        is_over
    }
}

/// Whether `accept` failed because of a single connection, so that the next call may succeed.
fn is_of_one_connection(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::ConnectionRefused
            | io::ErrorKind::Interrupted
    )
}

/// Resolves when the time limit for the first bytes of a new connection has passed.
fn late(within: Duration, stop: Stop) -> BoxFuture<'static, ()> {
    let draining = async move {
        stop.draining().await;
        sleep(LAST_GREETING_MAX).await;
    };
    async move {
        tokio::select! {
            () = sleep(within) => {}
            () = draining => {}
        }
    }
    .boxed()
}

fn too_late() -> io::Error {
    let text = "the client sent no request in time";
    io::Error::new(io::ErrorKind::TimedOut, text)
}

impl Connection {
    /// Whether the client uses TLS.
    pub(crate) const fn is_encrypted(&self) -> bool {
        matches!(self.socket, Either::Right(_))
    }

    fn plain(socket: TcpStream, place: Arc<ConnectionPlace>, greeting: Option<Greeting>) -> Self {
        Self {
            info: socket.connect_info(),
            socket: Either::Left(socket),
            greeting,
            place,
        }
    }

    /// Finds out whether the client uses TLS, and does the handshake if so.
    async fn shake_hands(
        socket: TcpStream,
        place: Arc<ConnectionPlace>,
        mut greeting: Greeting,
        tls: TlsAcceptor,
    ) -> io::Result<Self> {
        let mut first = [0];
        let read = tokio::select! {
            biased;
            read = socket.peek(&mut first) => read?,
            () = &mut greeting.late => return Err(too_late()),
        };
        if read == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if first != [HANDSHAKE] {
            return Ok(Self::plain(socket, place, Some(greeting)));
        }
        let info = socket.connect_info();
        let stream = tokio::select! {
            biased;
            stream = tls.accept(socket) => stream.map_err(|error| {
                let from = info.remote_addr.map(|from| from.to_string());
                let from = from.unwrap_or_default();
                io::Error::new(error.kind(), format!("{from}: {}", handshake_error(&error)))
            })?,
            () = &mut greeting.late => return Err(too_late()),
        };
        Ok(Self {
            info,
            socket: Either::Right(Box::new(stream)),
            greeting: Some(greeting),
            place,
        })
    }
}

impl Connection {
    /// Adds to its requests which node has proven to send them.
    pub(crate) fn of_node(self) -> Connection<FromNode> {
        let proof = match &self.socket {
            Either::Left(_) => None,
            Either::Right(stream) => {
                let (_, session) = stream.get_ref();
                let certificate = session.peer_certificates().and_then(<[_]>::first);
                certificate.map(|certificate| ProvenNode {
                    name: NodeName::of(certificate),
                })
            }
        };
        let recognition = self.place.recognition();
        self.with_info(|tcp| FromNode {
            tcp,
            proof,
            recognition,
        })
    }

    /// Lets its requests note that they have the control token.
    pub(crate) fn of_operator(self) -> Connection<FromOperator> {
        let recognition = self.place.recognition();
        self.with_info(|tcp| FromOperator { tcp, recognition })
    }

    /// Adds to its requests the certificate that the client has shown. `nodes` has the authorities
    /// of the nodes, whose certificates are no client's.
    pub(crate) fn of_client(self, nodes: &NodeTls) -> Connection<FromClient> {
        let certificate = self.certificate(nodes);
        self.with_info(|tcp| FromClient { tcp, certificate })
    }

    /// The certificate that the client has shown; `None` if there is none.
    pub(crate) fn certificate(&self, nodes: &NodeTls) -> Option<ClientCertificate> {
        let Either::Right(stream) = &self.socket else {
            return None;
        };
        let (_, session) = stream.get_ref();
        let shown = session.peer_certificates()?;
        let own = nodes.certificate();
        let authorities = own.as_ref().map(|own| own.authorities());
        ClientCertificate::new(shown, authorities.unwrap_or_default())
    }

    fn with_info<I>(self, info: impl FnOnce(TcpConnectInfo) -> I) -> Connection<I> {
        let Self {
            socket,
            info: tcp,
            greeting,
            place,
        } = self;
        Connection {
            socket,
            info: info(tcp),
            greeting,
            place,
        }
    }
}

impl Greeting {
    /// Counts bytes that the client has sent. Returns whether it has sent enough.
    fn is_over(&mut self, bytes: usize) -> bool {
        self.bytes = self.bytes.saturating_sub(bytes);
        self.bytes == 0
    }
}

impl fmt::Debug for Greeting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Greeting")
            .field("bytes", &self.bytes)
            .finish_non_exhaustive()
    }
}

impl Stream for Connections {
    type Item = io::Result<Connection>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            while let Poll::Ready(Some(done)) = self.handshakes.poll_next_unpin(context) {
                match done {
                    Ok(connection) => return Poll::Ready(Some(Ok(self.counted(connection)))),
                    Err(error) => self.came_to_nothing(&error),
                }
            }
            let socket = ready!(self.poll_accept(context));
            let Some(place) = self.place() else {
                continue;
            };
            let greeting = self.greeting_max.map(|within| Greeting {
                bytes: GREETING_BYTES,
                late: late(within, self.stop.clone()),
            });
            match (self.tls.iter().find_map(Encryption::acceptor), greeting) {
                (Some(tls), Some(greeting)) => {
                    let held = Arc::clone(&place);
                    let mut shaking = Connection::shake_hands(socket, place, greeting, tls).boxed();
                    let handshake = poll_fn(move |context| {
                        let polled = shaking.poll_unpin(context);
                        held.unless_lost(context, polled)
                    });
                    self.handshakes.push(handshake.boxed());
                }
                (_, greeting) => {
                    let connection = Connection::plain(socket, place, greeting);
                    return Poll::Ready(Some(Ok(self.counted(connection))));
                }
            }
        }
    }
}

impl<I: Clone + Send + Sync + 'static> Connected for Connection<I> {
    type ConnectInfo = I;

    fn connect_info(&self) -> I {
        self.info.clone()
    }
}

impl<I: Unpin> AsyncRead for Connection<I> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.socket).poll_read(context, buffer);
        if let Some(greeting) = &mut self.greeting {
            if read.is_ready() {
                if greeting.is_over(buffer.filled().len() - before) {
                    self.greeting = None;
                }
            } else if greeting.late.poll_unpin(context).is_ready() {
                return Poll::Ready(Err(too_late()));
            }
        }
        self.place.unless_lost(context, read)
    }
}

impl<I: Unpin> AsyncWrite for Connection<I> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.socket).poll_write(context, bytes);
        self.place.unless_lost(context, polled)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.socket).poll_write_vectored(context, slices);
        self.place.unless_lost(context, polled)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.socket).poll_flush(context);
        self.place.unless_lost(context, polled)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.socket).poll_shutdown(context);
        self.place.unless_lost(context, polled)
    }
}

#[cfg(test)]
mod tests;
