//! Runs Prometheus on loopback, with the chart's rules and the relabelings of its PodMonitor.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use millrace_test_kit::process::Process;
use millrace_test_kit::{ports, program};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::chart::find;
use super::items;

/// Namespace and name of the cluster, as in the operator's scrape.
pub(super) const NAMESPACE: &str = "shop";
pub(super) const CLUSTER: &str = "main";

pub(super) struct Prometheus {
    _process: Process,
    address: SocketAddr,
    dir: TempDir,
}

impl Prometheus {
    /// `objects` are those of the chart. The first PodMonitor is that of the brokers.
    pub(super) fn start(
        objects: &[Value],
        brokers: &[SocketAddr],
        operator: SocketAddr,
    ) -> Result<Self> {
        let (dir, address) = (tempfile::tempdir()?, ports::free()?);
        let rules = &find(objects, "PrometheusRule")?["spec"];
        fs::write(dir.path().join("rules.yaml"), rules.to_string())?;
        let config = json!({
            "global": {"scrape_interval": "2s", "evaluation_interval": "2s"},
            "rule_files": ["rules.yaml"],
            "scrape_configs": [
                job_of_brokers(find(objects, "PodMonitor")?, brokers),
                {
                    "job_name": "operator",
                    "static_configs": [{"targets": [operator], "labels": {"namespace": "system"}}],
                },
            ],
        });
        fs::write(dir.path().join("config.yaml"), config.to_string())?;
        let mut command = Command::new("prometheus");
        command.current_dir(dir.path()).stdout(Stdio::null());
        command.args(["--config.file=config.yaml", "--storage.tsdb.path=data"]);
        command.arg(format!("--web.listen-address={address}"));
        command.stderr(File::create(dir.path().join("log"))?);
        Ok(Self {
            _process: Process::spawn(&mut command)?,
            address,
            dir,
        })
    }

    /// The series that an expression has now, each with `metric` and `value`.
    pub(super) async fn query(&self, expression: &str) -> Result<Vec<Value>> {
        let mut promtool = Command::new("promtool");
        promtool.args(["query", "instant", "--format=json"]);
        promtool.arg(format!("http://{}", self.address));
        promtool.arg(expression);
        let said = program::run(promtool, "").await?;
        ensure!(said.code == Some(0), "{expression}: {}", said.stderr);
        serde_json::from_str(&said.lines.join("\n")).context("the result is no list")
    }

    pub(super) fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }
}

/// What the Prometheus operator makes of a PodMonitor, with fixed targets in place of pods.
fn job_of_brokers(monitor: &Value, brokers: &[SocketAddr]) -> Value {
    let endpoint = &monitor["spec"]["podMetricsEndpoints"][0];
    let relabel = |rule: &Value| {
        json!({
            "action": rule["action"],
            "source_labels": rule["sourceLabels"],
            "separator": rule["separator"].as_str().unwrap_or(";"),
            "target_label": rule["targetLabel"],
        })
    };
    let target = |(number, address): (usize, &SocketAddr)| {
        let pod = format!("{CLUSTER}-{number}");
        json!({
            "targets": [address],
            "labels": {
                "namespace": NAMESPACE,
                "pod": pod,
                "__meta_kubernetes_namespace": NAMESPACE,
                "__meta_kubernetes_pod_name": pod,
                "__meta_kubernetes_pod_label_millrace_dev_cluster": CLUSTER,
            },
        })
    };
    json!({
        "job_name": "brokers",
        "honor_labels": endpoint["honorLabels"],
        "relabel_configs": items(&endpoint["relabelings"]).map(relabel).collect::<Vec<_>>(),
        "static_configs": brokers.iter().enumerate().map(target).collect::<Vec<_>>(),
    })
}
