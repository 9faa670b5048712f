//! Decides to which server a call goes: to the leader of its queue or partition if that is known
//! and reachable, otherwise to the configured server, which forwards the call. If several servers
//! are configured, the next one is used when the current one cannot be reached. While
//! the configured server is frozen, any node that answers takes its place.
//!
//! Promises: no call fails because of routing that the configured server would accept. A node that
//! could not be reached is avoided for a while. Does not decide which calls are repeated.

mod cluster_view;
mod leader_watch;
mod learning;
mod route;
mod watchdog;

use std::collections::HashMap;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use millrace_proto::v1::LocateRequest;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tonic::transport::Channel;

pub(crate) use self::leader_watch::{LeaderWatch, leader_changed};
pub(crate) use self::route::{Route, RouteId};
pub(crate) use self::watchdog::SILENT;

use self::cluster_view::ClusterView;
use self::route::{Purpose, Recipient, Target};
use self::watchdog::LastProbe;
use crate::client::{self, ClientOptions};
use crate::error::Error;
use crate::identity::IdentityFiles;
use crate::token::TokenFile;
use crate::{proxy, task};

/// How long the first call waits for the names of the leaders. After that, it goes to the
/// configured server.
const LEARN_WITHIN: Duration = Duration::from_secs(1);
/// Time limit for a connection to a leader: short, because the configured server can forward the
/// call.
const DIRECT_CONNECT_WITHIN: Duration = Duration::from_secs(1);

/// Upper bound for the routes that share a connection. A broker allows 1000 calls on one, and lets
/// further ones wait.
const ROUTES_MAX: usize = 900;

/// Routing state that all clones of a client share.
#[derive(Debug)]
pub(crate) struct Routing {
    options: ClientOptions,
    tokens: TokenFile,
    identity: IdentityFiles,
    servers: Vec<ConfiguredServer>,
    /// Index of the configured server in use.
    current: AtomicUsize,
    known: Mutex<ClusterView>,
    /// Counts updates of `known`. When this sender is dropped, the task that watches the cluster
    /// ends.
    learned: watch::Sender<u64>,
    learning: OnceLock<()>,
    /// Feature level of the cluster, once a call has asked for it.
    feature_level: AtomicU32,
    probes: Mutex<HashMap<Target, LastProbe>>,
}

/// A configured server, with the connection to it.
#[derive(Debug)]
struct ConfiguredServer {
    url: String,
    connection: Mutex<ServerConnection>,
}

/// A connection that was made with a certain certificate of the client.
#[derive(Clone, Debug)]
struct ServerConnection {
    /// Each call and each stream has a route, and so a reference.
    channel: Arc<Channel>,
    /// Number of the certificate.
    identity: u64,
}

impl ServerConnection {
    /// True if further calls need a new connection. Those that run keep this one.
    fn is_outdated(&self, identity: u64) -> bool {
        self.identity != identity || Arc::strong_count(&self.channel) > ROUTES_MAX
    }
}

impl ConfiguredServer {
    /// The connection. It is replaced when it is full, and once the client has another certificate,
    /// unless that cannot be used.
    fn channel(&self, options: &ClientOptions, identity: &IdentityFiles) -> Arc<Channel> {
        // The value is only replaced as a whole, so a panic cannot damage it.
        let connection = self.connection.lock();
        let mut connection = connection.unwrap_or_else(PoisonError::into_inner);
        let revision = identity.current().map(|(revision, _)| revision);
        if revision.is_ok_and(|revision| connection.is_outdated(revision))
            && let Ok(renewed) = connect(&self.url, options.connect_timeout, (options, identity))
        {
            *connection = renewed;
        }
        Arc::clone(&connection.channel)
    }
}

