//! Consumer groups that a person creates by a reset, looks at, and deletes.

use serde_json::Value;

use crate::node::Node;

const TOPIC: &str = "\
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: events}
spec: {}
";

#[test]
fn a_group_that_is_reset_shows_its_lag_until_it_is_deleted() {
    let node = Node::serving(TOPIC);
    let run = |line: &str| node.run(&line.split(' ').collect::<Vec<_>>(), b"");
    let text = |line: &str| node.text(&line.split(' ').collect::<Vec<_>>(), b"");
    node.text(&["publish", "topic/events", "--lines"], b"a\nb\nc\n");
    text("groups reset billing --topic topic/events --to 1");
    text("groups reset billing --to latest --dry-run");

    let found: Value = serde_json::from_str(&text("groups describe billing -o json")).unwrap();
    assert_eq!(found["cursors"][0]["lag"], 2);
    for shown in [text("groups"), text("describe topic/events")] {
        let row = shown.lines().find(|it| it.contains("default/billing"));
        let cells: Vec<&str> = row.unwrap().split_whitespace().collect();
        assert_eq!(
            cells[..7],
            ["default/billing", "Empty", "0", "-", "0", "1", "2"]
        );
    }
    for wrong in ["groups reset billing", "groups delete", "groups --to 1"] {
        assert_eq!(run(wrong).0, Some(2), "{wrong}");
    }

    text("groups delete billing");
    assert!(run("groups describe billing").2.contains("NO_SUCH_GROUP"));
    assert_eq!(text("groups"), "");
}

#[test]
fn a_reader_in_a_group_goes_on_where_the_last_one_has_stopped() {
    let node = Node::serving(TOPIC);
    let text = |line: &str| node.text(&line.split(' ').collect::<Vec<_>>(), b"");
    node.text(&["publish", "topic/events", "--lines"], b"a\nb\nc\nd\n");
    let read = |count| {
        text(&format!(
            "read topic/events --group billing --format raw -c {count}"
        ))
    };

    assert_eq!(read(1), "a\n");
    assert_eq!(read(2), "b\nc\n");

    let found: Value = serde_json::from_str(&text("groups describe billing -o json")).unwrap();
    assert_eq!(found["summary"]["state"], "Empty");
    assert_eq!(found["summary"]["assigned_by_broker"], true);
    assert_eq!(found["cursors"][0]["lag"], 1);
}
