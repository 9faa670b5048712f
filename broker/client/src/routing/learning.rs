//! The task that watches who leads which shard, as long as the client exists. It watches two nodes,
//! the configured server and another one, so that it learns of a new leader even when one of them
//! is frozen.

use std::sync::Weak;

use millrace_proto::v1::{RoutingRequest, RoutingState};
use tokio::sync::watch;
use tokio::time::{Duration, sleep, timeout};
use tonic::{Code, Status, Streaming};

use super::cluster_view::Source;
use super::{LEARN_WITHIN, Route, Routing};
use crate::backoff::Backoff;
use crate::error::Error;

/// How soon a server without routing support is asked again: it may have been upgraded.
const UNKNOWN_AGAIN: Duration = Duration::from_secs(300);
/// How soon the task looks for a second node again if there was none.
const OTHER_AGAIN: Duration = Duration::from_secs(2);
/// Upper bound for that time after failures, for nodes that this client can never reach, for
/// instance behind a single forwarded port.
const OTHER_AGAIN_MAX: Duration = Duration::from_secs(60);

/// Runs until the client is dropped: `alive` then loses its sender.
pub(super) async fn run(routing: Weak<Routing>, mut alive: watch::Receiver<u64>) {
    let leader_changed = alive.clone();
    let gone = async move { while alive.changed().await.is_ok() {} };
    tokio::select! {
        biased;
        () = gone => {}
        () = learn(routing.clone()) => {}
        () = watch_second_node(routing, leader_changed) => {}
    }
}

/// Watches the configured server.
async fn learn(routing: Weak<Routing>) {
    let mut backoff = Backoff::new();
    loop {
        let Some(route) = routing.upgrade().map(|it| it.server_route(it.server())) else {
            return;
        };
        let source = Source::Configured(route.server());
        let watched = route.routing().watch_metadata(RoutingRequest {}).await;
        let ended = match watched {
            Ok(states) => follow(&routing, source, states.into_inner(), &mut backoff).await,
            Err(status) => Some(status),
        };
        let Some(routing) = routing.upgrade() else {
            return;
        };
        // Wakes the calls that wait for the first result. After a failure, they use the configured
        // server.
        routing.learned.send_modify(|times| *times += 1);
        let is_old = ended
            .as_ref()
            .is_some_and(|s| s.code() == Code::Unimplemented);
        if let Some(status) = ended {
            routing.failed(&route, &Error::from(status));
        }
        drop(routing);
        sleep(if is_old {
            UNKNOWN_AGAIN
        } else {
            backoff.delay()
        })
        .await;
    }
}

/// Watches another node, as soon as one is known.
async fn watch_second_node(routing: Weak<Routing>, mut leader_changed: watch::Receiver<u64>) {
    let mut pause = OTHER_AGAIN;
    loop {
        let Some(second_node) = routing.upgrade().map(|routing| routing.second_node()) else {
            return;
        };
        if let Some(route) = second_node {
            let mut rpc = route.routing();
            let watched = timeout(LEARN_WITHIN, rpc.watch_metadata(RoutingRequest {})).await;
            let ended = match watched {
                Ok(Ok(states)) => {
                    pause = OTHER_AGAIN;
                    let mut backoff = Backoff::new();
                    let states = states.into_inner();
                    tokio::select! {
                        biased;
                        () = becomes_configured(&routing, &route, &mut leader_changed) => None,
                        ended = follow(&routing, Source::Other, states, &mut backoff) => ended,
                    }
                }
                Ok(Err(status)) => Some(status),
                Err(_) => Some(Status::unavailable("it does not answer")),
            };
            let Some(routing) = routing.upgrade() else {
                return;
            };
            if let Some(status) = ended {
                routing.failed(&route, &Error::from(status));
                pause = (pause * 2).min(OTHER_AGAIN_MAX);
            }
        } else {
            // Wait until another node is known.
            let changed = timeout(pause, leader_changed.changed()).await;
            if changed.is_ok_and(|alive| alive.is_err()) {
                return;
            }
            continue;
        }
        sleep(pause).await;
    }
}

/// Resolves when the watched node turns out to be the one behind the configured server in use.
async fn becomes_configured(
    routing: &Weak<Routing>,
    route: &Route,
    leader_changed: &mut watch::Receiver<u64>,
) {
    loop {
        let Some(routing) = routing.upgrade() else {
            return;
        };
        if route
            .node()
            .is_some_and(|node| routing.known().is_configured_node(node))
        {
            return;
        }
        drop(routing);
        if leader_changed.changed().await.is_err() {
            return;
        }
    }
}

/// Applies the reports of a server until its stream ends. Returns the error, if it ended with one.
async fn follow(
    routing: &Weak<Routing>,
    source: Source,
    mut states: Streaming<RoutingState>,
    backoff: &mut Backoff,
) -> Option<Status> {
    loop {
        match states.message().await {
            Ok(Some(state)) => {
                backoff.reset();
                let routing = routing.upgrade()?;
                if source != Source::Other {
                    routing.reached_level(state.feature_level.unwrap_or(0));
                }
                routing.known().update(source, state);
                routing.learned.send_modify(|times| *times += 1);
            }
            Ok(None) => return None,
            Err(status) => return Some(status),
        }
    }
}
