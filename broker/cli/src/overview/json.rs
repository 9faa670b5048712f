//! The overview as JSON. What is not known, or not for this user, is `null`. Pure.

use std::time::Duration;

use millrace_proto::v1::{BrokerState, BrokersResponse, OverviewResponse, ShardState, Totals};
use serde_json::{Map, Value, json};

use super::findings::{Diagnosis, Finding};
use super::tables::state;
use crate::activity::{moment, rates_json};
use crate::backup::shown;
use crate::{groups, list};

pub(super) fn overview(
    overview: &OverviewResponse,
    findings: &Diagnosis,
    brokers: Option<&BrokersResponse>,
) -> Value {
    let verdicts = overview.verdicts.iter().map(|it| {
        let counts = json!({"queues": it.queues, "groups": it.groups});
        (it.kind().name().to_owned(), counts)
    });
    let connections = overview.connections.iter();
    let connections = connections.map(|it| (it.protocol.clone(), Value::from(it.connections)));
    let is_well = findings.listed.is_empty() && findings.unlisted == 0;
    json!({
        "headline": findings.headline(),
        "well": (findings.is_complete || !is_well).then_some(is_well),
        "findings": findings.listed.iter().map(finding).collect::<Value>(),
        "more_findings": findings.unlisted,
        "cluster_id": overview.cluster_id,
        "filtered": overview.filtered,
        "namespaces": overview.namespaces,
        "broker_count": overview.brokers,
        "brokers_serving": overview.brokers_serving,
        "silent_shards": overview.silent_shards,
        "queue_count": overview.queue_count,
        "topic_count": overview.topic_count,
        "group_count": overview.group_count,
        "balances": overview.balances.iter().map(super::balance::json).collect::<Value>(),
        "verdicts": verdicts.collect::<Map<_, _>>(),
        "totals": overview.totals.as_ref().map(totals),
        "connections": connections.collect::<Map<_, _>>(),
        "queues": overview.queues.iter().map(list::summary).collect::<Value>(),
        "groups": overview.groups.iter().map(groups::summary_json).collect::<Value>(),
        "topics": overview.topics.iter().map(list::summary).collect::<Value>(),
        "dead_letters": overview.dead_letters.iter().map(list::summary).collect::<Value>(),
        "held": overview.held,
        "backups": overview.backups.as_ref().map(shown::status_json),
        "brokers": brokers.map(|it| it.brokers.iter().map(broker).collect::<Value>()),
        "shards": brokers.map(|it| it.shards.iter().map(shard).collect::<Value>()),
    })
}

fn finding(finding: &Finding) -> Value {
    json!({
        "name": finding.name,
        "about": finding.about,
        "evidence": finding.evidence,
        "runbook": finding.runbook,
        "policy": finding.policy,
    })
}

fn totals(totals: &Totals) -> Value {
    json!({
        "rates": totals.rates.map(rates_json),
        "ready": totals.ready,
        "in_flight": totals.in_flight,
        "delayed": totals.delayed,
        "dead_letters": totals.dead_letters,
        "lag": totals.lag,
    })
}

fn broker(broker: &BrokerState) -> Value {
    let figures = broker.figures.as_ref();
    let sync = figures.and_then(|it| Duration::try_from(it.sync_p99?).ok());
    json!({
        "id": broker.id,
        "name": broker.name,
        "state": state(broker),
        "zone": broker.zone,
        "version": broker.version,
        "leads": broker.leads,
        "disk_size_bytes": figures.map(|it| it.disk_size_bytes),
        "disk_free_bytes": figures.map(|it| it.disk_free_bytes),
        "disk_reserve_bytes": figures.map(|it| it.disk_reserve_bytes),
        "sync_p99_seconds": sync.map(|it| it.as_secs_f64()),
        "connections": figures.map(|it| it.connections),
        "started_at": moment(figures.and_then(|it| it.started_at)),
    })
}

fn shard(shard: &ShardState) -> Value {
    json!({
        "shard": shard.shard,
        "leader": Some(&shard.leader).filter(|it| !it.is_empty()),
        "replicas": shard.replicas,
    })
}
