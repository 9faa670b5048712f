//! `millrace serve` as a process: signals, exit codes, what it says, and what a kill leaves behind.

use std::net::TcpListener;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use millrace_proto::v1;
use millrace_proto::v1::consumer_client::ConsumerClient;
use rustix::process::Signal;
use serde_json::Value;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

use crate::node::{Node, TOPOLOGY, eventually, refused};

impl Node {
    fn signal(&self, signal: Signal) {
        self.broker().signal(signal).unwrap();
    }

    fn publish_lines(&self, lines: &str) {
        self.text(&["publish", "queue/q", "--lines"], lines.as_bytes());
    }
}

#[test]
fn sigterm_drains_and_exits_with_zero() {
    let mut node = Node::serving(TOPOLOGY);
    node.publish_lines("a\nb\n");
    node.signal(Signal::TERM);
    let (code, log) = node.ended();
    assert_eq!(code, Some(0), "{log}");
    for line in log.lines() {
        let entry: Value = serde_json::from_str(line).expect("a log that is no terminal is JSON");
        assert!(
            entry["message"].is_string() && entry["level"].is_string(),
            "{line}"
        );
    }
    assert!(
        log.contains("\"ready\"") && log.contains("\"stopped\""),
        "{log}"
    );
}

#[test]
fn what_was_acknowledged_survives_a_kill() {
    let mut node = Node::serving(TOPOLOGY);
    node.publish_lines("1\n2\n3\n4\n5\n");
    assert_eq!(node.consume("2"), ["1", "2"]);
    node.signal(Signal::KILL);
    assert_eq!(node.ended().0, None);
    node.start();
    assert_eq!(node.consume("3"), ["3", "4", "5"]);
}

#[test]
fn a_second_signal_ends_the_drain_at_once() {
    let mut node = Node::serving(TOPOLOGY);
    node.publish_lines("held\n");
    // A consumer that holds a message and does not go away holds the drain for its whole time.
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let channel = Channel::from_shared(node.server()).unwrap();
    let mut consumer = ConsumerClient::new(runtime.block_on(channel.connect()).unwrap());
    let (sender, frames) = tokio::sync::mpsc::channel::<v1::ConsumeFrame>(1);
    let open = v1::ConsumeOpen {
        address: "queue/default/q".to_owned(),
        credit: Some(v1::ConsumeCredit {
            messages: 1,
            bytes: 1 << 20,
        }),
        ..v1::ConsumeOpen::default()
    };
    let frame = Some(v1::consume_frame::Frame::Open(open));
    sender
        .try_send(v1::ConsumeFrame {
            frame,
            ..Default::default()
        })
        .unwrap();
    let stream = runtime.block_on(consumer.consume(ReceiverStream::new(frames)));
    let mut replies = stream.unwrap().into_inner();
    let mut next = || {
        let message = runtime.block_on(replies.message());
        message.unwrap().unwrap().reply.unwrap()
    };
    while !matches!(next(), v1::consume_reply::Reply::Deliveries(_)) {}

    node.signal(Signal::INT);
    while !matches!(next(), v1::consume_reply::Reply::Drain(_)) {}
    let start = Instant::now();
    node.signal(Signal::TERM);
    assert_eq!(node.ended().0, Some(143));
    assert!(
        start.elapsed() < Duration::from_secs(10),
        "it waited for the drain"
    );
}

#[test]
fn a_memory_limit_below_8_mib_is_warned_of_and_the_node_starts() {
    for (limit, warnings) in [("8191Ki", 1), ("8Mi", 0)] {
        let mut node = Node::new(TOPOLOGY);
        node.disk.set(["--memory-limit", limit]);
        node.start();
        node.publish_lines("a\n");
        node.signal(Signal::TERM);
        let (code, log) = node.ended();
        assert_eq!(code, Some(0), "{log}");
        let lines = log.lines().filter(|line| line.contains("WARN"));
        let lines = lines.filter(|line| line.contains("--memory-limit is too low"));
        assert_eq!(lines.count(), warnings, "{limit}: {log}");
    }
}

#[test]
fn a_port_in_use_is_named() {
    let mut node = Node::new("");
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    node.disk.set(["--metrics-listen", &address]);
    refused(&mut node.command(), 10, &[&address, "metrics"]);
}

#[test]
fn a_data_directory_in_use_is_named() {
    let mut node = Node::serving(TOPOLOGY);
    let data = node.path("data");
    node.disk.forget_address();
    refused(&mut node.command(), 12, &[&data, "in use"]);
}

