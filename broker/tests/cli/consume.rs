//! `millrace consume`: when a message counts as done, behind a pipe and with `--exec`.

use std::time::{Duration, Instant};

use serde_json::Value;

use crate::node::{Node, TOPOLOGY, eventually};

const DEAD: &str = "queue/default/q/dead";

fn numbers(count: u32) -> Vec<u8> {
    let lines: Vec<String> = (0..count).map(|number| format!("job {number}\n")).collect();
    lines.concat().into_bytes()
}

#[test]
fn messages_that_the_reader_of_a_pipe_has_not_taken_stay_in_the_queue() {
    let node = Node::serving(TOPOLOGY);
    node.text(&["publish", "queue/q", "--lines"], &numbers(1000));
    let script = "\"$MILLRACE\" consume queue/q --format raw | { read -r line; echo \"$line\"; }";
    let output = node.shell(script);
    assert_eq!(output.stdout, b"job 0\n", "{output:?}");
    eventually("all others are ready again", || {
        node.stat("queue/q", "ready") >= 999
    });
    // If the pipe closes before the consumer has seen that the line was taken, it comes again.
    let next = node.consume("2");
    assert!(
        next == ["job 1", "job 2"] || next == ["job 0", "job 1"],
        "{next:?}"
    );
}

#[test]
fn a_reader_that_takes_everything_gets_each_message_once() {
    let node = Node::serving(TOPOLOGY);
    node.text(&["publish", "queue/q", "--lines"], &numbers(20_000));
    let script = "\"$MILLRACE\" consume queue/q --format raw --count 20000 | cat > out";
    let output = node.shell(script);
    assert_eq!(
        std::fs::read(node.path("out")).unwrap(),
        numbers(20_000),
        "{output:?}"
    );
    assert_eq!(node.stat("queue/q", "ready"), 0);
    assert_eq!(node.stat("queue/q", "in_flight"), 0);
}

#[test]
fn a_reader_is_told_what_retention_has_removed() {
    let topic = "\
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: t}
spec: {retention: {messages: 5}}
";
    let node = Node::serving(topic);
    node.text(&["publish", "topic/t", "--lines"], &numbers(20));
    eventually("offset 1 is gone, and the reader is told", || {
        let (code, _, stderr) = node.run(&["read", "topic/t", "--from", "1"], b"");
        assert_eq!(code, Some(0), "{stderr}");
        stderr.contains("offsets 1 to ")
    });
}

#[test]
fn a_verb_whose_reader_is_gone_ends_without_a_message() {
    let topic =
        "---\napiVersion: millrace.dev/v1alpha1\nkind: Topic\nmetadata: {name: t}\nspec: {}\n";
    let node = Node::serving(&format!("{TOPOLOGY}{topic}"));
    for verb in ["consume queue/q", "read topic/t --follow"] {
        let start = Instant::now();
        node.shell(&format!("\"$MILLRACE\" {verb} | true"));
        assert!(start.elapsed() < Duration::from_secs(20), "{verb} went on");
    }
}

#[test]
fn a_command_accepts_rejects_or_fails_its_message_by_its_exit_status() {
    let node = Node::serving(TOPOLOGY);
    for text in ["good", "bad", "ugly"] {
        let arguments = [
            "publish",
            "queue/q",
            "--message",
            text,
            "--key",
            text,
            "--subject",
            "a.b",
        ];
        node.text(&arguments, b"");
    }
    let command = "read -r line; \
        echo \"$line $MILLRACE_MESSAGE_KEY $MILLRACE_MESSAGE_SUBJECT $MILLRACE_MESSAGE_ATTEMPTS\"; \
        case $line in good) ;; bad) exit 65;; \
        *) [ $MILLRACE_MESSAGE_ATTEMPTS = 1 ] || exit 3;; esac";
    let arguments = [
        "consume", "queue/q", "--format", "raw", "--count", "4", "--exec", command,
    ];
    let (code, stdout, stderr) = node.run(&arguments, b"");
    let lines = "good good a.b 0\nbad bad a.b 0\nugly ugly a.b 0\nugly ugly a.b 1\n";
    assert_eq!(String::from_utf8(stdout).unwrap(), lines);
    assert_eq!(code, Some(1), "{stderr}");
    assert!(stderr.contains("exit status 3"), "{stderr}");
    let dead = node.text(&["consume", DEAD, "--count", "1"], b"");
    let dead: Value = serde_json::from_str(&dead).unwrap();
    assert_eq!(dead["payload"], "bad");
    assert_eq!(dead["death"]["note"], "exit status 65");
    assert_eq!(node.stat("queue/q", "ready"), 0);
}

