//! Finds servers that are frozen, long before the keepalive would, for calls that have no leader
//! to follow.
//!
//! A server counts as silent only if another broker answers. So a client that is slow or cut off
//! itself, or that knows a single broker, keeps waiting.

use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use millrace_proto::v1::RoutingRequest;
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

use super::route::Target;
use super::{Route, Routing};
use crate::error::{Applied, Error};

/// Time without an answer after which a server is probed.
const SUSPECT_AFTER: Duration = Duration::from_millis(500);
/// Time that a server has to answer a probe.
const PROBE_WITHIN: Duration = Duration::from_secs(1);
pub(crate) const SILENT: &str = "the server does not answer, and another broker does";

/// The result of the last probe of a server. Its lock is held during a probe, so that all calls
/// that wait for the server share one.
pub(super) type LastProbe = Arc<tokio::sync::Mutex<Option<Probe>>>;

#[derive(Clone, Copy, Debug)]
pub(super) struct Probe {
    ended: Instant,
    is_silent: bool,
}

impl Routing {
    /// Runs a call, and ends it like a lost connection if its server turns out to be silent.
    pub(crate) async fn watched<T>(
        self: Arc<Self>,
        route: &Route,
        call: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        tokio::select! {
            biased;
            answer = call => answer,
            () = self.silent(route) => Err(Status::unavailable(SILENT)),
        }
    }

    /// As `watched`, for opening a stream: nothing has been applied if that fails.
    pub(crate) async fn opening<T>(
        self: Arc<Self>,
        route: &Route,
        open: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        tokio::select! {
            biased;
            opened = open => opened,
            () = self.silent(route) => {
                let (code, text) = (Code::Unavailable, SILENT.to_owned());
                Err(Error::local(Error::UNREACHABLE, code, Applied::No, text))
            }
        }
    }

    /// Resolves when a server has turned out to be silent.
    pub(crate) async fn silent(self: &Arc<Self>, route: &Route) {
        while !self.stays_silent(route).await {}
    }

    /// Replaces the configured server if it is silent. Takes one round trip if it is not, and no
    /// time if no other broker is known.
    pub(crate) async fn leave_if_silent(self: &Arc<Self>) {
        let route = self.configured();
        if self.others(&route).is_empty() {
            return;
        }
        let mut rpc = route.routing();
        tokio::select! {
            biased;
            _ = Box::pin(rpc.metadata(RoutingRequest {})) => {}
            _ = self.stays_silent(&route) => {}
        }
    }

    /// Gives a server some time, and then probes it. If it is silent, later calls go elsewhere.
    pub(crate) async fn stays_silent(self: &Arc<Self>, route: &Route) -> bool {
        let since = Instant::now();
        sleep(SUSPECT_AFTER).await;
        let last = {
            let mut probes = self.probes.lock().unwrap_or_else(PoisonError::into_inner);
            Arc::clone(probes.entry(route.target().clone()).or_default())
        };
        let last = last.lock_owned().await;
        if let Some(probe) = last.filter(|probe| probe.ended > since) {
            return probe.is_silent;
        }
        // In a task, so that the next call gains from it if this one is given up.
        let probing = tokio::spawn(Arc::clone(self).probe(route.clone(), last));
        probing.await.unwrap_or(false)
    }

    async fn probe(
        self: Arc<Self>,
        suspect: Route,
        mut last: OwnedMutexGuard<Option<Probe>>,
    ) -> bool {
        let others = self.others(&suspect);
        let instead = match others.is_empty() || answers(&suspect).await {
            true => None,
            false => first_to_answer(others).await,
        };
        if let Some(instead) = &instead {
            self.leave(&suspect, instead);
        }
        let (ended, is_silent) = (Instant::now(), instead.is_some());
        *last = Some(Probe { ended, is_silent });
        is_silent
    }

    /// Whether any broker answers now.
    pub(crate) async fn is_connected(&self) -> bool {
        let route = self.configured();
        answers(&route).await || first_to_answer(self.others(&route)).await.is_some()
    }

    /// Routes to all other configured servers and known nodes.
    fn others(&self, suspect: &Route) -> Vec<Route> {
        let nodes = self.known().addresses();
        let nodes = nodes.into_iter();
        let nodes = nodes.filter_map(|(node, client)| self.direct(node, &client));
        let all = (0..self.servers.len()).map(|at| self.server_route(at));
        let all = all.chain(nodes);
        all.filter(|it| it.target() != suspect.target()).collect()
    }

    fn leave(&self, silent: &Route, instead: &Route) {
        let is_in_use = self.configured().target() == silent.target();
        let mut known = self.known();
        if let Some(node) = silent.node() {
            known.avoid(node, Instant::now());
        }
        if is_in_use {
            known.set_substitute(instead.node());
            if let Target::Configured(at) = instead.target() {
                self.current.store(*at, Ordering::Relaxed);
            }
        }
    }
}

/// Whether a server answers at once. A refusal is an answer, too.
async fn answers(route: &Route) -> bool {
    let mut rpc = route.routing();
    match timeout(PROBE_WITHIN, rpc.metadata(RoutingRequest {})).await {
        Ok(Ok(_)) => true,
        Ok(Err(status)) => !Error::from(status).is_unreachable(),
        Err(_) => false,
    }
}

async fn first_to_answer(routes: Vec<Route>) -> Option<Route> {
    let probe = |route: Route| async move { answers(&route).await.then_some(route) };
    let mut probes: FuturesUnordered<_> = routes.into_iter().map(probe).collect();
    while let Some(answered) = probes.next().await {
        if answered.is_some() {
            return answered;
        }
    }
    None
}
