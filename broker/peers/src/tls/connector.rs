//! Opens connections to one node, encrypted if both sides have a certificate.
//!
//! The node tries TLS first. A node without a certificate, or of version 0.1.0, answers that in
//! plain HTTP/2, and gets a second connection: with the certificate of the token or, as the last
//! resort, without TLS. So no node has to know beforehand what the other one can.

use std::error::Error as _;
use std::future::pending;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use millrace_types::NodeId;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::{TlsConnector, rustls};
use tokio_util::either::Either;
use tonic::codegen::http::Uri;
use tonic::transport::{Channel, Endpoint, Error};
use tower::ServiceExt as _;

use super::{NodeTls, handshake_error};

/// Certificates of nodes are not checked for the name of a server, but the handshake needs one.
const NAME: &str = "node.millrace.internal";

type Socket = Either<TcpStream, Box<TlsStream<TcpStream>>>;
type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Opens connections to one node, and remembers how the last one came out. Clones share that.
#[derive(Clone, Debug)]
pub struct Connector {
    tls: NodeTls,
    to: Option<NodeId>,
    outcome: Arc<Mutex<Outcome>>,
}

/// How a connection came out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Outcome {
    #[default]
    Unknown,
    Encrypted,
    /// The other node has no certificate.
    Declined,
    /// This node has no certificate.
    Plain,
}

/// Why there is no encrypted connection, and none without TLS, either.
#[derive(Debug, thiserror::Error)]
enum NotEncrypted {
    #[error("{0}")]
    Refused(String),
    #[error("this node has no certificate yet, and --node-tls is required")]
    Own,
    #[error("the other node has no certificate yet, and --node-tls is required")]
    Other,
    #[error("the other node has another control token")]
    OtherToken,
}

impl Connector {
    pub(super) fn new(tls: NodeTls, to: Option<NodeId>) -> Self {
        let outcome = Arc::default();
        Self { tls, to, outcome }
    }

    /// Opens a connection.
    ///
    /// # Errors
    /// If the node cannot be reached or does not prove itself.
    pub async fn connect(&self, endpoint: &Endpoint) -> Result<Channel, Error> {
        let connector = self.service(endpoint);
        endpoint.connect_with_connector(connector).await
    }

    /// Returns a channel that connects at its first use, and again whenever the connection is lost.
    #[must_use]
    pub fn connect_lazy(&self, endpoint: &Endpoint) -> Channel {
        endpoint.connect_with_connector_lazy(self.service(endpoint))
    }

    /// Whether the last connection has mutual TLS.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.outcome() == Outcome::Encrypted
    }

    /// Whether the last connection is not encrypted, and a new one would be.
    #[must_use]
    pub fn is_outdated(&self) -> bool {
        match self.outcome() {
            Outcome::Unknown | Outcome::Encrypted => false,
            Outcome::Plain => self.tls.certificate().is_some(),
            Outcome::Declined => self
                .to
                .is_some_and(|to| self.tls.encrypting().contains(&to)),
        }
    }

    /// Resolves when [`Self::is_outdated`] is true. Cancel-safe.
    pub(crate) async fn outdated(&self) {
        let mut changes = self.tls.0.changes.subscribe();
        while !self.is_outdated() {
            if changes.changed().await.is_err() {
                return pending().await;
            }
        }
    }

    fn service(
        &self,
        endpoint: &Endpoint,
    ) -> impl tower::Service<
        Uri,
        Response = TokioIo<Socket>,
        Error = BoxError,
        Future = BoxFuture<'static, Result<TokioIo<Socket>, BoxError>>,
    > + Send
    + 'static {
        let mut tcp = HttpConnector::new();
        tcp.set_nodelay(true);
        // A name can have several addresses, and each gets a part of this time.
        tcp.set_connect_timeout(endpoint.get_connect_timeout());
        let connector = self.clone();
        tower::service_fn(move |uri| {
            let (connector, tcp) = (connector.clone(), tcp.clone());
            async move { connector.open(&tcp, uri).await.map(TokioIo::new) }.boxed()
        })
    }

    async fn open(&self, tcp: &HttpConnector, uri: Uri) -> Result<Socket, BoxError> {
        let is_required = self.tls.is_required() && self.to.is_some();
        let Some(certificate) = self.tls.certificate() else {
            if is_required {
                return Err(NotEncrypted::Own.into());
            }
            self.set(Outcome::Plain);
            return self.open_by_token(tcp, uri).await;
        };
        let config = Arc::new(certificate.to_node(self.to)?);
        let name = ServerName::try_from(NAME)?;
        // A node can get its certificate, and use it, while its answer to this attempt is on the
        // way. So the answer only corrects what was known before the attempt.
        let known = self.to.filter(|to| self.tls.encrypting().contains(to));
        let socket = dial(tcp, uri.clone()).await?;
        match TlsConnector::from(config).connect(name, socket).await {
            Ok(stream) => {
                self.set(Outcome::Encrypted);
                if let Some(node) = self.to {
                    self.tls.met(node);
                }
                return Ok(Either::Right(Box::new(stream)));
            }
            Err(error) if !is_declined(&error, known) => {
                return Err(NotEncrypted::Refused(handshake_error(&error)).into());
            }
            Err(_) if is_required => return Err(NotEncrypted::Other.into()),
            Err(_) => {}
        }
        if let Some(node) = known {
            self.tls.encrypting().remove(&node);
        }
        self.set(Outcome::Declined);
        self.open_by_token(tcp, uri).await
    }

    async fn open_by_token(&self, tcp: &HttpConnector, uri: Uri) -> Result<Socket, BoxError> {
        let state = &self.tls.0;
        if let Some((tls, name)) = state.token_tls.as_ref().and_then(|it| it.connector()) {
            let socket = dial(tcp, uri.clone()).await?;
            let error = match tls.connect(name, socket).await {
                Ok(stream) => return Ok(Either::Right(Box::new(stream))),
                Err(error) => error,
            };
            let source = error
                .get_ref()
                .and_then(|it| it.downcast_ref::<rustls::Error>());
            if source == Some(&rustls::CertificateError::BadSignature.into()) {
                return Err(NotEncrypted::OtherToken.into());
            }
            if state.is_token_tls_required.load(Ordering::Relaxed) {
                let what = "the other node has not proven that it knows the control token";
                return Err(format!("{what}: {error}").into());
            }
        }
        Ok(Either::Left(dial(tcp, uri).await?))
    }

    fn outcome(&self) -> Outcome {
        *self.outcome.lock()
    }

    fn set(&self, outcome: Outcome) {
        *self.outcome.lock() = outcome;
    }
}

/// Whether a connection failed because one of the nodes does not accept the other.
pub(crate) fn is_unproven(error: &Error) -> bool {
    let mut source = error.source();
    while let Some(error) = source {
        if error.is::<NotEncrypted>() {
            return true;
        }
        source = error.source();
    }
    false
}

/// Whether a handshake failed because the other side does not use TLS. `known` is the other node,
/// if it is known to have a certificate.
fn is_declined(error: &io::Error, known: Option<NodeId>) -> bool {
    let source = error.get_ref();
    let source = source.and_then(|source| source.downcast_ref::<rustls::Error>());
    match source {
        Some(rustls::Error::InvalidMessage(_)) => true,
        Some(_) => false,
        // The other side can close the connection before its answer has arrived. From a node with
        // a certificate, this only means that the connection is lost.
        None => known.is_none(),
    }
}

async fn dial(tcp: &HttpConnector, uri: Uri) -> Result<TcpStream, BoxError> {
    Ok(tcp.clone().oneshot(uri).await?.into_inner())
}
