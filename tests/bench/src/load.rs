//! Publishers and consumers that work as fast as possible, or at a given rate, and what they
//! measured. They use the public client.

pub mod closed;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use millrace_client::{ConsumerOptions, Message, Pending, Publisher, PublisherOptions, Settling};
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, JoinSet};

use crate::broker::Served;

/// Number of streams of a bulk publisher: enough to encode messages on one while others wait for a
/// sync.
const STREAMS: u64 = 4;
/// Upper bound for missing acknowledgements of a stream. The credit of a stream allows fewer.
const DUE_MAX: usize = 40_000;
/// Upper bound for the attempts of a bulk publisher to publish refused messages.
const ROUNDS_MAX: u32 = 1_000;
/// Pause before the next attempt.
const PAUSE: Duration = Duration::from_millis(50);
/// Upper bound for the settlements of a consumer without an answer.
const SETTLING_MAX: usize = 20_000;
/// Upper bound for published messages that are not consumed yet. It is far below the number that
/// causes a checkpoint, so that a checkpoint has almost no messages to write.
const LEAD_MAX: u64 = 4_000;
/// Number of messages after which this limit is checked.
const LEAD_STEP: u64 = 250;
/// Interval in which a publisher with a fixed rate sends the messages that are due, and in which
/// others check the limit.
const PACE: Duration = Duration::from_millis(5);
/// Time after which publishers and consumers give up. It is far longer than an election or a
/// restart, so that only a dead broker reaches it.
const GIVE_UP_AFTER: Duration = Duration::from_secs(120);

/// Results of publishers.
#[derive(Clone, Debug, Default)]
pub struct Published {
    /// Number of acknowledged messages.
    pub messages: u64,
    /// Bytes of their payloads.
    pub payload_bytes: u64,
    /// Number of refusals that were reported to the publisher, by reason.
    pub refused: BTreeMap<String, u64>,
    /// Time from the first message to the last acknowledgement.
    pub took: Duration,
    /// The longest time from a message to its acknowledgement, including the time for the messages
    /// before it.
    pub ack_longest: Duration,
}

impl Published {
    fn add(&mut self, other: Self) {
        self.messages += other.messages;
        self.payload_bytes += other.payload_bytes;
        for (reason, count) in other.refused {
            *self.refused.entry(reason).or_default() += count;
        }
        self.ack_longest = self.ack_longest.max(other.ack_longest);
    }

    /// Messages per second.
    #[must_use]
    pub fn rate(&self) -> f64 {
        self.messages as f64 / self.took.as_secs_f64().max(f64::EPSILON)
    }

    /// Payload bytes per second.
    #[must_use]
    pub fn byte_rate(&self) -> f64 {
        self.payload_bytes as f64 / self.took.as_secs_f64().max(f64::EPSILON)
    }
}

/// Creates a message whose payload cannot be compressed. All messages have the same payload.
#[must_use]
pub fn message(payload_bytes: u64) -> Message {
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let payload: Vec<u8> = (0..payload_bytes)
        .map(|_| {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            state.to_le_bytes()[3]
        })
        .collect();
    Message {
        payload: payload.into(),
        ..Message::default()
    }
}

/// Publishes this many messages to each address, over several streams, and waits for all
/// acknowledgements.
///
/// # Errors
/// When a message is refused for good or too often, or the broker stays unreachable.
pub async fn publish(
    broker: &impl Served,
    addresses: &[String],
    each: u64,
    payload_bytes: u64,
) -> Result<Published> {
    publish_ahead_of(broker, addresses, each, payload_bytes, None).await
}

/// Like [`publish`], but never far ahead of the consumers, if there are any.
///
/// # Errors
/// As for [`publish`].
pub async fn publish_ahead_of(
    broker: &impl Served,
    addresses: &[String],
    each: u64,
    payload_bytes: u64,
    consumers: Option<&Appetite>,
) -> Result<Published> {
    let mut tasks = JoinSet::new();
    let started = Instant::now();
    // The addresses share a fixed number of streams, so that many queues do not lead to many busy
    // tasks.
    let streams = (STREAMS / addresses.len().max(1) as u64).max(1);
    for address in addresses {
        for stream in 0..streams {
            let share = each / streams + u64::from(stream < each % streams);
            let publisher = broker.client()?.publisher(address, patient());
            let lead = consumers.map(|consumers| Lead {
                consumers: consumers.clone(),
                streams,
            });
            let mark = move |n: u64, message: &mut Message| {
                // A thousand consecutive messages have the same key, because a batch for a topic
                // can only have one.
                if n.is_multiple_of(1_000) {
                    message.key = format!("{stream}-{}", n / 1_000 % 16);
                }
            };
            tasks.spawn(publish_all(publisher, share, payload_bytes, mark, lead));
        }
    }
    sum_up(tasks, started).await
}

