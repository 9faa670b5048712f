//! All that this node has for one home shard: its connections there, their changes on the way to
//! the shard, and what they wait for. The tasks in `sending` and `polling` do the talking.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::{Duration, Instant};

use millrace_engine::client_sessions::{ClientChange, ClientHost, Farewell};
use millrace_types::{ErrorCode, Refusal, ShardId};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};

use super::api::{Confirmed, SessionEnd};
use super::calls::Fetch;
use super::mailbox::Mailbox;
use super::order::{OrderQueue, OrderReply, OutboxPlace, SessionOrder};
use crate::base::options::{PUBLISH_WAIT_MAX, RETRY_AFTER_MS};
use crate::base::refusals::not_yet;
use crate::shards::core::Core;

/// Memory of a link for connects and publishes that are not committed. Further ones wait.
const ORDERS_BYTES_MAX: u32 = 8 << 20;
/// What a connect or publish counts as, besides its message.
const ORDER_BYTES: usize = 512;

/// This node's side of one home shard.
pub(super) struct HomeLink {
    pub(super) shard: ShardId,
    pub(super) host: ClientHost,
    pub(super) has_orders: Notify,
    pub(super) has_fetches: Notify,
    pub(super) has_connections: Notify,
    pub(super) awaits_outbox: Notify,
    is_flushed: Notify,
    /// Memory of the messages in mailboxes.
    pub(super) fetched_bytes: Arc<AtomicUsize>,
    pub(super) fetched_bytes_max: usize,
    order_bytes: Arc<Semaphore>,
    state: Mutex<LinkState>,
}

/// The lock of a mailbox may be taken while this one is held, and never the other way round.
#[derive(Default)]
pub(super) struct LinkState {
    pub(super) orders: OrderQueue,
    /// By epoch.
    pub(super) connections: BTreeMap<u64, Arc<Mailbox>>,
    /// The connections whose `Fetch` the leader has not been sent.
    pub(super) fetches: BTreeSet<u64>,
    /// The leader has heard from this node, and has led, at this time or later.
    pub(super) confirmed: Option<Instant>,
    /// Why the leader has no room for messages.
    pub(super) shortage: Option<Refusal>,
}

/// How a connection leaves its session.
pub(super) struct Departure {
    pub(super) farewell: Farewell,
    pub(super) expiry: Option<Duration>,
    pub(super) reply: OrderReply,
}

impl From<Farewell> for Departure {
    fn from(farewell: Farewell) -> Self {
        Self {
            farewell,
            expiry: None,
            reply: OrderReply::Nobody,
        }
    }
}

