//! Serves connections with HTTP/1.1.

use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use millrace_cluster::{Cluster, OriginEditor, WhenCutOff};
use millrace_front::{Connection, Front, Link, Listener, ListenerSettings, Services};
use tokio::time::timeout;

use crate::login::oidc::ProviderCalls;
use crate::route;
use crate::schemas::Schemas;
use crate::turns::Turns;

/// Time limit for the head of a request, and for the pause between two requests.
const REQUEST_WITHIN: Duration = Duration::from_secs(75);
/// While the node drains, a connection has this time for the request that is under way.
const LEAVE_WITHIN: Duration = Duration::from_secs(2);
/// Upper bound for the buffer of a connection, and so for the head of a request.
const BUFFER_BYTES_MAX: usize = 64 << 10;

/// Makes the front for the listener of the web page. A repair passes each message to `editors`.
#[must_use]
pub fn front(services: &Services, editors: &'static [OriginEditor]) -> Box<dyn Front> {
    let cluster = services.cluster.clone();
    Box::new(PageFront { cluster, editors })
}

struct PageFront {
    cluster: Cluster,
    editors: &'static [OriginEditor],
}

/// The parts that all connections of a listener share.
pub(crate) struct Site {
    pub(crate) cluster: Cluster,
    pub(crate) editors: &'static [OriginEditor],
    pub(crate) settings: Arc<ListenerSettings>,
    pub(crate) schemas: Option<Schemas>,
    /// True if the port is bound to a loopback address.
    pub(crate) is_on_loopback: bool,
    pub(crate) turns: Turns,
    pub(crate) provider_calls: ProviderCalls,
}

/// One connection to the site.
pub(crate) struct Browser {
    pub(crate) site: Arc<Site>,
    pub(crate) link: Link,
    /// The address at which the connection has reached this node.
    pub(crate) reached: IpAddr,
}

impl Front for PageFront {
    fn serve(&self, listener: Listener) -> BoxFuture<'static, Result<(), String>> {
        let site = Arc::new(Site {
            cluster: self.cluster.clone(),
            editors: self.editors,
            settings: Arc::clone(listener.settings()),
            schemas: Schemas::new(&listener.settings().page),
            is_on_loopback: listener.is_on_loopback(),
            turns: Turns::new(),
            provider_calls: ProviderCalls::new(),
        });
        let listener = listener.when_cut_off(WhenCutOff::Serve);
        listener.serve_each(move |connection| converse(Arc::clone(&site), connection))
    }
}

async fn converse(site: Arc<Site>, connection: Connection) -> io::Result<()> {
    let link = connection.link().clone();
    let browser = Arc::new(Browser {
        site,
        link: link.clone(),
        reached: connection.local_address()?.ip().to_canonical(),
    });
    let service = service_fn(move |request| {
        let answer = route::answer(Arc::clone(&browser), request);
        async move { Ok::<_, Infallible>(answer.await) }
    });
    let mut server = http1::Builder::new();
    server
        .timer(TokioTimer::new())
        .max_buf_size(BUFFER_BYTES_MAX)
        .header_read_timeout(REQUEST_WITHIN);
    let mut serving = pin!(server.serve_connection(TokioIo::new(connection), service));
    // An error on this connection affects no other client.
    tokio::select! {
        biased;
        () = link.draining() => serving.as_mut().graceful_shutdown(),
        served = &mut serving => return match served {
            Err(it) if it.is_parse() || it.is_timeout() => Err(io::Error::other(it)),
            _ => Ok(()),
        },
    }
    let _gone = timeout(LEAVE_WITHIN, serving).await;
    Ok(())
}
