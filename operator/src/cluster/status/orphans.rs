//! Lists queues and topics without a resource, for status.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use millrace_crds::{ORPHANS_NAMED_MAX, OrphanStatus, OrphansStatus};

use super::count;
use crate::topology::report::BrokerTopology;

/// Number of orphans and the first of them; `None` if there are none.
pub(super) fn orphans(answer: &BrokerTopology) -> Option<OrphansStatus> {
    let orphans = answer.objects.iter().filter(|(_, held)| held.orphaned);
    let first = orphans.clone().take(ORPHANS_NAMED_MAX);
    let first = first.map(|(address, held)| OrphanStatus {
        address: address.clone(),
        expires_at: held.expires_at.map(Time),
    });
    let count = count(orphans.count());
    (count > 0).then(|| OrphansStatus {
        count,
        first: first.collect(),
    })
}
