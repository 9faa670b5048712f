//! The client: opens connections when they are needed, and sends each call to the right server.
//! Clones are cheap and share the connections.

use std::fmt::Display;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Status};

use crate::admin::Admin;
use crate::consumer::{Consumer, ConsumerOptions};
use crate::error::{Applied, Error};
use crate::health::Cohorts;
use crate::identity::{ClientIdentity, Pem};
use crate::publisher::{Publisher, PublisherOptions, StreamPool};
use crate::reader::Reader;
use crate::requests::Requests;
use crate::routing::{LeaderWatch, Route, Routing, SILENT, leader_changed};
use crate::token;

/// HTTP/2 window of a stream. The default of h2, 64 KiB, would limit a stream to about 1 MB/s over
/// a wide network.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
/// HTTP/2 window of a connection: several streams can be busy at once.
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// Largest HTTP/2 frame that the client accepts, the same as for servers. With the default of 16
/// KiB, a reader is a tenth slower.
const FRAME_BYTES_MAX: u32 = 1 << 20;
/// Upper bound for one reply: 4 MiB of messages, or one message of the largest size (16 MiB), and
/// their framing.
pub(crate) const REPLY_BYTES_MAX: usize = 20 << 20;
/// While calls are open, the client sends a ping when the server has been silent for this long.
const KEEPALIVE: Duration = Duration::from_secs(5);
/// The connection counts as lost if the server does not answer a ping within this time.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval of TCP keepalives: proxies forget idle connections after about a minute.
const TCP_KEEPALIVE: Duration = Duration::from_secs(20);

/// Settings of a [`Client`]: the servers, and time limits.
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// URL of a server: `http://HOST:PORT`, or `https://HOST:PORT` for TLS. Several nodes of the
    /// same cluster can be given, separated by commas; the client uses the next one when a node
    /// cannot be reached.
    pub url: String,
    /// Certificates, in PEM, of the authorities that may sign server certificates. Only used with
    /// `https`. `None`: the authorities that this machine trusts.
    pub tls_authorities: Option<Vec<u8>>,
    /// Name for which the server's certificate must be valid. Only used with `https`. `None`: the
    /// host in the URL.
    pub tls_server_name: Option<String>,
    /// Certificate by which the client proves its identity, in place of a token. Needs `https`. Its
    /// files are read again when they change.
    pub tls_identity: Option<ClientIdentity>,
    /// File with the token by which the client proves its identity. It is read again before new
    /// calls, because Kubernetes replaces it. Default: the file that `MILLRACE_TOKEN_FILE` names,
    /// or `/var/run/secrets/millrace.dev/token` if it exists.
    pub token_file: Option<PathBuf>,
    /// Time limit for opening a connection.
    pub connect_timeout: Duration,
    /// Time limit for a call with a single answer. If the call asks the server to wait, that time
    /// is added.
    pub call_timeout: Duration,
    /// Whether the client connects directly to the node that leads a queue or partition. If not, or
    /// if that node cannot be reached, calls go to the configured server, which forwards them.
    pub direct: bool,
}

impl ClientOptions {
    /// Options with the default limits: 5 s to connect, 30 s for an answer.
    #[must_use]
    pub fn new(url: impl Into<String>) -> Self {
        Self {
            url: url.into(),
            tls_authorities: None,
            tls_server_name: None,
            tls_identity: None,
            token_file: token::file_default(),
            connect_timeout: Duration::from_secs(5),
            call_timeout: Duration::from_secs(30),
            direct: true,
        }
    }

    /// Sends all calls to the configured server. For networks in which the client cannot reach the
    /// other nodes.
    #[must_use]
    pub fn no_direct(self) -> Self {
        Self {
            direct: false,
            ..self
        }
    }
}

impl<U: Into<String>> From<U> for ClientOptions {
    fn from(url: U) -> Self {
        Self::new(url)
    }
}

/// What a call does if its server is frozen, and another broker answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnSilence {
    /// Waits for the keepalive, so that a server that is only slow can finish the call.
    Wait,
    /// Ends like a call whose connection is lost.
    Fail,
    /// Goes to another server.
    Repeat,
}

