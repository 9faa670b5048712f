//! Verdicts in `overview`, `list`, `describe` and `groups`.

use serde_json::Value;

use crate::node::{Node, TOPOLOGY, eventually};

const MORE: &str = "\
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: quiet}
spec: {}
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: events}
spec: {}
";

#[test]
fn a_queue_without_consumers_is_a_finding_until_it_is_emptied() {
    let mut node = Node::new(&format!("{TOPOLOGY}{MORE}"));
    node.disk.set(["--verdict-hold", "300ms"]);
    node.start();
    let text = |line: &str| node.text(&line.split(' ').collect::<Vec<_>>(), b"");
    let json = |line: &str| serde_json::from_str::<Value>(&text(line)).unwrap();
    node.text(&["publish", "queue/q", "--lines"], b"a\nb\n");
    text("groups reset billing --topic topic/events --to latest");

    let mut shown = String::new();
    eventually("the overview has the finding", || {
        shown = text("overview");
        shown.starts_with("1 thing needs a look\n  NobodyConsumes: queue/default/q ")
            && shown.contains("default/billing")
    });
    for part in [
        "2 ready",
        "queue/default/quiet",
        "topic/default/events",
        "Serving",
    ] {
        assert!(shown.contains(part), "no {part} in {shown}");
    }
    let overview = json("overview --json");
    assert_eq!(overview["well"], false);
    assert_eq!(overview["verdicts"]["NobodyConsumes"]["queues"], 1);

    let listed = text("list --verdict nobodyconsumes,Full");
    let rows: Vec<Vec<_>> = listed
        .lines()
        .map(|it| it.split_whitespace().collect())
        .collect();
    assert_eq!(
        (rows.len(), &rows[0][9..]),
        (2, &["PARKED", "VERDICT", "IN/S", "DONE/S"][..])
    );
    assert_eq!(
        (rows[1][0], rows[1][10]),
        ("queue/default/q", "NobodyConsumes")
    );
    let named = json("list --name uie -o json");
    assert_eq!(
        (&named[0]["verdict"]["name"], &named[1]),
        (&"Idle".into(), &Value::Null)
    );
    let described = text("describe queue/q");
    for part in [
        "NobodyConsumes",
        "Evidence:",
        "runbooks.md#nobodyconsumes",
        "2 received",
    ] {
        assert!(described.contains(part), "no {part} in {described}");
    }
    assert!(text("groups --name bill").contains("VERDICT"));
    assert_eq!(text("groups --verdict Rebalancing"), "");
    let (code, _, told) = node.run(&["list", "--verdict", "Sad"], b"");
    assert!(code == Some(2) && told.contains("FallsBehind"), "{told}");

    text("purge queue/q");
    eventually("all is well", || json("overview -o json")["well"] == true);
}

#[test]
fn the_balance_adds_up_and_outlasts_a_restart() {
    let exchange = "\
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: x}
spec: {storage: None}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: bound}
spec: {bindings: [{topic: {name: x}, subject: right}]}
";
    let mut node = Node::new(&format!("{TOPOLOGY}{exchange}"));
    node.start();
    let publish = |subject, lines| {
        node.text(
            &["publish", "topic/x", "--lines", "--subject", subject],
            lines,
        );
    };
    publish("right", b"a\nb\n");
    node.text(&["purge", "queue/bound"], b"");
    publish("right", b"c\n");
    publish("wrong", b"d\ne\nf\ng\n");
    // A broker stores the count of its drops about a second later.
    eventually("the drops are in the balance", || {
        let text = node.text(&["overview"], b"");
        text.contains("7 entered")
    });
    node.stop();
    node.start();

    let mut balance = Value::Null;
    eventually("every shard has answered", || {
        let text = node.text(&["overview", "-o", "json"], b"");
        balance = serde_json::from_str::<Value>(&text).unwrap()["balances"][0].take();
        balance["complete"] == true
    });
    for (pointer, messages) in [
        ("/entered/confirmed/messages", 7),
        ("/held/queues", 1),
        ("/left/purged/messages", 2),
        ("/left/unroutable/messages", 4),
        ("/unaccounted", 0),
    ] {
        assert_eq!(
            balance.pointer(pointer),
            Some(&messages.into()),
            "{balance}"
        );
    }
    let shown = node.text(&["overview"], b"");
    for part in ["7 entered, 1 held, 6 left", "of these at topic/default/x"] {
        assert!(shown.contains(part), "no {part} in {shown}");
    }
}
