//! Tests that `docs/reference/conditions.md` lists all conditions, reasons and events.

use std::path::PathBuf;

use millrace_operator::reasons::{self, Reason, condition};

const HEAD: &str = "\
# Conditions and events

`kubectl get` shows the reason of `Ready` as STATUS; `kubectl describe` shows all conditions and the
events. Reasons are stable: scripts may wait for them.

| condition | on | meaning, if it is true |
|---|---|---|
";

const REASONS: &str = "
## Reasons

| reason | in | meaning | what to do |
|---|---|---|---|
";

const EVENTS: &str = "
A Queue or Topic also shows the problems that its brokers report: `TopicNotFound`,
[`SubscriptionNotAllowed`](../guides/bindings.md#subscribers-in-other-namespaces),
`DeadLetterQueueNotFound`, `DeadLetterCycle`, `SubjectNeverMatches`, `DedupWindowNotCovered`,
`TargetFull`, `Stalled`, `ShardUnavailable`, and `ReplicationUnchanged` if it has another number of
replicas than it asks for. The message says more.

## Verdicts

`status.verdict` of a Queue or Topic says whether its messages move, in the words of
`millrace list`, and `kubectl get` shows it as VERDICT. It does not affect `Ready`: a queue that
nobody consumes works as declared. A verdict of the severity `Warning` or `Bad` is also an event
with the verdict as its reason, and so is the good verdict that ends it.
[The runbooks](../runbooks.md) say what to do about each, and
[the operator's page](../internals/operator.md#verdicts-in-status)
when status is written.

## Events

| event | meaning |
|---|---|
";

fn condition_row(type_: &condition::Type) -> String {
    let condition::Type {
        name,
        kinds,
        meaning,
    } = type_;
    format!("| `{name}` | {kinds} | {meaning} |\n")
}

fn reason_row(reason: &Reason) -> String {
    let names = reason.conditions.iter().map(|name| format!("`{name}`"));
    let names = names.collect::<Vec<_>>().join(", ");
    let Reason {
        name,
        meaning,
        remedy,
        ..
    } = reason;
    format!("| `{name}` | {names} | {meaning} | {remedy} |\n")
}

fn event_row(reason: &Reason) -> String {
    let text = format!("{} {}", reason.meaning, reason.remedy);
    format!("| `{}` | {} |\n", reason.name, text.trim_end())
}

#[test]
fn the_documentation_lists_every_condition_reason_and_event() {
    let (events, reasons): (Vec<&Reason>, Vec<&Reason>) = reasons::ALL
        .iter()
        .partition(|reason| reason.conditions.is_empty());
    let conditions: String = condition::ALL.iter().map(condition_row).collect();
    let reasons: String = reasons.into_iter().map(reason_row).collect();
    let events: String = events.into_iter().map(event_row).collect();
    let expected = [HEAD, &conditions, REASONS, &reasons, EVENTS, &events].concat();

    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/conditions.md");
    if std::env::var_os("MILLRACE_WRITE_GOLDEN").is_some() {
        std::fs::write(&path, &expected).unwrap();
    }
    let found = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        found == expected,
        "run with MILLRACE_WRITE_GOLDEN=1 and look at the diff"
    );
}

#[test]
fn the_default_condition_in_the_resource_definitions_has_a_known_reason() {
    let status = millrace_crds::BrokerClusterStatus::default();

    for condition in status.conditions {
        assert_eq!(condition.reason, reasons::NOT_RECONCILED);
    }
}