/// A client of one cluster.
#[derive(Clone, Debug)]
pub struct Client {
    options: ClientOptions,
    routing: Arc<Routing>,
    requests: Arc<Requests>,
    cohorts: Arc<Cohorts>,
    stream_pool: Arc<StreamPool>,
    may_probe: bool,
}

impl Client {
    /// Creates a client; the first call opens the connection. Must be called within a tokio
    /// runtime.
    ///
    /// # Errors
    /// When the URL, the certificates of the authorities or `MILLRACE_PROXY` are malformed.
    pub fn connect(options: impl Into<ClientOptions>) -> Result<Self, Error> {
        Self::create(options.into(), None)
    }

    /// As `connect`, and trusts the authorities in a PEM file, which is read again when it changes.
    ///
    /// # Errors
    /// As `connect`, and when the file cannot be read.
    pub fn connect_trusting(
        options: impl Into<ClientOptions>,
        authorities: impl Into<PathBuf>,
    ) -> Result<Self, Error> {
        Self::create(options.into(), Some(authorities.into()))
    }

    fn create(options: ClientOptions, authorities: Option<PathBuf>) -> Result<Self, Error> {
        let routing = Arc::new(Routing::new(&options, authorities)?);
        Ok(Self {
            options,
            routing,
            requests: Arc::default(),
            cohorts: Arc::default(),
            stream_pool: Arc::default(),
            may_probe: true,
        })
    }

