//! The messages that wait for one watcher, and what happens when they are too many.
//!
//! Appending never waits. QoS 0 is dropped when it does not fit. For QoS 1 and 2, a growing backlog
//! first delays the confirms of the publishers, but only while the watcher keeps reading at a good
//! rate; if the backlog still reaches its limit, the watcher ends.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicIsize, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use millrace_host::Host;
use millrace_types::{ErrorCode, Qos, Refusal};
use parking_lot::Mutex;

use super::delivery::LiveDelivery;
use super::message::LiveMessage;
use super::watcher::Takes;

/// Backlog from which on publishers are slowed down.
const CROWDED_BYTES: usize = 1 << 20;
/// Backlog from which on messages with QoS 0 are dropped.
const DROPPING_BYTES: usize = 8 << 20;
/// Upper bound of the waiting messages with QoS 1 and 2.
const ASSURED_BYTES_MAX: usize = 32 << 20;
/// A backlog below this size still takes QoS 0 when longer ones have used up the node's budget.
const SHARE_BYTES: usize = 64 << 10;
/// A confirm is delayed by a millisecond for each such part beyond `CROWDED_BYTES`.
const BYTES_PER_PAUSE_MS: usize = 16 << 10;
/// Upper bound of the delay of one confirm.
const PAUSE_MS_MAX: u16 = 1_000;
/// How long a crowded backlog slows publishers down, unless its watcher makes progress.
const PRESSURE_FOR: Duration = Duration::from_secs(1);
/// What a watcher has to read to earn another `PRESSURE_FOR`.
const PROGRESS_BYTES: usize = 512 << 10;
/// The buffer that an idle watcher keeps, in deliveries, so that single messages allocate nothing.
const IDLE_CAPACITY: usize = 4;
/// Memory of a message in a backlog besides its texts and its record.
const MESSAGE_OVERHEAD_BYTES: usize = 256;

/// The memory of the backlogs of one namespace on a node. A message counts once, however many
/// watchers wait for it.
#[derive(Debug)]
pub(super) struct BacklogBudget {
    used: AtomicUsize,
    /// What all namespaces use, each counted with at most what it may have alone.
    total: Arc<AtomicIsize>,
    /// For QoS 0. Messages that must not be dropped may use twice as much.
    bytes: usize,
}

/// A part of the budget, which is returned on drop.
#[derive(Debug)]
pub(super) struct BudgetCharge {
    budget: Arc<BacklogBudget>,
    bytes: usize,
}

/// The result of offering a message to a watcher.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Appended {
    Fits,
    /// It was appended to a long backlog. Its confirm is to be delayed by this time.
    Crowded {
        pause_ms: u16,
    },
    Dropped,
    /// It did not fit, and has ended the watcher.
    Overflowed,
    /// The watcher had ended before.
    Closed,
}

#[derive(Debug, Default)]
pub(super) struct Backlog(Mutex<BacklogState>);

#[derive(Debug, Default)]
struct BacklogState {
    /// Messages with QoS 1 and 2 that one with QoS 0 has passed. They come before `waiting`.
    passed: VecDeque<LiveDelivery>,
    waiting: VecDeque<LiveDelivery>,
    /// Pays for both buffers if they are larger than `IDLE_CAPACITY`.
    buffer: Option<BudgetCharge>,
    bytes: usize,
    /// The part of `bytes` with QoS 1 and 2.
    assured_bytes: usize,
    pressure: Option<BackPressure>,
    dropped: u64,
    end: Option<Box<Refusal>>,
    /// Woken by a message and by the end.
    reader: Option<Waker>,
    /// Woken by the end only.
    observer: Option<Waker>,
}

#[derive(Debug)]
struct BackPressure {
    until: Instant,
    /// Bytes that the watcher has read since `until` was set.
    read_bytes: usize,
}

impl BacklogBudget {
    pub(super) const fn new(bytes: usize, total: Arc<AtomicIsize>) -> Self {
        Self {
            used: AtomicUsize::new(0),
            total,
            bytes,
        }
    }

    pub(super) fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// The part of `used` that counts against other namespaces. A large message can exceed it.
    fn capped(&self, used: usize) -> isize {
        used.min(self.bytes * 2).cast_signed()
    }

    fn note_change(&self, old: usize, new: usize) {
        let change = self.capped(new) - self.capped(old);
        self.total.fetch_add(change, Ordering::Relaxed);
    }

    fn charge(self: &Arc<Self>, bytes: usize) -> BudgetCharge {
        let old = self.used.fetch_add(bytes, Ordering::Relaxed);
        self.note_change(old, old + bytes);
        let budget = Arc::clone(self);
        BudgetCharge { budget, bytes }
    }

