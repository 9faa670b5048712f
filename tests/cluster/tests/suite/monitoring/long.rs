//! `cargo xtask test --long monitoring`: Prometheus scrapes three brokers, alerts fire from real
//! faults, and the dashboard finds its data.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use millrace_cluster_tests::{cache, npm};
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::{ports, program};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::time::Instant;

use super::chart::{ENABLED, render};
use super::prometheus::{CLUSTER, NAMESPACE, Prometheus};
use super::{DASHBOARD, OPERATOR_SCRAPE, document, items, text};

/// One panel looks two minutes back.
const LIMIT: Duration = Duration::from_secs(240);
const PAUSE: Duration = Duration::from_secs(1);
const SCHEMA: &str = "tests/cluster/monitoring";
/// These alerts fire after ten seconds, which is longer than a change of leader.
const SHORTENED: &str = "ClusterDown ShardWithoutLeader BrokerMissing PublishesRefused \
                         QueueNeedsALook GroupFallsBehind BackupFailing";
const ACCESS: &str = "{mode: Open, quotas: {default: {bytes: 1Gi}}}";
/// The name of the last queue needs escapes in a scrape.
const TOPOLOGY: &str = r#"
{apiVersion: millrace.dev/v1alpha1, kind: Topic, metadata: {name: orders}, spec: {}}
---
{apiVersion: millrace.dev/v1alpha1, kind: Topic, metadata: {name: jobs}, spec: {storage: None}}
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: brief}
spec: {retention: {messages: 5}}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: billing}
spec: {bindings: [{topic: {name: orders}}]}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: small}
spec: {bindings: [{topic: {name: brief}}], limits: {maxMessages: 1}}
---
{apiVersion: millrace.dev/v1alpha1, kind: Queue, metadata: {name: invoices}, spec: {}}
---
{apiVersion: millrace.dev/v1alpha1, kind: Queue, metadata: {name: odd}, spec: {name: 'a"b\c'}}
"#;
/// The alerts that the clients below cause, with their labels.
const OF_CLIENTS: [&str; 5] = [
    r#"QueueNeedsALook",namespace="default",name="billing",verdict="NobodyConsumes""#,
    r#"GroupFallsBehind",namespace="default",group="search""#,
    r#"DeadLetters",namespace="default",name="invoices""#,
    r#"MessagesMissed",namespace="default",name="small",severity="critical""#,
    r#"PublishesRefused",namespace="shop",reason="QUEUE_FULL""#,
];
/// One round of the clients. Some of the commands are refused.
const CLIENTS: [&str; 6] = [
    "publish topic/orders --lines",
    "publish topic/brief --lines",
    "publish topic/jobs --message unroutable",
    "publish queue/small --message refused",
    "publish queue/invoices --message invalid",
    "consume queue/invoices --count 1 --reject",
];

