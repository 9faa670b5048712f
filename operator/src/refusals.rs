//! Remembers claims that the API server refused to expand, so that the operator does not repeat the
//! request with every reconciliation.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::names::ClusterKey;

/// How long a refusal counts. After that the request is repeated, because no event reports a change
/// of the quota or the StorageClass.
const COUNTS_FOR: Duration = Duration::from_secs(240);

/// An expansion that the API server refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// Requested size in bytes.
    pub bytes: u64,
    /// The API server's message.
    pub message: String,
}

/// Refusals of one cluster with their time, by uid of the claim.
type OfCluster = BTreeMap<String, (Refusal, Instant)>;

/// Recently refused expansions of claims, for all clusters.
#[derive(Debug, Default)]
pub(crate) struct Refusals {
    by_cluster: Mutex<BTreeMap<ClusterKey, OfCluster>>,
}

impl Refusals {
    /// Remembers a refusal; replaces an earlier one of the same claim.
    pub(crate) fn note(&self, key: &ClusterKey, uid: &str, refusal: Refusal, now: Instant) {
        let mut all = self.all();
        let ours = all.entry(key.clone()).or_default();
        ours.insert(uid.to_owned(), (refusal, now));
    }

    /// The refusals of a cluster that have not expired, by uid of the claim.
    pub(crate) fn of(&self, key: &ClusterKey, now: Instant) -> BTreeMap<String, Refusal> {
        let mut all = self.all();
        let Some(ours) = all.get_mut(key) else {
            return BTreeMap::new();
        };
        ours.retain(|_, (_, since)| now.saturating_duration_since(*since) < COUNTS_FOR);
        let refusals = ours.iter();
        let refusals = refusals.map(|(uid, (refusal, _))| (uid.clone(), refusal.clone()));
        let refusals = refusals.collect();
        if ours.is_empty() {
            all.remove(key);
        }
        refusals
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<ClusterKey, OfCluster>> {
        // A panic cannot leave the map half changed.
        self.by_cluster
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_counts_for_its_cluster_and_for_a_while() {
        let refusals = Refusals::default();
        let (ours, others) = (ClusterKey::new("a", "x"), ClusterKey::new("a", "y"));
        let start = Instant::now();
        let refusal = Refusal {
            bytes: 1,
            message: "exceeded quota".to_owned(),
        };
        refusals.note(&ours, "claim-0", refusal.clone(), start);

        assert_eq!(refusals.of(&others, start), BTreeMap::new());
        let expected = [("claim-0".to_owned(), refusal)].into();
        assert_eq!(refusals.of(&ours, start), expected);
        assert_eq!(refusals.of(&ours, start + COUNTS_FOR), BTreeMap::new());
    }
}