/// Prepares a connection, which the first call opens.
///
/// # Errors
/// When the URL, the authorities, the certificate or the proxy cannot be used.
fn connect(
    url: &str,
    within: Duration,
    (options, identity): (&ClientOptions, &IdentityFiles),
) -> Result<ServerConnection, Error> {
    let (revision, identity) = identity.current()?;
    let endpoint = client::endpoint(url, (options, identity))?;
    Ok(ServerConnection {
        channel: Arc::new(proxy::channel(endpoint, within)?),
        identity: revision,
    })
}

impl Routing {
    /// Prepares connections to the configured servers.
    ///
    /// # Errors
    /// When a URL is malformed.
    pub(crate) fn new(
        options: &ClientOptions,
        authorities: Option<std::path::PathBuf>,
    ) -> Result<Self, Error> {
        let urls = options.url.split(',').map(str::trim);
        let identity = IdentityFiles::new(options.tls_identity.as_ref(), authorities);
        let server = |url: &str| {
            let connection = connect(url, options.connect_timeout, (options, &identity))?;
            Ok(ConfiguredServer {
                url: url.to_owned(),
                connection: Mutex::new(connection),
            })
        };
        Ok(Self {
            options: options.clone(),
            tokens: TokenFile::new(options.token_file.as_deref()),
            servers: urls.map(server).collect::<Result<_, Error>>()?,
            identity,
            current: AtomicUsize::new(0),
            known: Mutex::default(),
            learned: watch::Sender::new(0),
            learning: OnceLock::new(),
            feature_level: AtomicU32::new(0),
            probes: Mutex::default(),
        })
    }

    /// Resolves when a stream that is opened now has to be opened anew, because its token will end,
    /// or because the client has another certificate.
    pub(crate) fn renewal(&self) -> impl Future<Output = ()> + Send + use<> {
        let (token, certificate) = (self.tokens.renewal(), self.identity.renewal());
        async move {
            tokio::select! {
                () = token => {}
                () = certificate => {}
            }
        }
    }

    /// The highest feature level that the cluster is known to have; 0 if it was never asked.
    pub(crate) fn feature_level(&self) -> u32 {
        self.feature_level.load(Ordering::Relaxed)
    }

    /// Notes the feature level of the cluster, which never falls.
    pub(crate) fn reached_level(&self, level: u32) {
        self.feature_level.fetch_max(level, Ordering::Relaxed);
    }

    /// Number of configured servers.
    pub(crate) fn servers(&self) -> usize {
        self.servers.len()
    }

    /// The route to the configured server; of several, to the one in use. While that is frozen, to
    /// the node that takes its place.
    pub(crate) fn configured(&self) -> Route {
        let substitute = self.known().substitute();
        let substitute = substitute.and_then(|(node, client)| self.direct(node, &client));
        substitute.unwrap_or_else(|| self.server_route(self.server()))
    }

    fn server_route(&self, at: usize) -> Route {
        match self.servers.get(at) {
            Some(server) => {
                let channel = server.channel(&self.options, &self.identity);
                Route::configured(at, channel, self.tokens.clone())
            }
            // Splitting a text returns at least one part.
            None => unreachable!("there is a server"),
        }
    }

    fn server(&self) -> usize {
        self.current.load(Ordering::Relaxed) % self.servers.len().max(1)
    }

    /// Chooses the route to the leader of a queue or partition.
    pub(crate) async fn route_to(self: &Arc<Self>, address: &str, partition: u32) -> Route {
        if !self.options.direct {
            return self.configured();
        }
        self.learn().await;
        if !self.known().has_several_nodes() {
            return self.configured();
        }
        let known = self.known().shard(address, partition);
        let shard = match known {
            Some(shard) => Some(shard),
            None => self.locate(address, partition).await,
        };
        let Some(shard) = shard else {
            return self.configured();
        };
        let (leader, address) = {
            let (known, server) = (self.known(), self.server());
            let leader = known.leader_id(shard).cloned();
            (leader, known.leader(shard, server, Instant::now()))
        };
        let direct = address.and_then(|(node, client)| self.direct(node, &client));
        let route = direct.unwrap_or_else(|| self.configured());
        route.with_purpose(Some(Purpose { shard, leader }))
    }

