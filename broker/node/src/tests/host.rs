//! A deterministic host for tests: one thread, virtual time, and random numbers from a seed. Only
//! the seed decides what runs next, and every step is recorded. Several nodes can run on it, and
//! each can be killed.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant, SystemTime};

use futures::future::BoxFuture;
use millrace_host::{Host, Join};
use millrace_storage::{Next, Routine};

/// The time of day at the beginning of a test: 2026-01-01, in seconds since 1970.
pub(super) const WALL_START: u64 = 1_767_225_600;

/// Rounds without work after which virtual time may advance. A routine that hands work to another
/// routine is not visible to this host, and between two syncs, this happens fewer times than this.
const IDLE_ROUNDS: u32 = 4;

/// More steps than any test takes.
const STEPS_MAX: usize = 1_000_000;

/// One run of a node on the host. Clones share it.
#[derive(Clone)]
pub(super) struct TestHost(Arc<Inner>, Life);

/// The run of a node to which a task, job or routine belongs. Killing the node ends them all.
type Life = u64;
type Task = BoxFuture<'static, ()>;
type Job = Box<dyn FnOnce() + Send>;

struct Inner {
    start: Instant,
    state: Mutex<State>,
}

struct State {
    now: Duration,
    /// Difference between the time of day and the beginning of 2026 plus `now`.
    wall_ahead: Duration,
    random: u64,
    /// State of the random generator that chooses what runs next.
    order: u64,
    number: u64,
    /// A task is `None` while it is polled.
    tasks: BTreeMap<u64, (Life, Option<Task>)>,
    /// Tasks that can run. They are sorted by number and not by wake-up, so that the order depends
    /// on the seed alone.
    ready: BTreeSet<u64>,
    timers: BTreeMap<(Duration, u64), Waker>,
    jobs: BTreeMap<u64, (Life, Job)>,
    routines: Vec<Slot>,
    dead: BTreeSet<Life>,
    steps: Vec<String>,
}

struct Slot {
    life: Life,
    name: String,
    /// `None` while the routine runs, and after its end.
    routine: Option<Box<dyn Routine>>,
    deadline: Option<Instant>,
}

impl TestHost {
    pub(super) fn new(seed: u64) -> Self {
        let state = State {
            now: Duration::ZERO,
            wall_ahead: Duration::ZERO,
            random: seed,
            order: !seed,
            number: 0,
            tasks: BTreeMap::new(),
            ready: BTreeSet::new(),
            timers: BTreeMap::new(),
            jobs: BTreeMap::new(),
            routines: Vec::new(),
            dead: BTreeSet::new(),
            steps: Vec::new(),
        };
        let start = Instant::now();
        let state = Mutex::new(state);
        Self(Arc::new(Inner { start, state }), 0)
    }

    /// Another run of a node, on the same clock.
    pub(super) fn life(&self) -> Self {
        let life = self.0.state().next_number();
        Self(Arc::clone(&self.0), life)
    }

    /// Sets how far the time of day is ahead of the beginning of 2026 plus the elapsed time.
    pub(super) fn set_wall_ahead(&self, ahead: Duration) {
        self.0.state().wall_ahead = ahead;
    }

