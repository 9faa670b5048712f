//! Serves connections with HTTP/1.1.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::{Stream, StreamExt as _};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use millrace_cluster::{Caller, ClientCertificate, Cluster, Kind};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::sleep;

use crate::call;
use crate::room::Room;

/// Time limit for the head of a request, and for the pause between two requests. SDKs keep
/// connections for later requests.
const REQUEST_WITHIN: Duration = Duration::from_secs(75);
/// While the node drains, connections without a request are closed after this time.
const LEAVE_WITHIN: Duration = Duration::from_secs(1);

/// How a client has connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scheme {
    /// Without TLS.
    Http,
    /// With TLS.
    Https,
}

impl Scheme {
    pub(crate) const fn text(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Https => "https",
        }
    }
}

/// What a connection says about its client.
#[derive(Clone, Debug)]
pub struct Origin {
    /// How the client has connected.
    pub scheme: Scheme,
    /// The certificate that it has shown, if it has one.
    pub certificate: Option<ClientCertificate>,
    /// Address of the client, for the audit log and the quota of connections.
    pub address: Option<SocketAddr>,
}

impl Origin {
    /// The caller at the address of this connection, still without credentials.
    pub(crate) fn caller(&self) -> Caller {
        Caller::anyone().at(self.address)
    }
}

/// The configuration of the front.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Namespace of clients that do not name another one.
    pub namespace: String,
    /// Memory in bytes for requests that arrive and answers that are not read yet.
    pub memory_bytes: u64,
}

/// Everything that requests need. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Front {
    pub(crate) cluster: Cluster,
    pub(crate) settings: Arc<Settings>,
    pub(crate) room: Room,
}

impl Front {
    /// Creates the front of a cluster.
    #[must_use]
    pub fn new(cluster: Cluster, settings: Settings) -> Self {
        Self {
            cluster,
            room: Room::new(settings.memory_bytes),
            settings: Arc::new(settings),
        }
    }

    /// Serves connections until the node drains.
    ///
    /// # Errors
    /// If no connection can be accepted any more.
    pub async fn serve<C>(
        self,
        mut connections: impl Stream<Item = io::Result<(C, Origin)>> + Unpin,
    ) -> io::Result<()>
    where
        C: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let tasks = self.cluster.tasks().clone();
        loop {
            let next = tokio::select! {
                biased;
                () = tasks.stop().draining() => return Ok(()),
                next = connections.next() => next,
            };
            let Some(connection) = next.transpose()? else {
                return Ok(());
            };
            let serving = self.clone().converse(connection);
            tasks.spawn(Kind::Stream, "sqs connection", serving);
        }
    }

    /// Answers the requests of one connection.
    async fn converse<C>(self, (connection, origin): (C, Origin)) -> io::Result<()>
    where
        C: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let stop = self.cluster.tasks().stop().clone();
        let running = Arc::new(AtomicUsize::new(0));
        let service = service_fn(|request| {
            let (front, running) = (self.clone(), Running::new(&running));
            let origin = origin.clone();
            async move {
                let response = call::answer(front, origin, request).await;
                drop(running);
                Ok::<_, std::convert::Infallible>(response)
            }
        });
        let mut server = http1::Builder::new();
        server
            .timer(TokioTimer::new())
            .header_read_timeout(REQUEST_WITHIN);
        let mut serving = pin!(server.serve_connection(TokioIo::new(connection), service));
        // An error on this connection affects no other client.
        tokio::select! {
            _gone = &mut serving => return Ok(()),
            () = stop.draining() => serving.as_mut().graceful_shutdown(),
        }
        loop {
            tokio::select! {
                _gone = &mut serving => return Ok(()),
                () = stop.ended() => return Ok(()),
                () = sleep(LEAVE_WITHIN) => {}
            }
            if running.load(Ordering::Relaxed) == 0 {
                return Ok(());
            }
        }
    }
}

/// Counts a request as running until it is dropped.
struct Running(Arc<AtomicUsize>);

impl Running {
    fn new(count: &Arc<AtomicUsize>) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(count))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
