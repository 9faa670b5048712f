//! Serves connections with HTTP/1.1.

use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue, WWW_AUTHENTICATE};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use millrace_cluster::{Cluster, VirtualHosts, WhenCutOff};
use millrace_front::{
    Connection, Front, Link, Listener, ListenerSettings, Mount, OpenPort, Portion,
};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::call::{self, Answer};
use crate::rates::Samples;

/// Time limit for the head of a request, and for the pause between two requests.
const REQUEST_WITHIN: Duration = Duration::from_secs(75);
/// While the node drains, a connection has this time for the request that is under way.
const LEAVE_WITHIN: Duration = Duration::from_secs(2);
/// Upper bound for the buffer of a connection, and so for the head of a request.
const BUFFER_BYTES_MAX: usize = 64 << 10;
/// Upper bound for the lists that a node puts together at the same time.
const LISTS_MAX: usize = 16;

/// Makes the front for the listener of RabbitMQ's HTTP API.
pub const MOUNT: Mount = Mount {
    protocol: "rabbithttp",
    front: |services| {
        let amqp = services
            .ports
            .iter()
            .find(|it| it.settings.kind.is_for_amqp());
        Box::new(HttpFront {
            hosts: Arc::new(
                amqp.map(|it| it.settings.virtual_hosts.clone())
                    .unwrap_or_default(),
            ),
            ports: Arc::clone(&services.ports),
            cluster: services.cluster.clone(),
            samples: Arc::default(),
            lists: Arc::new(Semaphore::new(LISTS_MAX)),
        })
    },
};

/// The parts that all connections of a node share.
#[derive(Clone, Debug)]
pub(crate) struct HttpFront {
    pub(crate) cluster: Cluster,
    pub(crate) hosts: Arc<VirtualHosts>,
    pub(crate) ports: Arc<[OpenPort]>,
    pub(crate) samples: Arc<Samples>,
    pub(crate) lists: Arc<Semaphore>,
}

/// The text of a reply, which counts in the memory budget until it is written.
struct CountedText {
    text: String,
    _memory: Option<Portion>,
}

impl AsRef<[u8]> for CountedText {
    fn as_ref(&self) -> &[u8] {
        self.text.as_bytes()
    }
}

impl Front for HttpFront {
    fn serve(&self, listener: Listener) -> BoxFuture<'static, Result<(), String>> {
        let (front, settings) = (self.clone(), Arc::clone(listener.settings()));
        let listener = listener.when_cut_off(WhenCutOff::CloseOld);
        listener.serve_each(move |it| front.clone().converse(Arc::clone(&settings), it))
    }
}

impl HttpFront {
    async fn converse(
        self,
        settings: Arc<ListenerSettings>,
        connection: Connection,
    ) -> io::Result<()> {
        let link = connection.link().clone();
        let service = service_fn(|request| {
            let (front, link, settings) = (self.clone(), link.clone(), Arc::clone(&settings));
            async move { Ok::<_, Infallible>(front.answer(&link, &settings, request).await) }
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

    async fn answer(
        &self,
        link: &Link,
        settings: &Arc<ListenerSettings>,
        request: Request<Incoming>,
    ) -> Response<Full<Bytes>> {
        link.greeted();
        link.count_request();
        let (head, body) = request.into_parts();
        let answered = Box::pin(call::run(self, link, settings, &head, body)).await;
        link.consumed_all();
        let answer = answered.unwrap_or_else(|fault| {
            link.count_refusals(fault.code, 1);
            Answer {
                status: fault.status,
                ..Answer::of(&fault.body())
            }
        });
        let (status, text) = (answer.status, answer.text);
        let memory = link.unread().map(|it| it.enter(text.len() as u64));
        let body = Bytes::from_owner(CountedText {
            text,
            _memory: memory,
        });
        let mut response = Response::new(Full::new(body));
        *response.status_mut() = status;
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        for (name, text) in answer.headers {
            if let Ok(value) = HeaderValue::try_from(text) {
                headers.append(name, value);
            }
        }
        if status == StatusCode::UNAUTHORIZED {
            let challenge = HeaderValue::from_static("Basic realm=\"Millrace\"");
            headers.insert(WWW_AUTHENTICATE, challenge);
        }
        response
    }
}
