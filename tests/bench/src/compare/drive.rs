//! Runs one scenario with one system: starts producers and consumers, and measures.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;

use super::brokers::{Brokers, Journal, SystemUsage};
use super::meter::{Meter, Sink, Span, Stationery, now, sleep_until};
use super::outcome::{Cost, Outcome};
use super::scenario::{Course, Scenario};
use super::targets::{Sender, Target};
use crate::process::{self, Device};

/// Until the consumers are ready, a single message is sent in this interval.
const KNOCK: Duration = Duration::from_millis(100);
/// Time limit until a consumer receives the first message. Share groups of Kafka need fifteen
/// seconds.
const OPEN_MAX: Duration = Duration::from_secs(60);
/// Time limit for the missing confirmations at the end.
const CONFIRM_LIMIT: Duration = Duration::from_secs(20);
/// When producers make no progress for this long, the system counts as dead.
const STALL_MAX: Duration = Duration::from_secs(120);
/// When no message arrives for this long, the missing ones count as lost.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// Upper bound for the time until all messages are received. Tens of millions of messages need
/// less.
const DRAIN_MAX: Duration = Duration::from_secs(600);
/// Pause between two checks of that.
const LOOK: Duration = Duration::from_millis(20);

/// Durations of a run.
#[derive(Clone, Copy, Debug)]
pub struct Times {
    /// Duration of the first part, which is not measured.
    pub warm: Duration,
    /// Duration of the measured part.
    pub measured: Duration,
}

/// All counters at one moment.
struct RunCounters {
    at: Instant,
    confirmed: u64,
    consumed: u64,
    used: SystemUsage,
    device: Option<Device>,
    journal: Option<Journal>,
}

impl RunCounters {
    async fn take(meter: &Meter, brokers: &Brokers, dir: &std::path::Path) -> Self {
        Self {
            at: Instant::now(),
            confirmed: meter.counts.confirmed.load(Relaxed),
            consumed: meter.counts.consumed.load(Relaxed),
            used: brokers.used(),
            device: process::device(dir),
            journal: brokers.journal().await,
        }
    }
}

/// Runs the scenario and returns its outcome.
///
/// # Errors
/// When the system refuses what the scenario needs.
pub async fn run<T: Target>(
    scenario: &Scenario,
    times: Times,
    target: T,
    brokers: &Brokers,
    dir: &std::path::Path,
) -> Result<Outcome> {
    target.declare().await.context("declaring")?;
    let senders = senders(&target, scenario.producers).await?;
    let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
    let audiences = scenario.audiences();
    let meter = Meter::new(scenario.producers, audiences);
    let is_backlog = scenario.course == Course::Backlog;
    let is_consumed = !is_backlog && audiences > 0;
    let begins_empty = is_consumed && scenario.backlog == 0;
    let mut consumers = JoinSet::new();
    if begins_empty {
        consumers = consume(scenario, &target, &meter);
    }
    let stopping = Arc::new(AtomicBool::new(false));
    let producer = |index| LoadProducer {
        scenario: scenario.clone(),
        index,
        knocks: begins_empty,
        meter: Arc::clone(&meter),
        stopping: Arc::clone(&stopping),
    };
    let senders = senders.into_iter().enumerate();
    let producing = senders.map(|(index, sender)| producer(index).run(sender));
    let producers: JoinSet<()> = producing.collect();

    begun(&meter, begins_empty, scenario.backlog).await?;
    if is_consumed && !begins_empty {
        consumers = consume(scenario, &target, &meter);
    }
    let from = now() + nanos(times.warm);
    let to = from + nanos(times.measured);
    meter.measure(Span { from, to });

    sleep_until(from).await;
    let before = RunCounters::take(&meter, brokers, dir).await;
    if scenario.course == Course::LeaderKilled {
        let leader = target.leader().await?;
        sleep_until(from + nanos(times.measured / 2)).await;
        brokers.kill(leader)?;
    }
    sleep_until(to).await;
    let mut after = RunCounters::take(&meter, brokers, dir).await;
    stopping.store(true, Relaxed);
    join_producers(producers, &meter).await;
    if is_backlog {
        consumers = consume(scenario, &target, &meter);
        begun(&meter, true, 0).await?;
    }
    let draining = Instant::now();
    drain(&meter).await;
    let mut consuming = after.at - before.at;
    if is_backlog {
        consuming = draining.elapsed();
        after.consumed = meter.counts.consumed.load(Relaxed);
    }
    consumers.shutdown().await;
    if scenario.course != Course::LeaderKilled {
        target.remove().await.context("removing")?;
    }
    let consumed = (after.consumed - before.consumed) / audiences.max(1) as u64;
    let consumed_per_s = consumed as f64 / consuming.as_secs_f64();
    let cost = cost(&before, &after, scenario.payload_bytes * brokers.nodes());
    Ok(Outcome::new(&meter, &cost, consumed_per_s))
}

async fn senders<T: Target>(target: &T, count: usize) -> Result<Vec<T::Sender>> {
    let mut senders = Vec::new();
    for index in 0..count {
        senders.push(target.sender(index).await.context("a producer")?);
    }
    Ok(senders)
}

/// Waits until a message has been received, if there are consumers yet, and until the backlog is
/// large enough.
async fn begun(meter: &Meter, is_consumed: bool, backlog: u64) -> Result<()> {
    if is_consumed {
        let open = tokio::time::timeout(OPEN_MAX, meter.opened(LOOK)).await;
        open.context("no message has reached a consumer")?;
    }
    let (mut moved, mut last) = (Instant::now(), 0);
    loop {
        let confirmed = meter.counts.confirmed.load(Relaxed);
        if confirmed >= backlog {
            return Ok(());
        }
        if confirmed != last {
            (last, moved) = (confirmed, Instant::now());
        }
        ensure!(
            moved.elapsed() < STALL_MAX,
            "the backlog stays at {confirmed} of {backlog} messages"
        );
        tokio::time::sleep(LOOK).await; // polls
    }
}

