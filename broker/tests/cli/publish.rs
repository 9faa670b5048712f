//! `millrace publish`: what becomes a message, and what ends it early.

use serde_json::Value;

use crate::node::{Node, TOPOLOGY};

const PUBLISH: [&str; 3] = ["publish", "queue/q", "--lines"];

#[test]
fn a_constant_that_no_message_can_have_is_refused_before_anything_is_sent() {
    let node = Node::serving(TOPOLOGY);
    let long = "k".repeat(257);
    for (option, value) in [
        ("--subject", &*long),
        ("--type", &long),
        ("--key", &long),
        ("--header", "=x"),
    ] {
        let arguments = [&PUBLISH[..], &[option, value]].concat();
        let (code, _, stderr) = node.run(&arguments, b"1\n2\n3\n");
        assert_eq!(code, Some(1), "{option}: {stderr}");
        assert_eq!(stderr.lines().count(), 1, "{stderr}");
        assert!(stderr.contains("nothing was sent"), "{stderr}");
    }
    assert_eq!(node.stat("queue/q", "ready"), 0);
}

#[test]
fn long_numbers_are_different_dedup_ids() {
    let node = Node::serving(TOPOLOGY);
    let lines = b"{\"id\":12345678901234567890123}\n{\"id\":12345678901234567890124}\n\
        {\"id\":12345678901234567890124}\n";
    let arguments = [&PUBLISH[..], &["--json-dedup-id", "id"]].concat();
    node.text(&arguments, lines);
    assert_eq!(node.stat("queue/q", "ready"), 2);
}

#[test]
fn an_empty_stdin_is_no_message() {
    let node = Node::serving(TOPOLOGY);
    let (code, _, stderr) = node.run(&["publish", "queue/q"], b"");
    assert_eq!(code, Some(1), "{stderr}");
    assert!(stderr.contains("--message ''"), "{stderr}");
    node.text(&["publish", "queue/q", "--message", ""], b"");
    assert_eq!(node.stat("queue/q", "ready"), 1);
}

#[test]
fn text_as_windows_saves_it_has_clean_payloads() {
    let node = Node::serving(TOPOLOGY);
    let text = "\u{feff}Zoë\r\nÅsa\r\n";
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for input in [text.as_bytes(), &utf16] {
        node.text(&PUBLISH, input);
        assert_eq!(node.consume("2"), ["Zoë", "Åsa"]);
    }
}

#[test]
fn everything_that_a_message_has_is_shown_and_sent_again() {
    let node = Node::serving(TOPOLOGY);
    let options = [
        &[
            "publish",
            "queue/q",
            "--message",
            "a",
            "--type",
            "OrderPlaced",
        ][..],
        &["--priority", "7", "--ttl", "1h30m", "--subject", "größe *"],
        &["--header", "region=eu"],
    ];
    node.text(&options.concat(), b"");
    let shown = node.text(&["peek", "queue/q"], b"");
    for part in [
        r#""type":"OrderPlaced""#,
        r#""priority":7"#,
        r#""ttl":"5400s""#,
        r#""subject":"größe *""#,
    ] {
        assert!(shown.contains(part), "{part} is missing in {shown}");
    }

    let lines = concat!(
        r#"{"payload":null,"key_base64":"","app_id":"a","user_id":"u","content_encoding":"gzip"}"#,
        "\n",
        r#"{"payload":"p","produced_at":"2026-01-31T09:30:00.000000001Z","#,
        r#""origin":{"protocol":"amqp-0-9-1","header_base64":"AP8="},"#,
        r#""headers":{"none":null,"table":{"a":1,"b":[["x",null]]}}}"#,
        "\n",
    );
    node.text(
        &["publish", "queue/q", "--format", "json"],
        lines.as_bytes(),
    );
    let content = |text: &str| -> Vec<Value> {
        let objects = text.lines().map(|line| serde_json::from_str(line).unwrap());
        let without = objects.map(|mut object: Value| {
            for place in ["offset", "attempts", "acquired", "enqueued_at"] {
                object.as_object_mut().unwrap().remove(place);
            }
            object
        });
        without.collect()
    };
    let taken = node.text(&["consume", "queue/q", "--count", "3"], b"");
    assert_eq!(content(&taken)[1..], content(lines));
    node.text(
        &["publish", "queue/q", "--format", "json"],
        taken.as_bytes(),
    );
    let again = node.text(&["consume", "queue/q", "--count", "3"], b"");
    assert_eq!(content(&again), content(&taken));
}

