//! Decides when `spec.replaceLostAfter` gives up a volume. Pure.
//!
//! Promises: its Node has been gone for the whole time, every shard has a leader without it, and
//! the broker of an earlier replacement has joined.

use k8s_openapi::jiff::SignedDuration;

use super::Waiting;
use super::repair::steerable;
use super::replace::{member, under_way};
use crate::cluster::desired::Desired;
use crate::cluster::facts::{Claim, Observed, Said};
use crate::cluster::losses::surviving;
use crate::reasons;

/// The claims of silent brokers whose volumes are pinned to a deleted Node.
pub(super) fn claims<'a>(
    desired: &'a Desired,
    observed: &'a Observed,
) -> impl Iterator<Item = &'a Claim> {
    observed.claims.iter().filter(|claim| {
        let said = observed.brokers.get(&desired.key.pod(claim.ordinal));
        claim.ordinal < desired.replicas
            && said.and_then(Said::node_id).is_none()
            && observed.placement.stranded.contains_key(&claim.uid)
    })
}

/// Why one of [`claims`] stays for now; `None` if it may be replaced.
pub(super) fn obstacle(desired: &Desired, observed: &Observed, claim: &Claim) -> Option<Waiting> {
    let pod = desired.key.pod(claim.ordinal);
    let absence = &observed.placement.stranded[&claim.uid];
    let waits = |reason, why: String| {
        let message = format!("Node {} of pod {pod} is gone, {why}", absence.machine);
        Some(Waiting { reason, message })
    };
    let view = steerable(observed).and_then(|_| surviving(desired, observed));
    let unled = match view.map(|it| it.leaderless()) {
        None => Some("the other brokers have no majority, or do not answer".to_owned()),
        Some(shards) if shards.is_empty() => None,
        Some(shards) => Some(format!("shards {} have no leader", shards.join(", "))),
    };
    if let Some(why) = unled {
        let why = format!("but its volume is not replaced: {why}");
        return waits(reasons::REPLACE_BLOCKED, why);
    }
    let after = desired.replace_lost_after;
    let after = after.and_then(|it| SignedDuration::try_from(it).ok());
    if after.is_none_or(|after| observed.now.duration_since(absence.since) < after) {
        let since = absence.since.strftime("%FT%TZ");
        let why = format!("since {since}; it gets a new volume after spec.replaceLostAfter");
        return waits(reasons::REPLACING, why);
    }
    let (other, _) = under_way(observed)?;
    let is_open = other != pod
        && desired.key.ordinal(other)? < desired.replicas
        && member(observed, other).is_none();
    let why = format!("and it gets a new volume after pod {other}");
    waits(reasons::REPLACING, why).filter(|_| is_open)
}