#[test]
fn a_directory_that_cannot_be_made_is_named() {
    let node = Node::new(TOPOLOGY);
    let file = node.disk.data_dir();
    std::fs::write(&file, "no directory").unwrap();
    refused(&mut node.command(), 11, &[file.to_str().unwrap()]);
}

#[test]
fn a_wrong_topology_file_is_named_with_its_field() {
    let wrong = TOPOLOGY.replace("spec: {}", "spec: {delivery: {maxInFlight: 0}}");
    let node = Node::new(&wrong);
    let file = node.path("topology.yaml");
    refused(
        &mut node.command(),
        16,
        &[&file, "spec.delivery.maxInFlight"],
    );
}

#[test]
fn a_control_port_for_everybody_is_refused_without_a_token() {
    let mut node = Node::new("");
    node.disk.set(["--control-listen", "0.0.0.0:0"]);
    refused(
        &mut node.command(),
        2,
        &["0.0.0.0:0", "--control-token-file"],
    );
}

#[test]
fn a_log_filter_that_cannot_be_read_is_refused_with_the_cause() {
    let node = Node::new(TOPOLOGY);
    let mut command = node.command();
    command.env("MILLRACE_LOG", "inof");
    refused(&mut command, 2, &["MILLRACE_LOG", "inof", "no level"]);
}

#[test]
fn a_typo_in_the_settings_or_in_the_common_variable_leaves_the_log_as_it_was() {
    let mut node = Node::new(TOPOLOGY);
    let settings = node.disk.file("settings");
    std::fs::create_dir(&settings).unwrap();
    std::fs::write(settings.join("log"), "inof").unwrap();
    node.start_with(|mut command| {
        command.arg("--settings-dir").arg(&settings);
        command.env("RUST_LOG", "wran");
        command
    });
    node.signal(Signal::TERM);
    let (_, log) = node.ended();
    for text in ["\"ready\"", "a setting stays as it was", "no level", "wran"] {
        assert!(log.contains(text), "no {text} in {log}");
    }
}

#[test]
fn rust_log_is_heard_and_debug_has_no_frames_of_http_2() {
    let mut node = Node::new(TOPOLOGY);
    node.start_with(|mut command| {
        command.env("RUST_LOG", "debug");
        command
    });
    node.publish_lines("a\n");
    node.signal(Signal::TERM);
    let (_, log) = node.ended();
    let targets = |level: &str| {
        let lines = log.lines().map(|line| serde_json::from_str(line).unwrap());
        let entries = lines.filter(|entry: &Value| entry["level"] == level);
        let targets = entries.map(|entry| entry["target"].as_str().unwrap().to_owned());
        targets.collect::<std::collections::BTreeSet<String>>()
    };
    let debug = targets("DEBUG");
    let is_ours = |target: &String| target.starts_with("millrace");
    assert!(!debug.is_empty() && debug.iter().all(is_ours), "{debug:?}");
}

#[test]
fn without_descriptors_a_node_waits_and_then_takes_connections_again() {
    let mut node = Node::new(TOPOLOGY);
    node.start_with(|serve| {
        let mut command = Command::new("sh");
        // Descriptors of the node itself, and some for connections.
        command
            .args(["-c", "ulimit -n 100; exec \"$0\" \"$@\""])
            .arg(serve.get_program())
            .args(serve.get_args());
        command
    });
    let address = node.broker().addresses().clients;
    let connect = |_| std::net::TcpStream::connect(address).unwrap();
    let many: Vec<_> = (0..100).map(connect).collect();
    let id = node.broker().pid();
    let open = || std::fs::read_dir(format!("/proc/{id}/fd")).unwrap().count();
    eventually("the node is out of descriptors", || open() >= 100);
    let before = processor_ticks(id);
    thread::sleep(Duration::from_millis(500)); // polls: what a node does that cannot accept
    let used = processor_ticks(id) - before;
    assert!(used < 25, "it spins: {used} of 50 ticks");

    drop(many);
    node.publish_lines("a\n");
    node.signal(Signal::TERM);
    let (code, log) = node.ended();
    assert_eq!(code, Some(0), "{log}");
    let told = log.matches("no connection can be accepted").count();
    assert_eq!(told, 1, "{log}");
}

/// Processor time of a process, in hundredths of a second.
fn processor_ticks(id: u32) -> u64 {
    let stat = std::fs::read_to_string(format!("/proc/{id}/stat")).unwrap();
    let (_, fields) = stat.rsplit_once(')').unwrap();
    let fields: Vec<&str> = fields.split_whitespace().collect();
    // utime and stime, counted from behind the name.
    fields[11].parse::<u64>().unwrap() + fields[12].parse::<u64>().unwrap()
}
