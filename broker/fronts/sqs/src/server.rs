//! Serves connections with HTTP/1.1.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use millrace_cluster::{Caller, CloseRequest, Cluster, WhenCutOff};
use millrace_front::{Connection, Link, Listener, ListenerSettings, Mount, Services};
use tokio::time::sleep;

use crate::call;

/// Time limit for the head of a request, and for the pause between two requests. SDKs keep
/// connections for later requests.
const REQUEST_WITHIN: Duration = Duration::from_secs(75);
/// While the node drains, connections without a request are closed after this time.
const LEAVE_WITHIN: Duration = Duration::from_secs(1);
/// Upper bound for the buffer of a connection, and so for the head of a request.
const BUFFER_BYTES_MAX: usize = 64 << 10;

/// Makes the front for the listeners of SQS.
pub const MOUNT: Mount = Mount {
    protocol: "sqs",
    front: |services: &Services| {
        Box::new(SqsFront {
            cluster: services.cluster.clone(),
        })
    },
};

/// The state that all listeners share.
struct SqsFront {
    cluster: Cluster,
}

/// The connection on which a request has arrived.
#[derive(Clone, Debug)]
pub(crate) struct Origin(pub(crate) Link);

impl Origin {
    /// The caller at the address of this connection, still without credentials.
    pub(crate) fn caller(&self) -> Caller {
        self.0.caller()
    }

    pub(crate) fn scheme(&self) -> &'static str {
        match self.0.is_encrypted() {
            true => "https",
            false => "http",
        }
    }
}

/// Everything that the requests of one listener need. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Front {
    pub(crate) cluster: Cluster,
    pub(crate) settings: Arc<ListenerSettings>,
}

impl millrace_front::Front for SqsFront {
    fn serve(&self, listener: Listener) -> BoxFuture<'static, Result<(), String>> {
        let front = Front {
            cluster: self.cluster.clone(),
            settings: Arc::clone(listener.settings()),
        };
        let listener = listener.when_cut_off(WhenCutOff::Close);
        listener.serve_each(move |connection| front.clone().converse(connection))
    }
}

impl Front {
    /// Answers the requests of one connection.
    async fn converse(self, connection: Connection) -> io::Result<()> {
        let link = connection.link().clone();
        let stop = self.cluster.tasks().stop().clone();
        let running = Arc::new(AtomicUsize::new(0));
        let service = service_fn(|request| {
            let (front, running) = (self.clone(), Running::new(&running));
            link.greeted();
            let origin = Origin(link.clone());
            async move {
                let response = call::answer(front, origin, request).await;
                drop(running);
                Ok::<_, std::convert::Infallible>(response)
            }
        });
        let mut server = http1::Builder::new();
        server
            .timer(TokioTimer::new())
            .max_buf_size(BUFFER_BYTES_MAX)
            .header_read_timeout(REQUEST_WITHIN);
        let mut serving = pin!(server.serve_connection(TokioIo::new(connection), service));
        // An error on this connection affects no other client.
        tokio::select! {
            served = &mut serving => return match served {
                Err(it) if it.is_parse() || it.is_timeout() => Err(io::Error::other(it)),
                _ => Ok(()),
            },
            () = stop.draining() => serving.as_mut().graceful_shutdown(),
            request = link.close_requested() => match request {
                // A request that runs is answered, and its next attempt takes a new connection.
                CloseRequest::CutOff | CloseRequest::HandedOver(_) => {
                    serving.as_mut().graceful_shutdown();
                }
                CloseRequest::Asked(_) => return Ok(()),
            },
        }
        loop {
            tokio::select! {
                _gone = &mut serving => return Ok(()),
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
