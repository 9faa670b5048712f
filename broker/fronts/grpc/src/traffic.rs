//! Limits the memory of requests and answers. Each takes a part of the node's memory limit, by its
//! encoded size and by its growth when it is decoded. A client that sends or leaves unread more
//! than there is memory for has to wait, and is refused after a while. Other clients are not
//! affected.

mod body;
mod meter;
pub(crate) mod room;
mod schema;
pub(crate) mod unread;

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use axum::extract::Request;
use axum::http::Extensions;
use axum::middleware::{Next, from_fn};
use axum::response::Response;
use axum::{Router, body::Body};
use millrace_cluster::headers::HOPS;
use tonic::transport::server::TcpConnectInfo;

use body::{Incoming, Outgoing};
use meter::Meter;
use room::Room;
use schema::Schema;
use unread::Unread;

/// Path prefix of publishes. They have their own share of memory, because they may wait for a long
/// time and must not delay settlements.
const PUBLISHES: &str = "/millrace.v1.Publisher/";
/// Path prefixes of calls that are answered with messages.
const READS: [&str; 3] = [
    "/millrace.v1.Answers/",
    "/millrace.v1.Consumer/",
    "/millrace.v1.StreamReader/",
];

/// Memory limits for requests and answers, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Shares {
    /// Limit for publishes.
    pub publishes: u64,
    /// Limit for other requests, so that settlements do not wait for publishes.
    pub requests: u64,
    /// Limit for answers that clients have not read.
    pub answers: u64,
}

/// Memory of all requests and answers of the node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Traffic(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    schema: Arc<Schema>,
    publishes: Arc<Room>,
    requests: Arc<Room>,
    answers: Arc<Room>,
    clients: Mutex<Clients>,
}

/// Connections on which clients read messages, each with the answers that it has not read yet.
#[derive(Debug, Default)]
struct Clients {
    known: HashMap<SocketAddr, Weak<Unread>>,
    /// Number of connections at which closed ones are removed.
    sweep_at: usize,
}

impl Traffic {
    /// Creates the limits, with nothing taken.
    #[must_use]
    pub fn new(shares: Shares) -> Self {
        Self(Arc::new(Inner {
            schema: Arc::new(Schema::of_protocol()),
            publishes: Room::new(shares.publishes),
            requests: Room::new(shares.requests),
            answers: Room::new(shares.answers),
            clients: Mutex::default(),
        }))
    }

    /// Adds the limits to all calls of some services.
    pub(crate) fn counting(&self, services: Router) -> Router {
        let traffic = self.clone();
        services.layer(from_fn(move |request: Request, next: Next| {
            let traffic = traffic.clone();
            async move { traffic.pass(request, next).await }
        }))
    }

    /// Returns the unread answers of the client of a call.
    pub(crate) fn unread(&self, call: &Extensions) -> Arc<Unread> {
        let known = call.get::<Arc<Unread>>().cloned();
        known.unwrap_or_else(|| Unread::new(&self.0.answers))
    }

    async fn pass(&self, mut request: Request, next: Next) -> Response {
        let path = request.uri().path();
        let method = self.0.schema.method(path);
        let reads = READS.iter().any(|service| path.starts_with(service));
        let room = if path.starts_with(PUBLISHES) {
            &self.0.publishes
        } else {
            &self.0.requests
        };
        if reads {
            let client = self.client(&request);
            request.extensions_mut().insert(client);
        }
        let place = Arc::new(room.enter(0));
        let request = request.map(|body| {
            let incoming = Incoming {
                data: body.into_data_stream(),
                meter: Meter::new(
                    Arc::clone(&self.0.schema),
                    method.map(|method| method.request),
                ),
                place: Arc::clone(&place),
                is_stream: method.is_some_and(|method| method.is_stream),
            };
            incoming.into_body()
        });
        let mut response = next.run(request).await;
        if !reads {
            return response;
        }
        let body = std::mem::take(response.body_mut());
        let outgoing = Outgoing::new(body, response.extensions_mut());
        response.map(|_| Body::new(outgoing))
    }

    /// Returns the unread answers of a connection. On a connection of another node, each call
    /// counts separately, because the calls belong to many clients.
    fn client(&self, request: &Request) -> Arc<Unread> {
        let info = request.extensions().get::<TcpConnectInfo>();
        let address = info.and_then(TcpConnectInfo::remote_addr);
        let Some(address) = address.filter(|_| !request.headers().contains_key(HOPS)) else {
            return Unread::new(&self.0.answers);
        };
        // A panic cannot leave the value half changed.
        let clients = self.0.clients.lock();
        let mut clients = clients.unwrap_or_else(PoisonError::into_inner);
        if let Some(client) = clients.known.get(&address).and_then(Weak::upgrade) {
            return client;
        }
        if clients.known.len() >= clients.sweep_at {
            clients.known.retain(|_, client| client.strong_count() > 0);
            clients.sweep_at = 2 * clients.known.len() + 64;
        }
        let client = Unread::new(&self.0.answers);
        clients.known.insert(address, Arc::downgrade(&client));
        client
    }
}
