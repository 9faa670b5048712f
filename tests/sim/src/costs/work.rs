//! The work that is measured: one node on a disk without faults, whose routines run in a fixed
//! order.

use std::future::Future;
use std::sync::{Arc, Mutex};

use anyhow::{Context as _, Result, anyhow};
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use millrace_engine::command::{Settle, Window};
use millrace_engine::spec::QueueRules;
use millrace_node::{
    Alone, Batch, Broker, ConsumerEvent, Credit, Host as _, NodeOptions, OpenConsumer, Position,
    Read, SettleTag, TopologyDelta,
};
use millrace_proto::v1::Message;
use millrace_storage::JournalOptions;
use millrace_storage::records::push_record;
use millrace_types::{Address, Count, Refusal};
use prost::Message as _;

use crate::clock::{Clock, Drift, Time};
use crate::declared;
use crate::disk::{Medium, SimDisk};
use crate::host::{HostOptions, SimHost};
use crate::plan::{QueueShape, Shape, TopicShape};
use crate::random::Random;

/// Number of measured messages. The same number is processed before, unmeasured.
pub(super) const MESSAGES: u64 = 2_000;
const MESSAGE_BYTES: usize = 1 << 10;
/// Number of simultaneous calls.
const CALLS: usize = 64;
/// Messages in a batch, in a read, and in flight for a consumer.
const BATCH: Count = 100;
/// Number of rounds without any event after which time moves on. One is not enough, because
/// routines pass work on to each other.
const IDLE_ROUNDS: u32 = 3;

/// A kind of work to measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Work {
    /// Publish to a queue, each message in a call of its own.
    QueuePublish,
    /// Consume from a queue and accept.
    QueueConsume,
    /// Publish to a topic in batches.
    TopicPublish,
    /// Read from a topic.
    TopicRead,
}

/// Does the work and prints the counts of the journal.
///
/// # Errors
/// When the node refuses a request.
pub fn run(work: Work) -> Result<()> {
    let node = Node::start()?;
    node.finish(prepare(node.broker.clone(), work))?;
    node.finish(carry_out(node.broker.clone(), work))?;
    let before = node.journal()?;
    measured(&node, work)?;
    for (after, before) in node.journal()?.iter().zip(before) {
        println!("{}", after - before);
    }
    Ok(())
}

/// The part that valgrind measures; it finds the function by this name.
#[inline(never)]
fn measured(node: &Node, work: Work) -> Result<()> {
    node.finish(carry_out(node.broker.clone(), work))
}

/// A node with the host that runs it.
struct Node {
    time: Arc<Time>,
    host: SimHost,
    broker: Broker,
}

impl Node {
    fn start() -> Result<Self> {
        let (time, medium) = (Time::new(), Medium::new());
        let host = SimHost::new(HostOptions {
            clock: Clock::new(&time, Drift::default()),
            schedule: Random::new(1),
            chance: Random::new(2),
            disk_operations: medium.operations(),
            lost_effects_percent: 0,
        });
        medium.begin();
        let options = NodeOptions {
            shards: 2,
            workers: 1,
            disk_reserve_bytes: 0,
            // Larger than all the data, so that no new journal file is prepared during the
            // measurement.
            journal: JournalOptions {
                file_bytes: 8 << 20,
                ..JournalOptions::default()
            },
            ..NodeOptions::new("/data")
        };
        let disk = Arc::new(SimDisk::new(&medium));
        let broker = Broker::start_on(disk, Arc::new(host.clone()), Arc::new(Alone), options)?;
        Ok(Self { time, host, broker })
    }

    /// Journal bytes, journal records and syncs so far.
    fn journal(&self) -> Result<[u64; 3]> {
        let broker = self.broker.clone();
        self.finish(async move {
            let journal = broker.stats(0).await.journal;
            Ok([journal.bytes, journal.records, journal.fsyncs])
        })
    }

    /// Runs the node until a future is done.
    fn finish<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, Refusal>> + Send + 'static,
    ) -> Result<T> {
        let result = Arc::new(Mutex::new(None));
        let place = Arc::clone(&result);
        self.host.spawn(Box::pin(async move {
            let done = work.await;
            if let Ok(mut place) = place.lock() {
                *place = Some(done);
            }
        }));
        let mut idle = 0;
        loop {
            let done = result.lock().ok().and_then(|mut result| result.take());
            if let Some(done) = done {
                return done.map_err(|refusal| anyhow!("{refusal}"));
            }
            idle = if self.host.round() { 0 } else { idle + 1 };
            if idle > IDLE_ROUNDS {
                let next = self.host.next_time();
                self.time.set(next.context("everything waits for nothing")?);
                self.host.time_passed();
            }
        }
    }
}

