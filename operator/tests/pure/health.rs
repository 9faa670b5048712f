//! Tests `Reconciling` and `Stalled`. `tests/kube/oracles` gives each line of the golden file to
//! kstatus and to the script for Argo CD.

use k8s_openapi::jiff::Timestamp;
use millrace_operator::condition::{Truth, Verdict, conditions};
use millrace_operator::reasons::{self, condition};

use crate::support::golden;

/// The conditions that follow from `Ready`, and from the reason why a cluster is not `Stable`.
fn derived(ready: (Truth, &str), unstable: Option<&str>) -> String {
    let mut verdicts = vec![Verdict::new(condition::READY, ready.0, ready.1, "")];
    verdicts.extend(unstable.map(|it| Verdict::new(condition::STABLE, Truth::False, it, "")));
    let all = conditions(&[], verdicts, 1, Timestamp::UNIX_EPOCH).into_iter();
    let all = all.map(|it| format!("{}={}/{}", it.type_, it.status, it.reason));
    all.collect::<Vec<_>>().join(" ")
}

#[test]
fn every_reason_has_a_health() {
    let good = [
        "Ready",
        "BackedUp",
        "PruneFailed",
        "Suspended",
        "Held",
        "Copying",
        "Promoted",
        "InForce",
        "Standby",
        "HandedOver",
        "SelectorNeverMatches",
    ];
    let chosen = ["Paused", "RestartPending", "AwaitingWindow"];
    let mut lines = Vec::new();
    for reason in reasons::ALL.iter().filter(|it| it.name != reasons::SETTLED) {
        let (name, has) = (reason.name, |type_| reason.conditions.contains(&type_));
        let (health, truth) = match good.contains(&name) || chosen.contains(&name) {
            true => ("Healthy", Truth::True),
            false if has(condition::STALLED) => ("Degraded", Truth::False),
            false => ("Progressing", Truth::False),
        };
        if has(condition::READY) {
            let health = if name == reasons::HIBERNATED {
                "Healthy"
            } else {
                health
            };
            lines.push(format!("{health} {}\n", derived((truth, name), None)));
        }
        if has(condition::STABLE) {
            let serving = (Truth::True, reasons::READY);
            lines.push(format!("{health} {}\n", derived(serving, Some(name))));
        }
    }
    golden("health.txt", &lines.concat());
}

#[test]
fn a_cluster_is_not_stalled_while_the_remedy_is_applied() {
    for (ready, unstable, expected) in [
        (
            "ImageUnavailable",
            "Founding",
            "Stalled=True/ImageUnavailable",
        ),
        ("ImageUnavailable", "Applying", "Reconciling=True/Applying"),
        ("DiskFull", "Growing", "Reconciling=True/Growing"),
    ] {
        let found = derived((Truth::False, ready), Some(unstable));
        assert!(found.ends_with(expected), "{found}");
    }
}
