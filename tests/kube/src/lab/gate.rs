//! A proxy between the operator under test and the API server. It forwards all requests and counts
//! the writes. At a chosen write, it kills the operator, refuses the write, or drops the answer. It
//! can also show the operator an older state of the API server.

use std::collections::HashMap;
use std::net::TcpListener;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::Response;
use axum::routing::any;
use kube::Client;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

/// Upper bound for a request of the operator. The API server allows much more.
const REQUEST_BYTES_MAX: usize = 4 << 20;
/// How long watches show the older state: long enough for the operator to act on it.
const PAST: Duration = Duration::from_secs(4);
/// User agent of the operator under test, by which it is found in the audit log.
pub(crate) const OPERATOR: &str = "millrace-operator-under-test";
/// Kinds whose writes are not counted, because a crash between them and others does no harm.
const NOT_COUNTED: [&str; 2] = ["/leases", "/events"];

/// What goes wrong, with the number of the write, counted from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The API server carries out the write, and the operator is killed before it receives the
    /// answer.
    Crash(usize),
    /// The write is not carried out, and answered with 409, as if another client had changed the
    /// object.
    Conflict(usize),
    /// The write is carried out, and answered with an error.
    Lost(usize),
    /// No write fails, but the operator is restarted and sees an older state for a while.
    Stale,
}

/// A write request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Write {
    pub(crate) method: Method,
    pub(crate) path: String,
}

/// The proxy of one operator.
#[derive(Clone)]
pub(crate) struct Gate {
    client: Client,
    inner: Arc<Mutex<Inner>>,
}

#[derive(Default)]
struct Inner {
    writes: Vec<Write>,
    fault: Option<Fault>,
    /// Process of the operator, to be killed.
    operator: Option<Pid>,
    /// Older lists by path. Each is shown once.
    past: HashMap<String, Vec<u8>>,
    /// Paths whose watches report no changes for a while.
    frozen: Vec<String>,
}

/// How a write is handled.
enum Turn {
    Pass,
    Refuse,
    PassAndLose,
    PassAndKill(Option<Pid>),
}

