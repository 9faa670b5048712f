//! Accepts the connections of a port and limits their number, because each needs a file descriptor
//! and memory. A connection above the limit takes the place of one without a login ([`places`]).
//! If there is none, it is closed at once, and its client tries again later.
//!
//! A connection is closed if its front does not report a greeting in time ([`greeting`]).
//! Otherwise silent connections could use up the limit and delay the stop of the node.
//!
//! A port with a certificate accepts connections with and without TLS, unless it requires TLS. So
//! nodes and probes can connect without TLS, and no second port is needed.

mod greeting;
mod handshake;
mod places;
mod proxy;

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, Stream, StreamExt as _};
use millrace_cluster::{Arrival, Direction, Mode, NO_MAJORITY, Stop, WhenCutOff};
use millrace_crds::listeners::TlsMode;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::{Instant, Sleep, sleep};
use tokio_util::either::Either;
use tracing::{debug, info, warn};

use self::greeting::GreetingLimits;
use self::handshake::{Arriving, Certificates, Failure};
use self::places::ConnectionPlaces;
use crate::close_log::CloseLog;
use crate::connection::{Connection, LINGER_MAX, Socket, peer_certificates};
use crate::counters::{Dropped, ProtocolCounters};
use crate::link::{Account, Link, LinkState, is_client_gone};
use crate::listener::{ListenerSettings, Services};
use crate::memory::Buffered;
use crate::{Tenant, Unread};

pub(crate) use greeting::GreetingTimer;
pub use handshake::Encryption;
pub(crate) use places::ConnectionPlace;
pub use places::Recognition;

/// Default bound for the connections of one listener: several times the clients of a busy cluster,
/// and a quarter of the file descriptors that a container usually has.
pub const CONNECTIONS_DEFAULT: usize = 4_096;
/// Upper bound for the connections that wait to be accepted. The default of 128 is too low when all
/// clients return at once: the system drops the rest, which try again only after seconds.
/// Linux lowers it to `net.core.somaxconn`.
const BACKLOG: u32 = 65_535;
/// Pause between two attempts to accept a connection while the system has no file descriptors or
/// memory.
const ACCEPT_AGAIN_AFTER: Duration = Duration::from_millis(100);

/// A problem that has not occurred for this long is over.
const TROUBLE_OVER_AFTER: Duration = Duration::from_secs(10);

/// The connections of one port, as a stream without an end.
#[derive(Debug)]
pub struct Acceptor {
    listener: TcpListener,
    stop: Stop,
    places: ConnectionPlaces,
    /// Certificates for TLS. The first one that exists is used.
    tls: Vec<Arc<dyn Encryption>>,
    token_tls: Option<Arc<dyn Encryption>>,
    /// `None` if the connections are not those of clients.
    clients: Option<Clients>,
    close_log: Arc<CloseLog>,
    greeting: GreetingLimits,
    linger_max: Duration,
    /// Number of connections that know of the drain.
    drained: Arc<AtomicU64>,
    /// TLS handshakes in progress.
    handshakes: FuturesUnordered<BoxFuture<'static, Result<Arriving<Socket>, Failure>>>,
    /// Pause because the system has no file descriptors or memory for another connection.
    pause: Option<Pin<Box<Sleep>>>,
    /// True while `accept` fails because the system has no file descriptors or memory.
    failing: Trouble,
    /// Connections are closed because the limit is reached.
    full: Trouble,
    /// Connections are closed because they lack TLS, or their handshakes fail.
    insecure: Trouble,
}

/// The parts of a listener for clients.
#[derive(Debug)]
struct Clients {
    settings: Arc<ListenerSettings>,
    services: Services,
    counters: Arc<ProtocolCounters>,
    when_cut_off: WhenCutOff,
}

/// Time of the last occurrence of a problem. Near a limit, a problem can come and go with every
/// connection, but it is logged only once.
#[derive(Debug, Default)]
struct Trouble(Option<Instant>);

/// Opens a port.
///
/// # Errors
/// If the address is in use, or not one of this machine.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    }?;
    // Connections of the last process may linger.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

impl Acceptor {
    /// Accepts connections without TLS. `stop` shortens their time for the greeting.
    #[must_use]
    pub fn new(listener: TcpListener, stop: &Stop) -> Self {
        let name = listener.local_addr().map(|it| it.to_string());
        Self {
            close_log: Arc::new(CloseLog::new(name.unwrap_or_default())),
            listener,
            stop: stop.clone(),
            places: ConnectionPlaces::new(CONNECTIONS_DEFAULT),
            tls: Vec::new(),
            token_tls: None,
            clients: None,
            greeting: GreetingLimits::default(),
            linger_max: LINGER_MAX,
            drained: Arc::default(),
            handshakes: FuturesUnordered::new(),
            pause: None,
            failing: Trouble::default(),
            full: Trouble::default(),
            insecure: Trouble::default(),
        }
    }

