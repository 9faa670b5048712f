//! Failed messages that a person decides about, and bindings that start now.

use std::process::Stdio;

use serde_json::Value;

use crate::node::{Node, eventually, millrace};

const PARKING: &str = "\
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: events}
spec: {}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: q}
spec: {ordering: Key, delivery: {onFailure: Park}}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: plain}
spec: {}
";

impl Node {
    fn publish(&self, key: &str, text: &str) {
        let publish = ["publish", "queue/q", "--key", key, "--message", text];
        self.text(&publish, b"");
    }

    /// The messages of a queue as `peek` shows them.
    fn peeked(&self, queue: &str) -> Vec<Value> {
        let lines = self.text(&["peek", queue], b"");
        let parsed = lines.lines().map(serde_json::from_str);
        parsed.collect::<Result<_, _>>().unwrap()
    }
}

#[test]
fn a_parked_message_holds_back_its_key_until_a_person_retries_or_cancels_it() {
    let node = Node::serving(PARKING);
    for (key, text) in [("a", "a1"), ("a", "a2"), ("b", "b1"), ("a", "a3")] {
        node.publish(key, text);
    }
    let reject = ["consume", "queue/q", "--count", "1", "--reject"];
    node.text(&reject, b"");
    assert_eq!(node.peeked("queue/q")[0]["state"], "PARKED");
    assert_eq!(node.stat("queue/q", "parked"), 1);
    let described = node.text(&["describe", "queue/q"], b"");
    assert!(described.contains("hold back their keys"), "{described}");
    assert_eq!(node.consume("1"), ["b1"]);

    assert_eq!(node.text(&["retry", "queue/q"], b""), "1\n");
    assert_eq!(node.consume("1"), ["a1"]);
    node.text(&reject, b"");
    node.text(&["cancel", "queue/q", "1"], b"");
    assert_eq!(node.consume("1"), ["a3"]);
    let (code, stdout, stderr) = node.run(&["retry", "queue/q", "1"], b"");
    assert_eq!((code, &stdout[..]), (Some(1), &b"0\n"[..]), "{stderr}");
    assert!(stderr.contains("is not parked"), "{stderr}");
}

#[test]
fn a_letter_that_dies_again_tells_of_all_its_deaths() {
    let node = Node::serving(PARKING);
    node.text(&["publish", "queue/plain", "--message", "1"], b"");
    for note in ["first", "second"] {
        let reject = ["consume", "queue/plain", "--count", "1", "--reject"];
        node.text(&[&reject[..], &["--note", note]].concat(), b"");
        eventually("it is a dead letter", || {
            !node.peeked("queue/plain/dead").is_empty()
        });
        if note == "first" {
            node.text(&["redrive", "queue/plain/dead"], b"");
        }
    }
    let letter = &node.peeked("queue/plain/dead")[0];
    assert_eq!(letter["death"]["note"], "second");
    assert_eq!(letter["death"]["count"], 2);
    assert_eq!(letter["earlier_deaths"][0]["note"], "first");
}

#[test]
fn an_interrupted_redrive_says_how_far_it_came_and_the_next_one_sends_the_rest() {
    let node = Node::serving(PARKING);
    let lines = "letter\n".repeat(500);
    let publish = ["publish", "queue/q", "--key", "a", "--lines"];
    node.text(&publish, lines.as_bytes());
    // The first message is parked and stays. The others wait behind it, and can be sent.
    node.text(&["consume", "queue/q", "--count", "1", "--reject"], b"");
    let redrive = ["redrive", "queue/q", "--to", "queue/default/plain"];
    let mut slow = millrace(&redrive);
    slow.args(["--rate", "1", "--server", &node.server()]);
    let slow = slow.stdout(Stdio::piped()).stderr(Stdio::piped());
    let slow = slow.spawn().unwrap();
    let arrived = || node.stat("queue/plain", "ready");
    eventually("a letter has arrived", || arrived() > 0);

    let signalled = node.shell(&format!("kill -TERM {}", slow.id()));
    assert!(signalled.status.success(), "{signalled:?}");
    let stopped = slow.wait_with_output().unwrap();

    assert_eq!(stopped.status.code(), Some(130), "{stopped:?}");
    let stderr = String::from_utf8(stopped.stderr).unwrap();
    assert!(stderr.contains("of 500 messages"), "{stderr}");
    let sent = |table: &str| -> u64 { table.split_whitespace().last().unwrap().parse().unwrap() };
    let first = sent(&String::from_utf8(stopped.stdout).unwrap());
    assert_eq!(first + sent(&node.text(&redrive, b"")), 499);
    eventually("all letters have arrived", || arrived() == 499);
}

