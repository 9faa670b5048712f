//! The leases of one connection: those that wait to be sent, in order, and those that were sent.
//! The cost of an operation depends on the leases that it names, not on how many there are.

use std::collections::BTreeMap;
use std::time::Instant;

use millrace_engine::command::LeaseId;
use millrace_engine::outcome::Delivery;
use millrace_types::Offset;

/// Leases that a connection knows of.
#[derive(Debug, Default)]
pub(super) struct Leases {
    /// Deliveries that wait to be sent, in order of arrival.
    waiting: BTreeMap<u64, UnsentDelivery>,
    /// Key of the next delivery in `waiting`.
    next: u64,
    all: BTreeMap<Offset, Lease>,
    /// Number of leases that the client has, and of those whose messages it has begun to handle.
    sent: usize,
    begun: usize,
    /// Whether the client reports which messages it has begun to handle.
    tells_begun: bool,
}

/// A delivery that waits to be sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct UnsentDelivery {
    pub(super) delivery: Delivery,
    pub(super) since: Instant,
}

#[derive(Clone, Copy, Debug)]
struct Lease {
    acquired: u32,
    stage: DeliveryStage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DeliveryStage {
    /// The message waits to be sent, under this key.
    Waits(u64),
    /// The message will not be sent: it goes back to the queue.
    Returned,
    /// The client has the message.
    Sent,
    /// The client has begun to handle the message.
    Begun,
}

impl DeliveryStage {
    const fn is_sent(self) -> bool {
        matches!(self, Self::Sent | Self::Begun)
    }
}

impl Leases {
    /// Number of known leases.
    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    /// Number of leases that were sent and have not ended.
    pub(super) const fn sent_len(&self) -> usize {
        self.sent
    }

    /// A value that changes with each lease that is added or ends.
    pub(super) fn changes(&self) -> (u64, usize) {
        (self.next, self.all.len())
    }

    /// Number of messages that the client says it has begun to handle, and has not settled.
    pub(super) const fn begun_len(&self) -> usize {
        self.begun
    }

    /// Notes that the client has begun to handle these messages.
    pub(super) fn begin(&mut self, held: impl IntoIterator<Item = LeaseId>) {
        for held in held {
            self.tells_begun = true;
            if self.get(&held) == Some(DeliveryStage::Sent) {
                self.put(&held, DeliveryStage::Begun);
            }
        }
    }

    /// Whether the client has ever reported that it has begun to handle a message.
    pub(super) const fn tells_begun(&self) -> bool {
        self.tells_begun
    }

    pub(super) fn has(&self, held: &LeaseId) -> bool {
        self.get(held).is_some()
    }

    /// Whether the client has a message.
    pub(super) fn is_sent(&self, held: &LeaseId) -> bool {
        self.get(held).is_some_and(DeliveryStage::is_sent)
    }

    /// Whether the client has begun to handle a message.
    pub(super) fn is_begun(&self, held: &LeaseId) -> bool {
        self.get(held) == Some(DeliveryStage::Begun)
    }

    /// Whether any delivery waits to be sent.
    pub(super) fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Adds leases of messages that the client has already.
    pub(super) fn claim(&mut self, held: &[LeaseId]) {
        for held in held {
            self.put(held, DeliveryStage::Sent);
        }
    }

    /// Adds deliveries that have to be sent.
    pub(super) fn add(&mut self, deliveries: &[Delivery], since: Instant) {
        for delivery in deliveries {
            let place = self.next;
            self.next += 1;
            self.put(&held(delivery), DeliveryStage::Waits(place));
            let delivery = *delivery;
            self.waiting
                .insert(place, UnsentDelivery { delivery, since });
        }
    }

    /// Since when the first delivery has been waiting.
    pub(super) fn waiting_since(&self) -> Option<Instant> {
        let first = self.waiting.first_key_value();
        first.map(|(_, first)| first.since)
    }

    /// Up to `max` waiting deliveries, in order.
    pub(super) fn first(&self, max: usize) -> Vec<Delivery> {
        let first = self.waiting.values().take(max);
        first.map(|waiting| waiting.delivery).collect()
    }

    /// Whether a delivery is the first that waits.
    pub(super) fn is_first(&self, delivery: &Delivery) -> bool {
        let first = self.waiting.first_key_value();
        first.is_some_and(|(_, first)| first.delivery == *delivery)
    }

