//! Copies the backlog of queues and the size of topics from the brokers to the status of their
//! resources.
//!
//! Promises: the figures of a resource are written at most once in [`EVERY`] and only if they have
//! changed noticeably. [`Allowance`] limits the writes for all resources together. While the
//! brokers do not answer, the figures stay as they are.

mod allowance;
mod door;
mod lags;
mod rounded;
mod samples;
mod worth;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::jiff::Timestamp;
use kube::runtime::controller::Action;
use kube::{Resource as _, ResourceExt as _};
use millrace_crds::{Backlog, BrokerCluster};

pub(crate) use allowance::Allowance;
pub(crate) use door::Door;
pub(crate) use rounded::Figures;
pub(crate) use samples::Samples;

use crate::context::{Context, Guarded};
use crate::names::ClusterKey;
use crate::owner::is_foreign;
use crate::resource::HasStanding;
use crate::topology::declared::address_of;

/// Interval at which a cluster is asked: about as often as users look at a backlog. More writes
/// would fill etcd, which keeps each for some minutes.
const EVERY: Duration = Duration::from_secs(30);

/// Whether the cluster's spec asks for figures in the status of its queues and topics.
pub(crate) fn are_told(cluster: &BrokerCluster) -> bool {
    cluster.spec.observability.backlog == Backlog::Sampled
}

/// Asks a cluster for its figures if it is time, and wakes the controllers of resources whose
/// status should change.
///
/// # Errors
/// None: if no broker answers, the next attempt follows after [`EVERY`].
pub(crate) async fn reconcile(
    cluster: Arc<Guarded<BrokerCluster>>,
    ctx: Arc<Context>,
) -> Result<Action, Infallible> {
    let key = ClusterKey::new(cluster.namespace().unwrap_or_default(), cluster.name_any());
    let ours = |it: &BrokerCluster| are_told(it) && !is_foreign(it, &ctx.us);
    let told = cluster.0.as_ref().is_ok_and(ours);
    if !told || cluster.meta().deletion_timestamp.is_some() {
        ctx.samples.forget(&key);
        return Ok(Action::await_change());
    }
    let now = Instant::now();
    if let Some(early) = ctx.samples.too_early(&key, now, EVERY) {
        return Ok(Action::requeue(early));
    }
    let Some(door) = ctx.samples.door(&key) else {
        // `Bells::opened` triggers a reconciliation once a broker is known to answer.
        return Ok(Action::await_change());
    };
    match door.ask().await {
        Ok((told, lags)) => {
            let told = told.into_iter();
            let told = told.filter_map(|summary| Figures::of(summary, &lags, Timestamp::now()));
            let shown = shown(&ctx);
            let shown = |address: &str| shown.get(address).cloned();
            let allow = |wanted| ctx.allowance.take(wanted, now);
            let due = ctx.samples.look(&key, now, told.collect(), shown, allow);
            let due = due.into_iter().collect();
            ctx.bells.resources_at(&due, &ctx.stores);
        }
        // The topology controller reports brokers that do not answer.
        Err(error) => tracing::debug!(cluster = %key, %error, "no broker reports figures"),
    }
    Ok(Action::requeue(EVERY))
}

/// The figures in the status of all resources, by address.
fn shown(ctx: &Context) -> BTreeMap<String, Figures> {
    let queues = ctx.stores.queues.state();
    let topics = ctx.stores.topics.state();
    let queues = queues.iter().filter_map(|queue| figures_of(queue));
    let topics = topics.iter().filter_map(|topic| figures_of(topic));
    queues.chain(topics).collect()
}

fn figures_of<K: HasStanding>(resource: &Guarded<K>) -> Option<(String, Figures)> {
    let readable = resource.0.as_ref().ok()?;
    Some((address_of(resource), readable.figures()))
}

#[cfg(test)]
mod tests;
