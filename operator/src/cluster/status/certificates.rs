//! Warnings about the certificates of the brokers and their authority. Pure.

use super::Inputs;
use crate::cluster::desired::Desired;
use crate::cluster::facts::Observed;
use crate::cluster::plan::{AuthorityStep, authority_obstacle, endings, waits_for};
use crate::reasons;

/// Names the certificates that end soon; `None` if there are none.
pub(in crate::cluster) fn expiring(observed: &Observed) -> Option<String> {
    let endings = endings(observed);
    let endings = endings.iter().map(|(pod, at)| format!("{pod} at {at}"));
    let endings = endings.collect::<Vec<_>>().join(", ");
    (!endings.is_empty()).then(|| format!("certificates of brokers end: {endings}"))
}

/// Reasons and messages for the condition `Warning`.
pub(super) fn warnings(inputs: Inputs<'_>, desired: &Desired) -> Vec<(&'static str, String)> {
    let Some(observed) = inputs.observed else {
        return Vec::new();
    };
    let mut warnings = Vec::new();
    if let Some(message) = expiring(observed) {
        warnings.push((reasons::CERTIFICATE_EXPIRING, message));
    }
    if let Some(obstacle) = authority_obstacle(desired, observed) {
        warnings.push((reasons::AUTHORITY_BLOCKED, obstacle));
    }
    let authority = inputs.previous.authority.as_ref();
    if let Some(step) = authority.and_then(AuthorityStep::of) {
        let what = match step {
            AuthorityStep::Trust => "brokers and clients learn of the new CA",
            AuthorityStep::Sign => "brokers get certificates of the new CA",
            AuthorityStep::Forget => "brokers and clients forget the old CA",
        };
        let waits_for = waits_for(desired, observed, step).join(", ");
        let message = match waits_for.as_str() {
            "" => what.to_owned(),
            pods => format!("{what}; waiting for {pods}"),
        };
        warnings.push((reasons::AUTHORITY_CHANGING, message));
    }
    warnings
}
