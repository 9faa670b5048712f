//! The time limit for the answers to a publish. The publishes of a stream pass one timer on, which
//! is set again only when it fires. Otherwise each would take the lock of all timers twice.

use std::fmt;
use std::time::Instant;

use futures::future::BoxFuture;

use super::pipeline::Pipeline;

pub(crate) struct Deadline {
    until: Instant,
    has_passed: bool,
    timer: Option<Timer>,
    /// Has the timer of an earlier publish, and gets it back.
    stream: Option<Pipeline>,
}

/// A timer that has not been seen to fire.
pub(crate) struct Timer {
    due: Instant,
    sleep: BoxFuture<'static, ()>,
}

impl Deadline {
    pub(crate) const fn new(until: Instant, stream: Option<Pipeline>) -> Self {
        Self {
            until,
            has_passed: false,
            timer: None,
            stream,
        }
    }

    /// Resolves at the deadline, and at once from then on. Cancel-safe.
    pub(crate) async fn passed(&mut self, sleep_until: impl Fn(Instant) -> BoxFuture<'static, ()>) {
        while !self.has_passed {
            let timer = self.timer.get_or_insert_with(|| {
                let spare = self.stream.as_ref().and_then(|it| it.swap_timer(None));
                let due = self.until;
                spare.filter(|it| it.due <= due).unwrap_or_else(|| Timer {
                    due,
                    sleep: sleep_until(due),
                })
            });
            timer.sleep.as_mut().await;
            self.has_passed = timer.due == self.until;
            self.timer = None;
        }
    }
}

impl Drop for Deadline {
    fn drop(&mut self) {
        if let (Some(stream), Some(timer)) = (&self.stream, self.timer.take()) {
            stream.swap_timer(Some(timer));
        }
    }
}

impl fmt::Debug for Timer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Timer").field(&self.due).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::poll_fn;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
    use std::task::Poll;
    use std::time::Duration;

    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn publishes_share_a_timer_and_each_keeps_its_own_deadline() {
        let (start, seconds, timers) = (Instant::now(), Arc::new(AtomicU64::new(0)), Cell::new(0));
        let at = move |seconds| start + Duration::from_secs(seconds);
        let sleep_until = |due: Instant| {
            timers.set(timers.get() + 1);
            let seconds = Arc::clone(&seconds);
            let fires = poll_fn(move |_| match at(seconds.load(Relaxed)) >= due {
                true => Poll::Ready(()),
                false => Poll::Pending,
            });
            fires.boxed()
        };
        let stream = Pipeline::default();
        let deadline = |seconds| Deadline::new(at(seconds), Some(stream.clone()));
        let has_passed = |it: &mut Deadline| it.passed(sleep_until).now_or_never().is_some();

        assert!(!has_passed(&mut deadline(60)));
        let mut later = deadline(70);
        assert_eq!((has_passed(&mut later), timers.get()), (false, 1));

        seconds.store(69, Relaxed);
        assert_eq!((has_passed(&mut later), timers.get()), (false, 2));
        seconds.store(70, Relaxed);
        assert!(has_passed(&mut later));

        assert!(!has_passed(&mut deadline(130)));
        assert!(has_passed(&mut deadline(70)), "the spare timer is too late");
    }
}
