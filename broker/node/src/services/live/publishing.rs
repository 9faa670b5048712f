//! The ways in which messages of an exchange enter: each goes to the watchers of this node at once,
//! and into the lanes of the listeners that the catalogue names.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use millrace_engine::catalogue::Topology;
use millrace_proto::v1;
use millrace_types::{Address, LiveSource, LogId, Qos, Refusal, Wall};

use super::arrears::InboxArrears;
use super::confirm::{LiveConfirm, LiveReceipt};
use super::figures::count;
use super::hub::ExchangeHub;
use super::lanes::{LaneEntry, LaneId, LaneRoom, NumberedBatch, STALLED_AFTER};
use super::message::LiveMessage;
use super::{Live, give_way};
use crate::view::catalogue_view::CatalogueView;

/// Bits of an incarnation that are random. The others are the time of the start, so two starts
/// differ even if the clock was set back.
const INCARNATION_RANDOM_BITS: u32 = 16;

/// The subscribers of one exchange, for a publisher that sends many messages. Cheap to clone.
#[derive(Clone)]
pub struct LiveExchange(Arc<ExchangeHub>);

impl LiveExchange {
    pub(crate) fn new(live: &Arc<Live>, exchange: &Address) -> Self {
        Self(ExchangeHub::of(live, exchange))
    }

    /// Address of the exchange.
    #[must_use]
    pub fn address(&self) -> &Address {
        &self.0.exchange
    }

    /// The address as text, without the work of formatting it.
    #[must_use]
    pub fn address_text(&self) -> &str {
        &self.0.exchange_text
    }

    /// Sends a message to the watchers on all nodes and, from QoS 1 on, to the inboxes. `view` has
    /// to come from `routing_view`. Messages keep the order of the calls. Waits while a lane is
    /// full; a call that is dropped has sent the message to all or to none.
    ///
    /// With QoS 0 the confirm is decided at once, and is also true if another node has watchers.
    /// With `arrears`, a full disk is no refusal: the message is kept there for the shard.
    pub async fn publish(
        &self,
        view: &CatalogueView,
        message: Arc<LiveMessage>,
        arrears: Option<&InboxArrears>,
    ) -> LiveConfirm {
        let (hub, live) = (&self.0, &self.0.live);
        let topology = match view.topology() {
            Ok(topology) => topology,
            Err(refusal) => return LiveConfirm::ready(Err(refusal)),
        };
        let has_targets = hub.targets(topology, message.qos).next().is_some();
        let is_awaited = has_targets && message.qos > Qos::AtMostOnce;
        let mut awaited =
            is_awaited.then(|| LiveReceipt::with_arrears(&live.host, arrears.cloned()));
        if has_targets {
            let receipt = awaited.as_ref().map(|(receipt, _)| receipt);
            let enqueue = || hub.try_enqueue(topology, &message, receipt);
            if !enqueue() {
                Box::pin(hub.until_lanes_allow(enqueue)).await;
            }
        }
        count(&live.counters.published, 1);
        let local = hub.deliver(&message);
        if local.reach.pause_ms > 0 {
            awaited.get_or_insert_with(|| LiveReceipt::new(&live.host));
        }
        let confirm = match awaited {
            Some((receipt, confirm)) => {
                receipt.expect_answer().answer(local.reach, live.host.now());
                confirm
            }
            None => LiveConfirm::ready(Ok(local.reach.is_hit || has_targets)),
        };
        if local.is_crowded {
            give_way().await;
        }
        confirm
    }

    /// Waits until the messages that were published before have arrived, also those with QoS 0.
    /// Does not wait for a node or shard that has stopped answering. Cancel-safe.
    pub async fn flushed(&self) {
        let live = &self.0.live;
        if let Some(&source) = live.source.get() {
            let last = live.last_number.load(Ordering::Relaxed);
            self.0
                .until_lanes_allow(|| self.0.has_sent(source, last))
                .await;
        }
    }
}

impl fmt::Debug for LiveExchange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("LiveExchange").field(self.address()).finish()
    }
}