    /// Identifies what the calls on a route depend on. `None` if the shard matters and is unknown.
    pub(crate) fn route_id(&self, route: &Route) -> Option<RouteId> {
        let is_single_node = self.options.direct && !self.known().has_several_nodes();
        (is_single_node || route.purpose().is_some()).then(|| route.id())
    }

    /// The route to a node that the cluster reported.
    fn direct(&self, node: String, client: &str) -> Option<Route> {
        let configured = self.servers.get(self.server());
        // If the configured URL has TLS, all other connections have it, too.
        let is_tls = configured.is_some_and(|server| server.url.starts_with("https:"));
        let url = format!("{}://{client}", if is_tls { "https" } else { "http" });
        let made_with = (&self.options, &self.identity);
        let connect = || connect(&url, DIRECT_CONNECT_WITHIN, made_with);
        let revision = self.identity.current().map_or(0, |(revision, _)| revision);
        let mut known = self.known();
        let channel = known.channel(&node, client, (revision, connect))?;
        let recipient = Recipient::new(known.cluster(), &node);
        Some(Route::direct(node, recipient, channel, self.tokens.clone()))
    }

    /// The route to another node than that of the configured server, to be watched as well.
    fn second_node(&self) -> Option<Route> {
        // A random choice: not all clients should watch the same node.
        let nth = getrandom::u32().unwrap_or(0);
        let nth = usize::try_from(nth).unwrap_or(0);
        let (node, client) = self.known().second_node(nth, Instant::now())?;
        self.direct(node, &client)
    }

    /// Notes that a call or stream on this route succeeded.
    pub(crate) fn succeeded(&self, route: &Route) {
        if let Some(node) = route.node() {
            self.known().reached(node);
        }
    }

    /// Notes that a call or stream failed. If the server was unreachable, the next attempt uses
    /// another one.
    pub(crate) fn failed(&self, route: &Route, error: &Error) {
        if error.is_not_found() {
            self.known().forget_shards();
        }
        if !error.is_unreachable() {
            return;
        }
        match route.node() {
            Some(node) => self.known().avoid(node, Instant::now()),
            None => self.next_server(route.server()),
        }
    }

    /// Replaces a configured server that cannot be reached by the next one.
    fn next_server(&self, from: usize) {
        let to = (from + 1) % self.servers.len().max(1);
        // Several calls may notice the same failure; only the first of them changes the server.
        let ordering = (Ordering::Relaxed, Ordering::Relaxed);
        self.current
            .compare_exchange(from, to, ordering.0, ordering.1)
            .ok();
    }

    /// Starts the task that watches the cluster, if it does not run yet, and waits briefly for its
    /// first result.
    async fn learn(self: &Arc<Self>) {
        let mut learned = self.learned.subscribe();
        if self.learning.set(()).is_ok() {
            let (routing, alive) = (Arc::downgrade(self), self.learned.subscribe());
            task::spawn(learning::run(routing, alive));
        }
        if *learned.borrow() == 0 {
            // After a timeout, the call goes to the configured server.
            drop(timeout(LEARN_WITHIN, learned.wait_for(|times| *times > 0)).await);
        }
    }

    /// Asks the server for the shard of a queue or partition.
    async fn locate(&self, address: &str, partition: u32) -> Option<u32> {
        let request = LocateRequest {
            addresses: vec![address.to_owned()],
        };
        let mut rpc = self.configured().routing();
        let answer = timeout(LEARN_WITHIN, rpc.locate(request))
            .await
            .ok()?
            .ok()?;
        let located = answer.into_inner().located.into_iter().next()?;
        let mut known = self.known();
        known.remember_shards(address, located.shards);
        known.shard(address, partition)
    }

    fn known(&self) -> MutexGuard<'_, ClusterView> {
        // No code panics while it holds this lock.
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
