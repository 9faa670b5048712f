//! Finds changes that the operator has ordered, and that have not taken effect yet. Pure.

use sha2::{Digest as _, Sha256};

use super::{Inputs, storage};
use crate::cluster::facts::Said;
use crate::{names, reasons};

/// Reason and message for `Stable`; `None` if all changes have taken effect.
pub(super) fn unapplied(inputs: Inputs<'_>) -> Option<(&'static str, String)> {
    let (desired, observed) = inputs.desired.zip(inputs.observed)?;
    if let Some(small) = storage::too_small(desired, observed) {
        return Some(small);
    }
    let file = desired.live_settings.get(names::ACCESS_FILE);
    let digest = file
        .filter(|_| desired.admission.is_mounted)
        .map(Sha256::digest);
    observed.brokers.iter().find_map(|(pod, said)| {
        let Said::Member { applied, .. } = said else {
            return None;
        };
        let (used, moving) = (&applied.access_digest, &applied.moving_shards);
        if !used.is_empty() && digest.as_ref().is_some_and(|it| it[..] != used[..]) {
            let message = format!("pod {pod} does not use the latest access file yet");
            return Some((reasons::ACCESS_PENDING, message));
        }
        let message = format!("replicas of these shards move to other brokers: {moving:?}");
        (!moving.is_empty()).then_some((reasons::REPLICATING, message))
    })
}