    /// True if a backlog of this size may take a further message. It has to be smaller than what is
    /// left, so long backlogs stop first and leave room for the watchers that read. The budget
    /// shrinks by a third of what other namespaces use, so none of them can use it up.
    fn allows(&self, backlog_bytes: usize, qos: Qos) -> bool {
        let used = self.used();
        let others = self.total.load(Ordering::Relaxed) - self.capped(used);
        let others = usize::try_from(others).unwrap_or(0);
        let bytes = self.bytes.saturating_sub(others / 3).max(SHARE_BYTES);
        match qos {
            Qos::AtMostOnce if backlog_bytes < SHARE_BYTES => used < bytes + bytes / 2,
            Qos::AtMostOnce => used + backlog_bytes < bytes,
            Qos::AtLeastOnce | Qos::ExactlyOnce => used + backlog_bytes < bytes * 2,
        }
    }
}

impl Drop for BudgetCharge {
    fn drop(&mut self) {
        let old = self.budget.used.fetch_sub(self.bytes, Ordering::Relaxed);
        self.budget.note_change(old, old - self.bytes);
    }
}

/// The memory that a message takes while it waits.
pub(super) fn weight(message: &LiveMessage) -> usize {
    message.size() + MESSAGE_OVERHEAD_BYTES
}

impl Backlog {
    pub(super) fn append(
        &self,
        delivery: LiveDelivery,
        budget: &Arc<BacklogBudget>,
        host: &dyn Host,
    ) -> Appended {
        let mut state = self.0.lock();
        if state.end.is_some() {
            return Appended::Closed;
        }
        let is_assured = delivery.qos > Qos::AtMostOnce;
        let has_room = match is_assured {
            true => state.assured_bytes < ASSURED_BYTES_MAX,
            false => state.bytes < DROPPING_BYTES,
        };
        if !has_room || !budget.allows(state.bytes, delivery.qos) {
            if !is_assured {
                state.dropped += 1;
                return Appended::Dropped;
            }
            let refusal = too_slow(state.bytes);
            drop(state);
            self.end(refusal);
            return Appended::Overflowed;
        }
        let appended = match state.bytes > CROWDED_BYTES {
            false => Appended::Fits,
            true => Appended::Crowded {
                pause_ms: if is_assured { state.pause_ms(host) } else { 0 },
            },
        };
        state.push(delivery, budget);
        let reader = state.reader.take();
        drop(state);
        reader.into_iter().for_each(Waker::wake);
        appended
    }

    /// Takes the next message of a kind. If there is none, `waker` is woken by the next of any.
    pub(super) fn take(
        &self,
        takes: Takes,
        waker: Option<&Waker>,
    ) -> Result<Option<LiveDelivery>, Refusal> {
        let mut state = self.0.lock();
        if let Some(end) = &state.end {
            return Err(Refusal::clone(end));
        }
        let next = state.pop(takes);
        if let (None, Some(waker)) = (&next, waker) {
            remember(&mut state.reader, waker);
        }
        Ok(next)
    }

    pub(super) fn poll_end(&self, context: &Context<'_>) -> Poll<Refusal> {
        let mut state = self.0.lock();
        if let Some(end) = &state.end {
            return Poll::Ready(Refusal::clone(end));
        }
        remember(&mut state.observer, context.waker());
        Poll::Pending
    }

    /// Ends the watcher and frees its messages. Returns false if it had ended before.
    pub(super) fn end(&self, refusal: Refusal) -> bool {
        let mut state = self.0.lock();
        if state.end.is_some() {
            return false;
        }
        let ended = BacklogState {
            dropped: state.dropped,
            end: Some(Box::new(refusal)),
            ..BacklogState::default()
        };
        let old = std::mem::replace(&mut *state, ended);
        drop(state);
        old.reader
            .into_iter()
            .chain(old.observer)
            .for_each(Waker::wake);
        true
    }

    pub(super) fn check_open(&self) -> Result<(), Refusal> {
        self.0.lock().end.as_deref().cloned().map_or(Ok(()), Err)
    }

    pub(super) fn dropped(&self) -> u64 {
        self.0.lock().dropped
    }
}

impl BacklogState {
    fn push(&mut self, delivery: LiveDelivery, budget: &Arc<BacklogBudget>) {
        let bytes = weight(&delivery.message);
        delivery.message.charge.get_or_init(|| budget.charge(bytes));
        self.bytes += bytes;
        if delivery.qos > Qos::AtMostOnce {
            self.assured_bytes += bytes;
        }
        self.waiting.push_back(delivery);
        let capacity = self.waiting.capacity() + self.passed.capacity();
        let bytes = capacity * size_of::<LiveDelivery>();
        if capacity > IDLE_CAPACITY && self.buffer.as_ref().is_none_or(|it| it.bytes < bytes) {
            self.buffer = Some(budget.charge(bytes));
        }
    }

