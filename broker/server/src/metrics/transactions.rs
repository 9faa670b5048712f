//! The metrics of transactions. Only the coordinator of a transaction reports it.

use std::collections::BTreeMap;
use std::fmt;
use std::time::SystemTime;

use millrace_cluster::Cluster;
use prometheus_client::encoding::DescriptorEncoder;

use super::tables::Kind;
use super::{OBJECTS_MAX, describe, value};

/// By namespace: the number of unfinished transactions, and the age of the oldest in seconds.
#[derive(Debug, Default)]
pub(super) struct TransactionFigures(BTreeMap<String, [f64; 2]>);

const METRICS: [(&str, &str); 2] = [
    ("open_transactions", "Transactions that are not finished"),
    (
        "oldest_transaction_seconds",
        "Age of the oldest transaction that is not finished",
    ),
];

impl TransactionFigures {
    pub(super) async fn of(cluster: &Cluster) -> Self {
        let mut figures = Self::default();
        for one in cluster.coordinated_transactions().await {
            let begun = one.begun_at.and_then(|it| SystemTime::try_from(it).ok());
            let age = begun.and_then(|it| it.elapsed().ok()).unwrap_or_default();
            let [count, oldest] = figures.0.entry(one.namespace).or_default();
            *count += 1.0;
            *oldest = oldest.max(age.as_secs_f64());
        }
        figures
    }

    pub(super) fn encode(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        for (at, (name, help)) in METRICS.into_iter().enumerate() {
            let mut metric = describe(encoder, name, help, Kind::Gauge)?;
            for (namespace, figures) in self.0.iter().take(OBJECTS_MAX) {
                let labels = vec![("tenant", namespace.clone())];
                value(&mut metric, &labels, Kind::Gauge, figures[at])?;
            }
        }
        Ok(())
    }
}
