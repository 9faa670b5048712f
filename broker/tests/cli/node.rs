//! A broker of its own for each test, and the command line that talks to it. The tests are
//! synchronous, so this file waits for the test kit on their behalf.

use std::io::{self, Write as _};
use std::process::{Command, Output, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use millrace_test_kit::broker::{self, Broker};
use millrace_test_kit::process::Process;
use millrace_test_kit::program;
use serde_json::Value;

const BINARY: &str = env!("CARGO_BIN_EXE_millrace");
/// What anything here may take.
const LIMIT: Duration = Duration::from_secs(30);

pub(crate) const TOPOLOGY: &str = "\
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: q}
spec: {}
";

/// The files and options of a node, and the process that serves from them.
pub(crate) struct Node {
    running: Option<Broker>,
    pub(crate) disk: broker::Node,
}

impl Node {
    /// A node that does not run yet. With an empty topology, it gets no topology file.
    pub(crate) fn new(topology: &str) -> Self {
        let mut disk = broker::Node::new(topology).unwrap();
        disk.set_binary(Some(BINARY.into()));
        Self {
            running: None,
            disk,
        }
    }

    /// A node that serves this topology.
    pub(crate) fn serving(topology: &str) -> Self {
        let mut node = Self::new(topology);
        node.start();
        node
    }

    /// A node that serves without a topology file.
    pub(crate) fn without_yaml() -> Self {
        Self::serving("")
    }

    /// A verb on this node: exit code, stdout and stderr.
    pub(crate) fn run(&self, arguments: &[&str], input: &[u8]) -> (Option<i32>, Vec<u8>, String) {
        let mut verb = millrace(arguments)
            .env("MILLRACE_SERVER", self.server())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut stdin = verb.stdin.take().unwrap();
        // A verb that refuses its input may end before it has read it.
        stdin.write_all(input).ok();
        drop(stdin);
        let output = verb.wait_with_output().unwrap();
        let stderr = String::from_utf8(output.stderr).unwrap();
        (output.status.code(), output.stdout, stderr)
    }

    /// A verb on this node that succeeds: its stdout.
    pub(crate) fn text(&self, arguments: &[&str], input: &[u8]) -> String {
        let (code, stdout, stderr) = self.run(arguments, input);
        assert_eq!(code, Some(0), "{arguments:?}: {stderr}");
        String::from_utf8(stdout).unwrap()
    }

    /// A shell pipeline; `$MILLRACE` is the binary, which talks to this node.
    pub(crate) fn shell(&self, script: &str) -> Output {
        Command::new("sh")
            .args(["-c", script])
            .env("MILLRACE", BINARY)
            .env("MILLRACE_SERVER", self.server())
            .current_dir(self.path(""))
            .output()
            .unwrap()
    }

    /// A number that `describe` tells of a queue.
    pub(crate) fn stat(&self, queue: &str, name: &str) -> u64 {
        let text = self.text(&["describe", queue, "-o", "json"], b"");
        let described: Value = serde_json::from_str(&text).unwrap();
        described["queue"][name].as_u64().unwrap()
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.disk.file(name).to_str().unwrap().to_owned()
    }

    /// The command that would start the node.
    pub(crate) fn command(&self) -> Command {
        self.disk.command().unwrap()
    }

    pub(crate) fn start(&mut self) {
        self.start_with(|command| command);
    }

    /// Starts the node by a changed command.
    pub(crate) fn start_with(&mut self, change: impl FnOnce(Command) -> Command) {
        let launch = self.disk.launch_with(|command| {
            let mut command = change(command);
            command.env_remove("MILLRACE_LOG");
            command
        });
        self.running = Some(block_on(launch.unwrap().broker()).unwrap());
    }

    /// Kills the node and waits for its end.
    pub(crate) fn stop(&mut self) {
        self.running = None;
    }

    /// Waits for the end: exit code, `None` when a signal ended it, and what it logged.
    pub(crate) fn ended(&mut self) -> (Option<i32>, String) {
        let mut broker = self.running.take().unwrap();
        (block_on(broker.wait()).unwrap().code(), broker.log())
    }

    pub(crate) fn broker(&self) -> &Broker {
        self.running.as_ref().unwrap()
    }

    pub(crate) fn server(&self) -> String {
        self.broker().url()
    }

    pub(crate) fn consume(&self, count: &str) -> Vec<String> {
        let server = self.server();
        let arguments = [
            "consume", "queue/q", "--count", count, "--ack", "--format", "raw",
        ];
        let output = millrace(&arguments)
            .args(["--server", &server])
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        let text = String::from_utf8(output.stdout).unwrap();
        text.lines().map(str::to_owned).collect()
    }
}

pub(crate) fn millrace(arguments: &[&str]) -> Command {
    let mut command = program::command_of(BINARY.as_ref(), "");
    command
        .args(arguments)
        .env_remove("MILLRACE_LOG")
        .stdin(Stdio::null());
    command
}

pub(crate) fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let start = Instant::now();
    while !holds() {
        assert!(start.elapsed() < LIMIT, "never: {what}");
        thread::sleep(Duration::from_millis(10)); // polls
    }
}

pub(crate) fn refused(command: &mut Command, code: i32, words: &[&str]) {
    let command = command.stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = Process::spawn(command).unwrap();
    let text = io::read_to_string(child.stderr.take().unwrap()).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(code), "{text}");
    for word in words {
        assert!(text.contains(word), "no {word} in {text}");
    }
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_time().build().unwrap().block_on(future)
}
