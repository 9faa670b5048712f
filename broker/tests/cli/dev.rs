//! `millrace serve --dev`. Each test has the usual ports on a loopback address of its own.

use std::fs::{self, File};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};

use millrace_test_kit::process::Process;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::tempdir;

use crate::node::{TOPOLOGY, eventually, millrace, refused};

fn host(test: u8) -> Ipv4Addr {
    let [.., high, low] = std::process::id().to_be_bytes();
    Ipv4Addr::new(127, 200 + test, high, low)
}

fn serve(host: Ipv4Addr, directory: &Path) -> Command {
    let mut command = millrace(&["serve", "--dev", "--shards", "2"]);
    command.args(["--listen", &format!("{host}:7070")]);
    command.args(["--control-listen", &format!("{host}:7071")]);
    command.args(["--metrics-listen", &format!("{host}:7072")]);
    command.env("TMPDIR", directory).current_dir(directory);
    command
}

struct DevBroker {
    process: Process,
    said: String,
}

impl DevBroker {
    fn start(command: &mut Command) -> Self {
        let directory = tempdir().unwrap();
        let log = directory.path().join("log");
        command.stderr(File::create(&log).unwrap());
        let mut process = Process::spawn(command.stdout(Stdio::null())).unwrap();
        let mut said = String::new();
        eventually("the URLs are printed", || {
            let ended = process.try_wait().unwrap();
            said = fs::read_to_string(&log).unwrap();
            assert_eq!(ended, None, "{said}");
            said.contains("/metrics\n")
        });
        Self { process, said }
    }

    fn url(&self, name: &str) -> &str {
        let row = self.said.lines().find(|it| it.trim().starts_with(name));
        row.expect(&self.said).rsplit(' ').next().unwrap()
    }

    fn run(&self, arguments: &[&str]) -> String {
        let mut command = millrace(arguments);
        command.args(["--server", self.url("gRPC")]);
        let output = command.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn stop(mut self) {
        kill_process(Pid::from_child(&self.process), Signal::INT).unwrap();
        assert_eq!(self.process.wait().unwrap().code(), Some(0));
    }
}

#[test]
fn every_protocol_has_its_usual_port_and_the_data_is_deleted_at_exit() {
    let (host, directory) = (host(0), tempdir().unwrap());
    let broker = DevBroker::start(&mut serve(host, directory.path()));
    for (name, scheme, port) in [
        ("gRPC", "http://", 7070),
        ("Amazon SQS", "http://", 9324),
        ("Apache Kafka", "", 9092),
        ("RabbitMQ (AMQP", "amqp://", 5672),
        ("RabbitMQ's HTTP", "http://", 15672),
        ("MQTT", "mqtt://", 1883),
        ("web", "http://", 7074),
    ] {
        // A program on this machine may have the port on all addresses.
        if !broker.said.contains(&format!(":{port} is in use")) {
            assert_eq!(broker.url(name), format!("{scheme}{host}:{port}"));
        }
        TcpStream::connect(broker.url(name).strip_prefix(scheme).unwrap()).unwrap();
    }
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 1);
    broker.stop();
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 0);
}

#[test]
fn a_usual_port_that_is_taken_is_named_and_replaced() {
    let (host, directory) = (host(1), tempdir().unwrap());
    let ports = [7070, 7071, 7072, 9092];
    let _taken = ports.map(|port| TcpListener::bind((host, port)));
    let broker = DevBroker::start(&mut serve(host, directory.path()));
    for port in ports {
        let warning = format!("{host}:{port} is in use");
        assert!(broker.said.contains(&warning), "{}", broker.said);
    }
    assert_ne!(broker.url("Apache Kafka"), format!("{host}:9092"));
    TcpStream::connect(broker.url("Apache Kafka")).unwrap();
    broker.run(&["declare", "queue/q"]);
}

#[test]
fn a_chosen_port_that_is_taken_fails_the_start_and_leaves_no_data() {
    let (host, directory) = (host(2), tempdir().unwrap());
    let taken = TcpListener::bind((host, 0)).unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let mut command = serve(host, directory.path());
    refused(command.args(["--amqp-listen", &address]), 10, &[&address]);
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 0);
}

#[test]
fn a_named_directory_stays_and_clients_declare_beside_a_topology_file() {
    let directory = tempdir().unwrap();
    fs::write(directory.path().join("queues.yaml"), TOPOLOGY).unwrap();
    let start = || {
        let mut command = serve(host(3), directory.path());
        DevBroker::start(command.args(["--data-dir", "data", "--topology", "queues.yaml"]))
    };
    let broker = start();
    broker.run(&["declare", "queue/own"]);
    broker.run(&["publish", "queue/own", "--message", "kept"]);
    broker.stop();
    assert!(start().run(&["peek", "queue/own"]).contains("kept"));
}

#[test]
fn without_dev_a_data_directory_is_required() {
    refused(&mut millrace(&["serve"]), 2, &["--data-dir"]);
}