    /// Marks the first waiting delivery as sent.
    pub(super) fn send_first(&mut self) -> Option<UnsentDelivery> {
        let (_, waiting) = self.waiting.pop_first()?;
        self.put(&held(&waiting.delivery), DeliveryStage::Sent);
        Some(waiting)
    }

    /// Marks the first waiting delivery as returned to the queue.
    pub(super) fn return_first(&mut self) {
        if let Some((_, waiting)) = self.waiting.pop_first() {
            self.put(&held(&waiting.delivery), DeliveryStage::Returned);
        }
    }

    /// Marks all waiting deliveries as returned to the queue. Returns them.
    pub(super) fn return_all(&mut self) -> Vec<Delivery> {
        let returned = std::mem::take(&mut self.waiting);
        let returned: Vec<Delivery> = returned.into_values().map(|w| w.delivery).collect();
        for delivery in &returned {
            self.put(&held(delivery), DeliveryStage::Returned);
        }
        returned
    }

    /// Returns which of these leases were sent. The others will never be sent.
    pub(super) fn split_sent(&mut self, due: &[LeaseId]) -> Vec<LeaseId> {
        let mut sent = Vec::new();
        for held in due {
            match self.get(held) {
                Some(DeliveryStage::Sent | DeliveryStage::Begun) => sent.push(*held),
                Some(DeliveryStage::Waits(_)) => self.put(held, DeliveryStage::Returned),
                Some(DeliveryStage::Returned) | None => {}
            }
        }
        sent
    }

    /// All leases that were sent and have not ended.
    pub(super) fn sent(&self) -> Vec<LeaseId> {
        let sent = self.all.iter();
        let sent = sent.filter(|(_, lease)| lease.stage.is_sent());
        sent.map(|(offset, lease)| LeaseId {
            offset: *offset,
            acquired: lease.acquired,
        })
        .collect()
    }

    /// Removes a lease that has ended. Returns whether its message was sent.
    pub(super) fn end(&mut self, held: &LeaseId) -> bool {
        let Some(stage) = self.get(held) else {
            return false;
        };
        self.all.remove(&held.offset);
        self.leave(stage);
        stage.is_sent()
    }

    /// Compares the known leases with `leases`, which are all that exist. Returns the leases that
    /// are missing here, and the known ones that have ended.
    pub(super) fn compare(&self, leases: &[Delivery]) -> (Vec<Delivery>, Vec<LeaseId>) {
        let unheard = |delivery: &&Delivery| self.get(&held(delivery)).is_none();
        let missed = leases.iter().filter(unheard).copied().collect();
        let live: BTreeMap<Offset, u32> = leases.iter().map(|d| (d.offset, d.acquired)).collect();
        let known = self.all.iter().map(|(offset, lease)| LeaseId {
            offset: *offset,
            acquired: lease.acquired,
        });
        let over = known.filter(|held| live.get(&held.offset) != Some(&held.acquired));
        (missed, over.collect())
    }

    fn get(&self, held: &LeaseId) -> Option<DeliveryStage> {
        let lease = self.all.get(&held.offset)?;
        (lease.acquired == held.acquired).then_some(lease.stage)
    }

    /// Sets the stage of a lease. It replaces an earlier lease of the same message, which has
    /// ended.
    fn put(&mut self, held: &LeaseId, stage: DeliveryStage) {
        let acquired = held.acquired;
        let old = self.all.insert(held.offset, Lease { acquired, stage });
        if let Some(old) = old {
            self.leave(old.stage);
        }
        self.sent += usize::from(stage.is_sent());
        self.begun += usize::from(stage == DeliveryStage::Begun);
    }

    fn leave(&mut self, stage: DeliveryStage) {
        match stage {
            DeliveryStage::Waits(place) => {
                self.waiting.remove(&place);
            }
            DeliveryStage::Sent => self.sent -= 1,
            DeliveryStage::Begun => {
                self.sent -= 1;
                self.begun -= 1;
            }
            DeliveryStage::Returned => {}
        }
    }
}

const fn held(delivery: &Delivery) -> LeaseId {
    LeaseId {
        offset: delivery.offset,
        acquired: delivery.acquired,
    }
}
