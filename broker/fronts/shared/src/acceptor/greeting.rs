//! The time limits of a new connection. The short one counts only while the node waits for the
//! client, so a node that is slow, as when all its clients return at once, closes none for that.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use millrace_cluster::Stop;
use tokio::time::{Sleep, sleep};

/// Upper bound for the whole greeting once the node drains. One round trip is enough for
/// connections that were just made.
const LAST_GREETING_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
pub(super) struct GreetingLimits {
    /// Upper bound for one wait for the client. A TLS handshake counts as one.
    pub(super) silence: Duration,
    /// Upper bound for the whole greeting, which ends a client that sends it byte by byte.
    pub(super) total: Duration,
}

/// Runs from the arrival of a connection until its front reports the greeting.
pub(crate) struct GreetingTimer {
    silence_max: Duration,
    /// `None` while the node does not wait for the client.
    silence: Option<Pin<Box<Sleep>>>,
    total: BoxFuture<'static, ()>,
}

impl Default for GreetingLimits {
    fn default() -> Self {
        Self {
            silence: Duration::from_secs(10),
            total: Duration::from_secs(60),
        }
    }
}

impl GreetingTimer {
    pub(super) fn start(limits: GreetingLimits, stop: Stop) -> Self {
        let draining = async move {
            stop.draining().await;
            sleep(LAST_GREETING_MAX).await;
        };
        let total = async move {
            tokio::select! {
                () = sleep(limits.total) => {}
                () = draining => {}
            }
        };
        Self {
            silence_max: limits.silence,
            silence: None,
            total: total.boxed(),
        }
    }

    /// Ends a wait for the client.
    pub(crate) fn heard(&mut self) {
        self.silence = None;
    }

    /// Begins or continues a wait for the client. Ready if the greeting is late.
    pub(crate) fn poll_late(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let start = || Box::pin(sleep(self.silence_max));
        let silence = self.silence.get_or_insert_with(start);
        if silence.poll_unpin(context).is_pending() {
            ready!(self.total.poll_unpin(context));
            // A future that has resolved must not be polled again.
            self.total = std::future::ready(()).boxed();
        }
        Poll::Ready(())
    }

    /// Waits for a step of the client; `None` if the greeting is late before.
    pub(super) async fn wait_for<T>(&mut self, step: impl Future<Output = T>) -> Option<T> {
        let done = tokio::select! {
            biased;
            done = step => done,
            () = poll_fn(|context| self.poll_late(context)) => return None,
        };
        self.heard();
        Some(done)
    }
}
