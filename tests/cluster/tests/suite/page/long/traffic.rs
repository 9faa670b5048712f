//! Healthy work with real clients of every protocol, at a pace that leaves the machine to the
//! browser. The ledger judges the work on queues.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use millrace_client::{Client, Message, PublisherOptions};
use millrace_proto::v1::RemovedMessages;
use millrace_test_kit::fronts::{Actor, Connection, Front, Queue, QueueKind, Record, Service};
use millrace_test_kit::ledger::DeadLetters;
use millrace_test_kit::piped::Piped;
use millrace_test_kit::wait::until;

use super::{accept_for_ever, every};
use crate::fronts::amqp::Amqp;
use crate::fronts::grpc::Grpc;
use crate::fronts::kafka::{Kafka, python};
use crate::fronts::sqs::Sqs;
use crate::page::site::{LIMIT, Site, WORKER, counts_until};

/// Time between two batches of a client.
const PACE: Duration = Duration::from_secs(2);
/// Number of messages in a batch of the test kit.
const BATCH: usize = 10;
const AMQP: Queue = queue("billing");
const SQS: Queue = queue("shipping");
const KAFKA: Queue = queue("clicks");
/// Its consumer fails one message of each batch, which is a dead letter then.
const GRPC: Queue = queue("thumbnails");

const fn queue(name: &'static str) -> Queue {
    Queue {
        namespace: "shop",
        name,
        kind: QueueKind::Plain,
    }
}

/// The clients' shared state.
pub(super) struct Traffic<'a> {
    site: &'a Site,
    amqp: Service,
    sqs: Service,
    record: Rc<RefCell<Record>>,
    /// Number of batches that the client of each queue has published and taken.
    batches: [Cell<u64>; 4],
    is_over: Cell<bool>,
}

impl<'a> Traffic<'a> {
    pub(super) async fn new(site: &'a Site) -> Result<Self> {
        let mut record = Record::default();
        let rule = DeadLetters {
            to: GRPC.dead().address(),
            deliveries_max: 1,
        };
        record.ledger.expect_dead_letters(&GRPC.address(), rule);
        Ok(Self {
            site,
            amqp: Service::start(site.amqp.clone()).await?,
            sqs: Service::start(site.sqs.clone()).await?,
            record: Rc::new(RefCell::new(record)),
            batches: Default::default(),
            is_over: Cell::new(false),
        })
    }

    /// Runs a story while the clients work. Afterwards they empty their queues.
    pub(super) async fn during(&self, story: impl Future<Output = Result<()>>) -> Result<()> {
        let site = self.site;
        let client = site.client(WORKER)?;
        let _kafka = kafka_member(site, "orders", "analytics", "analytics-0").await?;
        let told = async {
            self.goes_on().await?;
            story.await?;
            self.is_over.set(true);
            Ok(())
        };
        let queues = async {
            tokio::try_join!(
                told,
                Box::pin(self.work::<Amqp>(AMQP, self.amqp.address(), &self.batches[0])),
                Box::pin(self.work::<Sqs>(SQS, self.sqs.address(), &self.batches[1])),
                Box::pin(self.work::<Kafka>(KAFKA, site.kafka[0], &self.batches[2])),
                Box::pin(self.work::<Grpc>(GRPC, site.kafka[0], &self.batches[3])),
            )
        };
        tokio::select! {
            ended = queues => ended.map(drop),
            failed = accept_for_ever(&client, "audit") => failed,
            failed = accept_for_ever(&client, "mail") => failed,
            failed = notify(&client) => failed,
        }
    }

    /// Waits until the client of each queue has worked on two more batches.
    pub(super) async fn goes_on(&self) -> Result<()> {
        let wanted = self.batches.each_ref().map(|count| count.get() + 2);
        until("the clients to go on", LIMIT, async || {
            let mut counts = self.batches.iter().zip(wanted);
            Ok(counts.all(|(is, wanted)| is.get() >= wanted).then_some(()))
        })
        .await
    }

    /// Takes a node out of the Services, as Kubernetes does before it stops a pod.
    pub(super) fn avoid(&self, node: usize) {
        self.amqp.remove(self.site.amqp[node]);
        self.sqs.remove(self.site.sqs[node]);
    }

    pub(super) fn admit(&self, node: usize) {
        self.amqp.add(self.site.amqp[node]);
        self.sqs.add(self.site.sqs[node]);
    }

