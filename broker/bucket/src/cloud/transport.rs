//! The HTTP client below `object_store`. It ends a request that makes no progress, follows no
//! redirect, and turns every failure into a [`Failure`], so that no URL or text of a server gets
//! into an error or a log.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http_body_util::{BodyExt as _, Limited};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::header::{HeaderValue, USER_AGENT};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector as TcpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpRequestBody, HttpResponse,
    HttpResponseBody, HttpService,
};
use tokio::time::{Instant, Sleep};
use tokio_rustls::rustls::ClientConfig;

use super::Patience;
use super::failure::Failure;
use super::proxy::{Proxy, ProxyConnector};

/// A body is handed to the connection in pieces of this size, each of which counts as progress.
const PIECE_BYTES: usize = 64 << 10;
/// So much of an upload may wait in buffers, where its progress cannot be seen.
const BUFFERED_BYTES_MAX: u64 = 4 << 20;
/// For each so many buffered bytes, the silence may last once more as long.
const BYTES_PER_SILENCE: u64 = 256 << 10;
/// Errors of S3 have a few hundred bytes.
const ERROR_BYTES_MAX: usize = 64 << 10;
/// Amazon closes a connection that is idle for 20 s.
const IDLE_TIME_MAX: Duration = Duration::from_secs(15);
const AGENT: &str = concat!("millrace/", env!("CARGO_PKG_VERSION"));

#[derive(Clone, Debug)]
pub(super) struct Transport {
    client: Client<HttpsConnector<ProxyConnector>, Upload>,
    silence: Duration,
}

impl Transport {
    pub(super) fn new(tls: ClientConfig, patience: Patience, proxy: Option<Proxy>) -> Self {
        let mut tcp = TcpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(patience.connect));
        let tcp = ProxyConnector { tcp, proxy };
        let connector = HttpsConnectorBuilder::new().with_tls_config(tls);
        let connector = connector.https_or_http().enable_http1().wrap_connector(tcp);
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIME_MAX)
            .build(connector);
        let silence = patience.silence;
        Self { client, silence }
    }

    async fn send(&self, mut request: HttpRequest) -> Result<HttpResponse, Failure> {
        request
            .headers_mut()
            .insert(USER_AGENT, HeaderValue::from_static(AGENT));
        let sent = Arc::new(AtomicU64::new(0));
        let mut answer = self.client.request(request.map(|body| Upload {
            body,
            rest: Bytes::new(),
            sent: Arc::clone(&sent),
        }));
        let (mut seen, mut silences) = (0, 0);
        let answer = loop {
            if let Ok(answer) = tokio::time::timeout(self.silence, &mut answer).await {
                break answer.map_err(|error| Failure::of_request(&error))?;
            }
            let before = std::mem::replace(&mut seen, sent.load(Ordering::Relaxed));
            // A small body goes into the buffers at once, which says nothing about the server.
            let is_progress = seen > before && seen >= BYTES_PER_SILENCE;
            silences = if is_progress { 0 } else { silences + 1 };
            if silences > seen.min(BUFFERED_BYTES_MAX) / BYTES_PER_SILENCE {
                return Err(Failure::Silent);
            }
        };
        let answer = answer.map(|body| Download {
            body,
            silence: self.silence,
            deadline: Box::pin(tokio::time::sleep(self.silence)),
        });
        if answer.status().is_success() {
            return Ok(answer.map(HttpResponseBody::new));
        }
        let (head, body) = answer.into_parts();
        let body = Limited::new(body, ERROR_BYTES_MAX).collect().await;
        let body = body
            .map(http_body_util::Collected::to_bytes)
            .unwrap_or_default();
        Err(Failure::of_answer(&head, &String::from_utf8_lossy(&body)))
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

impl HttpService for Transport {
    fn call<'own, 'call>(
        &'own self,
        request: HttpRequest,
    ) -> BoxFuture<'call, Result<HttpResponse, HttpError>>
    where
        'own: 'call,
        Self: 'call,
    {
        Box::pin(async move { Ok(self.send(request).await?) })
    }
}

/// The body of a request, which counts what the connection has taken.
struct Upload {
    body: HttpRequestBody,
    rest: Bytes,
    sent: Arc<AtomicU64>,
}

impl Body for Upload {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        while self.rest.is_empty() {
            match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) => self.rest = frame.into_data().unwrap_or_default(),
                end => return Poll::Ready(end),
            }
        }
        let length = self.rest.len().min(PIECE_BYTES);
        self.sent.fetch_add(length as u64, Ordering::Relaxed);
        Poll::Ready(Some(Ok(Frame::data(self.rest.split_to(length)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.rest.len() as u64 + self.body.size_hint().lower())
    }
}

/// The body of an answer, which fails when no byte comes for a while.
struct Download {
    body: Incoming,
    silence: Duration,
    deadline: Pin<Box<Sleep>>,
}

impl Body for Download {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) else {
            ready!(self.deadline.as_mut().poll(context));
            return Poll::Ready(Some(Err(Failure::Silent.into())));
        };
        let deadline = Instant::now() + self.silence;
        self.deadline.as_mut().reset(deadline);
        Poll::Ready(frame.map(|frame| frame.map_err(|_| Failure::Broken.into())))
    }
}