/// Waits for the end of the producers, and aborts them after [`STALL_MAX`]: a producer with a full
/// window does not notice the end of the run.
async fn join_producers(mut producers: JoinSet<()>, meter: &Meter) {
    let ended = async { while producers.join_next().await.is_some() {} };
    if tokio::time::timeout(STALL_MAX, ended).await.is_err() {
        meter.complain("a producer still waited for confirmations at the end");
    }
    producers.shutdown().await;
}

/// Resources that were used between two moments for the published messages.
fn cost(before: &RunCounters, after: &RunCounters, stored_bytes: usize) -> Cost {
    let device = after.device.zip(before.device);
    let journal = after.journal.zip(before.journal);
    Cost {
        time: after.at - before.at,
        published: after.confirmed - before.confirmed,
        stored_bytes,
        cpu: after.used.cpu.saturating_sub(before.used.cpu),
        rss_bytes: after.used.rss_bytes,
        flushes: device.map(|(after, before)| after.flushes - before.flushes),
        written_bytes: device.map(|(after, before)| after.written_bytes - before.written_bytes),
        journal: journal.map(|(after, before)| Journal {
            records: after.records - before.records,
            bytes: after.bytes - before.bytes,
        }),
    }
}

fn consume<T: Target>(scenario: &Scenario, target: &T, meter: &Arc<Meter>) -> JoinSet<()> {
    let mut consumers = JoinSet::new();
    let each = |rate: u32| Duration::from_secs(scenario.consumers as u64) / rate;
    for index in 0..scenario.consumers {
        let (target, meter) = (target.clone(), Arc::clone(meter));
        let audience = if scenario.fan_out { index } else { 0 };
        let pace = scenario.consume_rate.map(each);
        consumers.spawn(async move {
            let sink = Sink::new(Arc::clone(&meter), audience, pace);
            if let Err(error) = target.consume(index, sink).await {
                meter.complain(format!("consumer {index}: {error:#}"));
            }
        });
    }
    consumers
}

/// Waits until all confirmed messages have been received, or no more arrive.
async fn drain(meter: &Meter) {
    let (begin, mut moved, mut last) = (Instant::now(), Instant::now(), 0);
    while meter.missing() > 0 {
        let consumed = meter.counts.consumed.load(Relaxed);
        if consumed != last {
            (last, moved) = (consumed, Instant::now());
        }
        if moved.elapsed() > SILENCE_MAX || begin.elapsed() > DRAIN_MAX {
            break;
        }
        tokio::time::sleep(LOOK).await; // polls
    }
}

struct LoadProducer {
    scenario: Scenario,
    index: usize,
    /// Whether the producer first has to wait for the consumers.
    knocks: bool,
    meter: Arc<Meter>,
    stopping: Arc<AtomicBool>,
}

impl LoadProducer {
    /// Sends until the run ends: as fast as the window allows, or at the given rate.
    async fn run(self, mut sender: impl Sender) {
        let window = Arc::new(Semaphore::new(self.scenario.window));
        let places = self.scenario.places_of_producer(self.index);
        let bytes = self.scenario.payload_bytes;
        let stationery = Stationery::new(Arc::clone(&self.meter), self.index, bytes);
        let mut due = None;
        for (number, place) in (0_u64..).zip(places.iter().cycle()) {
            let is_open = !self.knocks || self.meter.is_open();
            match (is_open, self.index) {
                (true, _) => {}
                (false, 0) => tokio::time::sleep(KNOCK).await, // polls: nothing else tells
                (false, _) => self.meter.opened(LOOK).await,
            }
            if is_open && due.is_none() {
                due = self.scenario.rate.map(|rate| self.due(rate));
            }
            let intended = match &mut due {
                Some(due) => due.recv().await,
                None => None,
            };
            let Ok(permit) = Arc::clone(&window).acquire_owned().await else {
                break;
            };
            if self.stopping.load(Relaxed) {
                break;
            }
            let intended = intended.unwrap_or_else(now);
            let Some((payload, ticket)) = stationery.write(number, intended, permit) else {
                self.meter.complain("the meter is full");
                break;
            };
            if let Err(error) = sender.send(*place, payload, ticket).await {
                self.meter
                    .complain(format!("producer {}: {error:#}", self.index));
                tokio::time::sleep(LOOK).await; // polls
            }
        }
        // Each confirmation returns its permit to the window, so all permits are free when all
        // messages are confirmed.
        let all = u32::try_from(self.scenario.window).unwrap_or(u32::MAX);
        drop(tokio::time::timeout(CONFIRM_LIMIT, window.acquire_many(all)).await);
    }

    /// Emits the time at which each message has to be sent. Uses a thread, because the timer of the
    /// runtime only has a resolution of a millisecond.
    fn due(&self, rate: u32) -> mpsc::UnboundedReceiver<u64> {
        let (tell, due) = mpsc::unbounded_channel();
        let producers = self.scenario.producers as u64;
        let step = producers * 1_000_000_000 / u64::from(rate.max(1));
        let first = now() + step * self.index as u64 / producers;
        let stopping = Arc::clone(&self.stopping);
        std::thread::spawn(move || {
            for number in 0.. {
                let time = first + number * step;
                let left = Duration::from_nanos(time.saturating_sub(now()));
                std::thread::sleep(left); // polls: a clock is what is waited for
                if tell.send(time).is_err() || stopping.load(Relaxed) {
                    break;
                }
            }
        });
        due
    }
}