    /// Sets another upper bound for the number of connections.
    #[must_use]
    pub fn with_places(self, places: usize) -> Self {
        let places = ConnectionPlaces::new(places);
        Self { places, ..self }
    }

    /// Accepts TLS as well, if there is a certificate. Several can be added, of which the first one
    /// that exists is used.
    #[must_use]
    pub fn with_tls(mut self, tls: Arc<dyn Encryption>) -> Self {
        self.tls.push(tls);
        self
    }

    /// Serves the certificate of the control token to callers that ask for it by its name.
    #[must_use]
    pub fn with_token_tls(mut self, tls: Arc<dyn Encryption>) -> Self {
        self.token_tls = Some(tls);
        self
    }

    pub(crate) fn for_clients(self, settings: Arc<ListenerSettings>, services: &Services) -> Self {
        let places = settings.connections_max;
        let close_log = Arc::new(CloseLog::new(settings.kind.name.to_owned()));
        let clients = Some(Clients {
            when_cut_off: WhenCutOff::Refuse,
            counters: services.counters.of(settings.kind.protocol),
            settings,
            services: services.clone(),
        });
        Self {
            clients,
            close_log,
            ..self
        }
        .with_places(places)
    }

    pub(crate) const fn set_when_cut_off(&mut self, rule: WhenCutOff) {
        if let Some(clients) = &mut self.clients {
            clients.when_cut_off = rule;
        }
    }

    pub(crate) fn is_on_loopback(&self) -> bool {
        let address = self.listener.local_addr();
        address.is_ok_and(|it| it.ip().to_canonical().is_loopback())
    }

    /// Returns the next socket. After an error, accepting continues: at once if only one connection
    /// was lost, otherwise after a pause. A lasting problem is logged once.
    fn poll_accept(&mut self, context: &mut Context<'_>) -> Poll<(TcpStream, SocketAddr)> {
        loop {
            if let Some(pause) = &mut self.pause {
                ready!(pause.poll_unpin(context));
                self.pause = None;
            }
            match ready!(self.listener.poll_accept(context)) {
                Ok((socket, address)) => {
                    if self.failing.is_over() {
                        info!("new connections are accepted again");
                    }
                    // Send without Nagle's delay, because replies are small and a client waits for
                    // each. If this fails, the first read will fail, too.
                    socket.set_nodelay(true).ok();
                    return Poll::Ready((socket, address));
                }
                Err(error) if is_of_one_connection(&error) => {
                    debug!(%error, "a connection was lost before it was accepted");
                }
                Err(error) => {
                    if self.failing.is_new() {
                        warn!(%error, "no connection can be accepted; trying again");
                    }
                    self.pause = Some(Box::pin(sleep(ACCEPT_AGAIN_AFTER)));
                }
            }
        }
    }

    /// Takes a place for one more connection, if there is one.
    fn place(&mut self, address: SocketAddr) -> Option<Arc<ConnectionPlace>> {
        if self.clients.as_ref().is_some_and(Clients::are_refused) {
            self.refuse(address, Dropped::NoMajority, NO_MAJORITY);
            return None;
        }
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
        let place = match self.clients.as_ref().is_none_or(Clients::must_log_in) {
            true => self.places.take_from_stranger(),
            false => None,
        };
        match place {
            Some(_) => self.count_dropped(Dropped::Evicted),
            None => self.refuse(
                address,
                Dropped::Full,
                "the listener has too many connections",
            ),
        }
        place
    }

    fn refuse(&self, address: SocketAddr, reason: Dropped, text: &str) {
        self.count_dropped(reason);
        self.close_log.write(address, None, &text);
    }

    fn count_dropped(&self, reason: Dropped) {
        if let Some(clients) = &self.clients {
            clients.counters.count_dropped(reason);
        }
    }

    /// Makes a connection for the front; `None` if it lacks TLS that the listener requires.
    fn admit(&mut self, arriving: Arriving<Socket>) -> Option<Connection> {
        let address = arriving.address;
        let is_encrypted = matches!(arriving.socket, Either::Right(_));
        if let Some(clients) = &self.clients
            && !is_encrypted
            && clients.requires_tls()
        {
            self.insecure.is_over();
            if self.insecure.is_new() {
                let listener = clients.settings.kind.name;
                let has_certificate = self.tls.iter().any(|tls| tls.acceptor().is_some());
                warn!(listener, %address, has_certificate, "closing connections without TLS");
            }
            self.refuse(address, Dropped::TlsRequired, "the listener requires TLS");
            return None;
        }
        let certificate = peer_certificates(&arriving.socket)
            .and_then(|shown| self.tls.first()?.client_certificate(shown));
        let clients = self.clients.as_ref();
        let link = Link(Arc::new(LinkState {
            address,
            is_encrypted,
            certificate,
            has_greeted: AtomicBool::new(false),
            close_log: Arc::clone(&self.close_log),
            is_close_logged: AtomicBool::new(false),
            stop: self.stop.clone(),
            drained: Arc::clone(&self.drained),
            account: clients.map(|clients| clients.account(&arriving)),
        }));
        arriving.place.belongs_to(&link);
        let Arriving {
            socket,
            greeting,
            place,
            ..
        } = arriving;
        let connection = Connection::new(socket, link, greeting, place, self.linger_max);
        Some(connection)
    }