#[test]
fn a_binding_that_starts_now_gets_no_older_messages() {
    let mut node = Node::new(PARKING);
    node.disk.set(["--client-objects", "default=9"]);
    node.start();
    node.text(&["publish", "topic/events", "--message", "old"], b"");
    node.text(&["declare", "queue/now", "queue/all"], b"");
    let bind = ["bind", "queue/now", "topic/events", "--start", "now"];
    node.text(&bind, b"");
    node.text(&["bind", "queue/all", "topic/events"], b"");
    node.text(&["publish", "topic/events", "--message", "new"], b"");
    for (queue, count) in [("queue/all", 2), ("queue/now", 1)] {
        eventually("the new message is in the queue", || {
            node.stat(queue, "ready") == count
        });
    }
    assert_eq!(node.peeked("queue/now")[0]["payload"], "new");
}

#[test]
fn a_parked_message_shows_its_note_and_is_not_listed_as_delayed() {
    let node = Node::serving(PARKING);
    node.publish("a", "1");
    let reject = ["consume", "queue/q", "--count", "1", "--reject"];
    node.text(&[&reject[..], &["--note", "card expired"]].concat(), b"");
    assert_eq!(node.peeked("queue/q")[0]["note"], "card expired");
    let listed = node.text(&["list", "queues"], b"");
    let lines: Vec<&str> = listed.lines().collect();
    let cells = lines[0].split_whitespace().zip(lines[2].split_whitespace());
    let cells: Vec<_> = cells.collect();
    assert!(
        cells.contains(&("DELAYED", "0")) && cells.contains(&("PARKED", "1")),
        "{listed}"
    );
}

#[test]
fn a_redrive_of_a_queue_names_the_address_of_its_dead_letters_at_any_feature_level() {
    for level in ["3", "4"] {
        let mut node = Node::new(PARKING);
        std::fs::create_dir(node.path("settings")).unwrap();
        std::fs::write(node.path("settings/feature_level_max"), level).unwrap();
        node.disk.set(["--settings-dir", &node.path("settings")]);
        node.start();
        node.text(&["publish", "queue/plain", "--message", "1"], b"");
        node.text(&["consume", "queue/plain", "--count", "1", "--reject"], b"");
        eventually("it is a dead letter", || {
            node.stat("queue/plain", "dead_lettered") == 1
        });

        let (code, _, stderr) = node.run(&["redrive", "queue/plain"], b"");

        assert_eq!(code, Some(1), "{stderr}");
        assert!(stderr.contains("queue/default/plain/dead"), "{stderr}");
        let sent = node.text(&["redrive", "queue/plain/dead"], b"");
        assert!(sent.ends_with("queue/default/plain   1\n"), "{sent}");
        let (code, tasks, _) = node.run(&["redrive", "queue/plain/dead", "--status"], b"");
        let is_of_broker = String::from_utf8(tasks).unwrap().contains("Completed");
        assert_eq!(
            (code == Some(0), is_of_broker),
            (level == "4", level == "4")
        );
    }
}

#[test]
fn a_detached_redrive_is_listed_and_cancelled_by_its_id() {
    let node = Node::serving(PARKING);
    node.text(&["publish", "queue/q", "--lines"], &b"letter\n".repeat(500));
    let slow = ["redrive", "queue/q", "--to", "queue/plain", "--rate", "1"];
    let id = node.text(&[&slow[..], &["--detach"]].concat(), b"");
    let status = || node.text(&["redrive", "queue/q", "--status"], b"");
    assert!(status().contains(&format!("{}   Running", id.trim())));

    let (code, _, stderr) = node.run(&["redrive", "queue/plain", "--cancel", id.trim()], b"");
    assert_eq!(code, Some(1), "it is the task of another queue: {stderr}");
    node.text(&["redrive", "queue/q", "--cancel", id.trim()], b"");

    eventually("the task has ended", || status().contains("Cancelled"));
}

#[test]
fn describe_prints_control_characters_as_text() {
    let mut node = Node::new(PARKING);
    node.disk.set(["--client-objects", "default=9"]);
    node.start();
    let pattern = "x\x1b[2J\nReady: 7";
    node.text(
        &["bind", "queue/plain", "topic/events", "--subject", pattern],
        b"",
    );
    let described = node.text(&["describe", "queue/plain"], b"");
    assert!(
        described.contains(r"x\u001b[2J\u000aReady: 7"),
        "{described}"
    );
}
