//! `millrace request` and its other end, `millrace consume --reply`.

use std::thread;

use serde_json::Value;

use crate::node::{Node, TOPOLOGY};

/// Answers this number of messages, while `story` runs, with what the command prints.
fn answering<T>(node: &Node, count: &str, command: &str, story: impl FnOnce() -> T) -> T {
    let arguments = [
        "consume", "queue/q", "--format", "raw", "--count", count, "--reply", "--exec", command,
    ];
    thread::scope(|scope| {
        let worker = scope.spawn(|| node.run(&arguments, b""));
        let told = story();
        let (_, stdout, stderr) = worker.join().unwrap();
        assert!(stdout.is_empty(), "an answer was printed as well: {stderr}");
        told
    })
}

#[test]
fn a_request_prints_what_the_command_of_a_worker_answers() {
    let node = Node::serving(TOPOLOGY);
    let command = "read -r currency; echo \"1 $currency is 1.08 USD\"";
    answering(&node, "3", command, || {
        let request = ["request", "queue/q", "--message", "EUR"];
        assert_eq!(node.text(&request, b""), "1 EUR is 1.08 USD\n");
        let piped = node.text(&["request", "queue/q"], b"GBP");
        assert_eq!(piped, "1 GBP is 1.08 USD\n");
        let whole = [&request[..], &["--format", "json"]].concat();
        let answer: Value = serde_json::from_str(&node.text(&whole, b"")).unwrap();
        assert_eq!(answer["payload"], "1 EUR is 1.08 USD");
        assert!(answer["correlation_id"].is_string());
    });
    assert_eq!(node.stat("queue/q", "in_flight"), 0);
}

#[test]
fn an_answer_may_be_larger_than_a_pipe_and_so_may_its_request() {
    let node = Node::serving(TOPOLOGY);
    let large = "x".repeat(500_000);
    let answer = answering(&node, "1", "cat", || {
        node.text(&["request", "queue/q"], large.as_bytes())
    });
    assert!(answer.trim_end() == large, "{} bytes came", answer.len());
}

#[test]
fn a_request_without_an_answer_ends_with_its_own_exit_code() {
    let node = Node::serving(TOPOLOGY);
    // The timeout includes connecting and publishing.
    let request = ["request", "queue/q", "--message", "a", "--timeout", "3s"];
    let (code, stdout, stderr) = node.run(&request, b"");
    assert_eq!((code, stdout.len()), (Some(5), 0), "{stderr}");
    assert!(stderr.contains("no reply"), "{stderr}");
    let nowhere = ["request", "queue/none", "--message", "a", "--timeout", "5s"];
    assert_eq!(node.run(&nowhere, b"").0, Some(4));
}

#[test]
fn a_command_that_fails_sends_no_answer_and_its_message_comes_again() {
    let node = Node::serving(TOPOLOGY);
    let command = "echo \"try $MILLRACE_MESSAGE_ATTEMPTS\"; [ $MILLRACE_MESSAGE_ATTEMPTS = 1 ]";
    let answer = answering(&node, "2", command, || {
        node.text(&["request", "queue/q", "--message", "a"], b"")
    });
    assert_eq!(answer, "try 1\n");
}
