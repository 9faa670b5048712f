//! Runs `check` on the test documents, without an API server.

use std::collections::BTreeSet;
use std::time::Instant;

use millrace_crds::{DEFAULT_NAMESPACE, Report, check, compiled, load};

use crate::corpus::{Case, UNREADABLE, cases, examples};

/// The fields that `check` reports as wrong.
pub(crate) fn fields(report: &Report) -> BTreeSet<String> {
    let field = |field: &str| match field {
        "" => UNREADABLE.to_owned(),
        field => field.to_owned(),
    };
    report.errors.iter().map(|e| field(&e.field)).collect()
}

#[test]
fn the_corpus_is_judged_as_it_says() {
    let wrong: Vec<String> = cases().iter().filter_map(disagreement).collect();
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}

fn disagreement(case: &Case) -> Option<String> {
    let report = case.report();
    let found = fields(&report);
    (found != case.errors).then(|| {
        format!(
            "{}: expected {:?}, found {found:?}\n{report}",
            case.name, case.errors
        )
    })
}

#[test]
fn the_corpus_is_large_enough_to_mean_something() {
    let (valid, invalid): (Vec<_>, Vec<_>) =
        cases().into_iter().partition(|case| case.errors.is_empty());
    assert!(valid.len() >= 30, "{} valid documents", valid.len());
    assert!(invalid.len() >= 100, "{} invalid documents", invalid.len());
}

#[test]
fn every_valid_document_compiles() {
    for case in cases().iter().filter(|case| case.errors.is_empty()) {
        if let Err(report) = compiled(case.report()) {
            panic!("{}: {report}", case.name);
        }
    }
}

#[test]
fn every_example_is_accepted_without_a_warning_and_compiles() {
    let expected: [(&str, &[&str]); 10] = [
        ("backup.yaml", &[]),
        (
            "dead-letters.yaml",
            &[
                "queue/default/payments",
                "queue/default/refunds",
                "queue/default/to-look-at",
                "queue/default/mails",
            ],
        ),
        (
            "dependencies.yaml",
            &[
                "topic/default/packages",
                "queue/default/registry",
                "queue/default/workspace",
            ],
        ),
        ("kafka-and-rabbitmq.yaml", &[]),
        ("queue.yaml", &["queue/default/invoices"]),
        ("restore.yaml", &[]),
        ("shared-cluster.yaml", &["queue/default/orders"]),
        ("single-node.yaml", &[]),
        ("three-nodes.yaml", &[]),
        (
            "topic-with-bindings.yaml",
            &[
                "topic/default/orders",
                "queue/default/billing",
                "queue/default/urgent-exports",
            ],
        ),
    ];
    let examples = examples();
    assert_eq!(
        examples.len(),
        expected.len(),
        "every example is in the list"
    );
    for ((file, text), (name, addresses)) in examples.iter().zip(expected) {
        assert_eq!(file, name);
        let report = check(text, DEFAULT_NAMESPACE);
        assert!(report.is_accepted(), "{name}:\n{report}");
        assert_eq!(report.warnings, [], "{name}");
        let objects = load(text).unwrap();
        let found: Vec<&str> = objects.iter().map(|o| o.address.as_str()).collect();
        assert_eq!(found, addresses, "{name}");
    }
}

#[test]
fn errors_name_line_resource_and_field() {
    let yaml = "\
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: first
spec: {}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: second
spec:
  bindings:
    - topic: { name: orders }
      subject: a..b
";
    let report = check(yaml, DEFAULT_NAMESPACE).to_string();
    let expected = "line 14: Queue second: spec.bindings[0].subject: must be at most 32 words";
    assert!(report.starts_with(expected), "{report}");
}

#[test]
fn other_kinds_and_versions_are_refused_with_their_line() {
    for (text, field) in [
        ("apiVersion: v1\nkind: Queue\n", "apiVersion"),
        (
            "apiVersion: millrace.dev/v1beta1\nkind: Queue\n",
            "apiVersion",
        ),
        ("kind: Queue\n", "apiVersion"),
        (
            "apiVersion: millrace.dev/v1alpha1\nkind: Exchange\n",
            "kind",
        ),
        ("apiVersion: millrace.dev/v1alpha1\n", "kind"),
        ("just a text\n", ""),
        ("- a\n- list\n", ""),
    ] {
        let report = check(&format!("# one\n# two\n{text}"), DEFAULT_NAMESPACE);
        assert_eq!(report.errors.len(), 1, "{text}");
        assert_eq!(report.errors[0].field, field, "{text}");
        assert!((3..=4).contains(&report.errors[0].line), "{text}: {report}");
    }
}

#[test]
fn what_another_document_must_bring_is_a_warning() {
    let yaml = "\
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: { name: a }
spec: {}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: { name: a }
spec:
  bindings:
    - topic: { name: nowhere }
  deadLetter:
    queueRef: { name: b }
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: { name: b }
spec:
  deadLetter:
    queueRef: { name: a }
";
    let report = check(yaml, DEFAULT_NAMESPACE);
    assert!(report.is_accepted());
    let warnings: Vec<String> = report.warnings.iter().map(ToString::to_string).collect();
    assert_eq!(
        warnings,
        [
            "line 8: Queue a: metadata.name: stands in the text already; the last one counts",
            "line 11: Queue a: spec.bindings[0].topic.name: there is no Topic nowhere in the text",
            "line 13: Queue a: spec.deadLetter.queueRef.name: dead letters go round: a -> b -> a",
            "line 20: Queue b: spec.deadLetter.queueRef.name: dead letters go round: b -> a -> b",
        ]
    );
    assert_eq!(report.objects.len(), 2);
}