#[test]
fn a_message_is_held_back_and_an_urgent_one_goes_first() {
    let node = Node::serving(TOPOLOGY);
    for (payload, options) in [
        ("late", &["--delay", "5m"][..]),
        ("plain", &[]),
        ("urgent", &["--priority", "5"]),
    ] {
        let publish = ["publish", "queue/q", "--message", payload];
        node.text(&[&publish, options].concat(), b"");
    }
    let taken = node.text(&["consume", "queue/q", "--count", "2"], b"");
    let payloads = taken.lines().map(|line| {
        let message: Value = serde_json::from_str(line).unwrap();
        message["payload"].clone()
    });
    assert!(payloads.eq(["urgent", "plain"]), "{taken}");
    let left = node.text(&["peek", "queue/q"], b"");
    assert!(
        left.contains(r#""state":"DELAYED","payload":"late""#),
        "{left}"
    );
}

#[test]
fn a_partition_is_for_messages_with_any_key() {
    let topic = "apiVersion: millrace.dev/v1alpha1\nkind: Topic\nmetadata: {name: t}\n\
                 spec: {partitions: 8}\n";
    let node = Node::serving(topic);
    let lines = b"{\"id\":1}\n{\"id\":2}\n{\"id\":3}\n{\"id\":4}\n{\"id\":5}\n";
    let arguments = [
        "publish",
        "topic/t",
        "--lines",
        "--json-key",
        "id",
        "--partition",
        "6",
    ];
    node.text(&arguments, lines);
    let read = node.text(&["read", "topic/t", "--partition", "6"], b"");
    assert_eq!(read.lines().count(), 5, "{read}");
}

const JSON: [&str; 4] = ["publish", "queue/q", "--format", "json"];

#[test]
fn empty_lines_between_json_documents_are_skipped_and_counted() {
    let node = Node::serving(TOPOLOGY);
    let input = b"\n{\"payload\": \"1\"}\r\n \t\n{\"payload\": \"2\"}\n\n";
    let printed = node.text(&[&JSON[..], &["--print-offsets"]].concat(), input);
    let mut printed: Vec<&str> = printed.lines().collect();
    printed.sort_unstable();
    assert_eq!(printed, ["2\t0", "4\t1"]);
}

#[test]
fn a_dedup_id_that_is_not_sent_gets_one_warning() {
    let node = Node::serving(TOPOLOGY);
    let warnings = |line: &str| {
        let (code, _, stderr) = node.run(&JSON, line.repeat(2).as_bytes());
        assert_eq!(code, Some(0), "{stderr}");
        stderr.matches("dedup_id").count()
    };
    assert_eq!(warnings("{\"payload\": \"1\", \"dedup_id\": \"a\"}\n"), 1);
    assert_eq!(warnings("{\"payload\": \"dedup_id\"}\n"), 0);
}

fn queue(spec: &str) -> String {
    format!("apiVersion: millrace.dev/v1alpha1\nkind: Queue\nmetadata: {{name: q}}\nspec: {spec}\n")
}

#[test]
fn a_delayed_message_is_cancelled_by_the_offset_that_publish_tells() {
    let node = Node::serving(&queue("{durability: Replicated}"));
    let publish = ["publish", "queue/q", "--message", "a"];
    let first = node.text(&[&publish[..], &["--print-offsets"]].concat(), b"");
    assert_eq!(first, "0\n");
    let (_, _, stderr) = node.run(&[&publish[..], &["--delay", "1h"]].concat(), b"");
    assert!(
        stderr.contains("millrace cancel queue/default/q 1"),
        "{stderr}"
    );
    node.text(&["cancel", "queue/q", "1"], b"");
    assert_eq!(node.stat("queue/q", "delayed"), 0);
}

#[test]
fn no_message_follows_one_of_its_key_that_a_full_queue_has_refused() {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::process::Stdio;

    let node = Node::serving(&queue("{ordering: Key, limits: {maxMessages: 1}}"));
    node.text(&["publish", "queue/q", "--message", "filler"], b"");
    let mut command = crate::node::millrace(&JSON);
    command.args(["--server", &node.server()]);
    let piped = command.stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut child = piped.spawn().unwrap();
    let mut input = child.stdin.take().unwrap();
    let mut told = BufReader::new(child.stderr.take().unwrap()).lines();
    let mut send = |key: &str, text: &str| {
        writeln!(input, r#"{{"key": "{key}", "payload": "{text}"}}"#).unwrap();
    };
    send("a", "a1");
    let refusal = told.next().unwrap().unwrap();
    assert!(refusal.contains("QUEUE_FULL"), "{refusal}");
    assert_eq!(node.consume("1"), ["filler"]);

    send("a", "a2");
    send("b", "b1");
    drop(input);

    let told: String = told.map(Result::unwrap).collect();
    assert_eq!(child.wait().unwrap().code(), Some(1));
    assert!(told.contains("line 2: the message was not sent"), "{told}");
    assert_eq!(node.consume("1"), ["b1"]);
}
