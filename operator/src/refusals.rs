//! Remembers what the API server refused or changed, so that the operator does not repeat the
//! request with every reconciliation. A new operator knows nothing, and tries each once.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use k8s_openapi::jiff::Timestamp;

use crate::names::ClusterKey;
use crate::reasons;

/// The API server's replies, for all clusters. Refusals expire, because no event reports a change
/// of a quota, a policy or a StorageClass.
#[derive(Debug, Default)]
pub(crate) struct Refusals {
    /// Expansions of claims, by uid of the claim.
    pub(crate) resizes: Recent<Refusal, 240>,
    /// All other writes, by id of the step.
    pub(crate) writes: Recent<Rejection, { Rejection::SECONDS }>,
    /// Receipts of objects that were not stored as sent, by kind and name.
    pub(crate) receipts: Recent<String, { u64::MAX }>,
    /// Since when the Node of a volume is not found, by uid of the claim. After a longer gap
    /// between two reads, the Node may have been back.
    pub(crate) absences: Recent<Timestamp, 120>,
}

/// An expansion that the API server refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// Requested size in bytes.
    pub bytes: u64,
    /// The API server's message.
    pub message: String,
}

/// A write that the API server refused, or would have changed so that the cluster cannot work.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    /// One of the constants in `reasons`.
    pub reason: &'static str,
    /// The write, the API server's words, and what a user can do.
    pub message: String,
}

impl Rejection {
    /// Time after which the write is tried again.
    pub const SECONDS: u64 = 15;

    /// Classifies an error of the API server; `None` if it is not about this write, such as a
    /// conflict or an outage. `what` is a phrase that follows "cannot".
    #[must_use]
    pub fn of(what: &str, code: u16, said: &str) -> Option<Self> {
        /// Leaves room for the advice in a condition.
        const SAID_BYTES_MAX: usize = 600;
        // A webhook chooses its own code, and one that is down causes a 500.
        let is_admission = ["admission webhook", "calling webhook", "AdmissionPolicy"]
            .iter()
            .any(|it| said.contains(it));
        let (reason, advice) = match code {
            422 if !is_admission => (reasons::OBJECT_INVALID, "Correct that value in the spec"),
            _ if is_admission || [400, 403].contains(&code) => (
                reasons::OBJECT_REFUSED,
                "Change the spec, or the quota, policy, webhook or role that refuses it",
            ),
            _ => return None,
        };
        let said = said[..said.floor_char_boundary(SAID_BYTES_MAX)].trim_end_matches('.');
        let message = format!("cannot {what}: {said}. {advice}");
        Some(Self { reason, message })
    }

    /// For an object in which admission changes a field that the operator depends on.
    #[must_use]
    pub fn of_change(what: &str, field: &str) -> Self {
        Self {
            reason: reasons::OBJECT_CHANGED,
            message: format!(
                "cannot {what}: the API server would change {field}. Exempt the object from the \
                 webhook or policy that does so, or make the spec agree with it"
            ),
        }
    }
}

/// The values of one cluster with their time.
type OfCluster<T> = BTreeMap<String, (T, Instant)>;

/// Values by cluster and key, each of which counts for `SECONDS`.
#[derive(Debug)]
pub(crate) struct Recent<T, const SECONDS: u64>(Mutex<BTreeMap<ClusterKey, OfCluster<T>>>);

impl<T, const SECONDS: u64> Default for Recent<T, SECONDS> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Clone, const SECONDS: u64> Recent<T, SECONDS> {
    /// Remembers a value; replaces an earlier one with the same key.
    pub(crate) fn note(&self, cluster: &ClusterKey, key: &str, value: T, now: Instant) {
        let mut all = self.all();
        let ours = all.entry(cluster.clone()).or_default();
        ours.insert(key.to_owned(), (value, now));
    }

    /// Forgets the values of a cluster.
    pub(crate) fn clear(&self, cluster: &ClusterKey) {
        self.all().remove(cluster);
    }

    /// The values of a cluster that have not expired.
    pub(crate) fn of(&self, cluster: &ClusterKey, now: Instant) -> BTreeMap<String, T> {
        let mut all = self.all();
        let Some(ours) = all.get_mut(cluster) else {
            return BTreeMap::new();
        };
        ours.retain(|_, (_, since)| now.saturating_duration_since(*since).as_secs() < SECONDS);
        let values = ours
            .iter()
            .map(|(key, (value, _))| (key.clone(), value.clone()));
        let values = values.collect();
        if ours.is_empty() {
            all.remove(cluster);
        }
        values
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<ClusterKey, OfCluster<T>>> {
        // A panic cannot leave the map half changed.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_about_the_write_itself_are_rejections() {
        let (invalid, refused) = (Some(reasons::OBJECT_INVALID), Some(reasons::OBJECT_REFUSED));
        for (code, said, expected) in [
            (422, "metadata.labels: Invalid value", invalid),
            (422, "ValidatingAdmissionPolicy 'a' denied request", refused),
            (403, "exceeded quota: q", refused),
            (409, "admission webhook \"a\" denied the request", refused),
            (500, "failed calling webhook \"a\"", refused),
            (409, "the object has been modified", None),
            (500, "etcd is away", None),
        ] {
            let found = Rejection::of("apply", code, said).map(|it| it.reason);
            assert_eq!(found, expected, "{said}");
        }
    }

    #[test]
    fn a_refusal_counts_for_its_cluster_and_for_a_while() {
        let refusals = Refusals::default().resizes;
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
        assert_eq!(
            refusals.of(&ours, start + std::time::Duration::from_secs(240)),
            BTreeMap::new()
        );
    }
}
