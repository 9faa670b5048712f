//! Derives `Stalled` and `Reconciling`, by which Flux and Argo CD judge a resource. Pure.
//!
//! These tools give up at `Stalled`. So what another manifest of the same commit may bring, such as
//! a cluster, a Secret or a topic, stalls a resource only after [`PATIENCE`].

use k8s_openapi::jiff::SignedDuration;

use super::{HELD, Truth, Verdict};
use crate::reasons::{self, condition};

/// How long something may be missing before a person has to act: enough for the rest of a commit
/// to be applied, and for an autoscaler to add a machine.
pub(crate) const PATIENCE: SignedDuration = SignedDuration::from_mins(5);
/// Reasons of `Ready` that another manifest may end, or the return of a link's source.
pub(crate) const MISSING: [&str; 7] = [
    reasons::CLUSTER_NOT_FOUND,
    reasons::LINK_INTERRUPTED,
    reasons::LINK_REFUSED,
    reasons::SECRET_UNUSABLE,
    "DeadLetterQueueNotFound",
    "SubscriptionNotAllowed",
    "TopicNotFound",
];
/// Problems that brokers report of a Queue or Topic, and that only another spec ends.
const OF_BROKERS: [&str; 4] = [
    "DeadLetterCycle",
    "DedupWindowNotCovered",
    "ReplicationUnchanged",
    "SubjectNeverMatches",
];
/// Work that may be the remedy for what `Ready` still reports.
const REMEDIES: [&str; 3] = [reasons::APPLYING, reasons::GROWING, reasons::RESTARTING];

/// `None` if `Ready` says all.
pub(super) fn summary(verdicts: &[Verdict], unready_for: SignedDuration) -> Option<Verdict> {
    let find = |type_| verdicts.iter().find(|it| it.type_ == type_);
    if find(condition::STALLED).is_some() {
        return None;
    }
    let unstable = find(condition::STABLE).filter(|it| it.truth != Truth::True);
    let is_remedied = unstable.is_some_and(|it| REMEDIES.contains(&it.reason.as_str()));
    let ready = find(condition::READY).filter(|_| !is_remedied);
    let is_overdue =
        |it: &Verdict| unready_for >= PATIENCE && MISSING.contains(&it.reason.as_str());
    let (type_, cause) = match unstable
        .into_iter()
        .chain(ready)
        .find(|it| stalls(&it.reason) || is_overdue(it))
    {
        Some(cause) => (condition::STALLED, cause),
        None => (
            condition::RECONCILING,
            unstable.filter(|it| !HELD.contains(&it.reason.as_str()))?,
        ),
    };
    Some(Verdict::new(
        type_,
        Truth::True,
        &cause.reason,
        &cause.message,
    ))
}

/// True if only a person can end what this reason reports.
pub(crate) fn stalls(reason: &str) -> bool {
    let known = reasons::find(reason);
    known.is_some_and(|it| it.conditions.contains(&condition::STALLED))
        || OF_BROKERS.contains(&reason)
}
