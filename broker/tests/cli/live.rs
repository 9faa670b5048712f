//! `watch`, `last-values` and `sessions`, beside a client of MQTT.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::Stdio;

use millrace_test_kit::ports;
use millrace_test_kit::process::Process;
use serde_json::{Value, json};

use crate::node::{Node, eventually, millrace};

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[test]
fn a_last_value_is_set_listed_read_and_deleted() {
    let node = Node::without_yaml();
    let text = |line: &str| node.text(&words(line), b"");
    text("last-values set devices.7.config --message on --qos 2 --ttl 1h --header by=ann");
    node.text(&words("last-values set --mqtt devices/8/config"), b"\xff");

    assert_eq!(text("last-values get --mqtt devices/7/config"), "on\n");
    let table = text("last-values");
    let rows: Vec<Vec<&str>> = (table.lines().map(|it| it.split_whitespace().collect())).collect();
    assert_eq!(rows[1][2..], ["2", "2", "on"]);
    assert_eq!([rows[2][0], rows[2][4]], ["devices.8.config", "<binary>"]);
    let value = text("last-values list --mqtt +/7/# --format json");
    let value: Value = serde_json::from_str(&value).unwrap();
    assert_eq!(value["topic"], "devices/7/config");
    assert_eq!(value["headers"], json!({"by": "ann"}));
    assert!(value["expires_at"].is_string(), "{value}");

    text("last-values delete devices.7.config");
    for (line, code) in [
        ("last-values get devices.7.config", 4),
        ("last-values -e topic/none", 4),
        ("last-values delete devices.#", 2),
        ("last-values set a --message=", 2),
        ("last-values get a --ttl 1s", 2),
        ("last-values -e queue/q", 2),
        ("watch #.a", 2),
        ("watch a --count 1 --wait 10ms", 5),
    ] {
        assert_eq!(node.run(&words(line), b"").0, Some(code), "{line}");
    }
}

#[test]
fn a_watch_says_that_it_broke_off_and_goes_on_after_a_restart() {
    let mut node = Node::without_yaml();
    node.text(&words("last-values set a.1 --message kept"), b"");
    let mut watch = millrace(&words(
        "watch a.* --last-values --format raw --count 3 --wait 30s",
    ));
    watch.env("MILLRACE_SERVER", node.server());
    let mut watch = Process::spawn(watch.stdout(Stdio::piped()).stderr(Stdio::piped())).unwrap();
    let mut lines = BufReader::new(watch.stdout.take().unwrap()).lines();
    assert_eq!(lines.next().unwrap().unwrap(), "kept");

    node.stop();
    node.start();
    assert_eq!(lines.next().unwrap().unwrap(), "kept");
    let publish = "publish topic/amq.topic --subject a.2 --message new";
    node.text(&words(publish), b"");

    assert_eq!(lines.next().unwrap().unwrap(), "new");
    let notes = std::io::read_to_string(watch.stderr.take().unwrap()).unwrap();
    assert!(notes.contains("messages may be missing"), "{notes}");
    assert!(watch.wait().unwrap().success());
}

/// Connects `sensor` with MQTT 3.1.1 and a lasting session, and subscribes to `a/+` with QoS 1.
fn sensor(address: &str) -> TcpStream {
    let mut socket = TcpStream::connect(address).unwrap();
    let limit = std::time::Duration::from_secs(30);
    socket.set_read_timeout(Some(limit)).unwrap();
    let connect = b"\x10\x12\0\x04MQTT\x04\0\0\0\0\x06sensor";
    socket.write_all(connect).unwrap();
    socket.write_all(b"\x82\x08\0\x01\0\x03a/+\x01").unwrap();
    let mut replies = [0; 9];
    socket.read_exact(&mut replies).unwrap();
    assert_eq!(&replies, b"\x20\x02\0\0\x90\x03\0\x01\x01");
    socket
}

#[test]
fn the_session_of_a_device_is_listed_described_and_deleted() {
    let (mut node, address) = (Node::new(""), ports::free().unwrap().to_string());
    node.disk.set(["--mqtt-listen", &address]);
    node.start();
    let text = |line: &str| node.text(&words(line), b"");
    let json = |line: &str| serde_json::from_str::<Value>(&text(line)).unwrap();
    assert_eq!(text("sessions"), "");

    drop(sensor(&address));
    let is_absent = || text("sessions --state absent").contains("sensor");
    eventually("the sensor is absent", is_absent);
    text("publish topic/amq.topic --subject a.1 --message missed");

    let listed = json("sessions -A --with-backlog --search nso -o json");
    assert_eq!(listed["sessions"][0]["client_id"], "sensor");
    assert_eq!(listed["totals"]["inbox_messages"], 1);
    assert_eq!(text("sessions -n other"), "");
    let found = json("sessions describe sensor -o json");
    assert_eq!(found["subscriptions"][0]["pattern"], "a.*");
    assert!(text("sessions describe sensor").contains("a/+"));

    assert_eq!(json("sessions delete sensor -o json")["inbox_messages"], 1);
    let mut socket = sensor(&address);
    assert_eq!(
        json("sessions delete sensor -o json")["was_connected"],
        true
    );
    assert_eq!(socket.read(&mut [0]).unwrap(), 0);
    for (line, code) in [
        ("sessions describe sensor", 4),
        ("sessions delete", 2),
        ("sessions list sensor", 2),
        ("sessions delete sensor --with-backlog", 2),
    ] {
        assert_eq!(node.run(&words(line), b"").0, Some(code), "{line}");
    }
}