    async fn actor<F: Front>(&self, queue: Queue, service: SocketAddr) -> Result<Actor<F::Driver>> {
        // Only the client of Kafka takes `nodes`, and only those of AMQP and SQS take `service`.
        let connection = Connection {
            nodes: self.site.kafka.clone(),
            service,
            grpc_urls: self.site.grpc_urls.join(","),
            token_file: Some(self.site.token_file(WORKER)),
        };
        let driver = F::connect(&connection).await?;
        Ok(Actor::new(driver, F::HABITS, queue, &self.record))
    }

    async fn work<F: Front>(
        &self,
        queue: Queue,
        service: SocketAddr,
        batches: &Cell<u64>,
    ) -> Result<()> {
        let mut actor = self.actor::<F>(queue, service).await?;
        let mut pace = every(PACE);
        while !self.is_over.get() {
            pace.tick().await;
            actor.publish().await?;
            let mut taken = 0;
            while taken < BATCH {
                let held = actor.take().await?;
                if held.is_empty() {
                    break;
                }
                let (failed, handled) = held.split_at(usize::from(queue == GRPC && taken == 0));
                actor.fail(failed).await?;
                actor.accept(handled).await?;
                taken += held.len();
            }
            batches.update(|count| count + u64::from(taken > 0));
        }
        self.drain::<F>(queue, &mut actor).await
    }

    async fn drain<F: Front>(&self, queue: Queue, actor: &mut Actor<F::Driver>) -> Result<()> {
        let (client, address) = (self.site.client(WORKER)?, queue.address());
        until(&format!("{address} to be empty"), LIMIT, async || {
            let held = actor.take().await?;
            actor.accept(&held).await?;
            let it = counts_until(&client, &address, |_| true).await?;
            Ok((it.ready + it.in_flight + it.delayed + it.dying == 0).then_some(()))
        })
        .await
    }

    /// Takes the dead letters, checks the ledger, and compares it with the brokers' counts of the
    /// messages that have left each queue.
    pub(super) async fn judge(&self) -> Result<()> {
        let mut consumer = self.actor::<Grpc>(GRPC.dead(), self.site.kafka[0]).await?;
        self.drain::<Grpc>(GRPC.dead(), &mut consumer).await?;
        let verdict = self.record.borrow().ledger.verdict().good()?;
        println!("{}\n{}", verdict.line(), verdict.details());
        let client = self.site.client(WORKER)?;
        for queue in [AMQP, SQS, KAFKA, GRPC] {
            let delivered = |queue| self.record.borrow().delivered_from(queue);
            let dead = delivered(queue.dead());
            let accepted = delivered(queue) - dead;
            ensure!(
                accepted > 0 && (dead > 0 || queue != GRPC),
                "no work was done"
            );
            let address = queue.address();
            let removed = counts_until(&client, &address, |_| true).await?.removed;
            let removed = removed.with_context(|| format!("{address} counts nothing"))?;
            let wanted = RemovedMessages {
                accepted,
                dead,
                ..Default::default()
            };
            ensure!(removed == wanted, "{address}: {removed:?}, not {wanted:?}");
            println!("{address}: {accepted} accepted, {dead} dead");
        }
        Ok(())
    }
}

/// Starts librdkafka, which produces to a topic of `shop` and reads it as a member of a group.
pub(super) async fn kafka_member(
    site: &Site,
    topic: &str,
    group: &str,
    client_id: &str,
) -> Result<Piped> {
    let mut member = python("python/kafka_member.py", &site.kafka).await?;
    member.arg(site.token_file(WORKER));
    member.args([topic, group, client_id]);
    Piped::start(member, drop)
}

/// Publishes to an exchange. One message of four matches no binding.
async fn notify(client: &Client) -> Result<()> {
    let publisher = client.publisher("topic/shop/notices", PublisherOptions::default());
    let mut pace = every(PACE / 4);
    for subject in ["mail.order", "mail.refund", "mail.order", "fax"]
        .iter()
        .cycle()
    {
        pace.tick().await;
        let message = Message {
            payload: r#"{"customer": 4711, "template": "thanks"}"#.into(),
            subject: (*subject).to_owned(),
            ..Message::default()
        };
        // These messages only have to flow, and the ledger does not know them.
        drop(publisher.publish(message).await);
    }
    Ok(())
}
