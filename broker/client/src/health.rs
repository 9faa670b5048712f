//! The state of a client, for readiness probes and metrics.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use millrace_proto::v1::RoutingRequest;
use tokio::time::{Instant, sleep, timeout};

use crate::client::Client;
use crate::routing::Route;
use crate::task;

/// Time that a broker has to answer the question of [`Client::health`].
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// Pause between two probes of [`Client::on_connection`].
const PROBE_EVERY: Duration = Duration::from_secs(1);
/// Messages that a consumer takes within this time share a cohort, so that taking one needs no lock
/// and no allocation.
const COHORT_SPAN: Duration = Duration::from_millis(100);

/// State of a client, for readiness probes and metrics. A liveness probe that uses it would restart
/// all services while the broker is unavailable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Health {
    /// Whether a broker has answered just now.
    pub connected: bool,
    /// Number of deliveries that the program has taken from consumers, and neither settled nor
    /// dropped.
    pub in_hand: usize,
    /// Time since the program took the oldest of these, up to 100 ms too long; zero without any.
    pub oldest: Duration,
}

impl Client {
    /// Calls `callback` with true when a broker answers, and with false when none does any more.
    /// Probes a broker once a second, until the client and all that it has created are dropped.
    pub fn on_connection(&self, mut callback: impl FnMut(bool) + Send + 'static) {
        let routing = Arc::downgrade(&self.routing());
        task::spawn(async move {
            let mut was_connected = false;
            while let Some(routing) = routing.upgrade() {
                let is_connected = routing.is_connected().await;
                drop(routing);
                if is_connected != std::mem::replace(&mut was_connected, is_connected) {
                    callback(is_connected);
                }
                sleep(PROBE_EVERY).await;
            }
        });
    }

    /// Returns the state of the client. Calls a broker, and waits at most 2 s for its answer.
    pub async fn health(&self) -> Health {
        let ask = |route: Route| async move { route.routing().metadata(RoutingRequest {}).await };
        let connected = match timeout(ANSWER_WITHIN, self.query(None, Duration::ZERO, ask)).await {
            Ok(Ok(_)) => true,
            // A refusal is an answer, too.
            Ok(Err(error)) => !error.is_unreachable(),
            Err(_) => false,
        };
        let mut health = Health {
            connected,
            in_hand: 0,
            oldest: Duration::ZERO,
        };
        for cohort in self.cohorts().all().iter().filter_map(Weak::upgrade) {
            let in_hand = cohort.in_hand.load(Ordering::Relaxed);
            if in_hand > 0 {
                health.in_hand += in_hand;
                health.oldest = health.oldest.max(cohort.since.elapsed());
            }
        }
        health
    }
}

/// Deliveries that one consumer took at about the same time.
#[derive(Debug)]
pub(crate) struct Cohort {
    since: Instant,
    in_hand: AtomicUsize,
}

impl Cohort {
    /// Notes that a delivery was settled or dropped.
    pub(crate) fn leave(&self) {
        self.in_hand.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The cohorts of all consumers of a client. Each exists as long as one of its deliveries, or as
/// the newest of its consumer.
#[derive(Debug, Default)]
pub(crate) struct Cohorts(Mutex<Vec<Weak<Cohort>>>);

impl Cohorts {
    /// Counts a delivery in the `newest` cohort of its consumer, which is replaced if it is too
    /// old.
    pub(crate) fn join(&self, newest: &mut Option<Arc<Cohort>>) -> Arc<Cohort> {
        let now = Instant::now();
        newest.take_if(|cohort| now - cohort.since >= COHORT_SPAN);
        let cohort = newest.get_or_insert_with(|| {
            let cohort = Arc::new(Cohort {
                since: now,
                in_hand: AtomicUsize::new(0),
            });
            let mut all = self.all();
            // With thousands of consumers, nearly every message begins a cohort. So the list is
            // searched only when as many were added as were left after the last search.
            if all.len() == all.capacity() {
                all.retain(|known| known.strong_count() > 0);
                let left = all.len();
                all.reserve(left);
            }
            all.push(Arc::downgrade(&cohort));
            cohort
        });
        cohort.in_hand.fetch_add(1, Ordering::Relaxed);
        Arc::clone(cohort)
    }

    fn all(&self) -> MutexGuard<'_, Vec<Weak<Cohort>>> {
        // No code panics while it holds this lock.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cohorts_that_have_ended_are_forgotten_and_the_others_are_not() {
        let cohorts = Cohorts::default();
        let kept: Vec<Arc<Cohort>> = (0..10).map(|_| cohorts.join(&mut None)).collect();

        for _ in 0..1000 {
            cohorts.join(&mut None);
        }

        let all = cohorts.all();
        assert!(all.len() < 100, "{}", all.len());
        assert_eq!(all.iter().filter_map(Weak::upgrade).count(), kept.len());
    }
}
