//! The messages that shards have refused for lack of disk space. Each is offered again to these
//! shards alone, so watchers and all other inboxes get it once.
//!
//! An MQTT publisher has its own arrears, and delivers them. Messages of other protocols share the
//! arrears of their exchange, which a task delivers; their confirms stay open until then.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use millrace_types::{ErrorCode, Refusal};
use parking_lot::Mutex;

use super::confirm::{LiveConfirm, LiveReceipt};
use super::hub::{ExchangeHub, LiveOutcome};
use super::lanes::{LaneEntry, LaneId};
use super::message::LiveMessage;

/// Pause before a message is offered again.
const OFFER_PAUSE: Duration = Duration::from_secs(1);

/// The messages that a publisher or an exchange owes to inboxes. While a shard lacks one, the later
/// ones for it are kept here too, so publishers have to bound them. Clones share the messages.
#[derive(Clone, Default)]
pub struct InboxArrears(Arc<Mutex<VecDeque<Arc<OwedOffer>>>>);

struct OwedOffer {
    hub: Arc<ExchangeHub>,
    id: LaneId,
    message: Arc<LiveMessage>,
    /// Set in the arrears of an exchange.
    receipt: Option<Arc<LiveReceipt>>,
}

/// The task that delivers the arrears of an exchange, the oldest first.
struct ArrearsTask {
    arrears: InboxArrears,
    /// `None` once the arrears were empty, after which another task may have begun.
    first: Option<Arc<OwedOffer>>,
}

impl InboxArrears {
    /// True if a shard lacks this message, whose confirm has resolved.
    #[must_use]
    pub fn contains(&self, message: &Arc<LiveMessage>) -> bool {
        self.first_of(message).is_some()
    }

    /// Returns when no shard lacks the message. Call it once for each, in the order of publishing.
    ///
    /// # Errors
    /// Any refusal of a shard other than `DISK_FULL`.
    pub async fn deliver(&self, message: &Arc<LiveMessage>) -> Result<(), Refusal> {
        while let Some(owed) = self.first_of(message) {
            owed.deliver().await?;
            self.0.lock().retain(|it| !Arc::ptr_eq(it, &owed));
        }
        Ok(())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// True if the target of a lane lacks a message.
    pub(super) fn has_lane(&self, hub: &Arc<ExchangeHub>, id: LaneId) -> bool {
        let all = self.0.lock();
        all.iter()
            .any(|it| it.id == id && Arc::ptr_eq(&it.hub, hub))
    }

    /// The caller holds the lock of the lanes, so that no later message enters the lane first.
    pub(super) fn push(
        &self,
        hub: &Arc<ExchangeHub>,
        id: LaneId,
        message: &Arc<LiveMessage>,
        receipt: &Arc<LiveReceipt>,
    ) {
        let is_of_exchange = Arc::ptr_eq(&self.0, &hub.arrears.0);
        let owed = Arc::new(OwedOffer {
            hub: Arc::clone(hub),
            id,
            message: Arc::clone(message),
            receipt: is_of_exchange.then(|| receipt.expect_answer()),
        });
        let mut all = self.0.lock();
        let needs_task = is_of_exchange && all.is_empty();
        all.push_back(Arc::clone(&owed));
        drop(all);
        if needs_task {
            let task = ArrearsTask {
                arrears: self.clone(),
                first: Some(owed),
            };
            hub.live.host.spawn(Box::pin(task.run()));
        }
    }

    fn first_of(&self, message: &Arc<LiveMessage>) -> Option<Arc<OwedOffer>> {
        let all = self.0.lock();
        all.iter()
            .find(|it| Arc::ptr_eq(&it.message, message))
            .cloned()
    }
}

impl ArrearsTask {
    async fn run(mut self) {
        while let Some(owed) = self.first.clone() {
            let result = owed.deliver().await;
            if let Some(receipt) = &owed.receipt {
                let reach = |is_hit| LiveOutcome {
                    is_hit,
                    pause_ms: 0,
                };
                match result {
                    Ok(is_hit) => receipt.answer(reach(is_hit), owed.hub.live.host.now()),
                    Err(refusal) => receipt.refuse(&refusal),
                }
            }
            let mut all = self.arrears.0.lock();
            all.pop_front();
            self.first = all.front().cloned();
        }
    }
}

/// A node that stops drops its tasks. The offers would keep their hub, and their confirms open.
impl Drop for ArrearsTask {
    fn drop(&mut self) {
        if self.first.is_some() {
            let all = std::mem::take(&mut *self.arrears.0.lock());
            drop(all);
        }
    }
}

impl OwedOffer {
    /// Offers the message until the shard has disk space. Returns true if an inbox wants it.
    async fn deliver(&self) -> Result<bool, Refusal> {
        loop {
            match self.send().await {
                Err(refusal) if refusal.code == ErrorCode::DiskFull => {
                    self.hub.live.host.sleep(OFFER_PAUSE).await;
                }
                result => return result,
            }
        }
    }

    /// Takes a new number, as the shard may have passed the old one. Does not wait for room in the
    /// lane: the publisher holds the message anyway.
    fn send(&self) -> LiveConfirm {
        let live = &self.hub.live;
        let (receipt, confirm) = LiveReceipt::new(&live.host);
        let mut lanes = self.hub.lanes.lock();
        let entry = LaneEntry {
            number: live.last_number.fetch_add(1, Ordering::Relaxed) + 1,
            message: Arc::clone(&self.message),
            receipt: Some(receipt.expect_answer()),
        };
        self.hub.append(&mut lanes, self.id, entry);
        confirm
    }
}

impl fmt::Debug for InboxArrears {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InboxArrears").finish_non_exhaustive()
    }
}
