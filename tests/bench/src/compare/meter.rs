//! Records when each message was sent, confirmed and received, in the same way for every system.
//!
//! A message contains the run, its producer, its number, and the time at which it was due. An
//! adapter gets a [`Ticket`] with each message that it has to send, and confirms it or reports a
//! failure. It passes received messages to a [`Sink`]. Losses and repeats are counted by the
//! ledger of the test kit.

use std::fmt::Display;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use hdrhistogram::Histogram;
use millrace_test_kit::ledger::Tally;
use rustix::time::{ClockId, clock_gettime};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::process;

/// Length of the header in each message: four numbers.
pub const HEADER_BYTES: usize = 32;
/// Upper bound for the messages of a run: a million per second for one minute.
const MESSAGES_MAX: u64 = 1 << 26;

/// Nanoseconds of the clock that is the same in all processes of this machine, including Java's
/// `nanoTime`.
#[must_use]
pub fn now() -> u64 {
    let now = clock_gettime(ClockId::Monotonic);
    let seconds = u64::try_from(now.tv_sec).unwrap_or_default();
    seconds * 1_000_000_000 + u64::try_from(now.tv_nsec).unwrap_or_default()
}

/// Waits until this time, in nanoseconds of [`now`].
pub async fn sleep_until(time: u64) {
    let left = Duration::from_nanos(time.saturating_sub(now()));
    tokio::time::sleep(left).await; // polls: a clock is what is waited for
}

/// The measured part of a run, in nanoseconds of [`now`].
#[derive(Clone, Copy, Debug)]
pub struct Span {
    /// Start, included.
    pub from: u64,
    /// End, excluded.
    pub to: u64,
}

/// Counters that increase during a run.
#[derive(Default)]
pub struct Counts {
    /// Number of confirmed messages.
    pub confirmed: AtomicU64,
    /// Number of messages whose confirmation failed, since the last outcome.
    pub failed: AtomicU64,
    /// Number of messages that were received for the first time, summed over all audiences.
    pub consumed: AtomicU64,
    /// Number of messages that were received again, since the last outcome.
    pub duplicated: AtomicU64,
}

/// The record of a run.
pub struct Meter {
    run: u64,
    /// Start of the measured part; before `measure` was called, nothing counts as measured.
    from: AtomicU64,
    to: AtomicU64,
    /// One for each producer.
    tallies: Vec<Tally>,
    /// The counters so far.
    pub counts: Counts,
    /// With `awaits_acks`: a permit for each message that may be sent. An ack's reply adds one.
    pub acks: Semaphore,
    /// Id of the process that runs the consumers; 0 if this one does.
    helper: AtomicU32,
    confirmed_at: AtomicU64,
    gap: AtomicU64,
    confirm: Mutex<Histogram<u64>>,
    end_to_end: Mutex<Histogram<u64>>,
    first_error: Mutex<Option<String>>,
}

impl Meter {
    /// Creates an empty record.
    #[must_use]
    pub fn new(producers: usize, audiences: usize) -> Arc<Self> {
        let each = MESSAGES_MAX / producers.max(1) as u64;
        let tally = |_| Tally::new(each, audiences);
        Arc::new(Self {
            run: now() ^ (u64::from(std::process::id()) << 40),
            from: AtomicU64::new(u64::MAX),
            to: AtomicU64::new(u64::MAX),
            tallies: (0..producers).map(tally).collect(),
            counts: Counts::default(),
            acks: Semaphore::new(0),
            helper: AtomicU32::new(0),
            confirmed_at: AtomicU64::new(u64::MAX),
            gap: AtomicU64::new(0),
            confirm: Mutex::new(histogram()),
            end_to_end: Mutex::new(histogram()),
            first_error: Mutex::new(None),
        })
    }

    /// Sets the measured part of a turn before it begins, and forgets the times of the last one.
    pub fn measure(&self, span: Span) {
        lock(&self.confirm).reset();
        lock(&self.end_to_end).reset();
        self.gap.store(0, Relaxed);
        self.confirmed_at.store(span.from, Relaxed);
        self.to.store(span.to, Relaxed);
        self.from.store(span.from, Relaxed);
    }