    /// Runs everything until the future has ended. Time passes only when nothing can run.
    ///
    /// # Panics
    /// If nothing can run any more and the future has not ended.
    pub(super) fn run<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let result = Arc::new(Mutex::new(None));
        let place = Arc::clone(&result);
        self.spawn(Box::pin(async move {
            let value = future.await;
            *place.lock().unwrap() = Some(value);
        }));
        loop {
            {
                let steps = &self.0.state().steps;
                let last = steps.len().saturating_sub(40);
                assert!(steps.len() < STEPS_MAX, "no end: {:?}", &steps[last..]);
            }
            self.settle_until(|| result.lock().unwrap().is_some());
            if let Some(value) = result.lock().unwrap().take() {
                return value;
            }
            assert!(self.pass_time(), "everything waits for nothing");
        }
    }

    /// Ends this run of a node as `kill -9` does: none of its tasks, jobs and routines runs again.
    pub(super) fn kill(&self) {
        let mut state = self.0.state();
        // The first run may be started again.
        if self.1 != 0 {
            state.dead.insert(self.1);
        }
        let ours = |life: Life| life == self.1;
        let routines = state.routines.extract_if(.., |slot| ours(slot.life));
        let routines: Vec<Slot> = routines.collect();
        let jobs = state.jobs.extract_if(.., |_, (life, _)| ours(*life));
        let jobs: Vec<_> = jobs.collect();
        let tasks = state.tasks.extract_if(.., |_, (life, _)| ours(*life));
        let tasks: Vec<_> = tasks.collect();
        drop(state);
        // Drop outside the lock, because destructors call the host.
        drop((routines, jobs, tasks));
    }

    /// Takes the journal's routine from this run of a node, so that no write of it ends.
    pub(super) fn take_journal(&self) -> Box<dyn Routine> {
        let mut state = self.0.state();
        let mut slots = state.routines.iter_mut();
        let found = slots.find(|slot| slot.life == self.1 && slot.name == "journal");
        let slot = found.unwrap();
        slot.deadline = None;
        slot.routine.take().unwrap()
    }

    /// All steps so far, in order, including the texts from `note`.
    pub(super) fn steps(&self) -> Vec<String> {
        self.0.state().steps.clone()
    }

    /// Adds a text to the recorded steps.
    pub(super) fn note(&self, what: String) {
        self.0.state().steps.push(what);
    }

    /// Time since the beginning of the test.
    pub(super) fn elapsed(&self) -> Duration {
        self.0.state().now
    }

    /// Runs tasks, jobs and routines until none can continue or `done` is true.
    fn settle_until(&self, done: impl Fn() -> bool) {
        let mut idle = 0;
        while idle < IDLE_ROUNDS && !done() {
            if self.run_one() || self.round() {
                idle = 0;
            } else {
                idle += 1;
            }
        }
    }

    /// Polls a task or runs a job. Returns whether there was one.
    fn run_one(&self) -> bool {
        let mut state = self.0.state();
        let (ready, jobs) = (state.ready.len(), state.jobs.len());
        if ready + jobs == 0 {
            return false;
        }
        let at = draw(&mut state.order, ready + jobs);
        if at < ready {
            let id = *state.ready.iter().nth(at).unwrap();
            state.ready.remove(&id);
            state.steps.push(format!("future {id}"));
            drop(state);
            self.poll(id);
        } else {
            let id = *state.jobs.keys().nth(at - ready).unwrap();
            let (_, job) = state.jobs.remove(&id).unwrap();
            state.steps.push(format!("job {id}"));
            drop(state);
            job();
        }
        true
    }

    fn poll(&self, id: u64) {
        let mut state = self.0.state();
        let task = state.tasks.get_mut(&id).and_then(|(_, task)| task.take());
        drop(state);
        let Some(mut task) = task else {
            return;
        };
        let waker = Waker::from(Arc::new(Wakes(self.clone(), id)));
        let polled = task.as_mut().poll(&mut Context::from_waker(&waker));
        let mut state = self.0.state();
        if polled.is_ready() {
            state.tasks.remove(&id);
        } else if let Some((_, place)) = state.tasks.get_mut(&id) {
            *place = Some(task);
            return;
        }
        drop(state);
        drop(task);
    }

    /// Runs one step of each routine, beginning with a random one. Returns whether any of them can
    /// continue at once.
    fn round(&self) -> bool {
        let (count, first) = {
            let mut state = self.0.state();
            let count = state.routines.len();
            (count, draw(&mut state.order, count))
        };
        let goes_on = |at| self.step((first + at) % count) == Next::Now;
        // Count all instead of stopping at the first, so that each routine has its turn.
        (0..count).map(goes_on).filter(|now| *now).count() > 0
    }

    fn step(&self, at: usize) -> Next {
        let mut state = self.0.state();
        let now = self.0.start + state.now;
        let Some(mut routine) = state.routines[at].routine.take() else {
            return Next::Ended;
        };
        drop(state);
        let next = routine.step(now);
        let mut state = self.0.state();
        let slot = &mut state.routines[at];
        let name = slot.name.clone();
        slot.deadline = None;
        match next {
            Next::Now => slot.routine = Some(routine),
            Next::Wait(deadline) => {
                slot.deadline = deadline;
                slot.routine = Some(routine);
                return next;
            }
            Next::Ended => {}
        }
        state.steps.push(format!("{name} {next:?}"));
        next
    }

    /// Advances time to the next deadline. Returns false if there is none.
    fn pass_time(&self) -> bool {
        let mut state = self.0.state();
        let start = self.0.start;
        let deadlines = state.routines.iter().filter_map(|slot| slot.deadline);
        let deadlines = deadlines.map(|at| at.saturating_duration_since(start));
        let timers = state.timers.keys().next().map(|(at, _)| *at);
        let Some(next) = deadlines.chain(timers).min() else {
            return false;
        };
        state.now = next.max(state.now);
        let now = state.now;
        let later = state.timers.split_off(&(now, u64::MAX));
        let due = std::mem::replace(&mut state.timers, later);
        state.steps.push(format!("{now:?}"));
        drop(state);
        due.into_values().for_each(Waker::wake);
        true
    }
}