fn shape(work: Work) -> Shape {
    match work {
        Work::QueuePublish | Work::QueueConsume => Shape::Queue(QueueShape {
            bindings: Vec::new(),
            lease_ms: 60_000,
            deliveries_max: 3,
            backoff_ms: 1_000,
            messages_max: None,
            // One consumer gets only a part of this, which has to be enough for a batch.
            in_flight_max: 2 * BATCH,
            dead_letter: None,
            deletes: true,
            rules: QueueRules::default(),
        }),
        Work::TopicPublish | Work::TopicRead => Shape::Topic(TopicShape {
            partitions: 1,
            messages_max: None,
            age_ms_max: None,
            compaction: None,
            deletes: true,
        }),
    }
}

fn address(work: Work) -> Address {
    declared::address(0, &shape(work))
}

/// Declares the queue or topic, and publishes the messages that the work consumes or reads.
async fn prepare(broker: Broker, work: Work) -> Result<(), Refusal> {
    let shapes = [shape(work)];
    let delta = TopologyDelta {
        cluster_id: None,
        base_revision: 0,
        upserts: vec![declared::declared(0, &shapes[0], &shapes, 1)],
        removals: Vec::new(),
    };
    let revision = broker.apply_topology(delta).await?;
    let mut view = broker.catalogue();
    let applied = view.wait_for(|view| view.applied_revision() >= revision);
    drop(applied.await);
    if matches!(work, Work::QueueConsume | Work::TopicRead) {
        publish(&broker, work, 2 * MESSAGES, BATCH).await?;
    }
    Ok(())
}

async fn carry_out(broker: Broker, work: Work) -> Result<(), Refusal> {
    match work {
        Work::QueuePublish => publish(&broker, work, MESSAGES, 1).await,
        Work::TopicPublish => publish(&broker, work, MESSAGES, BATCH).await,
        Work::QueueConsume => consume(&broker, work).await,
        Work::TopicRead => read(&broker, work).await,
    }
}

async fn publish(broker: &Broker, work: Work, messages: u64, count: Count) -> Result<(), Refusal> {
    let message = Message {
        payload: Bytes::from(vec![7; MESSAGE_BYTES]),
        ..Message::default()
    };
    let (message, mut records) = (message.encode_to_vec(), Vec::new());
    for _ in 0..count {
        push_record(&mut records, &message);
    }
    let batch = Batch {
        partition: None,
        count,
        records: records.into(),
        dedup: None,
        pipeline: None,
        produced: None,
        is_packed: false,
    };
    let address = address(work);
    let calls = stream::iter(0..messages / u64::from(count));
    let calls = calls.map(|_| broker.publish(&address, vec![batch.clone()]));
    let mut answers = calls.buffered(CALLS);
    while let Some(answer) = answers.next().await {
        answer.into_iter().collect::<Result<Vec<_>, _>>()?;
    }
    Ok(())
}

async fn consume(broker: &Broker, work: Work) -> Result<(), Refusal> {
    let credit = |messages| Credit {
        messages,
        bytes: messages * 2 * MESSAGE_BYTES as u64,
    };
    let open = OpenConsumer {
        address: address(work),
        consumer: "counted".to_owned(),
        resume: None,
        in_flight: Window {
            messages: BATCH,
            bytes: u64::MAX,
        },
        credit: credit(BATCH.into()),
        lease: None,
        policy: millrace_node::FailurePolicy::Suspect,
        options: Default::default(),
    };
    let (consumer, mut events) = broker.open_consumer(open).await?;
    let (mut sequence, mut settled) = (0, 0);
    while settled < MESSAGES {
        match events.next().await {
            Some(ConsumerEvent::Deliveries(delivered)) => {
                sequence += 1;
                consumer.credit(credit(delivered.len() as u64));
                let tags = delivered.into_iter().map(|one| SettleTag {
                    tag: one.tag,
                    settle: Settle::Accept,
                    lease: None,
                });
                consumer.settle(sequence, tags.collect());
            }
            Some(ConsumerEvent::Settled(results)) => settled += u64::from(results.settled),
            Some(ConsumerEvent::Closed(refusal)) => return Err(refusal),
            Some(ConsumerEvent::LeasesLost(_) | ConsumerEvent::Drain | ConsumerEvent::CaughtUp)
            | None => break,
        }
    }
    consumer.close().await
}

async fn read(broker: &Broker, work: Work) -> Result<(), Refusal> {
    let (mut from, mut taken) = (Position::Earliest, 0);
    while taken < MESSAGES {
        let answer = broker.read(Read {
            address: address(work),
            partition: 0,
            from,
            messages_max: BATCH,
            bytes_max: u64::MAX,
        });
        let answer = answer.await?;
        taken += answer.records.len() as u64;
        from = Position::Offset(answer.next);
    }
    Ok(())
}