    fn is_measured(&self, time: u64) -> bool {
        (self.from.load(Relaxed)..self.to.load(Relaxed)).contains(&time)
    }

    /// Records an error. Only the first one is kept.
    pub fn complain(&self, why: impl Display) {
        lock(&self.first_error).get_or_insert_with(|| why.to_string());
    }

    /// The first error.
    pub fn complaint(&self) -> Option<String> {
        lock(&self.first_error).clone()
    }

    /// Whether any message has been received.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.counts.consumed.load(Relaxed) > 0
    }

    /// Resolves when a message has been received. Checks it in this interval.
    pub async fn opened(&self, every: Duration) {
        while !self.is_open() {
            tokio::time::sleep(every).await; // polls: consumers are not to be slowed down
        }
    }

    /// Number of confirmed messages that an audience has not received.
    #[must_use]
    pub fn missing(&self) -> u64 {
        self.tallies.iter().map(Tally::missing).sum()
    }

    /// Processor time of the clients so far. The idle clients of other systems are included, but
    /// not the threads that serve a slow disk.
    #[must_use]
    pub fn client_cpu(&self) -> Duration {
        let cpu = |pid: u32| process::usage(pid).map_or(Duration::ZERO, |usage| usage.cpu);
        let all = cpu(std::process::id()) + cpu(self.helper.load(Relaxed));
        all.saturating_sub(process::threads_cpu("fuser"))
    }

    /// The longest time without a confirmation in the measured part.
    pub fn gap(&self) -> Duration {
        let to = self.to.load(Relaxed);
        let last = self.confirmed_at.load(Relaxed).min(to);
        let end = to - last;
        Duration::from_nanos(self.gap.load(Relaxed).max(end))
    }

    /// Times from when a message was due to its confirmation.
    pub fn confirm(&self) -> Histogram<u64> {
        lock(&self.confirm).clone()
    }

    /// Times from when a message was due to its receipt.
    pub fn end_to_end(&self) -> Histogram<u64> {
        lock(&self.end_to_end).clone()
    }

    fn note_confirmed(&self, now: u64) {
        self.counts.confirmed.fetch_add(1, Relaxed);
        if self.is_measured(now) {
            let before = self.confirmed_at.fetch_max(now, Relaxed);
            self.gap.fetch_max(now.saturating_sub(before), Relaxed);
        }
    }
}

/// A histogram for times from a microsecond to ten minutes.
fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1_000, 600_000_000_000, 3).expect("these bounds are valid")
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Creates the messages of one producer.
pub struct Stationery {
    meter: Arc<Meter>,
    producer: usize,
    filling: Vec<u8>,
}

impl Stationery {
    /// Prepares messages of this size. Their content cannot be compressed.
    #[must_use]
    pub fn new(meter: Arc<Meter>, producer: usize, payload_bytes: usize) -> Self {
        let byte = |n: u64| (n.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as u8;
        let filling = (HEADER_BYTES..payload_bytes).map(|n| byte(n as u64));
        Self {
            meter,
            producer,
            filling: filling.collect(),
        }
    }

    /// Creates the next message; `None` if the record has no space for it.
    #[must_use]
    pub fn write(
        &self,
        number: u64,
        intended: u64,
        permit: OwnedSemaphorePermit,
    ) -> Option<(Bytes, Ticket)> {
        if !self.meter.tallies[self.producer].has_space_for(number) {
            return None;
        }
        let mut payload = BytesMut::with_capacity(HEADER_BYTES + self.filling.len());
        for field in [self.meter.run, self.producer as u64, number, intended] {
            payload.put_u64_le(field);
        }
        payload.put_slice(&self.filling);
        let ticket = Ticket {
            meter: Arc::clone(&self.meter),
            producer: self.producer,
            number,
            intended,
            is_decided: false,
            _permit: permit,
        };
        Some((payload.freeze(), ticket))
    }
}

/// A message that was sent and is not confirmed yet. Dropping it counts as a failure.
pub struct Ticket {
    meter: Arc<Meter>,
    producer: usize,
    number: u64,
    intended: u64,
    is_decided: bool,
    _permit: OwnedSemaphorePermit,
}

impl Ticket {
    /// Records that the system has confirmed the message.
    pub fn confirm(mut self) {
        self.is_decided = true;
        let (meter, now) = (&self.meter, now());
        meter.tallies[self.producer].acknowledge(self.number);
        meter.note_confirmed(now);
        if meter.is_measured(self.intended) {
            let took = now.saturating_sub(self.intended);
            lock(&meter.confirm).saturating_record(took.max(1));
        }
    }

