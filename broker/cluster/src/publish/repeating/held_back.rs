//! The messages of one publisher that wait for a last value to be committed: their own, or that of
//! an earlier message. All commits are under way together, and one task routes the messages in
//! order as they are done.
//!
//! A subscriber subscribes first and reads the last values afterwards. So it gets a message in at
//! least one of the two ways, provided that the listeners are looked up after the commit.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;

use millrace_node::{LastValueConfirm, LiveConfirm};
use millrace_types::Refusal;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::{Allowance, Confirmation, Destinations, PUBLISHER_BYTES_MAX, RepeatingPublisher};
use crate::base::tasks::{Kind, draining};
use crate::publish::unanswered;

/// What a message takes besides its texts and its record.
const MESSAGE_OVERHEAD_BYTES: usize = 512;

#[derive(Default)]
pub(super) struct HeldBack {
    pub(super) memory: Allowance<PUBLISHER_BYTES_MAX>,
    /// `None` while no task runs.
    waiting: Mutex<Option<VecDeque<HeldMessage>>>,
}

struct HeldMessage {
    all: Destinations,
    /// The commit of its own last value.
    kept: Option<LastValueConfirm>,
    routed: oneshot::Sender<Confirmation>,
    memory: [OwnedSemaphorePermit; 2],
}

impl RepeatingPublisher {
    /// Waits for memory, begins the commit if the message is a last value, and appends it.
    pub(super) async fn hold_back(&self, all: Destinations) -> Confirmation {
        let (cluster, held_back) = (&self.0.cluster, self.0.held_back.get_or_init(Box::default));
        let live = all.live.as_ref();
        let bytes = live.map_or(0, |it| it.message.size())
            + all.shards.memory_bytes()
            + MESSAGE_OVERHEAD_BYTES;
        let own = held_back.memory.reserve(bytes).await;
        let memory = [own, cluster.gathering().held_back.reserve(bytes).await];
        let mut kept = None;
        if let Some(live) = live.filter(|it| it.message.retain) {
            let (exchange, value) = (live.exchange.address(), Arc::clone(&live.message));
            kept = Some(cluster.broker().keep_last_value(exchange, value).await);
        }
        let (routed, confirm) = oneshot::channel();
        let mut waiting = held_back.waiting.lock();
        if waiting.is_none() {
            let task = self.clone().release_all();
            cluster
                .tasks()
                .spawn(Kind::Stream, "retained messages", task);
        }
        waiting.get_or_insert_default().push_back(HeldMessage {
            all,
            kept,
            routed,
            memory,
        });
        let taken = async { confirm.await.map_err(|_| unanswered())?.into_live().await };
        Confirmation::default().with_subscribers(LiveConfirm::after(taken))
    }

    async fn release_all(self) -> Result<(), Infallible> {
        while let Some(held) = self.next_held() {
            let routed = tokio::select! {
                biased;
                () = self.0.cluster.tasks().stop().ended() => Err(draining().unknown()),
                routed = self.release(held.all, held.kept) => routed,
            };
            let confirmation = routed.unwrap_or_else(Confirmation::refused);
            // The client may not want a confirmation.
            held.routed.send(confirmation).ok();
            drop(held.memory);
        }
        Ok(())
    }

    async fn release(
        &self,
        all: Destinations,
        kept: Option<LastValueConfirm>,
    ) -> Result<Confirmation, Refusal> {
        let is_kept = kept.is_some();
        if let Some(kept) = kept {
            kept.await?;
        }
        let cluster = &self.0.cluster;
        let view = cluster.patiently().run(|| cluster.broker().routing_view());
        let view = view.await.map_err(Refusal::unknown)?;
        let routed = self.deliver(&view, all).await;
        if !is_kept {
            return Ok(routed);
        }
        // The last value is stored, whatever a queue says.
        let taken = async { routed.into_live().await.map_err(Refusal::unknown) };
        Ok(Confirmation::default().with_subscribers(LiveConfirm::after(taken)))
    }

    /// The next message; after `None`, the task has to end.
    fn next_held(&self) -> Option<HeldMessage> {
        let mut waiting = self.0.held_back.get()?.waiting.lock();
        let next = waiting.as_mut()?.pop_front();
        if next.is_none() {
            *waiting = None;
        }
        next
    }
}