impl Inner {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

impl State {
    fn next_number(&mut self) -> u64 {
        self.number += 1;
        self.number
    }
}

impl Host for TestHost {
    fn now(&self) -> Instant {
        self.0.start + self.0.state().now
    }

    fn wall(&self) -> SystemTime {
        let state = self.0.state();
        SystemTime::UNIX_EPOCH + Duration::from_secs(WALL_START) + state.now + state.wall_ahead
    }

    fn random(&self) -> io::Result<u64> {
        Ok(split_mix(&mut self.0.state().random))
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        let mut state = self.0.state();
        if state.dead.contains(&self.1) {
            return;
        }
        let id = state.next_number();
        state.tasks.insert(id, (self.1, Some(task)));
        state.ready.insert(id);
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        let at = self.0.state().now + duration;
        Box::pin(Sleep(self.clone(), at))
    }

    fn blocking(&self, job: Box<dyn FnOnce() + Send>) {
        let mut state = self.0.state();
        if state.dead.contains(&self.1) {
            return;
        }
        let id = state.next_number();
        state.jobs.insert(id, (self.1, job));
    }

    fn routine(&self, name: &str, routine: Box<dyn Routine>) -> io::Result<Box<dyn Join>> {
        self.0.state().routines.push(Slot {
            life: self.1,
            name: name.into(),
            routine: Some(routine),
            deadline: None,
        });
        Ok(Box::new(Unjoined))
    }
}

struct Unjoined;

impl Join for Unjoined {
    fn join(self: Box<Self>) -> bool {
        true
    }
}

struct Wakes(TestHost, u64);

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        let mut state = self.0.0.state();
        if state.tasks.contains_key(&self.1) {
            state.ready.insert(self.1);
        }
    }
}

struct Sleep(TestHost, Duration);

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let mut state = self.0.0.state();
        if state.now >= self.1 {
            return Poll::Ready(());
        }
        let number = state.next_number();
        state
            .timers
            .insert((self.1, number), context.waker().clone());
        Poll::Pending
    }
}

/// A random number below `bound`; 0 if `bound` is 0.
fn draw(state: &mut u64, bound: usize) -> usize {
    let bits = usize::try_from(split_mix(state) >> 33).unwrap();
    bits.checked_rem(bound).unwrap_or(0)
}

fn split_mix(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9E37_79B9_7F4A_7C15);
    let mut bits = *state;
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    bits ^ (bits >> 31)
}