    /// The URL as configured; several are separated by commas.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.options.url
    }

    /// Creates a publisher for a queue or topic. If a client has many publishers for queues, they
    /// share streams; otherwise each has its own.
    #[must_use]
    pub fn publisher(&self, address: impl Into<String>, options: PublisherOptions) -> Publisher {
        Publisher::new(self.clone(), address.into(), options, None)
    }

    /// As `publisher`, but all messages go to this partition of the topic, whatever their keys. The
    /// brokers need feature level 3.
    #[must_use]
    pub fn partition_publisher(
        &self,
        topic: impl Into<String>,
        partition: u32,
        options: PublisherOptions,
    ) -> Publisher {
        Publisher::new(self.clone(), topic.into(), options, Some(partition))
    }

    /// Creates a consumer of a queue, with its own session.
    #[must_use]
    pub fn consumer(&self, address: impl Into<String>, options: ConsumerOptions) -> Consumer {
        self.consumer_with_selector(address, options, "", None)
    }

    /// As `consumer`, but with leases of this length, 1 s to 12 h, instead of the queue's. The
    /// brokers need feature level 3; version 0.1.0 ignores the length.
    #[must_use]
    pub fn consumer_with_lease(
        &self,
        address: impl Into<String>,
        options: ConsumerOptions,
        lease: Duration,
    ) -> Consumer {
        self.consumer_with_selector(address, options, "", Some(lease))
    }

    /// As `consumer`, but only for messages that fulfil a condition, such as `region = 'eu'`. Needs
    /// feature level 5 unless `selector` is empty. A `lease` is as in `consumer_with_lease`.
    #[must_use]
    pub fn consumer_with_selector(
        &self,
        address: impl Into<String>,
        options: ConsumerOptions,
        selector: &str,
        lease: Option<Duration>,
    ) -> Consumer {
        Consumer::new(
            self.clone(),
            address.into(),
            options,
            lease,
            selector.to_owned(),
        )
    }

    /// Creates a reader of a topic.
    #[must_use]
    pub fn reader(&self, address: impl Into<String>) -> Reader {
        Reader::new(self.clone(), address.into())
    }

    /// Creates the interface to list and describe queues and topics.
    #[must_use]
    pub fn admin(&self) -> Admin {
        Admin::new(self.clone())
    }

    /// State of the requests that wait for answers.
    pub(crate) fn requests(&self) -> &Requests {
        &self.requests
    }

    /// The deliveries that the program has taken from the consumers of this client.
    pub(crate) fn cohorts(&self) -> &Cohorts {
        &self.cohorts
    }

    /// The streams that publishers share.
    pub(crate) fn stream_pool(&self) -> &StreamPool {
        &self.stream_pool
    }

    /// The same client with a state of its own for requests.
    pub(crate) fn without_requests(&self) -> Self {
        Self {
            requests: Arc::default(),
            ..self.clone()
        }
    }

    /// The same client for the control port, which would count a probe as a failed login.
    pub(crate) fn without_probes(self) -> Self {
        Self {
            may_probe: false,
            ..self
        }
    }

    pub(crate) fn routing(&self) -> Arc<Routing> {
        Arc::clone(&self.routing)
    }

    /// The highest feature level that the cluster is known to have; 0 if it was never asked.
    pub(crate) fn feature_level(&self) -> u32 {
        self.routing.feature_level()
    }

    /// Notes the feature level of the cluster.
    pub(crate) fn reached_level(&self, level: u32) {
        self.routing.reached_level(level);
    }

    /// Chooses the route to the leader of a queue or partition.
    pub(crate) async fn route_to(&self, address: &str, partition: u32) -> Route {
        self.routing.route_to(address, partition).await
    }

    /// The route to the configured server.
    pub(crate) fn configured(&self) -> Route {
        self.routing.configured()
    }

    /// Resolves when a stream that is opened now has to be opened anew, because its token will end,
    /// or because the client has another certificate.
    pub(crate) fn renewal(&self) -> impl Future<Output = ()> + Send + use<> {
        self.routing.renewal()
    }

    /// Watches for a new leader of the queue or partition that a route was chosen for.
    pub(crate) fn leader_watch(&self, route: &Route) -> LeaderWatch {
        LeaderWatch::new(&self.routing, route)
    }

    /// Waits before the next attempt. Returns early if a new leader is known.
    pub(crate) async fn pause(&self, route: &Route, delay: Duration) {
        tokio::select! {
            biased;
            () = leader_changed(&self.routing, route) => {}
            () = tokio::time::sleep(delay) => {}
        }
    }

    /// Notes that a stream or call on this route succeeded.
    pub(crate) fn succeeded(&self, route: &Route) {
        self.routing.succeeded(route);
    }

    /// Notes that a stream or call failed: the next attempt may use another route.
    pub(crate) fn failed(&self, route: &Route, error: &Error) {
        self.routing.failed(route, error);
    }

    /// Calls the leader of the queue or partition in `about`; without one, the configured server.
    /// `wait` is added to the usual time limit. A server that cannot be reached has not received
    /// the call, so the next one is tried. One that is frozen could still apply it later, so a
    /// configured server that has alternatives has to answer a probe first.
    pub(crate) async fn call<T, A>(
        &self,
        about: Option<(&str, u32)>,
        wait: Duration,
        ask: impl Fn(Route) -> A,
    ) -> Result<T, Error>
    where
        A: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        if about.is_none() && self.may_probe {
            self.routing.leave_if_silent().await;
        }
        self.call_with(OnSilence::Wait, about, wait, ask).await
    }

    /// As `call`, for what is safe to repeat: it goes on at another server if its own is frozen.
    pub(crate) async fn query<T, A>(
        &self,
        about: Option<(&str, u32)>,
        wait: Duration,
        ask: impl Fn(Route) -> A,
    ) -> Result<T, Error>
    where
        A: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        self.call_with(OnSilence::Repeat, about, wait, ask).await
    }

    /// As `call`, without the probe.
    pub(crate) async fn call_with<T, A>(
        &self,
        on_silence: OnSilence,
        about: Option<(&str, u32)>,
        wait: Duration,
        ask: impl Fn(Route) -> A,
    ) -> Result<T, Error>
    where
        A: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        let limit = self.options.call_timeout.saturating_add(wait);
        let is_watched = self.may_probe && on_silence != OnSilence::Wait;
        let asked = async {
            // Number of further attempts: one for each configured server, and one for the leader.
            let mut others = self.routing.servers();
            loop {
                let route = match about {
                    Some((address, partition)) => self.route_to(address, partition).await,
                    None => self.configured(),
                };
                let answer = tokio::select! {
                    biased;
                    answer = ask(route.clone()) => answer,
                    () = self.routing.silent(&route), if is_watched => {
                        if on_silence == OnSilence::Repeat {
                            continue;
                        }
                        Err(Status::unavailable(SILENT))
                    }
                };
                let error = match answer {
                    Ok(answer) => {
                        self.succeeded(&route);
                        return Ok(answer.into_inner());
                    }
                    Err(status) => Error::from(status),
                };
                self.failed(&route, &error);
                if error.reason != Error::UNREACHABLE || others == 0 {
                    return Err(error);
                }
                others -= 1;
            }
        };
        match tokio::time::timeout(limit, asked).await {
            Ok(answer) => answer,
            Err(_) => Err(Error::local(
                Error::CONNECTION_LOST,
                Code::DeadlineExceeded,
                Applied::Unknown,
                format!("{} did not answer within {limit:?}", self.options.url),
            )),
        }
    }
}

