//! Bounds the work that visitors cause. Pages and actions have separate limits, so that any number
//! of open pages does not keep a person from mending a fault.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use hyper::StatusCode;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::reply::Fault;

/// Upper bound for the pages that a node makes at the same time.
const PAGES_MAX: usize = 8;
/// A node makes 50 pages a second, which serves 250 open pages.
const PAGE_EVERY: Duration = Duration::from_millis(20);
/// After a quiet time, the pages of this much time are made at once.
const BURST: Duration = Duration::from_secs(2);
/// Upper bound for the actions that a node runs at the same time.
const ACTIONS_MAX: usize = 8;
/// Upper bound of the time that a request waits for its turn.
const TURN_WITHIN: Duration = Duration::from_secs(5);

pub(crate) struct Turns {
    pages: Semaphore,
    actions: Semaphore,
    /// The time until which the rate of pages is used up, plus `BURST`.
    booked: Mutex<Instant>,
}

impl Turns {
    pub(crate) fn new() -> Self {
        Self {
            pages: Semaphore::new(PAGES_MAX),
            actions: Semaphore::new(ACTIONS_MAX),
            booked: Mutex::new(Instant::now()),
        }
    }

    pub(crate) async fn of_page(&self) -> Result<SemaphorePermit<'_>, Fault> {
        let now = Instant::now();
        let wait = self.book(now).ok_or_else(|| busy("pages"))?;
        if !wait.is_zero() {
            sleep_until(now + wait).await;
        }
        let turn = timeout_at(now + TURN_WITHIN, self.pages.acquire()).await;
        turn.ok().and_then(Result::ok).ok_or_else(|| busy("pages"))
    }

    pub(crate) async fn of_action(&self) -> Result<SemaphorePermit<'_>, Fault> {
        let turn = timeout_at(Instant::now() + TURN_WITHIN, self.actions.acquire()).await;
        turn.ok()
            .and_then(Result::ok)
            .ok_or_else(|| busy("actions"))
    }

    /// The time that the next page has to wait; `None` if that is too long.
    fn book(&self, now: Instant) -> Option<Duration> {
        // The value is only replaced as a whole, so a panic cannot damage it.
        let mut booked = self.booked.lock().unwrap_or_else(PoisonError::into_inner);
        let wait = booked.saturating_duration_since(now + BURST);
        (wait < TURN_WITHIN).then(|| {
            *booked = now.max(*booked) + PAGE_EVERY;
            wait
        })
    }
}

fn busy(what: &str) -> Fault {
    let text = format!("This broker is asked for too many {what} at the same time. Try again.");
    Fault::new(StatusCode::TOO_MANY_REQUESTS, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_come_at_once_then_at_their_rate_and_then_not_at_all() {
        let (turns, now) = (Turns::new(), Instant::now());
        let waits: Vec<Duration> = std::iter::from_fn(|| turns.book(now)).take(999).collect();
        assert_eq!(waits.len(), 350);
        assert_eq!((waits[100], waits[101]), (Duration::ZERO, PAGE_EVERY));
        assert_eq!(turns.book(now + TURN_WITHIN), Some(Duration::ZERO));
    }

    #[tokio::test]
    async fn watchers_take_no_turn_of_an_action() {
        let turns = Turns::new();
        let mut taken = Vec::new();
        for _ in 0..PAGES_MAX {
            taken.push(turns.of_page().await.unwrap());
        }
        assert!(turns.pages.try_acquire().is_err());
        assert!(turns.of_action().await.is_ok());
    }
}
