//! Paces the methods that declare, bind, delete and consume. When all clients return at once, these
//! would overflow the node's questions to the catalogue and its calls to other nodes, which
//! publishes and other protocols need too, and would leave no processor time for handshakes.
//!
//! Methods wait in order of arrival, and none is refused. The first methods of each connection have
//! a queue of their own, so a client that is at work does not wait behind those that return.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::timeout;

/// Number of methods of each queue that run at a time. Both queues together stay below the 256
/// calls that may ask for the current catalogue.
const TURNS: usize = 96;
/// A method that takes longer goes on without its turn, so that those which wait for a shard
/// without a leader do not stop all others.
const TURN_MAX: Duration = Duration::from_secs(2);
/// Number of methods with which a connection counts as starting.
const FIRST_METHODS: u64 = 16;

/// The two queues of a node.
#[derive(Debug)]
pub(crate) struct MethodQueues {
    starting: Semaphore,
    working: Semaphore,
    turn_max: Duration,
}

/// Paces the methods of one connection.
#[derive(Debug)]
pub(crate) struct Pacer {
    queues: Arc<MethodQueues>,
    methods: AtomicU64,
}

impl Default for MethodQueues {
    fn default() -> Self {
        Self {
            starting: Semaphore::new(TURNS),
            working: Semaphore::new(TURNS),
            turn_max: TURN_MAX,
        }
    }
}

impl Pacer {
    pub(crate) const fn new(queues: Arc<MethodQueues>) -> Self {
        let methods = AtomicU64::new(0);
        Self { queues, methods }
    }

    /// Waits for a turn, and runs a method. Its future is large, so it is made only then.
    pub(crate) async fn run<F: Future>(&self, start: impl FnOnce() -> F) -> F::Output {
        let queue = match self.methods.fetch_add(1, Ordering::Relaxed) {
            ..FIRST_METHODS => &self.queues.starting,
            _ => &self.queues.working,
        };
        // Nothing closes the semaphore.
        let turn = queue.acquire().await;
        let mut method = Box::pin(start());
        if let Ok(done) = timeout(self.queues.turn_max, &mut method).await {
            return done;
        }
        drop(turn);
        method.await
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures::FutureExt as _;
    use tokio::task::{JoinHandle, yield_now};

    use super::*;

    fn queues(turn_max: Duration) -> Arc<MethodQueues> {
        Arc::new(MethodQueues {
            turn_max,
            ..MethodQueues::default()
        })
    }

    /// Gives each turn to a new connection whose method never ends.
    async fn storm(queues: &Arc<MethodQueues>) -> Vec<JoinHandle<()>> {
        let (started, mut stuck) = (Arc::new(AtomicU64::new(0)), Vec::new());
        for _ in 0..TURNS {
            let (pacer, started) = (Pacer::new(Arc::clone(queues)), Arc::clone(&started));
            let start = move || {
                started.fetch_add(1, Ordering::Relaxed);
                pending::<()>()
            };
            stuck.push(tokio::spawn(async move { pacer.run(start).await }));
        }
        while started.load(Ordering::Relaxed) < TURNS as u64 {
            yield_now().await;
        }
        stuck
    }

    #[tokio::test]
    async fn a_new_connection_waits_for_its_turn_and_one_at_work_passes() {
        let queues = queues(Duration::from_secs(3_600));
        let (working, new) = (Pacer::new(queues.clone()), Pacer::new(queues.clone()));
        for _ in 0..FIRST_METHODS {
            working.run(|| ready(())).await;
        }
        let stuck = storm(&queues).await;

        assert_eq!(working.run(|| ready(1)).now_or_never(), Some(1));
        assert_eq!(new.run(|| ready(2)).now_or_never(), None);
        stuck[0].abort();
        assert_eq!(new.run(|| ready(3)).await, 3);
    }

    #[tokio::test]
    async fn methods_that_take_long_go_on_without_their_turns() {
        let queues = queues(Duration::from_millis(20));
        let stuck = storm(&queues).await;

        Pacer::new(queues).run(|| ready(())).await;
        assert!(!stuck.iter().any(JoinHandle::is_finished));
    }
}