/// Publishes one message for each number, over several streams, and waits for all acknowledgements.
/// `mark` sets the properties of each message by its number.
///
/// # Errors
/// As for [`publish`].
pub async fn publish_marked(
    broker: &impl Served,
    address: &str,
    numbers: Range<u64>,
    payload_bytes: u64,
    mark: impl Fn(u64, &mut Message) + Copy + Send + 'static,
) -> Result<Published> {
    let (mut tasks, started) = (JoinSet::new(), Instant::now());
    let bound = |stream| numbers.start + (numbers.end - numbers.start) * stream / STREAMS;
    for stream in 0..STREAMS {
        let (first, share) = (bound(stream), bound(stream + 1) - bound(stream));
        let publisher = broker.client()?.publisher(address, patient());
        let mark = move |n: u64, message: &mut Message| mark(first + n, message);
        tasks.spawn(publish_all(publisher, share, payload_bytes, mark, None));
    }
    sum_up(tasks, started).await
}

async fn sum_up(mut tasks: JoinSet<Result<Published>>, started: Instant) -> Result<Published> {
    let mut published = Published::default();
    while let Some(done) = tasks.join_next().await {
        published.add(done??);
    }
    published.took = started.elapsed();
    Ok(published)
}

fn patient() -> PublisherOptions {
    PublisherOptions {
        give_up_after: Some(GIVE_UP_AFTER),
        ..PublisherOptions::default()
    }
}

async fn publish_all(
    publisher: Publisher,
    messages: u64,
    payload_bytes: u64,
    mark: impl Fn(u64, &mut Message),
    lead: Option<Lead>,
) -> Result<Published> {
    let mut message = message(payload_bytes);
    let mut all = Published::default();
    for _ in 0..ROUNDS_MAX {
        let due = Due::start();
        for n in 0..messages - all.messages {
            mark(n, &mut message);
            if let Some(lead) = &lead
                && n % LEAD_STEP == 0
            {
                lead.wait(all.messages + n).await;
            }
            due.push(publisher.send(&message).await?).await?;
        }
        all.add(due.end().await?);
        if all.messages == messages {
            all.payload_bytes = messages * payload_bytes;
            return Ok(all);
        }
        tokio::time::sleep(PAUSE).await; // polls
    }
    bail!("messages were refused every time: {:?}", all.refused)
}

/// Keeps a publisher close to its consumers.
struct Lead {
    consumers: Appetite,
    /// Number of publishers that share the limit.
    streams: u64,
}

impl Lead {
    /// Waits until few enough of the published messages are left to be consumed.
    async fn wait(&self, sent: u64) {
        while sent * self.streams > self.consumers.taken() + LEAD_MAX {
            tokio::time::sleep(PACE).await; // polls
        }
    }
}

/// Awaits acknowledgements in the order of their messages in a separate task, so that the latency
/// of each is measured at once.
struct Due {
    waiting: mpsc::Sender<(Instant, Pending)>,
    counted: JoinHandle<Result<Published, millrace_client::Error>>,
}

impl Due {
    fn start() -> Self {
        let (waiting, mut due) = mpsc::channel::<(Instant, Pending)>(DUE_MAX);
        let counted = tokio::spawn(async move {
            let mut published = Published::default();
            while let Some((since, pending)) = due.recv().await {
                match pending.await {
                    Ok(_) => published.messages += 1,
                    Err(error) if error.is_unreachable() => return Err(error),
                    Err(error) => *published.refused.entry(error.reason).or_default() += 1,
                }
                published.ack_longest = published.ack_longest.max(since.elapsed());
            }
            Ok(published)
        });
        Self { waiting, counted }
    }

    async fn push(&self, pending: Pending) -> Result<()> {
        // The receiver ends early when the publisher has given up.
        if self.waiting.send((Instant::now(), pending)).await.is_err() {
            bail!("the broker is unreachable");
        }
        Ok(())
    }

    /// Waits for the last acknowledgement.
    async fn end(self) -> Result<Published> {
        drop(self.waiting);
        self.counted.await?.context("the broker is unreachable")
    }
}

/// Publishes a number of payload bytes per second, for a given time.
///
/// # Errors
/// When a message is larger than any server accepts, or the broker stays unreachable.
pub async fn publish_paced(
    broker: &impl Served,
    address: &str,
    payload_bytes: u64,
    bytes_per_second: u64,
    time: Duration,
) -> Result<Published> {
    let mut tasks = JoinSet::new();
    let started = Instant::now();
    for stream in 0..STREAMS {
        let publisher = broker.client()?.publisher(address, patient());
        let rate = bytes_per_second / STREAMS;
        tasks.spawn(pace(publisher, payload_bytes, rate, time, stream));
    }
    let mut published = Published::default();
    while let Some(done) = tasks.join_next().await {
        published.add(done??);
    }
    published.payload_bytes = published.messages * payload_bytes;
    published.took = started.elapsed();
    Ok(published)
}

