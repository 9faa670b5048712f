//! The messages of one publisher that shards have refused for lack of disk space. Each is offered
//! again to these shards alone, so watchers and all other inboxes get it once.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use millrace_types::{ErrorCode, Refusal};
use parking_lot::Mutex;

use super::confirm::{LiveConfirm, LiveReceipt};
use super::hub::ExchangeHub;
use super::lanes::{LaneEntry, LaneId};
use super::message::LiveMessage;

/// Pause before a message is offered again.
const OFFER_PAUSE: Duration = Duration::from_secs(1);

/// The messages that one publisher owes to inboxes. While a shard lacks one, the later ones for it
/// are kept here too, so the publisher has to bound its open messages. Clones share the messages.
#[derive(Clone, Default)]
pub struct InboxArrears(Arc<Mutex<Vec<Arc<OwedOffer>>>>);

struct OwedOffer {
    hub: Arc<ExchangeHub>,
    id: LaneId,
    message: Arc<LiveMessage>,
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
            match owed.send().await {
                Ok(_) => self.0.lock().retain(|it| !Arc::ptr_eq(it, &owed)),
                Err(refusal) if refusal.code == ErrorCode::DiskFull => {
                    owed.hub.live.host.sleep(OFFER_PAUSE).await;
                }
                Err(refusal) => return Err(refusal),
            }
        }
        Ok(())
    }

    /// True if the target of a lane lacks a message.
    pub(super) fn has_lane(&self, hub: &Arc<ExchangeHub>, id: LaneId) -> bool {
        let all = self.0.lock();
        all.iter()
            .any(|it| it.id == id && Arc::ptr_eq(&it.hub, hub))
    }

    /// The caller holds the lock of the lanes, so that no later message enters the lane first.
    pub(super) fn push(&self, hub: &Arc<ExchangeHub>, id: LaneId, message: &Arc<LiveMessage>) {
        let (hub, message) = (Arc::clone(hub), Arc::clone(message));
        self.0.lock().push(Arc::new(OwedOffer { hub, id, message }));
    }

    fn first_of(&self, message: &Arc<LiveMessage>) -> Option<Arc<OwedOffer>> {
        let all = self.0.lock();
        all.iter()
            .find(|it| Arc::ptr_eq(&it.message, message))
            .cloned()
    }
}

impl OwedOffer {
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
