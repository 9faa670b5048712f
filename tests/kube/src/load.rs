//! Load while a test disturbs the cluster: a publisher and a consumer with numbered lines between
//! them, which are recorded in the ledger. Both are pods. If the test stops the API server, they
//! are local processes that reach the brokers without it.

mod consumer;

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};

use crate::broker::Broker;
use crate::pods;
use crate::wait;
use crate::world::{CLUSTER, World};

use consumer::Consumer;

/// How long publisher and consumer try to reconnect: longer than a node is away in these tests.
const PATIENCE: &str = "180s";
/// Time without a message after which the consumer ends by itself. The test ends it earlier.
const QUIET: &str = "300s";
/// Time limit until the pods run and the first line has arrived.
const START_LIMIT: Duration = Duration::from_secs(90);
/// Time limit until all published lines are consumed.
const END_LIMIT: Duration = Duration::from_secs(240);

/// A stream of lines through a queue.
pub(crate) struct Load {
    name: &'static str,
    namespace: String,
    address: String,
    consumer: Consumer,
    source: Option<FedPublisher>,
}

impl Load {
    /// Starts publisher and consumer as pods, and waits until lines arrive.
    ///
    /// # Errors
    /// When a pod does not start, or no line arrives.
    pub(crate) fn start(world: &World, name: &'static str, namespace: &str) -> Result<Self> {
        let address = format!("queue/{namespace}/load");
        let server = format!("http://{CLUSTER}.{namespace}:7070");
        let both = [address.as_str(), "--server", &server, "--timeout", PATIENCE];
        let consume = ["--wait", QUIET, "--format", "raw"];
        let consume = [&["consume"][..], &both, &consume].concat();
        let consumer = Consumer::pod(world, name, &consume)?;
        let publish = [&["publish"][..], &both, &["--lines"]].concat();
        let publisher = pods::attached(world, &format!("{name}-publisher"), &publish);
        Self::run(world, name, namespace, consumer, publisher)
    }

    /// Starts publisher and consumer as processes that do not need the API server, and waits until
    /// lines arrive.
    ///
    /// # Errors
    /// When the driver cannot reach pods in this way, or no line arrives.
    pub(crate) fn inside(world: &World, name: &'static str, namespace: &str) -> Result<Self> {
        let address = format!("queue/{namespace}/load");
        let inside = || world.driver.inside(&world.options.cli);
        let (Some(mut consume), Some(mut publish)) = (inside(), inside()) else {
            bail!("this driver has no way to pods but the API server");
        };
        let pods = format!("millrace.dev/cluster={CLUSTER}");
        let pods = ["get", "pods", "-n", namespace, "-l", &pods];
        let pods = world.shell.json(&pods)?;
        let pods = pods["items"].as_array().into_iter().flatten();
        let servers = pods.filter_map(|pod| {
            let ip = pod["status"]["podIP"].as_str()?;
            Some(format!("http://{ip}:7070"))
        });
        let servers = servers.collect::<Vec<_>>().join(",");
        // The nodes report their DNS names, which only work inside the cluster.
        let both = [address.as_str(), "--server", &servers, "--no-direct"];
        let both = [&both[..], &["--timeout", PATIENCE]].concat();
        consume.arg("consume").args(&both);
        consume.args(["--wait", QUIET, "--format", "raw"]);
        publish.arg("publish").args(&both).arg("--lines");
        let consumer = Consumer::process(&mut consume)?;
        Self::run(world, name, namespace, consumer, publish)
    }

    fn run(
        world: &World,
        name: &'static str,
        namespace: &str,
        mut consumer: Consumer,
        mut publisher: Command,
    ) -> Result<Self> {
        let pace = Duration::from_millis(world.options.pace_ms);
        let source = FedPublisher::start(name, &mut publisher, pace)?;
        let runs = wait::until_true("the first line arrives", START_LIMIT, || {
            Ok(last(&consumer, world, name)? > 0)
        });
        if let Err(error) = runs {
            consumer.end(world)?;
            return Err(error);
        }
        Ok(Self {
            name,
            namespace: namespace.to_owned(),
            address: format!("queue/{namespace}/load"),
            consumer,
            source: Some(source),
        })
    }

    /// Number of the last line that has arrived.
    ///
    /// # Errors
    /// When the consumer's log cannot be read.
    pub(crate) fn arrived(&self, world: &World) -> Result<u64> {
        last(&self.consumer, world, self.name)
    }

    /// Waits until more lines have arrived.
    ///
    /// # Errors
    /// When they do not arrive in time.
    pub(crate) fn goes_on(&self, world: &World, limit: Duration) -> Result<()> {
        /// More lines than the buffers of pipes and of the consumer can hold.
        const LINES: u64 = 500;
        let before = self.arrived(world)?;
        wait::until_true("lines go on arriving", limit, || {
            Ok(self.arrived(world)? >= before + LINES)
        })
    }

    /// Ends the load and records all acknowledged and received lines in the ledger.
    ///
    /// # Errors
    /// When a line was not acknowledged, not received or not settled.
    pub(crate) fn finish(mut self, world: &mut World) -> Result<()> {
        let result = self.settle(world);
        self.consumer.end(world)?;
        result?;
        world.ledger.verdict().good()?;
        Ok(())
    }

