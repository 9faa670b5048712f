//! Raises the number of data shards and of their replicas to those in `spec.config`. Pure.
//!
//! Promises: no pod restarts for it. A spec without a number changes nothing. The brokers are not
//! asked for what they would refuse; status says why instead.

use millrace_crds::{GROWTH_LEVEL, SHARDS_MAX};

use super::Step;
use crate::cluster::desired::Desired;
use crate::cluster::facts::{Leader, Observed};

/// The step that adds the missing shards, if they can be added now.
pub(super) fn raise(desired: &Desired, observed: &Observed) -> Option<Step> {
    let (asked, view) = (desired.shards_asked?, observed.view.as_ref()?);
    let is_due = asked > view.ordinary_shards?
        && view.feature_level >= GROWTH_LEVEL
        && view.shards.get(&0)?.leader != Leader::Nobody
        && obstacle(desired, observed).is_none();
    is_due.then_some(Step::SetShards(asked))
}

/// The step that raises the replication, if it is due and the catalogue has a leader.
pub(super) fn replicate(desired: &Desired, observed: &Observed) -> Option<Step> {
    let status = observed.status.as_ref()?;
    let founding = status.founding.as_ref().filter(|it| it.done)?;
    let present = status.replication.unwrap_or(founding.replication);
    let is_due = desired.replication > present.unsigned_abs()
        && observed.view.as_ref()?.shards.get(&0)?.leader != Leader::Nobody;
    is_due.then_some(Step::SetReplication(desired.replication))
}

/// Why the cluster does not get the number of shards in its spec; `None` if it has or will get it.
pub(in crate::cluster) fn obstacle(desired: &Desired, observed: &Observed) -> Option<String> {
    let (asked, view) = (desired.shards_asked?, observed.view.as_ref()?);
    let present = view.ordinary_shards.unwrap_or(desired.shards);
    let of_classes = view.shards.values().filter(|it| it.has_own_replication);
    let limit = SHARDS_MAX.saturating_sub(u32::try_from(of_classes.count()).ok()?);
    let level = view.feature_level;
    let why = if asked == present {
        return None;
    } else if asked < present {
        "their number cannot be lowered".to_owned()
    } else if (1..GROWTH_LEVEL).contains(&level) {
        format!("raising it needs feature level {GROWTH_LEVEL}, and the cluster has {level}")
    } else if asked > limit {
        format!("those for a replication of their own leave space for {limit}")
    } else {
        return None;
    };
    Some(format!(
        "spec.config.shards is {asked}, but the cluster keeps {present} shards: {why}"
    ))
}
