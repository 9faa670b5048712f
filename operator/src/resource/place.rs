//! Finds the cluster that a resource belongs to, and what its brokers reported.

use std::sync::Arc;

use kube::Resource as _;

use super::standing::Previous;
use crate::context::Context;
use crate::figures::{Findings, are_told};
use crate::names::ClusterKey;
use crate::owner::is_foreign;
use crate::reasons;
use crate::stores::Guarded;
use crate::topology::declared::Declares;
use crate::topology::report::Report;
use crate::topology::resolve::{NO_CLUSTER, Unresolved, preferring, resolve, target};

/// Result of resolving a resource's reference to its cluster.
#[derive(Clone, Debug)]
pub(crate) enum ClusterLookup {
    /// The resource cannot be parsed or is contradictory; the text says why.
    Invalid(String),
    /// The reference leads to no cluster, or to one that does not accept the resource.
    Nowhere(Unresolved),
    /// The resource belongs to a cluster.
    In {
        /// Namespace and name of the cluster.
        cluster: ClusterKey,
        /// The brokers' last report; `None` if this operator has not asked them yet.
        report: Option<Arc<Report>>,
    },
}

/// Resolves the reference of a resource; `None` if another operator has to write its status.
pub(super) fn place<K: Declares>(
    resource: &Guarded<K>,
    previous: &Previous,
    ctx: &Context,
) -> Option<ClusterLookup> {
    let home = resource.meta().namespace.as_deref().unwrap_or_default();
    let readable = match &resource.0 {
        Ok(readable) => readable,
        Err(invalid) => return Some(ClusterLookup::Invalid(invalid.error.clone())),
    };
    let named = readable.cluster_ref();
    let namespace = target(named, home);
    if !ctx.stores.scope.has(namespace) {
        return unseen(namespace, previous);
    }
    let candidates = ctx.stores.candidates(namespace, home);
    let candidates = preferring(named, readable.cluster_found(), &candidates);
    let cluster = match resolve(named, home, candidates) {
        Ok(cluster) => cluster,
        Err(unresolved) => return Some(ClusterLookup::Nowhere(unresolved)),
    };
    let there = ctx.stores.clusters.get(&cluster.object_ref());
    let there = there.as_ref().and_then(|it| it.0.as_ref().ok());
    if there.is_some_and(|it| is_foreign(it, &ctx.us)) {
        return None;
    }
    if let Err(problem) = readable.compile() {
        return Some(ClusterLookup::Invalid(problem));
    }
    let report = ctx.reports.of(&cluster);
    Some(ClusterLookup::In { cluster, report })
}

/// Handles a reference to a namespace that this operator does not watch. Reports the reference as
/// unresolved, unless status already names a cluster: then another operator has written it.
fn unseen(namespace: &str, previous: &Previous) -> Option<ClusterLookup> {
    let said = previous.standing.as_ref();
    let is_known = said.is_some_and(|standing| standing.cluster != NO_CLUSTER);
    let unresolved = Unresolved {
        reason: reasons::CLUSTER_NOT_FOUND,
        message: format!("no operator that manages namespace {namespace} has seen this yet"),
    };
    (!is_known).then_some(ClusterLookup::Nowhere(unresolved))
}

/// The findings for a resource's status: first those that are due to be written, then the latest
/// known ones, for a write that happens for another reason.
pub(super) fn findings<K: Declares>(
    ctx: &Context,
    address: &str,
    place: &ClusterLookup,
) -> (Option<Findings>, Option<Findings>) {
    let ClusterLookup::In { cluster: key, .. } = place else {
        return (None, None);
    };
    let cluster = ctx.stores.clusters.get(&key.object_ref());
    let is_told = |cluster: &Arc<Guarded<_>>| cluster.0.as_ref().is_ok_and(are_told);
    if !cluster.as_ref().is_some_and(is_told) {
        return (Some(Findings::unknown(K::KIND)), None);
    }
    match ctx.samples.of(key, address) {
        Some(sample) if sample.is_due => (Some(sample.findings), None),
        Some(sample) => (None, Some(sample.findings)),
        None => (None, None),
    }
}
