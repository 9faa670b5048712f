//! Calls the broker as a client outside of the cluster does, through a forwarded port.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use millrace_client::{
    Client, ClientOptions, ConsumerOptions, Delivery, Error, Message, Position, PublisherOptions,
    ReadOptions, Settle,
};
use millrace_cluster_tests::load::Books;
use millrace_cluster_tests::patterns::Patterns;
use millrace_proto::v1::summary::Stats;
use millrace_test_kit::ledger::{Ledger, Verdict};
use tempfile::NamedTempFile;
use tokio::runtime::Runtime;
use tokio::time::timeout;

use crate::forward::Forward;
use crate::shell::Shell;
use crate::wait;
use crate::world::CLUSTER;

/// Port of a broker for clients.
const CLIENT_PORT: u16 = 7070;
/// When a queue delivers nothing for this long, it counts as empty. Backoffs in these tests are
/// shorter.
const QUIET: Duration = Duration::from_secs(5);
/// Time limit for a broker that is starting.
const GIVE_UP: Duration = Duration::from_secs(60);

/// A client that is connected through a forwarded port.
pub(crate) struct Broker {
    runtime: Runtime,
    client: Client,
    _forward: Forward,
    _token: Option<NamedTempFile>,
}

impl Broker {
    /// Connects to the cluster that the tests use in a namespace.
    ///
    /// # Errors
    /// When there is no broker pod.
    pub(crate) fn connect(shell: &Shell, namespace: &str) -> Result<Self> {
        Self::through(shell, namespace, &format!("service/{CLUSTER}"))
    }

    /// Connects through one object, `pod/NAME` or `service/NAME`.
    ///
    /// # Errors
    /// When there is no broker pod.
    pub(crate) fn through(shell: &Shell, namespace: &str, object: &str) -> Result<Self> {
        let forward = Forward::to(shell, namespace, object, CLIENT_PORT)?;
        Self::over(forward, None)
    }

    /// Like `connect`, for a client that shows a token.
    ///
    /// # Errors
    /// When there is no broker pod.
    pub(crate) fn with_token(shell: &Shell, namespace: &str, token: &str) -> Result<Self> {
        let file = NamedTempFile::new()?;
        std::fs::write(file.path(), token)?;
        let forward = Forward::to(shell, namespace, &format!("service/{CLUSTER}"), CLIENT_PORT)?;
        Self::over(forward, Some(file))
    }

    fn over(forward: Forward, token: Option<NamedTempFile>) -> Result<Self> {
        let mut options = ClientOptions::new(forward.url());
        if let Some(file) = &token {
            options = options.no_direct();
            options.token_file = Some(file.path().to_owned());
        }
        let runtime = runtime()?;
        let client = {
            let _inside = runtime.enter();
            Client::connect(options)?
        };
        Ok(Self {
            runtime,
            client,
            _forward: forward,
            _token: token,
        })
    }

    /// Publishes payloads and waits for all acknowledgements.
    ///
    /// # Errors
    /// When one is refused.
    pub(crate) fn publish(&self, address: &str, payloads: &[String]) -> Result<()> {
        self.runtime.block_on(async {
            let publisher = self.client.publisher(address, PublisherOptions::default());
            for payload in payloads {
                let message = Message {
                    payload: payload.clone().into(),
                    ..Message::default()
                };
                publisher.publish(message).await?;
            }
            Ok(())
        })
    }

    /// Publishes one payload, and gives up after a short time.
    ///
    /// # Errors
    /// The error of the broker.
    pub(crate) fn try_publish(&self, address: &str, payload: &str) -> Result<(), Error> {
        const PATIENCE: Duration = Duration::from_secs(2);
        let options = PublisherOptions {
            give_up_after: Some(PATIENCE),
            ..PublisherOptions::default()
        };
        let message = Message {
            payload: payload.to_owned().into(),
            ..Message::default()
        };
        self.runtime.block_on(async {
            let publisher = self.client.publisher(address, options);
            publisher.publish(message).await.map(drop)
        })
    }

