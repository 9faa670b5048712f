//! The messages of one publisher that wait for a last value to be committed: their own, or that of
//! an earlier message. All commits are under way together, and one task routes the messages in
//! order as they are done.
//!
//! A subscriber subscribes first and reads the last values afterwards. So it gets a message in at
//! least one of the two ways, provided that the listeners are looked up after the commit.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use millrace_node::{LastValueConfirm, LiveConfirm, LiveExchange};
use millrace_types::Refusal;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::publisher::AdmittedLive;
use crate::base::tasks::{Kind, draining};
use crate::publish::{PublishLayer, unanswered};

/// Upper bound of the messages of one publisher, in bytes. A larger message goes alone.
const PUBLISHER_BYTES_MAX: u32 = 4 << 20;
/// The same for all publishers of a node.
pub(super) const NODE_BYTES_MAX: u32 = 64 << 20;
/// What a message takes besides its texts and its record.
const MESSAGE_OVERHEAD_BYTES: usize = 512;

pub(super) struct HeldBack {
    cluster: PublishLayer,
    exchange: LiveExchange,
    memory: Arc<Semaphore>,
    /// `None` while no task runs.
    waiting: Mutex<Option<VecDeque<HeldMessage>>>,
}

struct HeldMessage {
    admitted: AdmittedLive,
    /// The commit of its own last value.
    kept: Option<LastValueConfirm>,
    routed: oneshot::Sender<LiveConfirm>,
    memory: [OwnedSemaphorePermit; 2],
}

impl HeldBack {
    pub(super) fn new(cluster: &PublishLayer, exchange: &LiveExchange) -> Arc<Self> {
        Arc::new(Self {
            cluster: cluster.clone(),
            exchange: exchange.clone(),
            memory: Arc::new(Semaphore::new(PUBLISHER_BYTES_MAX as usize)),
            waiting: Mutex::new(None),
        })
    }

    /// True if all messages have been routed.
    pub(super) fn is_empty(&self) -> bool {
        self.memory.available_permits() == PUBLISHER_BYTES_MAX as usize
    }

    pub(super) async fn emptied(&self) {
        // The semaphore is never closed.
        drop(self.memory.acquire_many(PUBLISHER_BYTES_MAX).await);
    }

    /// Waits for memory, begins the commit if the message is a last value, and appends it.
    pub(super) async fn push(self: &Arc<Self>, admitted: AdmittedLive) -> LiveConfirm {
        let Some(memory) = self.reserve(admitted.live.size()).await else {
            return LiveConfirm::ready(Err(draining()));
        };
        let mut kept = None;
        if admitted.live.retain {
            let (broker, value) = (self.cluster.broker(), Arc::clone(&admitted.live));
            kept = Some(broker.keep_last_value(self.exchange.address(), value).await);
        }
        let (routed, confirm) = oneshot::channel();
        let mut waiting = self.lock();
        if waiting.is_none() {
            let task = Arc::clone(self).run();
            self.cluster
                .tasks()
                .spawn(Kind::Stream, "last values", task);
        }
        waiting.get_or_insert_default().push_back(HeldMessage {
            admitted,
            kept,
            routed,
            memory,
        });
        LiveConfirm::after(async { confirm.await.map_err(|_| unanswered())?.await })
    }

    async fn reserve(&self, bytes: usize) -> Option<[OwnedSemaphorePermit; 2]> {
        let bytes = u32::try_from(bytes + MESSAGE_OVERHEAD_BYTES).unwrap_or(u32::MAX);
        let own = Arc::clone(&self.memory).acquire_many_owned(bytes.min(PUBLISHER_BYTES_MAX));
        let own = own.await.ok()?;
        let shared = Arc::clone(&self.cluster.live_publishing().held_back);
        let shared = shared.acquire_many_owned(bytes.min(NODE_BYTES_MAX));
        Some([own, shared.await.ok()?])
    }

    async fn run(self: Arc<Self>) -> Result<(), Infallible> {
        while let Some(held) = self.next() {
            let confirm = tokio::select! {
                biased;
                () = self.cluster.tasks().stop().ended() => Err(draining().unknown()),
                routed = self.route(held.admitted, held.kept) => routed,
            };
            let confirm = confirm.unwrap_or_else(|refusal| LiveConfirm::ready(Err(refusal)));
            // The client may not want a confirm.
            held.routed.send(confirm).ok();
            drop(held.memory);
        }
        Ok(())
    }

    async fn route(
        &self,
        admitted: AdmittedLive,
        kept: Option<LastValueConfirm>,
    ) -> Result<LiveConfirm, Refusal> {
        if let Some(kept) = kept {
            kept.await?;
        }
        let cluster = &self.cluster;
        let view = cluster.patiently(|| cluster.broker().routing_view()).await;
        let view = view.map_err(Refusal::unknown)?;
        Ok(cluster.route_live(&view, &self.exchange, admitted).await)
    }

    /// The next message; after `None`, the task has to end.
    fn next(&self) -> Option<HeldMessage> {
        let mut waiting = self.lock();
        let next = waiting.as_mut()?.pop_front();
        if next.is_none() {
            *waiting = None;
        }
        next
    }

    fn lock(&self) -> MutexGuard<'_, Option<VecDeque<HeldMessage>>> {
        // No code panics while it holds this lock.
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for HeldBack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HeldBack").finish_non_exhaustive()
    }
}
