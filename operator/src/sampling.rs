//! Copies the backlog of queues, the size of topics and the verdicts on both from the brokers to
//! the status of their resources, and the backlog of shared subscriptions to that of the cluster.
//!
//! Promises: the figures of a resource are written at most once in [`EVERY`] and only if they have
//! changed noticeably. `Allowance` limits the writes for all resources together. While the
//! brokers do not answer, figures and verdict are unknown.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::jiff::Timestamp;
use kube::runtime::controller::Action;
use kube::{Resource as _, ResourceExt as _};
use millrace_crds::BrokerCluster;
use millrace_proto::v1::Summary;

use crate::context::Context;
use crate::figures::{Findings, are_told, is_shared_told, shared, shown_shared};
use crate::names::ClusterKey;
use crate::owner::is_foreign;
use crate::resource::HasStanding;
use crate::stores::{Guarded, aims_at};
use crate::topology::declared::address_of;

/// Interval at which a cluster is asked: about as often as users look at a backlog. More writes
/// would fill etcd, which keeps each for some minutes.
const EVERY: Duration = Duration::from_secs(30);

/// Wakes the cluster controller if the backlog of shared subscriptions in its status should change.
fn look_at_shared(ctx: &Context, key: &ClusterKey, cluster: &BrokerCluster, listed: &[Summary]) {
    let said = is_shared_told(cluster).then(|| shared::backlog(listed));
    let (said, shown) = (said.flatten(), shown_shared(cluster));
    let allow = || ctx.allowance.take(1, Instant::now()) > 0;
    if ctx.samples.look_at_shared(key, said, shown, allow) {
        ctx.bells.shared_backlog_changed(key);
    }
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
    let told = match door.ask().await {
        Ok((told, lags)) => {
            if let Ok(cluster) = &cluster.0 {
                look_at_shared(&ctx, &key, cluster, &told);
            }
            let (told, asked) = (told.into_iter(), Timestamp::now());
            told.filter_map(|summary| Findings::of(summary, &lags, asked))
                .collect()
        }
        // The topology controller reports brokers that do not answer.
        Err(error) => {
            tracing::debug!(cluster = %key, %error, "no broker reports figures");
            ctx.samples.unanswered(&key)
        }
    };
    let shown = shown(&ctx, &key);
    let shown = |address: &str| shown.get(address).cloned();
    let allow = |wanted| ctx.allowance.take(wanted, now);
    let due = ctx.samples.look(&key, now, told, shown, allow);
    ctx.bells
        .resources_at(&due.into_iter().collect(), &ctx.stores);
    Ok(Action::requeue(EVERY))
}

/// The findings in the status of a cluster's resources, by address. A resource of another cluster
/// can have the same address. So can one that no cluster has taken, or a duplicate: among these,
/// the resource counts that the brokers have made the queue or topic from.
fn shown(ctx: &Context, key: &ClusterKey) -> BTreeMap<String, Findings> {
    let queues = ctx.stores.queues.state();
    let topics = ctx.stores.topics.state();
    let queues = queues.iter().filter_map(|queue| findings_of(queue, key));
    let topics = topics.iter().filter_map(|topic| findings_of(topic, key));
    let report = ctx.reports.of(key);
    let answer = report.as_deref().and_then(|report| report.answer());
    let mut shown = BTreeMap::new();
    for (address, uid, findings) in queues.chain(topics) {
        let held = answer.and_then(|answer| answer.objects.get(&address));
        if held.is_some_and(|held| held.uid == uid) || !shown.contains_key(&address) {
            shown.insert(address, findings);
        }
    }
    shown
}

/// Address, uid and findings of a resource; `None` if it belongs to another cluster.
fn findings_of<K: HasStanding>(
    resource: &Guarded<K>,
    key: &ClusterKey,
) -> Option<(String, String, Findings)> {
    let readable = resource.0.as_ref().ok()?;
    let named = readable.cluster_ref().map(|named| named.name.as_str());
    let name = named.or_else(|| readable.cluster_found());
    let is_here = aims_at(resource, &key.namespace) && name.is_none_or(|name| name == key.name);
    is_here.then(|| {
        let uid = readable.meta().uid.clone().unwrap_or_default();
        (address_of(resource), uid, readable.findings())
    })
}

#[cfg(test)]
mod tests;