/// YAML of a queue with this name and spec.
fn queue(name: &str, spec: &str) -> String {
    format!(
        "apiVersion: millrace.dev/v1alpha1\nkind: Queue\nmetadata: {{ name: {name} }}\n\
         spec: {spec}\n---\n"
    )
}

#[test]
fn a_pattern_that_matches_nothing_is_a_warning_with_the_likely_cause() {
    let topic = "apiVersion: millrace.dev/v1alpha1\nkind: Topic\nmetadata: { name: t }\n---\n";
    let bound = queue(
        "q",
        "{ bindings: [{ topic: { name: t }, subject: order.> }] }",
    );

    let report = check(&format!("{topic}{bound}"), DEFAULT_NAMESPACE);

    assert!(report.is_accepted());
    assert_eq!(report.warnings.len(), 1, "{:?}", report.warnings);
    let warning = &report.warnings[0];
    assert_eq!(warning.field, "spec.bindings[0].subject");
    assert!(warning.message.contains("NATS"), "{warning}");
}

#[test]
fn the_time_of_a_check_grows_no_faster_than_the_problems() {
    let time = |count: usize| {
        let spec = format!("{{ bindings: [{}] }}", vec!["1"; count].join(", "));
        let text = queue("q", &spec);
        let start = Instant::now();
        assert!(check(&text, DEFAULT_NAMESPACE).errors.len() > count);
        start.elapsed()
    };
    time(2000);
    let (few, many) = (time(2000), time(32_000));

    // The text has 16 times as many problems. If the time grew with their square, it would be 256
    // times as long.
    assert!(many < few * 80, "{few:?} for 2000, {many:?} for 32000");
}

#[test]
fn a_unit_of_another_kind_is_refused_with_the_spelling_to_use() {
    for (kind, spec, words) in [
        ("Topic", "{ retention: { age: 7d } }", "write 168h"),
        ("Topic", "{ dedup: { window: 1w } }", "write 168h"),
        ("Topic", "{ retention: { bytes: 10GB } }", "write 10G"),
        ("Queue", "{ limits: { maxBytes: 10 gib } }", "write 10Gi"),
        ("Queue", "{ limits: { maxMessageBytes: 2mb } }", "write 2M"),
        (
            "BrokerCluster",
            "{ resources: { requests: { cpu: 0.5 } } }",
            "\"0.5\"",
        ),
        (
            "BrokerCluster",
            "{ resources: { requests: { cpu: half } } }",
            "500m",
        ),
    ] {
        let yaml = format!(
            "apiVersion: millrace.dev/v1alpha1\nkind: {kind}\nmetadata: {{ name: a }}\n\
             spec: {spec}\n"
        );
        let errors = check(&yaml, DEFAULT_NAMESPACE).errors;
        assert_eq!(errors.len(), 1, "{errors:?}");
        let message = &errors[0].message;
        assert!(message.contains(words), "{message}");
        assert!(!message.contains(['^', '\\']), "{message}");
    }
}

#[test]
fn a_namespace_of_its_own_wins_over_the_default() {
    let yaml = "\
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: { name: a, namespace: shop }
spec: {}
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: { name: a }
spec: {}
";
    let report = check(yaml, "team");
    let namespaces: Vec<_> = report
        .objects
        .iter()
        .map(|o| &o["metadata"]["namespace"])
        .collect();
    assert_eq!(namespaces, ["shop", "team"]);
}

#[test]
fn a_condition_that_yaml_reads_as_a_comment_is_a_warning() {
    let text = "apiVersion: millrace.dev/v1alpha1\nkind: Queue\nmetadata: {name: q}\nspec:\n  \
                bindings:\n  - topic: {name: t}\n    subject: #.created\n    match: All\n    \
                headers:\n    - name: colour\n      value: #fff\n    - name: any\n";
    let report = millrace_crds::check(text, "default");
    assert!(report.is_accepted(), "{report}");
    let fields: Vec<_> = report.text_warnings.iter().map(|it| &it.field).collect();
    let binding = "spec.bindings[0]";
    let expected = ["subject", "headers[0].value"].map(|it| format!("{binding}.{it}"));
    assert_eq!(fields, expected.each_ref());
}

#[test]
fn a_chain_of_dead_letter_queues_that_brokers_do_not_follow_is_a_warning() {
    let queue = |n: usize| {
        let spec = match n {
            0 => "{}".to_owned(),
            _ => format!("{{deadLetter: {{queueRef: {{name: q{}}}}}}}", n - 1),
        };
        format!(
            "apiVersion: millrace.dev/v1alpha1\nkind: Queue\nmetadata: {{name: q{n}}}\n\
             spec: {spec}\n---\n"
        )
    };
    let report = millrace_crds::check(&(0..=16).map(queue).collect::<String>(), "default");
    let objects: Vec<_> = report.warnings.iter().map(|it| &it.object).collect();
    assert_eq!(objects, ["Queue q16"]);
}
