//! The tasks of the node: what their failure does, and how they end. This is the only place that
//! spawns tasks.

use std::any::Any;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures::FutureExt as _;
use millrace_types::{ErrorCode, Refusal};
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, WaitForCancellationFuture};
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;
use tracing::error;

/// What the failure of a task does. Every task ends by itself after [`Stop::ended`], and most end
/// after [`Stop::draining`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A stream of one client. Its failure is logged and affects nothing else.
    Stream,
    /// Like `Stream`, for a connection whose calls count by themselves. The drain does not wait for
    /// it.
    Connection,
    /// A task that the node cannot work without. Its failure stops the node.
    Vital,
}

/// Approximate time that a node needs to restart.
const RECONNECT_AFTER_MS: u64 = 1_000;

/// The refusal of a call by a node that is stopping. The call was not applied.
#[must_use]
pub fn draining() -> Refusal {
    Refusal::new(ErrorCode::Draining, "the node is going down; connect again")
        .retry_after_millis(RECONNECT_AFTER_MS)
}

/// The two steps of stopping a node: first it drains, then it ends.
#[derive(Clone, Debug, Default)]
pub struct Stop {
    draining: CancellationToken,
    ended: CancellationToken,
}

/// Handle to all tasks. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Tasks {
    tracker: TaskTracker,
    /// Calls and streams of clients, not counting their connections.
    calls: TaskTracker,
    stop: Stop,
    failure: Arc<watch::Sender<Option<String>>>,
}

impl Stop {
    /// Starts the drain: tasks accept no new work and tell their clients to connect to another
    /// node.
    pub fn drain(&self) {
        self.draining.cancel();
    }

    /// Ends all tasks now.
    pub fn end(&self) {
        self.draining.cancel();
        self.ended.cancel();
    }

    /// Whether the drain has started.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.draining.is_cancelled()
    }

    /// Waits for the start of the drain. Cancel-safe.
    pub fn draining(&self) -> WaitForCancellationFuture<'_> {
        self.draining.cancelled()
    }

    /// Waits until all tasks have to end. Cancel-safe.
    pub fn ended(&self) -> WaitForCancellationFuture<'_> {
        self.ended.cancelled()
    }
}

impl Tasks {
    /// Creates the handle without any task. `stop` ends the tasks.
    #[must_use]
    pub fn new(stop: Stop) -> Self {
        Self {
            tracker: TaskTracker::new(),
            calls: TaskTracker::new(),
            stop,
            failure: Arc::new(watch::Sender::new(None)),
        }
    }

    /// The signal that stops the tasks.
    #[must_use]
    pub const fn stop(&self) -> &Stop {
        &self.stop
    }

    /// Runs a task to its end. A panic counts as a failure.
    pub fn spawn<E: std::fmt::Display + 'static>(
        &self,
        kind: Kind,
        name: &'static str,
        future: impl Future<Output = Result<(), E>> + Send + 'static,
    ) {
        tokio::spawn(self.supervise(kind, name, future));
    }

    /// As `spawn`, but returns the task as a future, which the caller has to run to its end.
    pub fn supervise<E, F>(
        &self,
        kind: Kind,
        name: &'static str,
        future: F,
    ) -> impl Future<Output = ()> + Send + use<E, F>
    where
        E: std::fmt::Display,
        F: Future<Output = Result<(), E>> + Send + 'static,
    {
        let failure = Arc::clone(&self.failure);
        let call = (kind == Kind::Stream).then(|| self.call());
        self.tracker.track_future(async move {
            let _running = call;
            let reason = match AssertUnwindSafe(future).catch_unwind().await {
                Ok(Ok(())) => return,
                Ok(Err(error)) => error.to_string(),
                Err(panic) => format!("it panicked: {}", words(&*panic)),
            };
            error!(task = name, reason, "task failed");
            if kind == Kind::Vital {
                failure.send_replace(Some(format!("{name} failed: {reason}")));
            }
        })
    }

    /// Waits until a vital task has failed, and returns the reason. Cancel-safe.
    #[crate::boxed]
    pub async fn failed(&self) -> String {
        let mut failure = self.failure.subscribe();
        let failed = failure.wait_for(Option::is_some).await;
        let reason = failed.ok().map(|reason| reason.clone());
        match reason {
            Some(reason) => reason.unwrap_or_default(),
            // This handle owns the sender, so the channel cannot be closed.
            None => std::future::pending().await,
        }
    }

    /// Counts a call as running until the token is dropped.
    pub fn call(&self) -> TaskTrackerToken {
        self.calls.token()
    }

    /// Waits until no call and no stream is running. Connections may still be open. Cancel-safe.
    #[crate::boxed]
    pub async fn quiet(&self) {
        self.calls.close();
        self.calls.wait().await;
    }

    /// Waits until all tasks have ended. No task may be spawned afterwards.
    #[crate::boxed]
    pub async fn join(&self) {
        self.tracker.close();
        self.tracker.wait().await;
    }
}

fn words(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("no words")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_vital_task_that_fails_stops_the_node() {
        let tasks = Tasks::new(Stop::default());
        tasks.spawn(Kind::Stream, "stream", async { Err("no matter") });
        tasks.spawn(Kind::Vital, "listener", async { Err("gone") });
        assert_eq!(tasks.failed().await, "listener failed: gone");
        tasks.join().await;
    }

    #[tokio::test]
    async fn a_panic_is_a_failure() {
        let tasks = Tasks::new(Stop::default());
        tasks.spawn(Kind::Vital, "listener", async {
            if true {
                panic!("oh");
            }
            Ok::<(), &str>(())
        });
        assert_eq!(tasks.failed().await, "listener failed: it panicked: oh");
    }
}
