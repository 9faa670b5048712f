//! Common behaviour of all gRPC calls of a port. A drain waits for running calls, calls end at
//! their deadline, refusals are counted, and a call to a service of another port is refused with
//! the number of that port.

use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::{self, Next};
use axum::response::Response;
use http_body_util::BodyExt as _;
use millrace_cluster::headers::HOPS;
use millrace_cluster::time_left;
use millrace_proto::{membership, peer, v1};
use tokio::time::timeout;
use tonic::Status;
use tonic::service::Routes;

use crate::services::Front;
use crate::status::status;

/// A call is answered ahead of its deadline, by this part of its time. The timers of the client and
/// of tonic's server start a little earlier, and would answer `CANCELLED`.
const AHEAD_PART: u32 = 20;
/// Lower bound for the time ahead, because timers have a precision of one millisecond.
const AHEAD_MIN: Duration = Duration::from_millis(2);
/// Upper bound for the time ahead: longer than a busy machine delays a timer.
const AHEAD_MAX: Duration = Duration::from_millis(100);

/// The ports of a node, for the text of refusals.
#[derive(Clone, Copy, Debug)]
pub struct Ports {
    /// Port for clients.
    pub clients: u16,
    /// Port for the operator.
    pub control: u16,
    /// Port for other nodes.
    pub peers: Option<u16>,
}

/// Adds the common behaviour to the services of a port. `ports` has all ports of the node.
#[must_use]
pub fn common(mut routes: Routes, ports: Ports, front: &Front) -> Routes {
    let router = routes.axum_router_mut();
    let elsewhere = move |request: Request| async move {
        let path = request.uri().path().trim_start_matches('/');
        let service = path.split('/').next().unwrap_or_default();
        Status::unimplemented(where_is(service, ports)).into_http::<Body>()
    };
    let services = std::mem::take(router).fallback(elsewhere);
    *router = front
        .traffic
        .counting(services)
        .layer(middleware::from_fn_with_state(front.clone(), run));
    routes
}

/// Runs a call and counts it if it is refused. For a stream, this covers the opening only.
async fn run(State(front): State<Front>, request: Request, next: Next) -> Response {
    let _running = front.cluster.tasks().call();
    if let Err(refusal) = front.cluster.recipient().check(request.headers()) {
        return status(refusal).into_http();
    }
    let is_passed_on = request.headers().contains_key(HOPS);
    let response = in_time(request, next).await;
    if is_passed_on {
        return response;
    }
    let refusals = front.refusals;
    refusals.ended(response.headers());
    response.map(|body| {
        Body::new(body.map_frame(move |frame| {
            if let Some(trailers) = frame.trailers_ref() {
                refusals.ended(trailers);
            }
            frame
        }))
    })
}

async fn in_time(request: Request, next: Next) -> Response {
    let Some(left) = time_left(request.headers()) else {
        return next.run(request).await;
    };
    let ahead = (left / AHEAD_PART).clamp(AHEAD_MIN, AHEAD_MAX);
    let answer = timeout(left.saturating_sub(ahead), next.run(request)).await;
    answer.unwrap_or_else(|_| {
        let text = "the call's deadline has passed; whether it was done is not known";
        Status::deadline_exceeded(text).into_http()
    })
}

/// Text of the refusal of a service that this port does not have.
fn where_is(service: &str, ports: Ports) -> String {
    let clients = [
        v1::answers_server::SERVICE_NAME,
        v1::publisher_server::SERVICE_NAME,
        v1::consumer_server::SERVICE_NAME,
        v1::stream_reader_server::SERVICE_NAME,
        v1::admin_server::SERVICE_NAME,
        v1::groups_server::SERVICE_NAME,
        v1::client_sessions_server::SERVICE_NAME,
        v1::live_server::SERVICE_NAME,
        v1::messages_server::SERVICE_NAME,
        v1::monitor_server::SERVICE_NAME,
        v1::queues_server::SERVICE_NAME,
        v1::routing_server::SERVICE_NAME,
        crate::services::scaler::SERVICE_NAME,
    ];
    let control = [
        v1::access_server::SERVICE_NAME,
        v1::backups_server::SERVICE_NAME,
        v1::cluster_server::SERVICE_NAME,
        v1::links_server::SERVICE_NAME,
        membership::v1::membership_server::SERVICE_NAME,
    ];
    let (purpose, port) = if clients.contains(&service) {
        ("client", Some(ports.clients))
    } else if control.contains(&service) {
        ("control", Some(ports.control))
    } else if service == peer::v1::peer_server::SERVICE_NAME {
        ("peer", ports.peers)
    } else {
        return format!("unknown service {service}");
    };
    let port = port.map(|port| format!(", {port}")).unwrap_or_default();
    format!("this port does not serve {service}: use the node's {purpose} port{port}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caller_at_the_wrong_port_is_told_the_right_one() {
        let ports = Ports {
            clients: 7070,
            control: 7071,
            peers: None,
        };
        for (service, words) in [
            ("millrace.v1.Admin", "client port, 7070"),
            ("millrace.v1.Cluster", "control port, 7071"),
            ("millrace.peer.v1.Peer", "peer port"),
            ("some.Other", "unknown service some.Other"),
        ] {
            let text = where_is(service, ports);
            assert!(text.ends_with(words), "{text}");
        }
    }
}