impl ExchangeHub {
    /// Numbers a message and appends it to all of its lanes. Returns false if it has to wait.
    fn try_enqueue(
        self: &Arc<Self>,
        topology: &Topology,
        message: &Arc<LiveMessage>,
        receipt: Option<&Arc<LiveReceipt>>,
    ) -> bool {
        let source = self.live.live_source();
        let ids = || (self.targets(topology, message.qos)).map(|target| LaneId { source, target });
        let mut lanes = self.lanes.lock();
        let has_to_wait = |id| match self.room(&lanes, id) {
            LaneRoom::Free => false,
            LaneRoom::Full => true,
            LaneRoom::Stalled => receipt.is_some(),
        };
        if ids().any(has_to_wait) {
            return false;
        }
        let number = self.live.last_number.fetch_add(1, Ordering::Relaxed) + 1;
        for id in ids() {
            if let Some(receipt) = receipt
                && let Some(arrears) = &receipt.arrears
                && arrears.has_lane(self, id)
            {
                arrears.push(self, id, message, receipt);
                continue;
            }
            let entry = LaneEntry {
                number,
                message: Arc::clone(message),
                receipt: receipt.map(LiveReceipt::expect_answer),
            };
            self.append(&mut lanes, id, entry);
        }
        true
    }

    /// Appends all messages to their lanes, or none. Returns false if they have to wait.
    fn try_enqueue_numbered(
        self: &Arc<Self>,
        topology: &Topology,
        source: LiveSource,
        messages: &NumberedBatch,
        receipts: &[Arc<LiveReceipt>],
    ) -> bool {
        let ids = |qos| (self.targets(topology, qos)).map(|target| LaneId { source, target });
        let mut lanes = self.lanes.lock();
        if ids(Qos::ExactlyOnce).any(|id| self.room(&lanes, id) != LaneRoom::Free) {
            return false;
        }
        for ((number, message), receipt) in messages.iter().zip(receipts.iter().cycle()) {
            for id in ids(message.qos) {
                let entry = LaneEntry {
                    number: *number,
                    message: Arc::clone(message),
                    receipt: Some(receipt.expect_answer()),
                };
                self.append(&mut lanes, id, entry);
            }
        }
        true
    }

    /// Sends messages that their source has numbered. There is one receipt for all, or for each.
    async fn send_numbered(
        self: &Arc<Self>,
        topology: &Topology,
        source: LiveSource,
        messages: &NumberedBatch,
        receipts: Vec<Arc<LiveReceipt>>,
    ) {
        let enqueue = || self.try_enqueue_numbered(topology, source, messages, &receipts);
        self.until_lanes_allow(enqueue).await;
        count(&self.live.counters.published, messages.len() as u64);
        let answers = self.receive(source, messages).await;
        for (reach, receipt) in answers.into_iter().zip(receipts.iter().cycle()) {
            receipt.expect_answer().answer(reach, self.live.host.now());
        }
    }

    /// Calls `attempt` whenever a lane may have changed, until it returns true.
    async fn until_lanes_allow(&self, attempt: impl Fn() -> bool) {
        loop {
            let moved = self.lane_room.notified();
            if attempt() {
                return;
            }
            self.live.host.within(STALLED_AFTER, moved).await;
        }
    }
}

impl Live {
    /// As `Broker::pass_to_listeners`.
    pub(crate) async fn pass_to_listeners(
        self: &Arc<Self>,
        view: &CatalogueView,
        exchanges: &[&Address],
        message: &v1::Message,
    ) -> LiveConfirm {
        let mut confirm = LiveConfirm::ready(Ok(false));
        if exchanges.is_empty() {
            return confirm;
        }
        let Some(live) = for_listeners(message, self.system_time()) else {
            return confirm;
        };
        for exchange in exchanges {
            let subscribers = LiveExchange(self.reviewed_hub(view, exchange));
            let arrears = Some(&subscribers.0.arrears);
            confirm = confirm.and(subscribers.publish(view, Arc::clone(&live), arrears).await);
        }
        confirm
    }

