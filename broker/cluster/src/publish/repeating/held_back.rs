//! The messages of one publisher that wait for a last value to be committed: their own, or that of
//! an earlier message. All commits are under way together, and one task routes the messages in
//! order as they are done. Messages also wait here while other partitions are asked for a dedup id.
//!
//! A subscriber subscribes first and reads the last values afterwards. So it gets a message in at
//! least one of the two ways, provided that the listeners are looked up after the commit.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use millrace_node::{LastValueConfirm, LiveConfirm};
use millrace_types::{ErrorCode, Refusal};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::single::LiveCopy;
use super::{Allowance, Confirmation, Destinations, PUBLISHER_BYTES_MAX, RepeatingPublisher};
use crate::base::tasks::{Kind, draining};
use crate::publish::unanswered;

/// What a message takes besides its texts and its record.
const MESSAGE_OVERHEAD_BYTES: usize = 512;
/// Pause before a last value is sent again to a shard that lacks disk space.
const FULL_PAUSE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct HeldBack {
    pub(super) memory: Allowance<PUBLISHER_BYTES_MAX>,
    /// `None` while no task runs.
    waiting: Mutex<Option<VecDeque<HeldMessage>>>,
    /// True if a last value is stored late, and may replace those behind it. They are then stored
    /// again, one by one, and new messages wait until all are done.
    is_late: AtomicBool,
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
    pub(super) async fn hold_back(&self, mut all: Destinations) -> Confirmation {
        let (cluster, held_back) = (&self.0.cluster, self.0.held_back.get_or_init(Box::default));
        if held_back.is_late.load(Ordering::Relaxed) {
            held_back.memory.emptied().await;
            held_back.is_late.store(false, Ordering::Relaxed);
        }
        let live = all.live.as_ref();
        let bytes = live.map_or(0, |it| it.message.size())
            + all.message.as_ref().map_or(0, |it| it.encoded_len())
            + all.shards.memory_bytes()
            + MESSAGE_OVERHEAD_BYTES;
        let own = held_back.memory.reserve(bytes).await;
        let memory = [own, cluster.gathering().held_back.reserve(bytes).await];
        let mut kept = None;
        if let Some(live) = live.filter(|it| it.message.retain) {
            let (exchange, value) = (live.exchange.address(), Arc::clone(&live.message));
            kept = Some(cluster.broker().keep_last_value(exchange, value).await);
        }
        let mut confirmation = Confirmation::default();
        if all.live.is_none() && all.shards.result.is_none() && !all.shards.is_empty() {
            // `routed` tells neither the number of copies nor the targets that have refused.
            all.shards.result = Some(confirmation.expect_stored());
        }
        let (routed, confirm) = oneshot::channel();
        let mut waiting = held_back.waiting.lock();
        if waiting.is_none() {
            let task = self.clone().release_all();
            cluster.tasks().spawn(Kind::Stream, "held messages", task);
        }
        waiting.get_or_insert_default().push_back(HeldMessage {
            all,
            kept,
            routed,
            memory,
        });
        let taken = async { confirm.await.map_err(|_| unanswered())?.into_live().await };
        confirmation.with_subscribers(LiveConfirm::after(taken))
    }

    async fn release_all(self) -> Result<(), Infallible> {
        let cluster = &self.0.cluster;
        while let Some(mut all) = self.take_held() {
            let copies = Vec::from_iter(all.iter_mut().map(|it| &mut it.all.shards));
            tokio::select! {
                biased;
                () = cluster.tasks().stop().ended() => {}
                () = cluster.follow_first_attempts(copies) => {}
            }
            for held in all {
                let routed = tokio::select! {
                    biased;
                    () = cluster.tasks().stop().ended() => Err(draining().unknown()),
                    routed = self.release(held.all, held.kept, &held.routed) => routed,
                };
                let confirmation = routed.unwrap_or_else(Confirmation::refused);
                // The client may not want a confirmation.
                held.routed.send(confirmation).ok();
                drop(held.memory);
            }
        }
        Ok(())
    }

    async fn release(
        &self,
        all: Destinations,
        kept: Option<LastValueConfirm>,
        reply: &oneshot::Sender<Confirmation>,
    ) -> Result<Confirmation, Refusal> {
        let is_kept = kept.is_some();
        if let Some((kept, live)) = kept.zip(all.live.as_ref()) {
            self.until_kept(kept, live, reply).await?;
        }
        let cluster = &self.0.cluster;
        let view = if all.live.is_some() {
            let view = cluster.patiently().run(|| cluster.broker().routing_view());
            view.await.map_err(Refusal::unknown)?
        } else {
            cluster.present_view()
        };
        let routed = self.deliver(&view, all).await;
        if !is_kept {
            return Ok(routed);
        }
        // The last value is stored, whatever a queue says.
        let taken = async { routed.into_live().await.map_err(Refusal::unknown) };
        Ok(Confirmation::default().with_subscribers(LiveConfirm::after(taken)))
    }

    /// Waits for the commit of a last value. For a client that cannot be told of a refusal, this
    /// outlasts a full disk, as long as the client waits for the `reply`.
    async fn until_kept(
        &self,
        first: LastValueConfirm,
        live: &LiveCopy,
        reply: &oneshot::Sender<Confirmation>,
    ) -> Result<(), Refusal> {
        let is_late = &self.0.held_back.get_or_init(Box::default).is_late;
        let (broker, exchange) = (self.0.cluster.broker(), live.exchange.address());
        let keep = || broker.keep_last_value(exchange, Arc::clone(&live.message));
        let mut kept = first.await;
        if is_late.load(Ordering::Relaxed) {
            kept = keep().await.await;
        }
        while matches!(&kept, Err(it) if it.code == ErrorCode::DiskFull)
            && live.arrears.is_some()
            && !reply.is_closed()
        {
            is_late.store(true, Ordering::Relaxed);
            tokio::time::sleep(FULL_PAUSE).await;
            kept = keep().await.await;
        }
        kept
    }

    /// All messages that wait; after `None`, the task has to end.
    fn take_held(&self) -> Option<VecDeque<HeldMessage>> {
        let mut waiting = self.0.held_back.get()?.waiting.lock();
        let all = waiting.take().filter(|it| !it.is_empty())?;
        *waiting = Some(VecDeque::new());
        Some(all)
    }
}
