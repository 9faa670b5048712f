//! Keeps light traffic on one thread of the runtime.
//!
//! Tokio wakes a second thread whenever two tasks are ready, which costs more than the tasks of a
//! single message. So while small writes follow each other and one thread has time to spare, a task
//! on each of the other threads *holds* it, by blocking. The remaining thread may then sync the
//! journal itself, whenever it has no task to run.
//!
//! A held thread checks every [`PERIOD`] that the remaining one has rested. If that is busy, or
//! blocked by the disk, all threads return to the runtime, so other tasks wait two periods at most.

#[cfg(test)]
mod tests;

use std::cell::{Cell, OnceCell};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::runtime::{Builder, Handle, Runtime};

use crate::host::IdleJob;

const PERIOD: Duration = Duration::from_millis(10);
/// So many small writes, each within a period of the one before, begin the mode.
const WRITES_MIN: u32 = 16;
/// The mode ends with a period in which the thread has rested for less than this part of the time.
const REST_DIVISOR: u32 = 3;
/// After that, it does not begin for this long, so that steady load seldom pays for a new attempt.
const PAUSE: Duration = Duration::from_millis(200);
/// Upper bound of the time for which a thread stays away from the scheduler. Rarely, a task that
/// has yielded on this thread waits that long.
const HOLD_MAX: Duration = Duration::from_millis(100);

thread_local! {
    /// Set on the threads of a runtime from [`runtime`].
    static MODE: OnceCell<Arc<OneThread>> = const { OnceCell::new() };
    static PARKED_AT: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Builds the runtime for a broker, with a thread for each core.
///
/// # Errors
/// If the system cannot start the threads.
pub fn runtime() -> io::Result<Runtime> {
    build(&mut Builder::new_multi_thread())
}

fn build(builder: &mut Builder) -> io::Result<Runtime> {
    let mode = Arc::new(OneThread::default());
    builder
        .enable_all()
        .on_thread_start(move || {
            MODE.with(|it| {
                it.get_or_init(|| Arc::clone(&mode));
            });
        })
        .on_thread_park(|| with(OneThread::before_park).unwrap_or_default())
        .on_thread_unpark(|| with(OneThread::after_park).unwrap_or_default())
        .build()
}

/// See [`crate::Host::small_write`].
pub(crate) fn small_write(job: Option<IdleJob>) {
    with(|mode| mode.small_write(job));
}

fn with<T>(call: impl FnOnce(&Arc<OneThread>) -> T) -> Option<T> {
    MODE.with(|mode| mode.get().map(call))
}

#[derive(Default)]
struct OneThread {
    state: Mutex<State>,
    ended: Condvar,
}

#[derive(Default)]
struct State {
    traffic: Traffic,
    /// Run when the thread is idle. Dropped outside the lock.
    jobs: Vec<IdleJob>,
}

/// Decides when the mode begins and ends.
#[derive(Debug, Default)]
struct Traffic {
    /// `Some` while the mode lasts.
    period: Option<Period>,
    /// Counts the beginnings of the mode.
    round: u64,
    last_write: Option<Instant>,
    writes_in_a_row: u32,
    paused_until: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
struct Period {
    start: Instant,
    /// Time spent parked or in jobs. It counts when it is over, so a blocked job is no rest.
    rest: Duration,
}

impl OneThread {
    fn small_write(self: &Arc<Self>, job: Option<IdleJob>) {
        let mut state = self.lock();
        let now = Instant::now();
        let has_enough = state.traffic.write(now);
        if state.traffic.period.is_some() {
            state.jobs.extend(job);
        } else if has_enough {
            let others = Handle::current().metrics().num_workers() - 1;
            // Without a second thread, nothing could take over from a blocked one.
            if others > 0 {
                let round = state.traffic.begin(now);
                drop(state);
                for number in 0..others {
                    tokio::spawn(Arc::clone(self).hold(round, number, others));
                }
            }
        }
    }

    /// The jobs get a task, because tokio wakes no other thread while this call runs. That task
    /// finds its thread without tasks that only this thread could run.
    fn before_park(self: &Arc<Self>) {
        let mut state = self.lock();
        PARKED_AT.set(state.traffic.period.map(|_| Instant::now()));
        let jobs = std::mem::take(&mut state.jobs);
        drop(state);
        if !jobs.is_empty() {
            let mode = Arc::clone(self);
            tokio::spawn(async move {
                let start = Instant::now();
                jobs.into_iter().for_each(|job| job());
                mode.lock().traffic.rest(start.elapsed());
            });
        }
    }

    fn after_park(self: &Arc<Self>) {
        if let Some(start) = PARKED_AT.take() {
            self.lock().traffic.rest(start.elapsed());
        }
    }

    /// Holds a thread until this round ends. Number 0 wakes up in every period.
    async fn hold(self: Arc<Self>, round: u64, number: usize, others: usize) {
        let others = u32::try_from(others).unwrap_or(u32::MAX);
        let hold = PERIOD.saturating_mul(others).min(HOLD_MAX);
        let check_every = if number == 0 { PERIOD } else { hold };
        loop {
            // Releases the tasks that have yielded on this thread; no other thread can.
            tokio::task::yield_now().await;
            // The second task pushes the first into the shared queue. That wakes a parked thread,
            // which polls the sockets if this one has done so until now.
            drop((tokio::spawn(async {}), tokio::spawn(async {})));
            if !self.block(round, Instant::now() + hold, check_every) {
                return;
            }
        }
    }

    /// Returns whether the round still lasts.
    fn block(&self, round: u64, until: Instant, check_every: Duration) -> bool {
        let mut state = self.lock();
        loop {
            if state.traffic.round != round || state.traffic.period.is_none() {
                return false;
            }
            let now = Instant::now();
            if !state.traffic.check(now) {
                let jobs = std::mem::take(&mut state.jobs);
                drop(state);
                drop(jobs);
                self.ended.notify_all();
                return false;
            }
            if now >= until {
                return true;
            }
            self.ended.wait_for(&mut state, check_every);
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl Traffic {
    /// Notes a small write. Returns whether the mode may begin.
    fn write(&mut self, now: Instant) -> bool {
        self.writes_in_a_row = match self.last_write.replace(now) {
            Some(last) if now <= last + PERIOD => self.writes_in_a_row.saturating_add(1),
            _ => 1,
        };
        self.writes_in_a_row >= WRITES_MIN && self.paused_until.is_none_or(|until| until <= now)
    }

    /// Begins the mode, and returns the number of the round.
    fn begin(&mut self, now: Instant) -> u64 {
        self.period = Some(Period::at(now));
        self.round += 1;
        self.round
    }

    fn rest(&mut self, time: Duration) {
        if let Some(period) = &mut self.period {
            period.rest += time;
        }
    }

    /// Ends the period if it is over. Returns whether the mode goes on.
    fn check(&mut self, now: Instant) -> bool {
        if let Some(period) = self.period.take_if(|it| now >= it.start + PERIOD) {
            if self.last_write.is_none_or(|last| last < period.start) {
                self.writes_in_a_row = 0;
            } else if period.rest < (now - period.start) / REST_DIVISOR {
                self.paused_until = Some(now + PAUSE);
            } else {
                self.period = Some(Period::at(now));
            }
        }
        self.period.is_some()
    }
}

impl Period {
    const fn at(start: Instant) -> Self {
        let rest = Duration::ZERO;
        Self { start, rest }
    }
}
