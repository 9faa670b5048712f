//! Finding messages, dead letters by cause, and the route test.

use serde_json::Value;

use crate::node::{Node, eventually};

const TOPOLOGY: &str = "\
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: events}
spec: {partitions: 2}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: q}
spec: {bindings: [{topic: {name: events}, subject: 'order.*'}]}
";

/// A command whose arguments have no spaces.
fn text(node: &Node, line: &str) -> String {
    node.text(&Vec::from_iter(line.split(' ')), b"")
}

fn json(node: &Node, line: &str) -> Value {
    serde_json::from_str(&text(node, line)).unwrap()
}

#[test]
fn a_search_shows_messages_as_text_and_says_how_to_go_on() {
    let node = Node::serving(TOPOLOGY);
    let publish = ["publish", "topic/events", "--key", "k", "--lines"];
    node.text(&publish, b"one\ntwo \x1b[2J\nthree\n");

    let table = text(&node, "search topic/events --text tw --since 1h");
    let lines = Vec::from_iter(table.lines());
    assert!(
        lines.len() == 2 && lines[1].ends_with(r"two \u001b[2J"),
        "{table}"
    );
    let (code, stdout, stderr) = node.run(&["search", "topic/events", "-c", "2", "--json"], b"");
    assert_eq!(
        (code, stdout.split(|it| *it == b'\n').count()),
        (Some(0), 3)
    );
    let token = stderr.trim().rsplit(' ').next().unwrap();
    let rest = json(
        &node,
        &format!("search topic/events -o json --after {token}"),
    );
    assert!(rest["payload"] == "one" && rest["offset"] == 0, "{rest}");
    let (code, _, stderr) = node.run(&["search", "queue/q", "--subject", "a*"], b"");
    assert!(code == Some(1) && stderr.contains("subject: "), "{stderr}");

    let explained = text(&node, "route topic/events --subject user.new --explain");
    let why = r#"word 1 of the subject is "user", not "order""#;
    assert!(explained.trim().ends_with(why), "{explained}");
    let routed = json(&node, "route topic/events --subject order.new --json");
    assert_eq!(routed["targets"][0], "queue/default/q");
}

#[test]
fn dead_letters_are_counted_by_cause_and_one_cause_is_sent_back() {
    let node = Node::serving(TOPOLOGY);
    node.text(&["publish", "queue/q", "--lines"], b"1\n2\n3\n");
    text(&node, "consume queue/q --count 2 --reject --note late\x1b");
    text(&node, "consume queue/q --count 1 --reject --note late");
    let counted = || json(&node, "dead-letters queue/q --json");
    eventually("all letters have arrived", || counted()["before"] == 3);
    assert_eq!(counted()["causes"][0]["note"], "late\x1b");
    let table = text(&node, "dead-letters queue/q/dead");
    let first = Vec::from_iter(table.lines().nth(1).unwrap().split_whitespace());
    assert_eq!(first[..3], ["2", "queue/default/q", "rejected"]);
    assert_eq!(first[5], r"late\u001b");
    let letter = json(&node, "search queue/q/dead --whole-note late --json");

    let redrive = "redrive queue/q/dead --reason rejected --whole-note late --before";
    assert!(!text(&node, &format!("{redrive} 0")).contains("queue/default/q"));
    for options in ["3 --dry-run", "3"] {
        let sent = text(&node, &format!("{redrive} {options}"));
        assert!(sent.trim().ends_with("queue/default/q   1"), "{sent}");
    }
    assert_eq!(node.consume("1"), [letter["payload"].as_str().unwrap()]);
    assert_eq!(counted()["causes"].as_array().unwrap().len(), 1);
}

#[test]
fn a_search_crosses_the_offsets_that_a_restore_has_skipped() {
    let node = Node::serving(TOPOLOGY);
    let publish = ["publish", "topic/events", "--key", "k", "--lines"];
    node.text(&publish, b"1\n2\n");
    // A search waits for the feature level, which a restore needs as well.
    text(&node, "search topic/events");
    let control = node.broker().addresses().control;
    text(&node, &format!("restore --control http://{control}"));
    node.text(&publish, b"3\n");

    let mut found = Vec::new();
    for order in ["", " --oldest-first"] {
        let lines = text(&node, &format!("search topic/events --json{order}"));
        let parsed = lines.lines().map(serde_json::from_str::<Value>);
        found.extend(parsed.map(Result::unwrap));
    }
    assert!(found[0]["offset"].as_u64() > Some(1 << 50), "{found:?}");
    let payloads = found.iter().map(|it| it["payload"].as_str().unwrap());
    assert_eq!(String::from_iter(payloads), "321123");
}