    /// As `deliver_numbered`, for the dead letters of a queue. Returns the numbers of those that
    /// were sent, each with its confirm.
    pub(crate) async fn pass_dead_letters(
        self: &Arc<Self>,
        view: &CatalogueView,
        (queue, exchange): (LogId, &Address),
        letters: &[(u64, v1::Message)],
    ) -> Result<Vec<(u64, LiveConfirm)>, Refusal> {
        let (source, now) = (LiveSource::DeadLetters(queue), self.system_time());
        let messages = letters.iter();
        let messages = messages.filter_map(|(number, it)| Some((*number, for_listeners(it, now)?)));
        let messages = NumberedBatch::from_iter(messages);
        let each = messages.iter().map(|_| LiveReceipt::new(&self.host));
        let (receipts, confirms): (_, Vec<_>) = each.unzip();
        let hub = self.reviewed_hub(view, exchange);
        (hub.send_numbered(view.topology()?, source, &messages, receipts)).await;
        Ok(messages.iter().map(|it| it.0).zip(confirms).collect())
    }

    fn reviewed_hub(
        self: &Arc<Self>,
        view: &CatalogueView,
        exchange: &Address,
    ) -> Arc<ExchangeHub> {
        let hub = ExchangeHub::of(self, exchange);
        // The entry in the catalogue may be left over from an earlier start of this node.
        if (view.topology()).is_ok_and(|it| it.watched_since(exchange, hub.own).is_some()) {
            hub.review_registration();
        }
        hub
    }

    /// Delivers messages that their source has numbered, in ascending order. Returns when all
    /// watchers and inboxes have them. They skip numbers that they have passed, so any node may
    /// repeat the call. Cancel-safe.
    ///
    /// # Errors
    /// If a shard refuses them, or does not answer for a minute; otherwise as `routing_view`.
    pub(crate) async fn deliver_numbered(
        self: &Arc<Self>,
        source: LiveSource,
        exchange: &Address,
        mut messages: Vec<(u64, Arc<LiveMessage>)>,
    ) -> Result<(), Refusal> {
        let view = self.routing_view().await?;
        let (topology, now) = (view.topology()?, self.system_time());
        if topology.listeners(exchange).next().is_none() {
            return Ok(());
        }
        let is_delayed = |it: v1::Message| LiveMessage::is_delayed(&it, now);
        messages.retain(|(_, live)| !live.message().is_ok_and(is_delayed));
        let hub = ExchangeHub::of(self, exchange);
        let (receipt, confirm) = LiveReceipt::new(&self.host);
        (hub.send_numbered(topology, source, &messages, vec![receipt])).await;
        confirm.await.map(drop)
    }

    /// True if a shard with sessions has left messages of an exchange unanswered for so long.
    pub(crate) fn is_stalled(self: &Arc<Self>, exchange: &Address, time: Duration) -> bool {
        ExchangeHub::of(self, exchange).is_stalled(time)
    }

    /// True if a message of `pass_to_listeners` waits for a shard that lacks disk space.
    pub(crate) fn has_arrears(self: &Arc<Self>, exchange: &Address) -> bool {
        !ExchangeHub::of(self, exchange).arrears.is_empty()
    }

    /// The source of the messages that this node numbers.
    fn live_source(&self) -> LiveSource {
        *self.source.get_or_init(|| {
            let random = self.host.random().unwrap_or_default() >> (64 - INCARNATION_RANDOM_BITS);
            LiveSource::Node {
                node: self.id(),
                incarnation: (self.system_time().as_millis() << INCARNATION_RANDOM_BITS) | random,
            }
        })
    }
}

/// A routed message as subscribers get it; `None` if it is not due.
fn for_listeners(message: &v1::Message, now: Wall) -> Option<Arc<LiveMessage>> {
    if LiveMessage::is_delayed(message, now) {
        return None;
    }
    let mut live = LiveMessage::new(message, Qos::AtLeastOnce, false, None, now);
    // A dead letter does not expire.
    live.ttl_ms.take_if(|_| message.death.is_some());
    Some(Arc::new(live))
}