    fn first(&mut self) -> Option<LiveDelivery> {
        let first = self.passed.pop_front().or_else(|| self.waiting.pop_front());
        if first.is_none() {
            self.passed = VecDeque::new();
            if self.buffer.take().is_some() {
                self.waiting = VecDeque::new();
            }
        }
        first
    }

    fn first_at_most_once(&mut self) -> Option<LiveDelivery> {
        if self.bytes == self.assured_bytes {
            return None;
        }
        let before = (self.waiting.iter()).position(|it| it.qos == Qos::AtMostOnce)?;
        self.passed.extend(self.waiting.drain(..before));
        self.waiting.pop_front()
    }

    fn pop(&mut self, takes: Takes) -> Option<LiveDelivery> {
        let delivery = match takes {
            Takes::All => self.first(),
            Takes::AtMostOnceOnly => self.first_at_most_once(),
        }?;
        let bytes = weight(&delivery.message);
        self.bytes -= bytes;
        if delivery.qos > Qos::AtMostOnce {
            self.assured_bytes -= bytes;
        }
        match &mut self.pressure {
            Some(_) if self.assured_bytes <= CROWDED_BYTES / 2 => self.pressure = None,
            Some(pressure) => pressure.read_bytes += bytes,
            None => {}
        }
        Some(delivery)
    }

    /// The delay for the confirm of a further message with QoS 1 or 2.
    fn pause_ms(&mut self, host: &dyn Host) -> u16 {
        let Some(excess) = self.assured_bytes.checked_sub(CROWDED_BYTES) else {
            return 0;
        };
        let now = host.now();
        self.pressure.take_if(|it| it.read_bytes >= PROGRESS_BYTES);
        let pressure = self.pressure.get_or_insert(BackPressure {
            until: now + PRESSURE_FOR,
            read_bytes: 0,
        });
        if now >= pressure.until {
            return 0;
        }
        let pause_ms = u16::try_from(excess.div_ceil(BYTES_PER_PAUSE_MS));
        pause_ms.unwrap_or(u16::MAX).min(PAUSE_MS_MAX)
    }
}

fn remember(place: &mut Option<Waker>, waker: &Waker) {
    if !place.as_ref().is_some_and(|known| known.will_wake(waker)) {
        *place = Some(waker.clone());
    }
}

fn too_slow(bytes: usize) -> Refusal {
    let text = format!(
        "the subscriber reads too slowly: {bytes} bytes wait for it, and there is no room for a \
         further message that must not be dropped"
    );
    Refusal::new(ErrorCode::Overloaded, text)
        .with("limit", ASSURED_BYTES_MAX.to_string())
        .with("actual", bytes.to_string())
}

#[cfg(test)]
mod tests {
    use millrace_proto::v1;
    use millrace_types::Wall;

    use super::*;

    #[test]
    fn a_namespace_that_has_used_up_its_budget_leaves_room_for_another() {
        let total = Arc::default();
        let [a, b] = [(); 2].map(|()| Arc::new(BacklogBudget::new(6 << 20, Arc::clone(&total))));
        let held = a.charge(30 << 20);
        assert!(!a.allows(0, Qos::AtLeastOnce));
        assert!(b.allows(1 << 20, Qos::AtMostOnce) && !b.allows(3 << 20, Qos::AtMostOnce));
        drop(held);
        assert!(b.allows(3 << 20, Qos::AtMostOnce));
    }

    #[test]
    fn messages_that_were_passed_count_against_the_budget() {
        let budget = Arc::new(BacklogBudget::new(6 << 20, Arc::default()));
        let (record, now) = (v1::Message::default(), Wall::default());
        let message = Arc::new(LiveMessage::new(
            &record,
            Qos::AtLeastOnce,
            false,
            None,
            now,
        ));
        let mut state = BacklogState::default();
        for _ in 0..1_000 {
            for qos in [Qos::AtLeastOnce, Qos::AtMostOnce] {
                let delivery = LiveDelivery {
                    message: Arc::clone(&message),
                    qos,
                    retain: false,
                    subscription_ids: Vec::new(),
                };
                state.push(delivery, &budget);
            }
            assert!(state.pop(Takes::AtMostOnceOnly).is_some());
        }
        assert!(budget.used() > 1_000 * size_of::<LiveDelivery>());

        while state.pop(Takes::All).is_some() {}
        assert_eq!(budget.used(), weight(&message));
    }
}