    /// Records that the system has refused the message.
    pub fn fail(self, why: impl Display) {
        self.meter.complain(why);
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if !self.is_decided {
            self.meter.counts.failed.fetch_add(1, Relaxed);
        }
    }
}

/// Records the messages that a consumer receives.
pub struct Sink {
    meter: Arc<Meter>,
    audience: usize,
    /// Minimum time for each message, in nanoseconds, for a slow consumer.
    pace: Option<u64>,
    next: u64,
}

impl Sink {
    /// Creates the sink of one consumer. `pace` is the minimum time for each message.
    #[must_use]
    pub fn new(meter: Arc<Meter>, audience: usize, pace: Option<Duration>) -> Self {
        Self {
            meter,
            audience,
            pace: pace.map(|pace| u64::try_from(pace.as_nanos()).unwrap_or(u64::MAX)),
            next: now(),
        }
    }

    /// Records a message, and waits for the time that a slow consumer needs.
    pub async fn receive(&mut self, payload: &[u8]) {
        self.receive_at(payload, now());
        if let Some(pace) = self.pace {
            self.next = self.next.max(now().saturating_sub(50_000_000)) + pace;
            if self.next > now() + 2_000_000 {
                sleep_until(self.next).await;
            }
        }
    }

    /// Records that the broker has replied to an ack, in a scenario with `awaits_acks`.
    pub fn acked(&self) {
        self.meter.acks.add_permits(1);
    }

    /// Names the process that receives the messages, so that its processor time counts.
    pub fn runs_in(&self, pid: u32) {
        self.meter.helper.store(pid, Relaxed);
    }

    /// Records a message that another process has received.
    pub fn receive_at(&mut self, payload: &[u8], now: u64) {
        let Some((header, _)) = payload.split_at_checked(HEADER_BYTES) else {
            return;
        };
        let mut fields = header.as_chunks().0.iter().copied().map(u64::from_le_bytes);
        let mut field = || fields.next().expect("the header has four of them");
        let (run, producer, number, intended) = (field(), field(), field(), field());
        let producer = usize::try_from(producer).ok();
        let tally = producer.and_then(|producer| self.meter.tallies.get(producer));
        let Some(tally) = tally.filter(|_| run == self.meter.run) else {
            return;
        };
        if tally.arrive(self.audience, number) {
            self.meter.counts.duplicated.fetch_add(1, Relaxed);
            return;
        }
        self.meter.counts.consumed.fetch_add(1, Relaxed);
        if self.meter.is_measured(intended) {
            let took = now.saturating_sub(intended).max(1);
            lock(&self.meter.end_to_end).saturating_record(took);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn what_was_confirmed_and_not_received_is_missing() {
        let meter = Meter::new(1, 2);
        let window = Arc::new(Semaphore::new(4));
        let stationery = Stationery::new(Arc::clone(&meter), 0, 64);
        let mut payloads = Vec::new();
        for number in 0..3 {
            let permit = Arc::clone(&window).acquire_owned().await.unwrap();
            let (payload, ticket) = stationery.write(number, now(), permit).unwrap();
            assert_eq!(payload.len(), 64);
            if number < 2 {
                ticket.confirm();
            }
            payloads.push(payload);
        }
        assert_eq!(meter.missing(), 4);
        for audience in 0..2 {
            let mut sink = Sink::new(Arc::clone(&meter), audience, None);
            sink.receive(&payloads[0]).await;
            sink.receive(&payloads[0]).await;
            sink.receive(b"somebody else's").await;
        }
        assert_eq!(meter.missing(), 2);
        assert_eq!(meter.counts.duplicated.load(Relaxed), 2);
        assert_eq!(meter.counts.failed.load(Relaxed), 1);
        assert_eq!(window.available_permits(), 4);
    }
}