    /// Counts and logs a connection that has ended before its front got it.
    fn failed(&mut self, failure: Failure) {
        match failure {
            Failure::Gone => {}
            Failure::Evicted(address, error) => self.close_log.write(address, None, &error),
            Failure::Proxy(address, error) => {
                let text = format!("a proxy sent no valid header of the PROXY protocol: {error}");
                self.close_log.write(address, None, &text);
            }
            Failure::Late(address) => self.refuse(
                address,
                Dropped::Silent,
                "the client sent no request in time",
            ),
            Failure::Tls(address, error) => {
                self.count_dropped(Dropped::TlsFailed);
                self.insecure.is_over();
                match self.tls.first().and_then(|tls| tls.warning(&error)) {
                    Some(text) if self.insecure.is_new() => {
                        let error = format!("{address}: {text}");
                        warn!(%error, "no encrypted connection with a node");
                    }
                    None if !is_client_gone(&error) => {
                        self.close_log
                            .write(address, None, &handshake::explain(&error))
                    }
                    _ => debug!(%address, %error, "a TLS handshake has failed"),
                }
            }
        }
    }
}

impl Clients {
    fn are_refused(&self) -> bool {
        self.when_cut_off == WhenCutOff::Refuse && self.services.cluster.is_cut_off()
    }

    fn must_log_in(&self) -> bool {
        self.services.cluster.access().mode() == Mode::Enforce
    }

    fn requires_tls(&self) -> bool {
        match self.settings.tls {
            // The web page refuses each request instead, so that a browser can show the reason.
            _ if self.settings.kind.is_for_page() => false,
            TlsMode::Optional => false,
            TlsMode::Required => true,
            TlsMode::RequiredInEnforce => self.must_log_in(),
        }
    }

    fn account(&self, arriving: &Arriving<Socket>) -> Account {
        let (kind, budget) = (self.settings.kind, &self.services.budget);
        let arrival = Arrival {
            protocol: kind.protocol,
            listener: kind.name,
            client: arriving.address,
            when_cut_off: self.when_cut_off,
            is_encrypted: matches!(arriving.socket, Either::Right(_)),
        };
        let memory = budget.account(Tenant::Host(arriving.address.ip()));
        Account {
            row: self.services.cluster.opened(arrival),
            counters: Arc::clone(&self.counters),
            buffered: Buffered::new(&memory),
            unread: Unread::new(&memory),
            memory,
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

impl Stream for Acceptor {
    type Item = Connection;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Connection>> {
        loop {
            while let Poll::Ready(Some(done)) = self.handshakes.poll_next_unpin(context) {
                match done.map(|arriving| self.admit(arriving)) {
                    Ok(Some(connection)) => return Poll::Ready(Some(connection)),
                    Ok(None) => {}
                    Err(failure) => self.failed(failure),
                }
            }
            let (socket, address) = ready!(self.poll_accept(context));
            let Some(place) = self.place(address) else {
                continue;
            };
            let arriving = Arriving {
                socket,
                address,
                place,
                greeting: GreetingTimer::start(self.greeting, self.stop.clone()),
            };
            let tls = Certificates {
                usual: self.tls.iter().find_map(|tls| tls.acceptor()),
                of_token: self.token_tls.as_ref().and_then(|tls| tls.acceptor()),
            };
            let mut proxies = self.clients.iter().flat_map(|it| &it.settings.proxies);
            let is_proxied = proxies.any(|range| range.contains(&address.ip().to_canonical()));
            if tls.exist() || is_proxied {
                let place = Arc::clone(&arriving.place);
                let mut shaking = arriving.shake_hands(is_proxied, tls).boxed();
                self.handshakes.push(Box::pin(poll_fn(move |context| {
                    let polled = shaking.poll_unpin(context).map(Ok);
                    let polled = place.unless_lost(context, Direction::Read, polled);
                    polled.map(|done| done.unwrap_or_else(|it| Err(Failure::Evicted(address, it))))
                })));
            } else if let Some(connection) = self.admit(arriving.plain()) {
                return Poll::Ready(Some(connection));
            }
        }
    }
}

#[cfg(test)]
mod tests;
