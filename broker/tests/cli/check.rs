//! `topology check` with lists and access files, and warnings of selectors.

use std::fs;

use crate::node::{Node, TOPOLOGY};

/// Exit code, and stdout followed by stderr.
fn check(node: &Node, text: &str) -> (Option<i32>, String) {
    let file = node.path("checked.yaml");
    fs::write(&file, text).unwrap();
    let output = crate::node::millrace(&["topology", "check", &file]).output();
    let output = output.unwrap();
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code(), said)
}

#[test]
fn lists_access_files_and_a_forgotten_separator_are_understood() {
    let list = "\
apiVersion: v1
items:
- apiVersion: millrace.dev/v1alpha1
  kind: Queue
  metadata: {name: a, resourceVersion: '7'}
  status: {}
- apiVersion: millrace.dev/v1alpha1
  kind: Topic
  metadata: {name: b}
  spec: {partitions: 2}
kind: List
metadata: {resourceVersion: ''}
";
    let access = "\
users:
- {name: a, tokenFile: absent}
rights:
- users: [a]
  verbs: [publish]
  queues: [default/*]
";
    let node = Node::new("");
    for (text, code, part) in [
        (list.to_owned(), 0, "2 resources, all valid"),
        (
            list.replace(": 2", ": two"),
            1,
            ":10: error: Topic b: spec.partitions",
        ),
        (
            TOPOLOGY.repeat(2),
            1,
            ":5: error: duplicate key \"apiVersion\": if",
        ),
        (access.to_owned(), 0, "a valid access file"),
        (
            access.to_owned(),
            0,
            ":2: warning: users[0].tokenFile: absent is not",
        ),
        (
            access.replace("publish", "send"),
            1,
            ":5: error: rights[0].verbs",
        ),
        (
            access.replace("default/*", "billing"),
            1,
            ":6: error: rights[0].queues",
        ),
        (access.replace("rights", "rigths"), 1, "rigths"),
    ] {
        let (exit, said) = check(&node, &text);
        assert!(exit == Some(code) && said.contains(part), "{part}: {said}");
    }
}

#[test]
fn permissions_for_a_user_or_group_that_nobody_can_be_get_a_warning() {
    let access = "\
users:
- {name: a, token: secret, groups: [staff]}
managers: [a, c]
rights:
- users: [a, 'tls:partner', b]
  groups: [staff, stuff]
  verbs: [publish]
  queues: [default/*]
";

    let (code, said) = check(&Node::new(""), access);

    assert_eq!(
        (code, said.matches("warning").count()),
        (Some(0), 3),
        "{said}"
    );
    for part in [
        ":3: warning: managers[1]: `users` has no user \"c\"",
        ":5: warning: rights[0].users[2]: `users` has no user \"b\"",
        ":6: warning: rights[0].groups[1]: `users` has no group \"stuff\"",
    ] {
        assert!(said.contains(part), "{part}: {said}");
    }
}

#[test]
fn a_selector_that_never_matches_gets_a_warning_wherever_it_is_written() {
    let node = Node::without_yaml();
    let binding = r#"{bindings: [{topic: {name: amq.topic}, selector: 'region = "eu"'}]}"#;
    let (code, said) = check(&node, &TOPOLOGY.replace("{}", binding));
    assert_eq!(code, Some(0));
    assert!(said.contains("selector: the selector `region"), "{said}");

    node.says("declare queue/q topic/t");
    let (result, note) = node.says("bind queue/q topic/t --selector event-type='paid' -o json");
    assert!(result.contains("SelectorNeverMatches"), "{result}");
    assert!(note.contains("in double quotes"), "{note}");
    assert!(node.says("describe queue/q").0.contains("in double quotes"));
    let consume = "consume queue/q --selector event-type='paid' --wait 1ms";
    assert!(node.says(consume).1.contains("in double quotes"));
}
