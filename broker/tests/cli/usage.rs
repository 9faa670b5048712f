//! What all commands share: help, completion, JSON and times. And what `peek` and `purge` tell.

use serde_json::{Value, json};

use crate::node::{Node, eventually, millrace};

const KEYED: &str = "\
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: q}
spec: {ordering: Key}
";

impl Node {
    /// A command that succeeds: its stdout and stderr.
    pub(crate) fn says(&self, line: &str) -> (String, String) {
        let (code, stdout, stderr) = self.run(&Vec::from_iter(line.split(' ')), b"");
        assert_eq!(code, Some(0), "{line}: {stderr}");
        (String::from_utf8(stdout).unwrap(), stderr)
    }

    fn json_of(&self, line: &str) -> Value {
        serde_json::from_str(&self.says(line).0).unwrap_or_else(|error| panic!("{line}: {error}"))
    }
}

fn printed(arguments: &[&str]) -> String {
    String::from_utf8(millrace(arguments).output().unwrap().stdout).unwrap()
}

#[test]
fn the_help_lists_commands_in_groups() {
    let help = printed(&["--help"]);
    assert!(help.contains("\nSend and receive:\n  publish "), "{help}");
    assert!(help.contains("--version") && help.contains("Exit codes:"));
    assert!(printed(&["topology", "check", "--help"]).contains("QueuePolicy"));
}

#[test]
fn bash_completes_commands_and_options() {
    let script = r#"source <("$0" completion bash)
        at() { COMP_WORDS=("$@"); COMP_CWORD=$(($# - 1))
               _millrace millrace "${@: -1}" "${@: -2:1}"; echo "${COMPREPLY[*]}"; }
        at millrace dead; at millrace purge --dr; at millrace describe --js"#;
    let mut bash = std::process::Command::new("bash");
    bash.args(["-c", script, env!("CARGO_BIN_EXE_millrace")]);
    let said = String::from_utf8(bash.output().unwrap().stdout).unwrap();
    assert_eq!(said, "dead-letters\n--dry-run\n--json\n");
    for shell in ["zsh", "fish"] {
        assert!(printed(&["completion", shell]).contains("dead-letters"));
    }
}

#[test]
fn every_spelling_of_json_works_with_every_kind_of_output() {
    let node = Node::serving(KEYED);
    node.says("publish queue/q --message a");
    for spelling in ["-o json", "--output json", "--format json", "--json"] {
        let of = |command: &str| node.json_of(&format!("{command} {spelling}"));
        assert_eq!(of("describe queue/q")["queue"]["ready"], 1);
        assert_eq!(of("peek queue/q")["payload"], "a");
        assert_eq!(of("search queue/q")["payload"], "a");
        assert_eq!(of("purge queue/q --dry-run")["removed"], 1);
    }
    assert_eq!(node.says("search queue/q --format raw").0, "a\n");
    assert_eq!(node.says("peek queue/q -o raw").0, "a\n");
}

#[test]
fn commands_that_change_something_print_their_result_as_json() {
    let node = Node::without_yaml();
    let (queue, none) = (json!("queue/default/q"), json!([]));
    for (line, path, expected) in [
        ("declare queue/q topic/t", "/declared/0", &queue),
        (
            "change topic/t --partitions 2",
            "/address",
            &json!("topic/default/t"),
        ),
        ("bind queue/q topic/t", "/warnings", &none),
        ("export", "/items/0/kind", &json!("Queue")),
        (
            "publish queue/q --message a --delay 1h",
            "/acknowledged",
            &json!(1),
        ),
        ("cancel queue/q 0", "/missed", &none),
        ("pause queue/q", "/delivery_paused", &json!(true)),
        ("resume queue/q", "/delivery_paused", &json!(false)),
        ("retry queue/q", "/retried", &json!(0)),
        ("redrive queue/q/dead --status", "", &none),
        ("redrive queue/q/dead", "/sent", &json!({})),
        ("purge queue/q", "/address", &queue),
        ("trim topic/t --all", "/partitions/1/first", &json!(0)),
        ("unbind queue/q topic/t", "/bound", &json!(false)),
        ("delete queue/q", "/deleted/0", &queue),
    ] {
        let result = node.json_of(&format!("{line} -o json"));
        assert_eq!(result.pointer(path), Some(expected), "{line}: {result}");
    }
}

#[test]
fn every_option_for_a_time_takes_a_duration_ago() {
    let node = Node::without_yaml();
    node.says("declare queue/q topic/t");
    node.says("publish topic/t --message a");
    assert_eq!(node.says("read topic/t --from 15m -o raw").0, "a\n");
    assert_eq!(node.says("read topic/t --from now").0, "");
    assert_eq!(node.says("search topic/t --until 15m -o raw").0, "");
    node.says("groups reset g --topic topic/t --to 1h");
    node.says("bind queue/q topic/t --start 15m");
    eventually("the copy", || node.stat("queue/q", "ready") == 1);
}

#[test]
fn peek_says_what_it_leaves_out_and_a_dry_run_counts_what_a_purge_removes() {
    let node = Node::serving(KEYED);
    node.text(
        &["publish", "queue/q", "--lines", "--key", "k"],
        &b"a\n".repeat(11),
    );
    node.says("publish queue/q --message late --delay 1h");
    // The queue now knows that ten messages wait for the first.
    node.says("consume queue/q --count 1 --retry");

    let (shown, note) = node.says("peek queue/q");
    assert_eq!(shown.lines().count(), 10);
    assert!(note.contains("10 of 12 messages; --from 10"), "{note}");
    assert_eq!(node.says("peek queue/q --count 12").1, "");

    let (count, note) = node.says("purge queue/q --dry-run");
    assert!(note.contains("nothing was changed"), "{note}");
    assert_eq!([count, node.says("purge queue/q").0], ["12\n"; 2]);
}
