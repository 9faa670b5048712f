//! Counts logins, decisions, and calls that `Enforce` would refuse.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use millrace_crds::access::Verb;

use crate::policy::Grounds;
use crate::refusals::verb_name;

/// Upper bound for namespaces with a count of their own. Callers choose the names, and each name is
/// a series in Prometheus.
const TENANTS_MAX: usize = 1_000;
/// Label value that all further namespaces share.
const OTHERS: &str = "";

/// The value of a counter for one combination of labels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Count {
    /// Values of the labels, in the order of the metric's definition.
    pub labels: Vec<String>,
    /// Value of the counter since the start of the process.
    pub count: u64,
}

/// A counter with labels.
#[derive(Debug, Default)]
pub(crate) struct Counter(Mutex<BTreeMap<Vec<String>, u64>>);

impl Counter {
    pub(crate) fn add(&self, labels: &[&str]) {
        // No code panics while it holds this lock.
        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let labels = labels.iter().map(|label| (*label).to_owned());
        *counts.entry(labels.collect()).or_default() += 1;
    }

    /// Counts an event for a namespace. Once there are [`TENANTS_MAX`] namespaces, new ones are
    /// counted together as [`OTHERS`].
    pub(crate) fn add_tenant(&self, tenant: &str) {
        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let own = vec![tenant.to_owned()];
        let has_room = counts.len() < TENANTS_MAX || counts.contains_key(&own);
        let key = if has_room {
            own
        } else {
            vec![OTHERS.to_owned()]
        };
        *counts.entry(key).or_default() += 1;
    }

    pub(crate) fn counts(&self) -> Vec<Count> {
        let counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let counts = counts.iter();
        let counts = counts.map(|(labels, count)| Count {
            labels: labels.clone(),
            count: *count,
        });
        counts.collect()
    }
}

const VERBS: [Verb; 5] = [
    Verb::Publish,
    Verb::Consume,
    Verb::Browse,
    Verb::Manage,
    Verb::Declare,
];
/// Results of a decision with their sources, in the order of [`place`].
const RESULTS: [(&str, &str); 6] = [
    ("allowed", "manager"),
    ("allowed", "namespace"),
    ("allowed", "file"),
    ("allowed", "operator"),
    ("refused", ""),
    ("unknown", ""),
];

/// Result of a decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Judged {
    Allowed(Grounds),
    Refused,
    /// The operator did not answer, and nothing was known about the right.
    Unknown,
}

/// Counts decisions. Every call of a client needs a decision, so counting takes no lock.
#[derive(Debug, Default)]
pub(crate) struct DecisionCounter([[AtomicU64; RESULTS.len()]; VERBS.len()]);

const fn place(judged: Judged) -> usize {
    match judged {
        Judged::Allowed(Grounds::Manager) => 0,
        Judged::Allowed(Grounds::Namespace) => 1,
        Judged::Allowed(Grounds::File) => 2,
        Judged::Allowed(Grounds::Operator) => 3,
        Judged::Refused => 4,
        Judged::Unknown => 5,
    }
}

impl DecisionCounter {
    pub(crate) fn add(&self, verb: Verb, judged: Judged) {
        let row = VERBS.iter().position(|it| *it == verb).unwrap_or(0);
        self.0[row][place(judged)].fetch_add(1, Ordering::Relaxed);
    }

    /// The counts by verb, result and source, without those that are 0.
    pub(crate) fn counts(&self) -> Vec<Count> {
        let rows = VERBS.iter().zip(&self.0);
        let all = rows.flat_map(|(verb, row)| {
            let row = RESULTS.iter().zip(row);
            row.map(move |((result, source), count)| Count {
                labels: [verb_name(*verb), result, source]
                    .map(str::to_owned)
                    .to_vec(),
                count: count.load(Ordering::Relaxed),
            })
        });
        all.filter(|count| count.count > 0).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invented_namespaces_share_a_series_beyond_the_limit() {
        let counter = Counter::default();
        for n in 0..2 * TENANTS_MAX {
            counter.add_tenant(&format!("n{n}"));
        }
        let counts = counter.counts();
        assert_eq!(counts.len(), TENANTS_MAX + 1);
        assert_eq!(counts[0].labels, [OTHERS]);
        assert_eq!(counts[0].count, TENANTS_MAX as u64);
    }
}
