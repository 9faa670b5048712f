//! An event that a busy loop waits for, such as the stop of the node. Its future is polled only
//! after it has woken the task. Otherwise each frame of each stream would take the event's lock.

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;

pub(crate) struct Rare<F>(FuturesUnordered<F>);

impl<F: Future<Output = ()>> Rare<F> {
    pub(crate) fn new(event: F) -> Self {
        Self(std::iter::once(event).collect())
    }

    /// Resolves once the event has happened, and at once from then on. Cancel-safe.
    pub(crate) async fn happened(&mut self) {
        self.0.next().await;
    }
}
