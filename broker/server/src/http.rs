//! Serves metrics and health over HTTP, for Prometheus and the kubelet.
//!
//! `/livez`: 200 as long as the process can answer and has not failed. `/readyz`: 200 only while
//! the node serves; otherwise 503 with the reason. `/metrics`: OpenMetrics text.

use std::io;
use std::pin::pin;
use std::time::Duration;

use axum::Router;
use axum::extract::State as Shared;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;

use crate::mesh::Mesh;
use crate::metrics::Metrics;
use crate::state::{State, StateCell};
use millrace_cluster::Stop;
use millrace_front::{Acceptor, Connection};

/// Content type of OpenMetrics text.
const OPEN_METRICS: HeaderValue =
    HeaderValue::from_static("application/openmetrics-text; version=1.0.0; charset=utf-8");

/// Upper bound for connections. A few scrapers and probes are usual.
pub(crate) const CONNECTIONS_MAX: usize = 256;
/// Time limit for a request, and for the pause between two requests. It is longer than the usual
/// interval of scrapes.
const REQUEST_WITHIN: Duration = Duration::from_secs(25);

/// Everything that the handlers need.
#[derive(Clone, Debug)]
pub(crate) struct Pages {
    pub(crate) state: StateCell,
    pub(crate) metrics: Metrics,
    /// For the missing connections on `/readyz`.
    pub(crate) mesh: Mesh,
}

/// Serves metrics and health until the node has ended, so that health can be checked until then.
pub(crate) async fn serve(mut connections: Acceptor, pages: Pages, stop: Stop) -> io::Result<()> {
    let router = Router::new()
        .route("/livez", get(live))
        .route("/readyz", get(ready))
        .route("/metrics", get(metrics))
        .with_state(pages);
    let service = TowerToHyperService::new(router);
    let mut server = http1::Builder::new();
    server
        .timer(TokioTimer::new())
        .header_read_timeout(REQUEST_WITHIN);
    let mut open = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            () = stop.ended() => break,
            Some(()) = open.next() => {}
            Some(connection) = connections.next() => {
                // The server has its own time limit for each request.
                connection.link().greeted();
                let serving = server.serve_connection(TokioIo::new(connection), service.clone());
                open.push(until_ended(serving, stop.clone()));
            }
        }
    }
    while open.next().await.is_some() {}
    Ok(())
}

/// Serves one connection. Once the node has ended, only the current request is answered.
async fn until_ended(
    serving: http1::Connection<TokioIo<Connection>, TowerToHyperService<Router>>,
    stop: Stop,
) {
    let mut serving = pin!(serving);
    // An error of one client affects nothing else.
    tokio::select! {
        _gone = &mut serving => return,
        () = stop.ended() => serving.as_mut().graceful_shutdown(),
    }
    let _gone = serving.await;
}

async fn live(Shared(pages): Shared<Pages>) -> Response {
    match pages.state.now() {
        State::Failed(reason) => unavailable(format!("failed: {reason}\n")),
        State::Waiting(_) | State::Starting | State::Serving | State::Draining => {
            "ok\n".into_response()
        }
    }
}

async fn ready(Shared(pages): Shared<Pages>) -> Response {
    match pages.state.now() {
        State::Serving => "ok\n".into_response(),
        State::Waiting(reason) => {
            // Reasons that a person can remove come first.
            let reasons = [pages.mesh.awaited_order(), reason, pages.mesh.hindrance()];
            let reasons = reasons.into_iter().filter(|reason| !reason.is_empty());
            unavailable(format!("{}\n", reasons.collect::<Vec<_>>().join("; ")))
        }
        State::Starting => unavailable("starting: the data directory is being read\n".to_owned()),
        State::Draining => unavailable("draining: the node is going down\n".to_owned()),
        State::Failed(reason) => unavailable(format!("failed: {reason}\n")),
    }
}

async fn metrics(Shared(pages): Shared<Pages>) -> Response {
    match pages.metrics.text().await {
        Ok(text) => ([(CONTENT_TYPE, OPEN_METRICS)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")).into_response(),
    }
}

fn unavailable(text: String) -> Response {
    (StatusCode::SERVICE_UNAVAILABLE, text).into_response()
}