#[tokio::test(flavor = "multi_thread")]
async fn alerts_fire_from_real_faults_and_every_panel_has_data() -> Result<()> {
    let place = tempfile::tempdir()?;
    let (mut nodes, targets) = brokers(place.path()).await?;
    let shortened = SHORTENED.split(' ');
    let shortened = shortened.map(|name| format!("monitoring.rules.alerts.{name}.for=10s"));
    let objects = render(&[ENABLED, &shortened.collect::<Vec<_>>().join(",")]).await?;
    let prometheus = Prometheus::start(&objects, &targets, operator().await?)?;

    let healthy = [
        "sum(count_over_time(millrace_node_serving[1m]) > bool 8) == 3",
        r#"sum(millrace_queues{namespace="default",verdict="Idle"}) == 4"#,
        r#"millrace_queue_received_messages_total{name="a\"b\\c"} == 0"#,
    ];
    until_data(&prometheus, healthy.map(str::to_owned).into(), None).await?;
    let firing = prometheus.query(r#"ALERTS{alertstate="firing"}"#).await?;
    ensure!(firing.is_empty(), "a healthy cluster raises {firing:?}");

    let url = nodes.broker(0)?.url();
    client(&url, "publish topic/orders --message first").await?;
    client(&url, "read topic/orders --group search --count 1").await?;
    until_data(&prometheus, OF_CLIENTS.map(fires).into(), Some(&url)).await?;
    back_up(&nodes, &place.path().join("backups")).await?;
    let failing = fires(r#"BackupFailing",series="default""#);
    until_data(&prometheus, vec![failing], None).await?;
    until_data(&prometheus, queries(&document(DASHBOARD)?)?, Some(&url)).await?;

    let expect = async |query: String| until_data(&prometheus, vec![query], None).await;
    nodes.kill(2);
    expect(fires(r#"BrokerMissing",namespace="shop""#)).await?;
    nodes.start(2).await?;
    expect(format!("absent({})", fires(r#"BrokerMissing""#))).await?;
    nodes.kill(1);
    nodes.kill(2);
    expect(fires(r#"ShardWithoutLeader",shard="1""#)).await?;
    expect("millrace_queues_without_leader == 4".to_owned()).await?;
    expect(r#"millrace_queue_verdict{name="billing",verdict="NoLeader"}"#.to_owned()).await?;
    for panel in ["How many messages wait?", "How many queues need a look?"] {
        expect(format!("absent({})", query_of(panel)?)).await?;
    }
    nodes.kill(0);
    expect(fires(r#"ClusterDown",namespace="shop""#)).await
}

#[tokio::test]
async fn the_dashboard_fits_the_schema_of_grafana() -> Result<()> {
    let install = async |folder: &Path| {
        for file in ["package.json", "package-lock.json", ".npmrc", "schema.ts"] {
            fs::copy(cache::source(SCHEMA).join(file), folder.join(file))?;
        }
        program::succeed(npm::command(folder, "ci --ignore-scripts")).await
    };
    let folder = cache::prepared("grafana-schema", &[SCHEMA], install).await?;
    let check = async |json: String| {
        let file = tempfile::Builder::new()
            .prefix("dashboard")
            .suffix(".ts")
            .tempfile_in(&folder)?;
        let import = r#"import type { DashboardJson } from "./schema.js";"#;
        fs::write(
            &file,
            format!("{import} export const it: DashboardJson = {json}"),
        )?;
        let mut tsc = Command::new(folder.join("node_modules/.bin/tsc"));
        tsc.current_dir(&folder);
        tsc.args([
            "--noEmit",
            "--strict",
            "--skipLibCheck",
            "--module",
            "nodenext",
        ]);
        tsc.arg(file.path());
        program::succeed(tsc).await
    };
    check(text(DASHBOARD)?).await?;
    let wrong = check(text(DASHBOARD)?.replacen("fillOpacity", "fillOpaque", 1)).await;
    ensure!(wrong.is_err(), "the check accepts an unknown field");
    Ok(())
}

/// Three brokers that serve, and the addresses of their metrics, which outlast a restart.
async fn brokers(place: &Path) -> Result<(Nodes, Vec<SocketAddr>)> {
    let access = place.join("access.yaml");
    fs::write(&access, ACCESS)?;
    let access = ["--auth", access.to_str().context("the path is no text")?];
    let mut nodes = Nodes::new(3, TOPOLOGY, &[access, ["--verdict-hold", "2s"]]).await?;
    let mut targets = Vec::new();
    for node in 0..nodes.len() {
        let address = ports::free()?;
        nodes
            .disk(node)
            .set(["--metrics-listen", &address.to_string()]);
        targets.push(address);
    }
    nodes.start_all().await?;
    nodes.whole().await?;
    Ok((nodes, targets))
}

/// Takes a backup, and orders one into a directory that cannot be made.
async fn back_up(nodes: &Nodes, directory: &Path) -> Result<()> {
    for (to, code) in [(directory.to_owned(), 0), (directory.join("no/parent"), 1)] {
        let line = format!("backup create --to {}", to.display());
        let mut command = program::command(&line)?;
        command.args([
            "--control",
            &format!("http://{}", nodes.broker(0)?.addresses().control),
        ]);
        let said = program::run(command, "").await?;
        ensure!(said.code == Some(code), "{line}: {}", said.stderr);
    }
    Ok(())
}

/// Serves the operator's recorded scrape until the test ends.
async fn operator() -> Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let reply = format!("HTTP/1.0 200 OK\r\n\r\n{}", text(OPERATOR_SCRAPE)?);
    tokio::spawn(async move {
        while let Ok((mut socket, _)) = listener.accept().await {
            let mut request = BufReader::new(&mut socket).lines();
            while matches!(request.next_line().await, Ok(Some(line)) if !line.is_empty()) {}
            // Prometheus may have given up.
            socket.write_all(reply.as_bytes()).await.ok();
        }
    });
    Ok(address)
}

/// Runs a command with twenty lines as its input. It may fail by a refusal.
async fn client(url: &str, line: &str) -> Result<()> {
    let command = program::command(&format!("{line} --server {url}"))?;
    let said = program::run(command, &"message\n".repeat(20)).await?;
    ensure!(matches!(said.code, Some(0 | 1)), "{line}: {}", said.stderr);
    Ok(())
}

/// Selects a firing alert. `alert` is its name, a quote, and more labels.
fn fires(alert: &str) -> String {
    let always = format!(r#"alertstate="firing",broker_cluster="{CLUSTER}""#);
    format!(r#"ALERTS{{{always},alertname="Millrace{alert}}}"#)
}

/// Waits until each query has had a value that is a number. With the URL of a broker, the clients
/// work meanwhile.
async fn until_data(
    prometheus: &Prometheus,
    queries: Vec<String>,
    url: Option<&str>,
) -> Result<()> {
    let (mut open, end) = (queries, Instant::now() + LIMIT);
    while !open.is_empty() {
        if let Some(url) = url {
            for line in CLIENTS {
                client(url, line).await?;
            }
        }
        let mut reasons = Vec::new();
        for query in std::mem::take(&mut open) {
            match prometheus.query(&query).await {
                Ok(series) if series.iter().any(|one| one["value"][1] != "NaN") => {}
                result => {
                    reasons.push(format!("{query}: {result:?}"));
                    open.push(query);
                }
            }
        }
        if !open.is_empty() && Instant::now() > end {
            bail!("no data for\n{}\n{}", reasons.join("\n"), prometheus.log());
        }
        tokio::time::sleep(PAUSE).await; // polls
    }
    Ok(())
}

/// The queries of all panels and variables.
fn queries(dashboard: &Value) -> Result<Vec<String>> {
    let targets = items(&dashboard["panels"]).flat_map(|panel| items(&panel["targets"]));
    let mut all: Vec<String> = targets.map(|target| filled(&target["expr"])).collect();
    for variable in items(&dashboard["templating"]["list"]) {
        if let Some(arguments) = filled(&variable["query"]).strip_prefix("label_values(") {
            let (series, label) = arguments.rsplit_once(", ").context("it names no label")?;
            let label = label.trim_end_matches(')');
            all.push(format!(
                "count by ({label}) ({series}) unless on ({label}) vector(1)"
            ));
        }
    }
    ensure!(all.len() > 40, "{all:?}");
    Ok(all)
}

fn query_of(title: &str) -> Result<String> {
    let dashboard = document(DASHBOARD)?;
    let panel = items(&dashboard["panels"]).find(|panel| panel["title"] == title);
    Ok(filled(
        &panel.context("no such panel")?["targets"][0]["expr"],
    ))
}

/// A query with the values that Grafana gives its variables.
fn filled(query: &Value) -> String {
    let values = [
        ("$__rate_interval", "1m"),
        ("$broker_namespace", NAMESPACE),
        ("$cluster", CLUSTER),
        ("$namespace", ".*"),
        ("$queue", ".*"),
    ];
    let query = query.as_str().unwrap_or_default().to_owned();
    values
        .iter()
        .fold(query, |query, (name, value)| query.replace(name, value))
}