async fn pace(
    publisher: Publisher,
    payload_bytes: u64,
    bytes_per_second: u64,
    time: Duration,
    stream: u64,
) -> Result<Published> {
    let mut message = message(payload_bytes);
    let (started, mut sent, due) = (Instant::now(), 0, Due::start());
    let mut ticks = tokio::time::interval(PACE);
    loop {
        ticks.tick().await;
        let elapsed = started.elapsed();
        if elapsed >= time {
            break;
        }
        let wanted = u128::from(bytes_per_second) * elapsed.as_micros() / 1_000_000;
        while u128::from(sent) < wanted && started.elapsed() < time {
            message.key = format!("{stream}-{}", sent / payload_bytes.max(1) / 256 % 16);
            due.push(publisher.send(&message).await?).await?;
            sent += payload_bytes;
        }
    }
    due.end().await
}

/// Publishes with several publishers, each of which waits for an acknowledgement before it sends
/// the next message.
///
/// # Errors
/// When a message is refused.
pub async fn publish_one_by_one(
    broker: &impl Served,
    address: &str,
    publishers: u64,
    payload_bytes: u64,
    time: Duration,
) -> Result<Vec<Duration>> {
    /// Number of streams that share a connection. Servers limit it.
    const STREAMS_OF_CONNECTION: u64 = 32;
    let mut tasks = JoinSet::new();
    let mut client = broker.client()?;
    for n in 0..publishers {
        if n % STREAMS_OF_CONNECTION == 0 {
            client = broker.client()?;
        }
        let publisher = client.publisher(address, patient());
        tasks.spawn(async move {
            let message = message(payload_bytes);
            let (started, mut took) = (Instant::now(), Vec::new());
            while started.elapsed() < time {
                let before = Instant::now();
                publisher.publish(message.clone()).await?;
                took.push(before.elapsed());
            }
            Ok::<_, millrace_client::Error>(took)
        });
    }
    let mut all = Vec::new();
    while let Some(took) = tasks.join_next().await {
        all.extend(took??);
    }
    all.sort_unstable();
    Ok(all)
}

/// Number of messages that consumers still have to take. They end when it reaches zero.
#[derive(Clone, Debug)]
pub struct Appetite {
    at_first: i64,
    left: Arc<AtomicI64>,
}

impl Appetite {
    /// Starts with this number.
    #[must_use]
    pub fn of(messages: u64) -> Self {
        let at_first = i64::try_from(messages).unwrap_or(i64::MAX);
        Self {
            at_first,
            left: Arc::new(AtomicI64::new(at_first)),
        }
    }

    /// Lets consumers continue until `end` is called.
    #[must_use]
    pub fn without_end() -> Self {
        Self::of(u64::MAX)
    }

    /// Lets consumers end.
    pub fn end(&self) {
        self.left.store(0, Ordering::Relaxed);
    }

    fn is_left(&self) -> bool {
        self.left.load(Ordering::Relaxed) > 0
    }

    fn taken(&self) -> u64 {
        let taken = self.at_first - self.left.load(Ordering::Relaxed);
        u64::try_from(taken).unwrap_or_default()
    }

    /// The number may become negative, because several consumers can take the last messages at the
    /// same time.
    fn take(&self) {
        self.left.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Consumes and accepts messages of a queue with several consumers, until `appetite` is satisfied.
///
/// # Errors
/// When a consumer ends earlier, or a settlement fails.
pub async fn consume(broker: &impl Served, queue: &str, appetite: &Appetite) -> Result<Duration> {
    let mut tasks = JoinSet::new();
    let started = Instant::now();
    for _ in 0..STREAMS {
        let consumer = broker.client()?.consumer(queue, consumer_options());
        tasks.spawn(consume_until(consumer, appetite.clone()));
    }
    while let Some(done) = tasks.join_next().await {
        done??;
    }
    Ok(started.elapsed())
}

fn consumer_options() -> ConsumerOptions {
    ConsumerOptions {
        prefetch_messages: 10_000,
        give_up_after: Some(GIVE_UP_AFTER),
        ..ConsumerOptions::default()
    }
}

async fn consume_until(mut consumer: millrace_client::Consumer, appetite: Appetite) -> Result<()> {
    /// Interval in which a waiting consumer checks whether others have taken the last message.
    const LOOK: Duration = Duration::from_millis(100);
    let mut settling: VecDeque<Settling> = VecDeque::new();
    while appetite.is_left() {
        let delivery = match tokio::time::timeout(LOOK, consumer.next()).await {
            Ok(delivery) => delivery.context("the consumer ended")??,
            Err(_) => continue,
        };
        settling.push_back(delivery.accept());
        appetite.take();
        if settling.len() >= SETTLING_MAX {
            drain(&mut settling, SETTLING_MAX / 2).await?;
        }
    }
    drain(&mut settling, 0).await?;
    consumer.close().await;
    Ok(())
}

async fn drain(settling: &mut VecDeque<Settling>, left: usize) -> Result<()> {
    while settling.len() > left
        && let Some(settled) = settling.pop_front()
    {
        settled.await?;
    }
    Ok(())
}
