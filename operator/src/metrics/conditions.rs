//! Counts the conditions of resources in the watch caches, at each scrape.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::Resource as _;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::condition::Truth;
use crate::reasons::{self, condition};
use crate::stores::Stores;

/// Upper bound of the series of one metric that name a namespace. Further ones are summed without
/// names.
const NAMED_SERIES_MAX: usize = 5_000;

type ConditionGauge = Family<Vec<(&'static str, String)>, Gauge>;

/// The metrics about conditions.
#[derive(Default)]
pub(super) struct ConditionGauges {
    resources: ConditionGauge,
    clusters: ConditionGauge,
}

/// The labels of a series. The order puts resources that are not ready first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ConditionSeries {
    is_usual: bool,
    tenant: String,
    /// The kind of the resources, or the name of one cluster.
    subject: String,
    condition: String,
    status: String,
    reason: String,
}

type ConditionCounts = BTreeMap<ConditionSeries, i64>;

impl ConditionGauges {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register(
            "resources",
            "Resources that have a condition, by kind, namespace, status and reason",
            self.resources.clone(),
        );
        registry.register(
            "cluster_condition",
            "1 for each condition that a BrokerCluster has",
            self.clusters.clone(),
        );
    }

    /// Sets the gauges anew; without caches, they have no series.
    pub(super) fn measure(&self, stores: Option<&Stores>) {
        self.resources.clear();
        self.clusters.clear();
        let Some(stores) = stores else { return };
        let (mut resources, mut clusters) = (ConditionCounts::new(), ConditionCounts::new());
        for it in stores.clusters.state() {
            let status = it.0.as_ref().ok().map(|it| it.status.as_ref());
            let found = status.map(|it| it.map_or(&[][..], |it| &it.conditions[..]));
            let (tenant, name) = (it.meta().namespace.as_deref(), it.meta().name.as_deref());
            count(&mut resources, tenant, "BrokerCluster", found);
            count(&mut clusters, tenant, name.unwrap_or_default(), found);
        }
        for it in stores.queues.state() {
            let status = it.0.as_ref().ok().map(|it| it.status.as_ref());
            let found = status.map(|it| it.map_or(&[][..], |it| &it.conditions[..]));
            count(
                &mut resources,
                it.meta().namespace.as_deref(),
                "Queue",
                found,
            );
        }
        for it in stores.topics.state() {
            let status = it.0.as_ref().ok().map(|it| it.status.as_ref());
            let found = status.map(|it| it.map_or(&[][..], |it| &it.conditions[..]));
            count(
                &mut resources,
                it.meta().namespace.as_deref(),
                "Topic",
                found,
            );
        }
        for it in stores.backups.state() {
            let status = it.0.as_ref().ok().map(|it| it.status.as_ref());
            let found = status.map(|it| it.map_or(&[][..], |it| &it.conditions[..]));
            let tenant = it.meta().namespace.as_deref();
            count(&mut resources, tenant, "BrokerBackup", found);
        }
        for it in stores.links.state() {
            let status = it.0.as_ref().ok().map(|it| it.status.as_ref());
            let found = status.map(|it| it.map_or(&[][..], |it| &it.conditions[..]));
            let tenant = it.meta().namespace.as_deref();
            count(&mut resources, tenant, "ClusterLink", found);
        }
        set(&self.resources, "kind", resources);
        set(&self.clusters, "broker_cluster", clusters);
    }
}

/// Counts the conditions of one resource; `None` stands for a resource that cannot be parsed.
fn count(
    counts: &mut ConditionCounts,
    tenant: Option<&str>,
    subject: &str,
    found: Option<&[Condition]>,
) {
    let mut add = |type_: &str, status: &str, reason: &str| {
        let series = ConditionSeries {
            is_usual: type_ != condition::READY || status == Truth::True.as_str(),
            tenant: tenant.unwrap_or_default().to_owned(),
            subject: subject.to_owned(),
            condition: label(type_),
            status: label(status),
            reason: label(reason),
        };
        *counts.entry(series).or_default() += 1;
    };
    match found {
        None => add(condition::READY, Truth::False.as_str(), reasons::INVALID),
        Some([]) => add(
            condition::READY,
            Truth::Unknown.as_str(),
            reasons::NOT_RECONCILED,
        ),
        Some(all) => all
            .iter()
            .for_each(|it| add(&it.type_, &it.status, &it.reason)),
    }
}

/// The encoder escapes nothing, and other programs can write conditions, too.
fn label(text: &str) -> String {
    text.chars()
        .filter(char::is_ascii_alphanumeric)
        .take(64)
        .collect()
}

fn set(gauge: &ConditionGauge, subject: &'static str, counts: ConditionCounts) {
    for (at, (mut series, count)) in counts.into_iter().enumerate() {
        if at >= NAMED_SERIES_MAX {
            series.tenant.clear();
            if subject != "kind" {
                series.subject.clear();
            }
        }
        let labels = vec![
            (subject, series.subject),
            ("tenant", series.tenant),
            ("condition", series.condition),
            ("status", series.status),
            ("reason", series.reason),
        ];
        gauge.get_or_create(&labels).inc_by(count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fakes::{Api, context, queue};
    use crate::metrics::{Leads, Metrics};

    #[tokio::test]
    async fn only_the_acting_operator_counts_resources() {
        let (ctx, _listeners) = context(&Api::default(), 1, &[queue("a"), queue("b")]);
        let metrics = Metrics::new();
        metrics.count_conditions_in(ctx.stores);

        let queues = r#"_resources{kind="Queue",tenant="shop",condition="Ready",status="Unknown","#;
        let expected = format!("{queues}reason=\"NotReconciled\"}} 2\n");
        for _ in 0..2 {
            assert!(metrics.text().contains(&expected), "{}", metrics.text());
        }
        let cluster = r#"_cluster_condition{broker_cluster="main",tenant="shop",condition="Ready""#;
        assert!(metrics.text().contains(cluster), "{}", metrics.text());
        metrics.leads(Leads::Standby);
        assert!(!metrics.text().contains("tenant="));
    }

    /// The tests of alerts and dashboard take that file for the operator.
    #[tokio::test]
    async fn the_recorded_scrape_is_a_part_of_the_real_one() {
        let (ctx, _listeners) = context(&Api::default(), 1, &[queue("a")]);
        let metrics = Metrics::new();
        metrics.count_conditions_in(ctx.stores);
        metrics.leads(Leads::Acting);
        metrics.reconciled("cluster", "ok", std::time::Duration::ZERO);

        let text = metrics.text();
        for line in include_str!("../../../tests/cluster/monitoring/operator.txt").lines() {
            assert!(text.lines().any(|it| it == line), "no {line} in\n{text}");
        }
    }

    #[test]
    fn series_beyond_the_bound_lose_their_names_and_not_their_counts() {
        let (mut counts, mut registry) = (ConditionCounts::new(), Registry::default());
        for n in 0..NAMED_SERIES_MAX + 7 {
            count(&mut counts, Some(&format!("n{n}")), "Queue", None);
        }
        let gauges = ConditionGauges::default();
        gauges.register(&mut registry);
        set(&gauges.resources, "kind", counts);

        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        assert_eq!(text.matches("tenant=").count(), NAMED_SERIES_MAX + 1);
        let rest = r#"tenant="",condition="Ready",status="False",reason="Invalid"} 7"#;
        assert!(text.contains(rest));
    }
}