/// Creates the endpoint for a URL, with the settings above and the client's TLS options.
///
/// # Errors
/// When the URL, the authorities or the identity are malformed.
pub(crate) fn endpoint(
    url: &str,
    (options, files): (&ClientOptions, Pem),
) -> Result<Endpoint, Error> {
    let invalid = |why: &dyn Display| {
        let text = format!("server URL {url:?}: {why}");
        Error::local(
            Error::INVALID_OPTION,
            Code::InvalidArgument,
            Applied::No,
            text,
        )
    };
    let malformed = || invalid(&"not of the form http://HOST:PORT or https://HOST:PORT");
    let endpoint = Endpoint::from_shared(url.to_owned()).map_err(|_| malformed())?;
    let uri = endpoint.uri();
    let is_tls = match uri.scheme_str() {
        Some("http") => false,
        Some("https") => true,
        _ => return Err(malformed()),
    };
    if uri.host().is_none() {
        return Err(malformed());
    }
    let endpoint = endpoint
        .user_agent(concat!("millrace-rust/", env!("CARGO_PKG_VERSION")))
        .map_err(|error| invalid(&error))?
        .tcp_keepalive(Some(TCP_KEEPALIVE))
        .http2_keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES_MAX);
    if !is_tls {
        return match files.identity {
            Some(_) => Err(invalid(&"a client certificate needs https://")),
            None => Ok(endpoint),
        };
    }
    let mut tls = match files
        .authorities
        .as_ref()
        .or(options.tls_authorities.as_ref())
    {
        Some(pem) => ClientTlsConfig::new().ca_certificate(Certificate::from_pem(pem)),
        None => ClientTlsConfig::new().with_native_roots(),
    };
    if let Some(name) = &options.tls_server_name {
        tls = tls.domain_name(name);
    }
    if let Some((certificate, key)) = files.identity {
        tls = tls.identity(Identity::from_pem(certificate, key));
    }
    endpoint.tls_config(tls).map_err(|error| {
        let cause = std::error::Error::source(&error);
        let cause = cause.map_or_else(|| error.to_string(), ToString::to_string);
        if cause.contains("no native certs") {
            let text = "this machine has no list of trusted TLS authorities; give those of the \
                        server";
            return invalid(&text);
        }
        invalid(&format!("TLS: {cause}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_malformed_url_is_refused_by_name() {
        for url in ["", "127.0.0.1:7070", "http://", "ftp://a:1"] {
            let error = Client::connect(url).expect_err(url);
            assert_eq!(error.reason, Error::INVALID_OPTION);
            assert!(error.message.contains("http://HOST:PORT"), "{error}");
        }
    }

    #[tokio::test]
    async fn a_server_that_is_not_there_is_unreachable_and_nothing_was_applied() {
        let client = Client::connect("http://127.0.0.1:1").unwrap();
        let error = client.admin().describe("queue/a/b").await.unwrap_err();
        assert_eq!(error.reason, Error::UNREACHABLE);
        assert_eq!(error.applied, Applied::No);
        assert_eq!(error.code, Code::Unavailable);
    }
}
