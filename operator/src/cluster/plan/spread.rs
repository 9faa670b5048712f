//! Moves brokers off shared machines, after one was added, removed or replaced. Pure.
//!
//! A broker whose volume can follow it is restarted by `roll`. Any other gets a new disk by
//! `storage_class`, which loses no copy. The scheduler chooses the machine.
//!
//! Promises: a move begins only in a healthy cluster with nothing else to do, and when
//! `spec.update` allows a restart. A move that does not help is the last.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::SignedDuration;
use millrace_crds::SpreadingStatus;

use super::shrink::operation;
use super::{Plan, Record, Step, hold, storage_class};
use crate::cluster::desired::Desired;
use crate::cluster::facts::{Claim, Observed, Pod};
use crate::cluster::sharing;

/// How long a move waits for its additional broker: it gives up before the pod stalls the cluster.
const HELPER_STARTS_WITHIN: SignedDuration = SignedDuration::from_mins(4);

/// Takes the place of the uid in a move that was given up.
const NOTHING: &str = "none";

/// Uid of the pod or claim that is leaving a shared machine.
pub(in crate::cluster) fn moving(observed: &Observed) -> Option<&str> {
    state(observed)?.uid.as_deref()
}

/// Gives the move up if it has waited long enough for its additional broker. It stays recorded
/// until that broker is gone, whose removal would make the next move due.
pub(super) fn give_up(observed: &Observed) -> Option<Plan> {
    let mut state = state(observed)?.clone();
    state.uid = Some(NOTHING.to_owned());
    (observed.now.duration_since(state.since.0) > HELPER_STARTS_WITHIN)
        .then(|| Plan::of(vec![Step::Record(Record::Spreading(Some(state)))]))
}

/// True for a claim that exists only because of the move. Kept, it would pin the next move's
/// additional broker to this machine.
pub(super) fn is_temporary(desired: &Desired, observed: &Observed, claim: &Claim) -> bool {
    let began = state(observed).filter(|it| it.uid.is_some());
    claim.ordinal == desired.replicas_asked
        && began.is_some_and(|it| claim.created_at >= Some(it.since.0))
}

/// Begins or ends a move; `None` if neither is due. `desired` must have the present number of
/// brokers.
pub(super) fn next(desired: &Desired, observed: &Observed) -> Option<Plan> {
    let state = state(observed)?;
    if operation(observed).is_some()
        || desired.replicas != desired.replicas_asked
        || observed.pods.len() != desired.replicas as usize
        || !sharing::is_placed(desired, observed)
    {
        return None;
    }
    let (since, pairs) = (Time(observed.now), sharing::pairs(desired, observed));
    let record = |uid| SpreadingStatus { since, pairs, uid };
    let next = match &state.uid {
        None => Some(record(Some(choose(desired, observed)?))),
        Some(uid) if observed.pods.iter().any(|pod| pod.uid == *uid) => return None,
        Some(_) => (1..state.pairs).contains(&pairs).then(|| record(None)),
    };
    Some(Plan::of(vec![Step::Record(Record::Spreading(next))]))
}

/// Uid of a pod that only has to restart, or else of a claim that has to be replaced.
fn choose(desired: &Desired, observed: &Observed) -> Option<String> {
    if desired.replicas < sharing::BROKERS_MIN
        || storage_class::obstacle(desired, observed).is_some()
        || hold::restart(desired, observed, &[]).is_some()
    {
        return None;
    }
    let with_claim = |(pod, target): (&Pod, &str)| {
        let ordinal = desired.key.ordinal(&pod.name)?;
        let claim = observed.claims.iter().find(|it| it.ordinal == ordinal)?;
        let follows = observed.placement.reach.get(&claim.uid)?.contains(target);
        let uid = if follows { &pod.uid } else { &claim.uid };
        Some((follows, claim.created_at, uid.clone()))
    };
    // The newest disk is the one that an operation has put there.
    let moves = sharing::moves(desired, observed).into_iter();
    moves.filter_map(with_claim).max().map(|(_, _, uid)| uid)
}

fn state(observed: &Observed) -> Option<&SpreadingStatus> {
    observed.status.as_ref()?.spreading.as_ref()
}
