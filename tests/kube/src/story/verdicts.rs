//! Tests where a user of kubectl sees a verdict, in the cluster of the cases about KEDA.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use millrace_client::Settle;

use super::keda::connect;
use super::plugin::millrace;
use crate::case::{Case, Need, Verdict};
use crate::world::{SHOP, SYSTEM, World};
use crate::{shell, wait};

/// A queue with three messages and no consumer.
pub(super) const FORGOTTEN: &str = "forgotten";
/// A queue that is never used.
pub(super) const IDLE: &str = "unused";
/// A verdict holds for 30 seconds, and the operator looks every 30 seconds.
const VERDICT_LIMIT: Duration = Duration::from_secs(150);

pub(super) const CASES: &[Case] = &[
    Case {
        name: "kubectl get, describe and millrace status say that nobody consumes a queue",
        need: Need::None,
        run: found,
    },
    Case {
        name: "the operator's metrics count the conditions of resources",
        need: Need::None,
        run: counted,
    },
];

/// Runs after all cases that need the finding.
pub(super) const LATER: &[Case] = &[Case {
    name: "a finding goes when it is mended, and the status of an idle queue is not written",
    need: Need::None,
    run: mended,
}];

fn found(world: &mut World) -> Result<Verdict> {
    let queue = format!("queue.millrace.dev/{FORGOTTEN}");
    let row = wait::until("the column has the verdict", VERDICT_LIMIT, || {
        let row = world.shell.kubectl(&["get", "-n", SHOP, &queue])?;
        ensure!(row.contains("NobodyConsumes"), "{row}");
        Ok(Some(row))
    })?;
    ensure!(row.contains("VERDICT") && row.contains(" True "), "{row}");
    let status = world.get(SHOP, &queue)?["status"].clone();
    let evidence = status["verdict"]["evidence"].as_str().unwrap_or_default();
    ensure!(evidence.contains("3 messages"), "{status}");
    wait::until_true("describe has the event", VERDICT_LIMIT, || {
        let text = world.shell.kubectl(&["describe", "-n", SHOP, &queue])?;
        let is_event = |line: &str| line.contains("Warning") && line.contains("NobodyConsumes");
        ensure!(text.lines().any(is_event), "{text}");
        Ok(true)
    })?;
    let text = shell::run(&mut millrace(world, ["status"])?)?;
    let finding = format!("NobodyConsumes: queue/{SHOP}/{FORGOTTEN}");
    ensure!(
        text.contains(&finding) && text.contains("3 messages"),
        "{text}"
    );
    Ok(Verdict::Holds)
}

fn counted(world: &mut World) -> Result<Verdict> {
    let selector = "app.kubernetes.io/component=operator";
    let pods = world
        .shell
        .json(&["get", "pods", "-n", SYSTEM, "-l", selector])?;
    let pod = pods["items"][0]["metadata"]["name"].as_str();
    let pod = pod.context("no operator runs")?;
    let path = format!("/api/v1/namespaces/{SYSTEM}/pods/{pod}:8080/proxy/metrics");
    let text = world.shell.kubectl(&["get", "--raw", &path])?;
    let ready = format!(r#"tenant="{SHOP}",condition="Ready",status="True""#);
    for part in [
        format!(r#"millrace_operator_resources{{kind="Queue",{ready},reason="Ready"}} 4"#),
        format!(r#"millrace_operator_cluster_condition{{broker_cluster="main",{ready}"#),
    ] {
        ensure!(text.contains(&part), "{part} is not in:\n{text}");
    }
    Ok(Verdict::Holds)
}

fn mended(world: &mut World) -> Result<Verdict> {
    let idle = format!("queue.millrace.dev/{IDLE}");
    let before = world.get(SHOP, &idle)?;
    ensure!(before["status"]["verdict"]["name"] == "Idle", "{before}");
    let address = format!("queue/{SHOP}/{FORGOTTEN}");
    connect(world)?.take(&address, |_, _| Settle::Accept, |_, _| ())?;
    let queue = format!("queue.millrace.dev/{FORGOTTEN}");
    wait::until_true("the verdict is good", VERDICT_LIMIT, || {
        let events = world
            .shell
            .kubectl(&["events", "-n", SHOP, "--for", &queue])?;
        ensure!(events.contains("NobodyConsumes is over"), "{events}");
        Ok(world.get(SHOP, &queue)?["status"]["verdict"]["severity"] == "Good")
    })?;
    let after = world.get(SHOP, &idle)?;
    ensure!(before == after, "{before}\nhas become\n{after}");
    Ok(Verdict::Holds)
}