impl HomeLink {
    pub(super) fn new(shard: ShardId, host: ClientHost, fetched_bytes_max: usize) -> Self {
        Self {
            shard,
            host,
            has_orders: Notify::new(),
            has_fetches: Notify::new(),
            has_connections: Notify::new(),
            awaits_outbox: Notify::new(),
            is_flushed: Notify::new(),
            fetched_bytes: Arc::default(),
            fetched_bytes_max,
            order_bytes: Arc::new(Semaphore::new(ORDERS_BYTES_MAX as usize)),
            state: Mutex::default(),
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, LinkState> {
        self.state.lock()
    }

    /// Waits until there is memory for an order with a record of this size.
    pub(super) async fn reserve(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let bytes = u32::try_from(bytes + ORDER_BYTES).unwrap_or(u32::MAX);
        let semaphore = Arc::clone(&self.order_bytes);
        // The semaphore is never closed.
        let permit = semaphore.acquire_many_owned(bytes.min(ORDERS_BYTES_MAX));
        permit.await.ok()
    }

    /// Like `reserve` for a publish, which also needs room at the leader.
    ///
    /// # Errors
    /// `DISK_FULL`; `OVERLOADED` if the leader's memory stays full for some seconds.
    pub(super) async fn admit(
        &self,
        core: &Core,
        bytes: usize,
    ) -> Result<Option<OwnedSemaphorePermit>, Refusal> {
        let until = core.host.now() + PUBLISH_WAIT_MAX;
        loop {
            match self.shortage(core) {
                None => return Ok(self.reserve(bytes).await),
                Some(it) if it.code == ErrorCode::Overloaded && core.host.now() < until => {}
                Some(refusal) => return Err(refusal),
            }
            core.host.sleep(Duration::from_millis(RETRY_AFTER_MS)).await;
        }
    }

    /// Why the shard has no room for a publish.
    pub(super) fn shortage(&self, core: &Core) -> Option<Refusal> {
        // A poll tells of the leader a moment later; a replica on this node knows at once.
        let own = core
            .hosts(self.shard)
            .then(|| core.check_room_of(self.shard));
        own.and_then(Result::err)
            .or_else(|| self.state().shortage.clone())
    }

    /// Queues a change. One of a connection that the link has closed is refused.
    pub(super) fn order(&self, order: SessionOrder) {
        let mut state = self.state();
        if let Some(epoch) = order.change.epoch()
            && !state.connections.contains_key(&epoch)
        {
            return order.reply.answer(Err(self.refusal(&SessionEnd::CutOff)));
        }
        state.orders.push(order);
        drop(state);
        self.has_orders.notify_one();
    }

    /// Confirms with `result` once the outbox has routed the messages up to this place.
    pub(super) fn confirm_after(
        &self,
        place: OutboxPlace,
        reply: oneshot::Sender<Confirmed>,
        result: bool,
    ) {
        self.state().orders.await_routing(place, reply, result);
        self.awaits_outbox.notify_one();
    }

    pub(super) fn acknowledge(&self, epoch: u64, number: u64) {
        self.state().orders.acknowledge(epoch, number);
        self.has_orders.notify_one();
    }

    /// Has the leader told what the mailbox of a connection waits for.
    pub(super) fn fetch(&self, epoch: u64) {
        self.state().fetches.insert(epoch);
        self.has_fetches.notify_one();
    }

    /// Adds a connection that a batch, sent at `sent`, has made.
    pub(super) fn add(&self, epoch: u64, fetch: Fetch, sent: Instant) -> Arc<Mailbox> {
        let mailbox = Arc::new(Mailbox::new(fetch));
        let mut state = self.state();
        // Later batches do not extend the lease: only polls tell connections that they have ended.
        if state.connections.is_empty() {
            state.confirmed = Some(sent);
            self.has_connections.notify_one();
        }
        state.connections.insert(epoch, Arc::clone(&mailbox));
        drop(state);
        self.fetch(epoch);
        mailbox
    }

    /// Disconnects a connection, unless that has happened.
    pub(super) fn close(&self, epoch: u64, leaving: Departure) {
        let mut state = self.state();
        if let Some(mailbox) = state.connections.remove(&epoch) {
            state.disconnect(epoch, &mailbox, leaving);
            self.has_orders.notify_one();
        }
    }

    /// Ends and disconnects all connections.
    pub(super) fn close_all(&self, end: &SessionEnd, farewell: Farewell) {
        let mut state = self.state();
        for (epoch, mailbox) in std::mem::take(&mut state.connections) {
            mailbox.end(end.clone());
            state.disconnect(epoch, &mailbox, farewell.into());
        }
        state.orders.refuse_connected(&self.refusal(end));
        self.has_orders.notify_one();
    }

    /// Waits until no change is left to commit.
    pub(super) async fn flushed(&self) {
        while !self.state().orders.is_empty() {
            self.is_flushed.notified().await;
        }
    }

    pub(super) fn note_flushed(&self) {
        self.is_flushed.notify_one();
    }

    /// The refusal of a call of a connection that has ended.
    pub(super) fn refusal(&self, end: &SessionEnd) -> Refusal {
        match end {
            SessionEnd::TakenOver => {
                let text = "another connection has taken the client id";
                Refusal::new(ErrorCode::SessionTakenOver, text)
            }
            SessionEnd::Deleted => {
                Refusal::new(ErrorCode::NoSuchSession, "the session was deleted")
            }
            SessionEnd::CutOff => {
                let text = format!(
                    "shard {}, which has the session, does not answer",
                    self.shard
                );
                not_yet(text).with("shard", self.shard.to_string())
            }
            SessionEnd::Refused(refusal) => refusal.clone(),
        }
    }
}

impl LinkState {
    fn disconnect(&mut self, epoch: u64, mailbox: &Mailbox, leaving: Departure) {
        self.fetches.remove(&epoch);
        let change = ClientChange::Disconnect {
            epoch,
            farewell: leaving.farewell,
            expiry_ms: leaving.expiry.map(millis),
            sent_end: Some(mailbox.taken_end()),
        };
        self.orders.push(SessionOrder::new(change, leaving.reply));
    }
}

pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