#[test]
fn a_command_learns_which_attempt_is_the_last() {
    let twice = "spec: {delivery: {maxDeliveries: 2}}";
    let node = Node::serving(&TOPOLOGY.replace("spec: {}", twice));
    node.text(&["publish", "queue/q", "--message", "x"], b"");
    let command = "echo $MILLRACE_MESSAGE_LAST_ATTEMPT; exit 3";
    let arguments = ["consume", "queue/q", "--count", "2", "--exec", command];
    let (_, stdout, stderr) = node.run(&arguments, b"");
    assert_eq!(String::from_utf8(stdout).unwrap(), "0\n1\n", "{stderr}");
    let dead = node.text(&["consume", DEAD, "--count", "1"], b"");
    assert!(dead.contains("MAX_DELIVERIES"), "{dead}");
}

#[test]
fn a_command_may_take_longer_than_the_lease() {
    let short = TOPOLOGY.replace("spec: {}", "spec: {delivery: {ackDeadline: 1s}}");
    let node = Node::serving(&short);
    node.text(&["publish", "queue/q", "--lines"], &numbers(2));
    let arguments = ["consume", "queue/q", "--count", "2", "--exec", "sleep 3"];
    let (code, _, stderr) = node.run(&arguments, b"");
    assert_eq!(code, Some(0), "{stderr}");
    let left = ["ready", "in_flight", "delayed"].map(|name| node.stat("queue/q", name));
    assert_eq!(left, [0; 3], "{stderr}");
}

#[test]
fn a_command_may_take_longer_than_consume_waits_for_messages() {
    let node = Node::serving(TOPOLOGY);
    node.text(&["publish", "queue/q", "--lines"], &numbers(2));
    let arguments = ["consume", "queue/q", "--wait", "1s", "--exec", "sleep 2"];
    let (code, _, stderr) = node.run(&arguments, b"");
    assert_eq!(code, Some(0), "{stderr}");
    assert_eq!(node.stat("queue/q", "ready"), 0, "{stderr}");
}

#[test]
fn a_command_that_cannot_be_run_costs_no_message_an_attempt() {
    let node = Node::serving(TOPOLOGY);
    node.text(&["publish", "queue/q", "--lines"], &numbers(3));
    let arguments = ["consume", "queue/q", "--exec", "./no-such-command"];
    let (code, _, stderr) = node.run(&arguments, b"");
    assert_eq!(code, Some(1), "{stderr}");
    assert!(
        stderr.contains("cannot run \"./no-such-command\""),
        "{stderr}"
    );
    let messages = node.text(&["consume", "queue/q", "--count", "3"], b"");
    assert_eq!(messages.matches("\"attempts\":0").count(), 3, "{messages}");
}

#[test]
fn dead_letters_go_back_whole_or_stay() {
    let small = TOPOLOGY.replace("name: q", "name: small");
    let small = small.replace("spec: {}", "spec: {limits: {maxMessageBytes: 10}}");
    let node = Node::serving(&format!("{TOPOLOGY}---\n{small}"));
    let publish = ["publish", "queue/q", "--key", "k", "--subject", "a.b"];
    let publish = [
        &publish[..],
        &["--header", "region=eu", "--content-type", "x/y"],
    ]
    .concat();
    let payload = b"no text: \xff\xfe\n\0";
    node.text(&publish, payload);
    let arguments = ["consume", "queue/q", "--count", "1"];
    let before = node.text(&arguments, b"");
    node.text(&publish, payload);
    node.text(&["consume", "queue/q", "--count", "1", "--reject"], b"");
    eventually("it is dead", || node.stat("queue/q", "dead_lettered") == 1);

    let listed = node.text(&["peek", "queue/q/dead"], b"");
    assert_eq!(listed.lines().count(), 1, "{listed}");

    let consume = ["consume", DEAD, "--count", "1"];
    for (options, expected) in [(&["--reject"][..], 2), (&["--exec", "exit 65"], 1)] {
        let (code, _, stderr) = node.run(&[&consume[..], options].concat(), b"");
        assert_eq!(code, Some(expected), "{stderr}");
        assert_eq!(node.stat("queue/q", "dead_lettered"), 1, "{stderr}");
    }

    let again = |target: &str| {
        let binary = env!("CARGO_BIN_EXE_millrace");
        let command = format!("{binary} publish {target} --format json --timeout 1s");
        node.run(&["consume", DEAD, "--count", "1", "--exec", &command], b"")
    };
    for refusing in ["queue/small", "queue/gone"] {
        let (code, _, stderr) = again(refusing);
        assert_eq!(code, Some(1), "{refusing}: {stderr}");
        assert_eq!(
            node.stat("queue/q", "dead_lettered"),
            1,
            "{refusing}: {stderr}"
        );
    }
    let (code, _, stderr) = again("queue/q");
    assert_eq!(code, Some(0), "{stderr}");
    let after = node.text(&arguments, b"");
    let content = |line: &str| -> Value {
        let mut message: Value = serde_json::from_str(line).unwrap();
        for place in ["offset", "enqueued_at"] {
            message.as_object_mut().unwrap().remove(place);
        }
        message
    };
    assert_eq!(content(&after), content(&before));
    assert_eq!(node.stat("queue/q", "dead_lettered"), 0);
}