    /// Waits for the end of publisher and consumer, and records their results in the ledger.
    fn settle(&mut self, world: &mut World) -> Result<()> {
        let (name, address) = (self.name, self.address.as_str());
        let source = self.source.take().context("it is finished once")?;
        let fed = source.finish(name)?;
        for number in 1..=fed {
            world.ledger.acknowledge(line(name, number), address);
        }
        let empty = wait_empty(world, &self.namespace, address);
        let (log, silence) = self.consumer.log(world)?;
        let mut arrived = 0;
        let mut missing: BTreeSet<u64> = (1..=fed).collect();
        for text in log.lines() {
            let Some(number) = text.strip_prefix(&prefix(name)) else {
                continue;
            };
            world.ledger.arrive(text, address);
            arrived += 1;
            if let Ok(number) = number.parse() {
                missing.remove(&number);
            }
        }
        if let Some((first, last)) = missing.first().zip(missing.last()) {
            let count = missing.len();
            println!("{name}: {count} lines are missing, from {first} to {last}");
        }
        let silence = silence.map_or(String::new(), |longest| {
            format!(", longest silence {} ms", longest.as_millis())
        });
        println!("{name}: {fed} lines acknowledged, {arrived} deliveries{silence}");
        empty
    }
}

/// The publisher with its input.
struct FedPublisher {
    publisher: Child,
    feeder: JoinHandle<io::Result<u64>>,
    stop: Sender<()>,
}

impl FedPublisher {
    fn start(name: &'static str, publisher: &mut Command, pace: Duration) -> Result<Self> {
        publisher
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut publisher = publisher.spawn().context("cannot start the publisher")?;
        let pipe = publisher.stdin.take().context("stdin is piped")?;
        let (stop, stopped) = mpsc::channel();
        let feeder = thread::spawn(move || feed(pipe, name, pace, &stopped));
        Ok(Self {
            publisher,
            feeder,
            stop,
        })
    }

    /// Ends the publisher. Returns the number of lines, all of which must be acknowledged.
    fn finish(self, name: &str) -> Result<u64> {
        drop(self.stop);
        let fed = match self.feeder.join() {
            Ok(Ok(fed)) => fed,
            Ok(Err(error)) => bail!("the publisher of {name} did not take all lines: {error}"),
            Err(_) => bail!("the feeder of {name} panicked"),
        };
        let output = self.publisher.wait_with_output()?;
        let said = String::from_utf8_lossy(&output.stdout).into_owned()
            + &String::from_utf8_lossy(&output.stderr);
        let summary = said.lines().last().unwrap_or_default();
        println!("{name}: publisher: {summary}");
        ensure!(output.status.success(), "the publisher failed: {said}");
        let acknowledged = number_after(summary, "acknowledged");
        let acknowledged = acknowledged.and_then(|count| u64::try_from(count).ok());
        ensure!(
            acknowledged == Some(fed),
            "not all of {fed} lines were acknowledged: {said}"
        );
        Ok(fed)
    }
}

/// Number of the last line that a consumer has received.
fn last(consumer: &Consumer, world: &World, name: &str) -> Result<u64> {
    // The log also has messages for people.
    let tail = consumer.tail(world)?;
    let mut lines = tail.lines().rev();
    let number = lines.find_map(|line| line.strip_prefix(&prefix(name)));
    Ok(number.and_then(|number| number.parse().ok()).unwrap_or(0))
}

/// Parses the number after a word.
pub(crate) fn number_after(text: &str, word: &str) -> Option<usize> {
    let rest = &text[text.find(word)? + word.len()..];
    let digits = rest.trim_start_matches(|c: char| !c.is_ascii_digit());
    let end = digits
        .find(|c: char| !c.is_ascii_digit())
        .unwrap_or(digits.len());
    digits[..end].parse().ok()
}

/// Waits until a queue has no messages that are not settled.
fn wait_empty(world: &World, namespace: &str, address: &str) -> Result<()> {
    let mut broker = None;
    wait::until_true("everything is settled", END_LIMIT, || {
        let way = match broker.take() {
            Some(way) => way,
            None => Broker::connect(&world.shell, namespace)?,
        };
        let left = way.left(address)?;
        broker = Some(way);
        ensure!(left == 0, "{left} messages of {address} are left");
        Ok(true)
    })
}

fn prefix(name: &str) -> String {
    format!("load {name} ")
}

fn line(name: &str, number: u64) -> String {
    format!("{}{number}", prefix(name))
}

/// Writes numbered lines until the sender of `stopped` is dropped. Returns their number.
fn feed(
    mut pipe: impl Write,
    name: &str,
    pace: Duration,
    stopped: &Receiver<()>,
) -> io::Result<u64> {
    let mut number = 0;
    while stopped.recv_timeout(pace) == Err(RecvTimeoutError::Timeout) {
        number += 1;
        writeln!(pipe, "{}", line(name, number))?;
    }
    Ok(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_count_is_found_in_a_summary() {
        assert_eq!(
            number_after("acknowledged 512 of 512", "acknowledged"),
            Some(512)
        );
        let again = "acknowledged 42 (7 stored before), refused 0, unknown 0";
        assert_eq!(number_after(again, "acknowledged"), Some(42));
        assert_eq!(number_after("nothing", "acknowledged"), None);
    }
}