impl Gate {
    /// Creates a proxy to the API server of this client.
    pub(crate) fn new(client: Client) -> Self {
        Self {
            client,
            inner: Arc::default(),
        }
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Serves until the future is dropped.
    ///
    /// # Errors
    /// When the socket cannot be used.
    pub(crate) async fn serve(self, listener: TcpListener) -> anyhow::Result<()> {
        listener.set_nonblocking(true)?;
        let listener = tokio::net::TcpListener::from_std(listener)?;
        let router = Router::new().fallback(any(pass)).with_state(self);
        axum::serve(listener, router).await?;
        Ok(())
    }

    /// Sets the process of the operator.
    pub(crate) fn guard(&self, operator: Option<Pid>) {
        self.inner().operator = operator;
    }

    /// Starts counting writes from 1, with an optional fault.
    pub(crate) fn arm(&self, fault: Option<Fault>) {
        let mut inner = self.inner();
        inner.writes.clear();
        inner.fault = fault;
    }

    /// All writes since the last call of `arm`.
    pub(crate) fn writes(&self) -> Vec<Write> {
        self.inner().writes.clone()
    }

    /// Stores the current lists, to be shown to the next operator that requests them.
    ///
    /// # Errors
    /// When they cannot be read.
    pub(crate) async fn remember(&self, paths: &[String]) -> anyhow::Result<()> {
        for path in paths {
            let request = axum::http::Request::get(path).body(kube::client::Body::empty())?;
            let answer = self.client.send(request).await?;
            let body = answer.into_body().collect_bytes().await?;
            let mut inner = self.inner();
            inner.past.insert(path.clone(), body.to_vec());
            inner.frozen.push(path.clone());
        }
        Ok(())
    }

    fn turn(&self, method: &Method, path: &str) -> Turn {
        let is_write = method != Method::GET && !NOT_COUNTED.iter().any(|kind| path.contains(kind));
        if !is_write {
            return Turn::Pass;
        }
        let mut inner = self.inner();
        inner.writes.push(Write {
            method: method.clone(),
            path: path.to_owned(),
        });
        let number = inner.writes.len();
        let turn = match inner.fault {
            Some(Fault::Crash(at)) if at == number => Turn::PassAndKill(inner.operator),
            Some(Fault::Conflict(at)) if at == number => Turn::Refuse,
            Some(Fault::Lost(at)) if at == number => Turn::PassAndLose,
            _ => return Turn::Pass,
        };
        inner.fault = None;
        turn
    }

    /// The older list for a request, if there is one to show.
    fn past(&self, path: &str, query: &str) -> Option<Vec<u8>> {
        let is_list = !query.contains("watch=");
        is_list.then(|| self.inner().past.remove(path))?
    }

    fn is_frozen(&self, path: &str, query: &str) -> bool {
        let mut inner = self.inner();
        let at = inner.frozen.iter().position(|frozen| frozen == path);
        let at = at.filter(|_| query.contains("watch="));
        at.map(|at| inner.frozen.swap_remove(at)).is_some()
    }
}

async fn pass(State(gate): State<Gate>, request: Request) -> Response {
    let path = request.uri().path().to_owned();
    let query = request.uri().query().unwrap_or_default().to_owned();
    if request.method() == Method::GET {
        if let Some(past) = gate.past(&path, &query) {
            return json_of(StatusCode::OK, past);
        }
        if gate.is_frozen(&path, &query) {
            drop(tokio::time::timeout(PAST, std::future::pending::<()>()).await);
        }
    }
    let turn = match query.contains("dryRun") {
        true => Turn::Pass,
        false => gate.turn(request.method(), &path),
    };
    if matches!(turn, Turn::Refuse) {
        return failure(StatusCode::CONFLICT, "Conflict");
    }
    let answer = forward(&gate.client, request).await;
    match turn {
        Turn::PassAndLose => failure(StatusCode::INTERNAL_SERVER_ERROR, "InternalError"),
        Turn::PassAndKill(operator) => {
            if let Some(Err(error)) = operator.map(|pid| kill_process(pid, Signal::KILL)) {
                eprintln!("the operator cannot be killed: {error}");
            }
            failure(StatusCode::INTERNAL_SERVER_ERROR, "InternalError")
        }
        Turn::Pass | Turn::Refuse => {
            answer.unwrap_or_else(|_| failure(StatusCode::BAD_GATEWAY, "BadGateway"))
        }
    }
}

/// Forwards a request with the user agent [`OPERATOR`]. The answer is streamed, because watches do
/// not end.
async fn forward(client: &Client, request: Request) -> anyhow::Result<Response> {
    let (mut parts, body) = request.into_parts();
    let body = to_bytes(body, REQUEST_BYTES_MAX).await?;
    parts.headers.remove(header::HOST);
    let name = HeaderValue::from_static(OPERATOR);
    parts.headers.insert(header::USER_AGENT, name);
    let request = axum::http::Request::from_parts(parts, kube::client::Body::from(body));
    let answer = client.send(request).await?;
    let (mut parts, body) = answer.into_parts();
    parts.version = axum::http::Version::HTTP_11;
    parts.headers.remove(header::TRANSFER_ENCODING);
    Ok(Response::from_parts(parts, Body::new(body)))
}

/// Creates an error in the format of the API server.
fn failure(code: StatusCode, reason: &str) -> Response {
    let status = json!({
        "kind": "Status", "apiVersion": "v1", "status": "Failure",
        "code": code.as_u16(), "reason": reason, "message": "by the gate",
    });
    json_of(code, status.to_string().into_bytes())
}

fn json_of(code: StatusCode, body: Vec<u8>) -> Response {
    let mut answer = Response::new(Body::from(body));
    *answer.status_mut() = code;
    let json = HeaderValue::from_static("application/json");
    answer.headers_mut().insert(header::CONTENT_TYPE, json);
    answer
}
