//! A host on one thread, whose time jumps to the next timer whenever nothing else can go on.

use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant, SystemTime};

use futures::FutureExt as _;
use futures::channel::oneshot;
use futures::future::BoxFuture;
use millrace_host::{Host, Join};
use millrace_storage::Routine;

/// 2026-03-01T04:00:00Z.
const START_MILLIS: u64 = 1_772_337_600_000;

pub(crate) struct VirtualHost {
    origin: Instant,
    /// The time of day at `origin`, in milliseconds. Tests change it to set the clock.
    pub(crate) origin_millis: AtomicU64,
    chance: AtomicU64,
    timers: Mutex<Timers>,
}

#[derive(Default)]
struct Timers {
    passed: Duration,
    waiting: BTreeMap<Duration, Vec<oneshot::Sender<()>>>,
}

#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl VirtualHost {
    pub(crate) fn new(seed: u64) -> Arc<Self> {
        Arc::new(Self {
            origin: Instant::now(),
            origin_millis: START_MILLIS.into(),
            chance: seed.into(),
            timers: Mutex::default(),
        })
    }

    pub(crate) fn shared(self: &Arc<Self>) -> Arc<dyn Host> {
        Arc::clone(self) as _
    }

    pub(crate) fn run<T>(&self, work: impl Future<Output = T>) -> T {
        let woken = Arc::new(Woken::default());
        let waker = Waker::from(Arc::clone(&woken));
        let mut work = pin!(work);
        loop {
            if let Poll::Ready(result) = work.as_mut().poll(&mut Context::from_waker(&waker)) {
                return result;
            }
            while !woken.0.swap(false, Ordering::Relaxed) {
                let mut timers = self.timers();
                let (due, sleepers) = timers.waiting.pop_first().expect("the work does not hang");
                for sleeper in sleepers {
                    if sleeper.send(()).is_ok() {
                        timers.passed = due;
                    }
                }
            }
        }
    }

    fn timers(&self) -> MutexGuard<'_, Timers> {
        self.timers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Host for VirtualHost {
    fn now(&self) -> Instant {
        self.origin + self.timers().passed
    }

    fn wall(&self) -> SystemTime {
        let origin = Duration::from_millis(self.origin_millis.load(Ordering::Relaxed));
        SystemTime::UNIX_EPOCH + origin + self.timers().passed
    }

    fn random(&self) -> io::Result<u64> {
        const ODD: u64 = 0x9e37_79b9_7f4a_7c15;
        let count = self.chance.fetch_add(ODD, Ordering::Relaxed);
        let mixed = (count ^ (count >> 31)).wrapping_mul(ODD);
        Ok(mixed ^ (mixed >> 29))
    }

    fn spawn(&self, _: BoxFuture<'static, ()>) {
        unreachable!("backups spawn no task");
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        let (sender, receiver) = oneshot::channel();
        let mut timers = self.timers();
        let due = timers.passed + duration;
        timers.waiting.entry(due).or_default().push(sender);
        receiver.map(drop).boxed()
    }

    fn blocking(&self, job: Box<dyn FnOnce() + Send>) {
        job();
    }

    fn routine(&self, _: &str, _: Box<dyn Routine>) -> io::Result<Box<dyn Join>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
