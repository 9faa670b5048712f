//! Renders the chart's objects for Prometheus and Grafana with Helm.

use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use millrace_cluster_tests::cache;
use millrace_test_kit::program;
use serde_json::{Value, json};

use super::{DASHBOARD, RULES, alerts, document};

/// Switches all objects on.
pub(super) const ENABLED: &str = "monitoring.rules.enabled=true,monitoring.podMonitor.enabled=true,\
     monitoring.dashboard.enabled=true";

/// The objects for monitoring that the chart makes of these values, which are as for `--set`.
pub(super) async fn render(values: &[&str]) -> Result<Vec<Value>> {
    let mut helm = Command::new("helm");
    helm.args(["template", "millrace", "--namespace=system"]);
    helm.arg(cache::source("charts/millrace"));
    helm.args(["--kube-version=1.31.0", "--set=crds.enabled=false"]);
    helm.args(values.iter().map(|value| format!("--set={value}")));
    let said = program::run(helm, "").await?;
    ensure!(said.code == Some(0), "{}", said.stderr);
    let mut objects: Vec<Value> = serde_saphyr::from_multiple(&said.lines.join("\n"))?;
    let kinds = ["PodMonitor", "PrometheusRule", "ConfigMap"];
    objects.retain(|object| kinds.iter().any(|kind| object["kind"] == *kind));
    Ok(objects)
}

/// The first object of a kind.
pub(super) fn find<'a>(objects: &'a [Value], kind: &str) -> Result<&'a Value> {
    let found = objects.iter().find(|object| object["kind"] == kind);
    found.with_context(|| format!("the chart has no {kind}"))
}

#[tokio::test]
async fn the_plain_files_are_what_the_chart_installs() -> Result<()> {
    let objects = render(&[ENABLED]).await?;
    let is_same = find(&objects, "PrometheusRule")?["spec"] == document(RULES)?;
    ensure!(is_same, "write {RULES} again, as its head says");
    let dashboard = find(&objects, "ConfigMap")?;
    assert_eq!(dashboard["metadata"]["labels"]["grafana_dashboard"], "1");
    let json = dashboard["data"]["millrace.json"].as_str();
    ensure!(serde_json::from_str::<Value>(json.unwrap_or_default())? == document(DASHBOARD)?);
    Ok(())
}

/// Setting a value to null removes it, as if the chart had no default for it.
#[tokio::test]
async fn monitoring_is_off_by_default_and_needs_no_value_that_released_charts_lack() -> Result<()> {
    assert_eq!(render(&[]).await?, [] as [Value; 0]);
    assert_eq!(render(&["monitoring=null"]).await?, [] as [Value; 0]);
    let missing = "labels podMonitor.interval rules.runbookUrl rules.labels rules.alerts \
                   dashboard.namespace dashboard.annotations";
    let missing = missing.split(' ').map(|it| format!("monitoring.{it}=null"));
    let missing = missing.collect::<Vec<_>>().join(",");
    ensure!(render(&[ENABLED, &missing]).await? == render(&[ENABLED]).await?);
    Ok(())
}

#[tokio::test]
async fn values_change_alerts_and_label_every_object() -> Result<()> {
    let objects = render(&[
        ENABLED,
        "monitoring.labels.release=stack,commonLabels.release=other",
        "watch.scope=namespaces,watch.namespaces={a,b}",
        "monitoring.rules.runbookUrl=https://wiki.example/runbooks,monitoring.rules.labels.team=mq",
        "monitoring.rules.alerts.DeadLetters.enabled=false",
        "monitoring.rules.alerts.ReplicaBehind.limit=0",
        "monitoring.rules.alerts.SlowDisk.limit=0.5,monitoring.rules.alerts.SlowDisk.for=1h",
        "monitoring.rules.alerts.SlowDisk.severity=page",
    ])
    .await?;
    let release = |object: &Value| object["metadata"]["labels"]["release"].clone();
    assert_eq!(
        objects.iter().map(release).collect::<Vec<_>>(),
        ["stack"; 4]
    );
    let watched = &find(&objects, "PodMonitor")?["spec"]["namespaceSelector"];
    assert_eq!(*watched, json!({"matchNames": ["a", "b"]}));
    let rules = &find(&objects, "PrometheusRule")?["spec"];
    let alert = |name: &str| alerts(rules).find(|rule| rule["alert"] == name);
    ensure!(alert("MillraceDeadLetters").is_none());
    for (name, end) in [
        ("MillraceReplicaBehind", "> 0"),
        ("MillraceSlowDisk", "> 0.5"),
    ] {
        let expression = alert(name).and_then(|rule| rule["expr"].as_str());
        ensure!(
            expression.is_some_and(|it| it.ends_with(end)),
            "{expression:?}"
        );
    }
    let slow = alert("MillraceSlowDisk").context("it is on")?;
    assert_eq!(slow["for"], "1h");
    assert_eq!(slow["labels"], json!({"severity": "page", "team": "mq"}));
    let runbook = &slow["annotations"]["runbook_url"];
    assert_eq!(runbook, "https://wiki.example/runbooks#slowdisk");
    Ok(())
}

#[tokio::test]
async fn values_that_would_change_nothing_or_break_the_rules_are_refused() {
    for (value, reason) in [
        ("SlowDisc.limit=1", "there is no alert SlowDisc"),
        ("ClusterDown.limit=1", "this alert has no limit"),
        ("SlowDisk.limit=high", "limit"),
        ("SlowDisk.for=soon", "soon"),
    ] {
        let rendered = render(&[&format!("monitoring.rules.alerts.{value}")]).await;
        let said = rendered.err().map(|it| it.to_string()).unwrap_or_default();
        assert!(said.contains(reason), "{value}: {said}");
    }
}
