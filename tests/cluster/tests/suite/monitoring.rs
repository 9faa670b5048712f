//! Checks that alerts, dashboard and runbooks fit each other and the broker. `long` has the tests
//! with a running Prometheus.

mod chart;
mod long;
mod prometheus;

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use millrace_cluster_tests::cache;
use millrace_proto::v1::verdict::Kind;
use millrace_test_kit::broker::Node;
use millrace_test_kit::program;
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

const RULES: &str = "charts/millrace/monitoring/rules.yaml";
const DASHBOARD: &str = "charts/millrace/monitoring/dashboard.json";
const RULE_TESTS: &str = "tests/cluster/monitoring/rules-test.yaml";
/// A part of the operator's metrics. A test of the operator finds each line in its scrape.
const OPERATOR_SCRAPE: &str = "tests/cluster/monitoring/operator.txt";
const RUNBOOKS: &str = "docs/runbooks.md";
/// Commands that only `kubectl millrace` has.
const PLUGIN_VERBS: [&str; 2] = ["status", "report"];
/// Commands that have commands of their own.
const NESTED_VERBS: [&str; 3] = ["backup", "groups", "link"];

fn text(file: &str) -> Result<String> {
    fs::read_to_string(cache::source(file)).with_context(|| format!("cannot read {file}"))
}

/// Reads a file of YAML or JSON.
fn document(file: &str) -> Result<Value> {
    let text = text(file)?;
    Ok(match file.ends_with(".json") {
        true => serde_json::from_str(&text)?,
        false => serde_saphyr::from_str(&text)?,
    })
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn alerts(rules: &Value) -> impl Iterator<Item = &Value> {
    items(&rules["groups"]).flat_map(|group| items(&group["rules"]))
}

fn alert_names() -> Result<BTreeSet<String>> {
    let rules = document(RULES)?;
    let names = alerts(&rules).filter_map(|rule| rule["alert"].as_str());
    Ok(names.map(str::to_owned).collect())
}

#[tokio::test]
async fn promtool_sees_each_alert_fire_and_stay_silent() -> Result<()> {
    let tests = document(RULE_TESTS)?;
    let checks = items(&tests["tests"]).flat_map(|test| items(&test["alert_rule_test"]));
    let (mut firing, mut silent) = (BTreeSet::new(), BTreeSet::new());
    for check in checks {
        let name = check["alertname"].as_str().unwrap_or_default().to_owned();
        match items(&check["exp_alerts"]).next() {
            Some(_) => firing.insert(name),
            None => silent.insert(name),
        };
    }
    assert_eq!(firing, alert_names()?);
    assert_eq!(silent, firing);
    let mut promtool = Command::new("promtool");
    promtool
        .args(["test", "rules"])
        .arg(cache::source(RULE_TESTS));
    program::succeed(promtool).await
}

#[tokio::test]
async fn every_metric_that_rules_panels_and_manual_name_exists() -> Result<()> {
    let mut node = Node::new("")?;
    let broker = node.start().await?;
    let mut socket = TcpStream::connect(broker.addresses().metrics).await?;
    socket.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await?;
    let mut scrapes = text(OPERATOR_SCRAPE)?;
    socket.read_to_string(&mut scrapes).await?;
    let mut known = BTreeSet::new();
    for line in scrapes.lines().filter_map(|it| it.strip_prefix("# TYPE ")) {
        let (name, kind) = line.split_once(' ').context("a type follows the name")?;
        let suffixes: &[&str] = match kind {
            "counter" => &["_total"],
            "histogram" => &["", "_bucket", "_sum", "_count"],
            _ => &[""],
        };
        known.extend(suffixes.iter().map(|suffix| format!("{name}{suffix}")));
    }
    for file in [RULES, DASHBOARD, RUNBOOKS, "docs/reference/metrics.md"] {
        let text = text(file)?;
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let is_metric = |word: &&str| word.starts_with("millrace_") || word.starts_with("process_");
        let named: BTreeSet<&str> = words.filter(is_metric).collect();
        let unknown: Vec<_> = named.iter().filter(|it| !known.contains(**it)).collect();
        ensure!(
            !named.is_empty() && unknown.is_empty(),
            "{file}: {unknown:?}"
        );
    }
    Ok(())
}

#[test]
fn each_alert_and_verdict_has_a_runbook_that_ends_in_a_command() -> Result<()> {
    let alerts = alert_names()?;
    let alerts = alerts.iter().filter_map(|it| it.strip_prefix("Millrace"));
    let verdicts = Kind::ALL.into_iter().map(Kind::runbook);
    let mut wanted: BTreeSet<String> = alerts.map(str::to_lowercase).collect();
    wanted.extend(verdicts.filter(|it| !it.is_empty()).map(str::to_owned));
    let mut found = BTreeSet::new();
    for section in text(RUNBOOKS)?.split("\n### ").skip(1) {
        let section = section.split("\n## ").next().unwrap_or(section).trim();
        let name = section.lines().next().unwrap_or_default();
        for part in ["Meaning", "Impact", "Diagnosis", "Remedy"] {
            ensure!(section.contains(&format!("**{part}.**")), "{name}: {part}");
        }
        let last = section.lines().rev().nth(1).unwrap_or_default();
        ensure!(last.starts_with("$ "), "{name} ends in {last}");
        found.insert(name.to_lowercase());
    }
    assert_eq!(found, wanted);
    Ok(())
}

#[tokio::test]
async fn the_commands_of_the_runbooks_exist_with_their_options() -> Result<()> {
    let (runbooks, mut seen) = (text(RUNBOOKS)?, BTreeSet::new());
    let commands = runbooks.split("kubectl millrace ").skip(1);
    for command in commands.filter_map(|rest| rest.split(['\n', '`', '#']).next()) {
        let is_verb = |word: &&str| word.starts_with(|c: char| c.is_ascii_lowercase());
        let verbs = command.split(' ').take_while(is_verb);
        let verbs: Vec<_> = verbs
            .take(1 + usize::from(NESTED_VERBS.iter().any(|it| command.starts_with(it))))
            .collect();
        let options: Vec<_> = command
            .split(' ')
            .filter(|it| it.starts_with('-'))
            .collect();
        let verbs = verbs.join(" ");
        if PLUGIN_VERBS.contains(&&*verbs) || !seen.insert((verbs.clone(), options.clone())) {
            continue;
        }
        let help = program::run(program::command(&format!("{verbs} --help"))?, "").await?;
        ensure!(help.code == Some(0), "{command}: {}", help.stderr);
        let help = help.lines.join(" ");
        for option in options {
            let mut words = help.split([' ', ',']);
            ensure!(words.any(|it| it == option), "{command}: no {option}");
        }
    }
    ensure!(!seen.is_empty());
    Ok(())
}

#[test]
fn panels_ask_questions_and_do_not_overlap() -> Result<()> {
    let mut cells = BTreeSet::new();
    for panel in items(&document(DASHBOARD)?["panels"]) {
        let title = panel["title"].as_str().unwrap_or_default();
        ensure!(title.ends_with('?'), "{title}");
        let [x, y, w, h] =
            ["x", "y", "w", "h"].map(|it| panel["gridPos"][it].as_u64().unwrap_or(0));
        ensure!(w * h > 0 && x + w <= 24, "{title} has no place");
        for cell in (x..x + w).flat_map(|x| (y..y + h).map(move |y| (x, y))) {
            ensure!(cells.insert(cell), "{title} covers another panel");
        }
    }
    Ok(())
}