    /// Takes messages until no more arrive. `decide` returns the settlement for each, and `settled`
    /// is called with each text whose settlement was confirmed.
    ///
    /// # Errors
    /// When the queue does not exist, the broker cannot be reached, or a message is not text.
    pub(crate) fn take(
        &self,
        address: &str,
        decide: impl Fn(&str, &Delivery) -> Settle,
        mut settled: impl FnMut(String, &Delivery),
    ) -> Result<usize> {
        self.runtime.block_on(async {
            let options = ConsumerOptions {
                give_up_after: Some(GIVE_UP),
                ..Default::default()
            };
            let mut consumer = self.client.consumer(address, options);
            let mut count = 0;
            let mut waiting = Vec::new();
            while let Ok(Some(delivery)) = timeout(QUIET, consumer.next()).await {
                let delivery = delivery?;
                let text = String::from_utf8(delivery.message.payload.to_vec())?;
                let settling = delivery.settle(decide(&text, &delivery));
                waiting.push((text, delivery, settling));
                if waiting.len() >= 100 {
                    count += confirm(&mut waiting, &mut settled).await?;
                }
            }
            count += confirm(&mut waiting, &mut settled).await?;
            consumer.close().await;
            Ok(count)
        })
    }

    /// Runs load with order by key, delays and redrive through the queues of `patterns::TOPOLOGY`,
    /// and returns the verdict of its ledger. `disturb` is called for each round as soon as
    /// messages of that round are acknowledged.
    ///
    /// # Errors
    /// When `disturb` fails, or the load does not go on or end in time.
    pub(crate) fn under_patterns(
        &self,
        namespace: &str,
        rounds: u32,
        mut disturb: impl FnMut(u32) -> Result<()>,
    ) -> Result<Verdict> {
        let books = Books::new(Ledger::default());
        let patterns = {
            let _inside = self.runtime.enter();
            Patterns::start(std::slice::from_ref(&self.client), namespace, &books)
        };
        for round in 0..rounds {
            let before = books.open().acknowledged();
            patterns.begin_round();
            wait::until_true("messages are acknowledged", GIVE_UP, || {
                Ok(books.open().acknowledged() > before)
            })?;
            disturb(round)?;
        }
        self.runtime.block_on(patterns.finish(&self.client))?;
        let verdict = books.open().verdict();
        Ok(verdict)
    }

    /// Number of messages in a queue that are not settled.
    ///
    /// # Errors
    /// When the queue does not exist, or the broker does not answer.
    pub(crate) fn left(&self, address: &str) -> Result<u64> {
        let described = self
            .runtime
            .block_on(self.client.admin().describe(address))?;
        let stats = described.summary.and_then(|summary| summary.stats);
        let Some(Stats::Queue(queue)) = stats else {
            bail!("{address} is no queue");
        };
        Ok(queue.ready + queue.in_flight + queue.delayed + queue.dying)
    }

    /// The offset of the oldest message in a partition, and the offset after the newest.
    ///
    /// # Errors
    /// When the topic does not exist.
    pub(crate) fn available(&self, address: &str, partition: u32) -> Result<(u64, u64)> {
        let options = ReadOptions {
            partition,
            from: Position::Earliest,
            messages_max: 1,
            bytes_max: 0,
        };
        let reader = self.client.reader(address);
        let answer = self.runtime.block_on(reader.read(options))?;
        Ok((answer.available.first, answer.available.end))
    }
}

type Waiting = (String, Delivery, millrace_client::Settling);

async fn confirm(
    waiting: &mut Vec<Waiting>,
    settled: &mut impl FnMut(String, &Delivery),
) -> Result<usize> {
    let mut count = 0;
    for (text, delivery, settling) in waiting.drain(..) {
        match settling.await {
            Ok(()) => {
                count += 1;
                settled(text, &delivery);
            }
            // The message was settled already, or is delivered again. In both cases, it is not
            // counted here.
            Err(error) if error.is_retryable() || error.is_unreachable() => {}
            Err(error) => bail!("a settlement was refused: {error}"),
        }
    }
    Ok(count)
}

/// Calls the control port of a pod with a token. The inner result is that of the broker.
///
/// # Errors
/// When the pod cannot be reached.
pub(crate) fn control_metadata(
    shell: &Shell,
    namespace: &str,
    token: &str,
) -> Result<Result<String, Error>> {
    const CONTROL_PORT: u16 = 7071;
    let pod = format!("pod/{CLUSTER}-0");
    let forward = Forward::to(shell, namespace, &pod, CONTROL_PORT)?;
    let runtime = runtime()?;
    let answer = runtime.block_on(async {
        let control = millrace_client::Control::connect(forward.url(), token)?;
        control.metadata().await
    });
    Ok(answer.map(|metadata| metadata.cluster_id))
}

fn runtime() -> Result<Runtime> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder
        .worker_threads(1)
        .enable_all()
        .build()
        .context("no runtime for the client")
}
