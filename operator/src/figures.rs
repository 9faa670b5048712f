//! The figures and verdicts of queues and topics: how they are asked for, rounded and remembered,
//! and when they are worth a write. `sampling` asks for them.

mod allowance;
mod door;
mod findings;
mod lags;
mod rounded;
mod samples;
pub(crate) mod shared;
mod worth;

use millrace_crds::{Backlog, BrokerCluster, SharedSubscriptionsStatus};

pub(crate) use allowance::Allowance;
pub(crate) use door::Door;
#[cfg(test)]
pub(crate) use findings::named;
pub(crate) use findings::{Findings, kind_of};
pub(crate) use rounded::Figures;
pub(crate) use rounded::bytes as rounded_bytes;
pub(crate) use samples::Samples;

use crate::names::ClusterKey;

/// Whether the cluster's spec asks for figures in the status of its queues and topics.
pub(crate) fn are_told(cluster: &BrokerCluster) -> bool {
    cluster.spec.observability.backlog == Backlog::Sampled
}

/// Whether the cluster's spec asks for the backlog of shared subscriptions in its status.
pub(crate) fn is_shared_told(cluster: &BrokerCluster) -> bool {
    let mut listeners = cluster.spec.listeners.0.iter();
    are_told(cluster) && listeners.any(|(kind, _)| kind.is_for_mqtt())
}

/// The backlog of shared subscriptions for the next status of a cluster: the one that it has,
/// unless a new one is due.
pub(crate) fn shared_status(
    samples: &Samples,
    key: &ClusterKey,
    cluster: &BrokerCluster,
) -> Option<SharedSubscriptionsStatus> {
    if !is_shared_told(cluster) {
        return None;
    }
    let due = samples.due_shared(key);
    due.or_else(|| shown_shared(cluster).cloned())
}

pub(crate) fn shown_shared(cluster: &BrokerCluster) -> Option<&SharedSubscriptionsStatus> {
    cluster.status.as_ref()?.shared_subscriptions.as_ref()
}
