//! `millrace declare`, `delete`, `bind` and `export`: a broker that is used without YAML.

use std::process::Stdio;

use millrace_test_kit::ports;

use crate::node::{Node, TOPOLOGY, eventually, millrace};

#[test]
fn a_newcomer_needs_no_yaml() {
    let node = Node::without_yaml();
    for _ in 0..2 {
        node.text(&["declare", "queue/orders", "topic/events"], b"");
    }
    node.text(
        &["bind", "queue/orders", "topic/events", "--subject", "a.*"],
        b"",
    );
    node.text(&["publish", "queue/orders", "--message", "1"], b"");
    let publish = [
        "publish",
        "topic/events",
        "--message",
        "2",
        "--subject",
        "a.b",
    ];
    node.text(&publish, b"");
    eventually("the message of the topic is in the queue", || {
        node.stat("queue/orders", "ready") == 2
    });

    let (code, _, stderr) = node.run(&["delete", "queue/orders"], b"");
    assert_eq!(code, Some(1), "{stderr}");
    assert!(stderr.contains("holds 2 messages: --force"), "{stderr}");
    let (code, _, stderr) = node.run(&["declare", "queue/orders", "--max-deliveries", "3"], b"");
    assert_eq!(code, Some(1), "{stderr}");
    assert!(stderr.contains("max_deliveries 20"), "{stderr}");

    node.text(
        &["unbind", "queue/orders", "topic/events", "--subject", "a.*"],
        b"",
    );
    node.text(&["delete", "queue/orders", "--force"], b"");
    let (code, _, stderr) = node.run(&["delete", "queue/orders"], b"");
    assert_eq!(code, Some(4), "{stderr}");
}

#[test]
fn exported_yaml_adopts_the_queue_with_its_messages() {
    let mut node = Node::without_yaml();
    node.text(&["declare", "topic/events", "--partitions", "2"], b"");
    node.text(&["declare", "queue/q", "--max-messages", "9"], b"");
    node.text(
        &["bind", "queue/q", "topic/events", "--header", "region=eu"],
        b"",
    );
    node.text(&["publish", "queue/q", "--message", "kept"], b"");
    let yaml = node.text(&["export"], b"");
    std::fs::write(node.path("topology.yaml"), &yaml).unwrap();

    node.stop();
    node.start();
    assert_eq!(node.consume("1"), ["kept"]);
    let described = node.text(&["describe", "queue/q"], b"");
    assert!(
        described.contains("Declared by:            file"),
        "{described}"
    );
    assert!(described.contains("region=eu"), "{described}");
    assert_eq!(node.text(&["export"], b""), "", "nothing is left to export");
}

#[test]
fn settings_have_the_names_of_yaml_and_are_compared_only_if_given() {
    let node = Node::without_yaml();
    let run = |line: &str| node.run(&line.split(' ').collect::<Vec<_>>(), b"");
    let (code, _, stderr) = run("publish queue/q --message 1");
    assert_eq!(code, Some(4), "{stderr}");
    assert!(
        stderr.contains("`millrace declare queue/default/q`"),
        "{stderr}"
    );

    for (settings, code, said) in [
        (
            "--ordering Key --set delivery.backoff.max=1m --set alerts.disabled=Full,Failing",
            0,
            "is declared",
        ),
        ("--set delivery.singleConsumer=false", 0, "is declared"),
        (
            "--set delivery.backoff.max=5m",
            1,
            "delivery.backoff.max 60s",
        ),
        ("--ordering None", 1, "exists with ordering \"Key\""),
        ("--set paused=Delivery", 2, "millrace pause"),
    ] {
        let (ended, _, stderr) = run(&format!("declare queue/q {settings}"));
        assert_eq!(ended, Some(code), "{settings}: {stderr}");
        assert!(stderr.contains(said), "{settings}: {stderr}");
    }
    let yaml = node.text(&["export"], b"");
    for field in ["ordering: Key", "max: 1m", "- Failing"] {
        assert!(yaml.contains(field), "{yaml}");
    }
}

#[test]
fn a_broker_with_a_topology_file_says_how_to_allow_declarations() {
    let node = Node::serving(TOPOLOGY);
    let (code, _, stderr) = node.run(&["declare", "queue/new"], b"");
    assert_eq!(code, Some(1), "{stderr}");
    assert!(stderr.contains("--client-objects default=1000"), "{stderr}");
}

#[test]
fn a_declaration_waits_for_a_broker_that_starts() {
    let mut node = Node::new("");
    let address = ports::free().unwrap();
    let server = format!("http://{address}");
    let mut declare = millrace(&["declare", "queue/orders", "--server", &server])
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    node.disk.set_address(address);
    node.start();
    assert!(declare.wait().unwrap().success());
    node.text(&["publish", "queue/orders", "--message", "1"], b"");
}
