//! The scenarios through gRPC, with the Rust client and its default options.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use futures::future::join_all;
use millrace_client::{
    Client, ClientOptions, Consumer, ConsumerOptions, Delivery, Message, Publisher,
    PublisherOptions, Settling,
};
use millrace_proto::v1::summary::Stats;
use millrace_test_kit::broker::Node;
use millrace_test_kit::fronts::{
    Answer, Connection, Driver, Front, Habits, Outgoing, Queue, Receipt, Refusal, Taken,
};
use millrace_test_kit::ledger::{Copies, Outcome};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

millrace_test_kit::scenarios!(Grpc);
millrace_test_kit::bad_days!(super::Grpc);

/// How long `take` waits for the first message.
const WAIT: Duration = Duration::from_millis(200);

pub(crate) struct Grpc {
    /// Runs the tasks of the client, so that they can be ended all at once.
    runtime: Option<Runtime>,
    handle: Handle,
    client: Client,
    publishers: BTreeMap<&'static str, Publisher>,
    consumer: Option<Consumer>,
    held: BTreeMap<Receipt, Delivery>,
}

impl Front for Grpc {
    type Driver = Self;

    const HABITS: Habits = Habits {
        plain_copies: Copies::One,
        batches_keys: false,
        ordered_copies: Copies::One,
        late_accept: Outcome::Acknowledged,
        unauthenticated: "UNAUTHENTICATED",
        unauthorized: "NO_SUCH_QUEUE",
        over_quota: "QUOTA_EXCEEDED",
    };

    fn listen(node: &mut Node, address: SocketAddr) {
        node.set_address(address);
    }

    async fn connect(connection: &Connection) -> Result<Self> {
        Self::new(connection)
    }
}

impl Driver for Grpc {
    async fn publish(&mut self, queue: Queue, messages: &[Outgoing]) -> Result<Vec<Answer>> {
        let publisher = self.publishers.entry(queue.name).or_insert_with(|| {
            let _inside = self.handle.enter();
            let options = PublisherOptions::default();
            self.client.publisher(queue.address(), options)
        });
        let published = messages.iter().map(|message| {
            publisher.publish(Message {
                payload: message.body.clone().into(),
                key: message.key.clone(),
                ..Message::default()
            })
        });
        let answers = join_all(published).await.into_iter().map(|result| Answer {
            outcome: Outcome::of(&result),
            offset: result.as_ref().ok().and_then(|ack| ack.offset),
            refusal: result.err().map(|error| error.reason),
        });
        Ok(answers.collect())
    }

    async fn take(&mut self, queue: Queue, max: usize) -> Result<Result<Vec<Taken>, Refusal>> {
        let consumer = self.consumer.get_or_insert_with(|| {
            let _inside = self.handle.enter();
            let options = ConsumerOptions::default();
            // The buffer stays between two steps, so that no delivery goes unseen.
            self.client
                .consumer(queue.address(), options)
                .with_prefetch(4)
        });
        let (mut taken, mut wait) = (Vec::new(), WAIT);
        while taken.len() < max
            && let Ok(next) = timeout(wait, consumer.next()).await
        {
            let delivery = match next.context("the consumer has ended")? {
                Ok(delivery) => delivery,
                Err(error) => return Ok(Err(error.reason)),
            };
            let receipt = format!("{:?}", delivery.tag);
            taken.push(Taken {
                receipt: receipt.clone(),
                body: String::from_utf8(delivery.message.payload.to_vec())?,
                offset: Some(delivery.offset),
                copy: None,
                deliveries: Some(delivery.acquired),
                failures: Some(delivery.attempts),
            });
            self.held.insert(receipt, delivery);
            wait = Duration::ZERO;
        }
        Ok(Ok(taken))
    }

    async fn accept(&mut self, receipts: &[Receipt]) -> Result<Vec<Outcome>> {
        self.settle(receipts, Delivery::accept).await
    }

    async fn fail(&mut self, receipts: &[Receipt]) -> Result<Vec<Outcome>> {
        self.settle(receipts, |held| held.retry("it fails")).await
    }

    async fn backlog(&mut self, queue: Queue) -> Result<Result<u64, Refusal>> {
        let summary = match self.client.admin().describe(&queue.address()).await {
            Ok(described) => described.summary,
            Err(error) => return Ok(Err(error.reason)),
        };
        match summary.and_then(|summary| summary.stats) {
            Some(Stats::Queue(stats)) => Ok(Ok(stats.ready)),
            other => bail!("not the counts of a queue: {other:?}"),
        }
    }

    async fn die(mut self) -> Result<()> {
        // The tasks end first. Otherwise they would give the messages back.
        let runtime = self.runtime.take();
        Ok(spawn_blocking(move || drop(runtime)).await?)
    }
}

impl Grpc {
    pub(super) fn new(connection: &Connection) -> Result<Self> {
        let options = ClientOptions {
            token_file: connection.token_file.clone(),
            ..ClientOptions::new(connection.grpc_urls.clone())
        };
        let mut runtime = Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_all().build()?;
        let handle = runtime.handle().clone();
        let _inside = handle.enter();
        Ok(Self {
            client: Client::connect(options)?,
            runtime: Some(runtime),
            handle: handle.clone(),
            publishers: BTreeMap::new(),
            consumer: None,
            held: BTreeMap::new(),
        })
    }

    async fn settle(
        &mut self,
        receipts: &[Receipt],
        settle: impl Fn(&Delivery) -> Settling,
    ) -> Result<Vec<Outcome>> {
        let mut settling = Vec::new();
        for receipt in receipts {
            settling.push(settle(&self.held.remove(receipt).context("not held")?));
        }
        Ok(join_all(settling).await.iter().map(Outcome::of).collect())
    }
}

impl Drop for Grpc {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
