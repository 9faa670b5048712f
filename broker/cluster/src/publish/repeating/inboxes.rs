//! Offers a message to the inboxes again after a full disk has refused it. Each attempt also passes
//! the watchers, so all but the first carry a mark by which their readers skip them.
//!
//! The refusal names no shard, so the inboxes of a shard that has room get each attempt.

use std::sync::Arc;

use millrace_node::LiveMessage;
use millrace_types::{Address, ErrorCode, Refusal};

use super::waiting::PAUSE_MAX;
use super::{Destinations, RepeatingPublisher};

/// The mark. No connection has this epoch, and only last values compare epochs.
const REPEATED: u64 = u64::MAX;

/// True if watchers have got this message before, so that their readers have to skip it.
#[must_use]
pub fn is_for_inboxes_only(message: &LiveMessage) -> bool {
    message.epoch == Some(REPEATED)
}

/// The copy of a message for watchers and inboxes.
pub(super) struct InboxOffer {
    message: Arc<LiveMessage>,
    /// The exchanges with subscribers, besides the one that it was published to.
    further: Vec<Address>,
    /// Set if the copy was kept back, so that it does not overtake an earlier one.
    behind: Option<Arc<()>>,
}

impl InboxOffer {
    /// Keeps the copy back if `waiting` has another owner.
    pub(super) fn of(all: &mut Destinations, waiting: &Arc<()>) -> Option<Self> {
        let live = all.live.as_mut().filter(|it| !it.is_delayed)?;
        live.is_delayed = Arc::strong_count(waiting) > 1;
        Some(Self {
            message: Arc::clone(&live.message),
            further: all.listened.clone(),
            behind: live.is_delayed.then(|| Arc::clone(waiting)),
        })
    }

    /// True if only inboxes or watchers lack the message after this result. The refusal of a
    /// retained message may be that of its last value.
    pub(super) fn is_owed(&self, taken: &Result<bool, Refusal>) -> bool {
        match taken {
            Ok(_) => self.behind.is_some(),
            Err(refusal) => refusal.code == ErrorCode::DiskFull && !self.message.retain,
        }
    }
}

impl RepeatingPublisher {
    /// Returns when the inboxes have the message.
    pub(super) async fn complete_offer(
        &self,
        exchange: &Address,
        offer: InboxOffer,
    ) -> Result<(), Refusal> {
        let cluster = &self.0.cluster;
        let mut marked = LiveMessage::clone(&offer.message);
        marked.epoch = Some(REPEATED);
        let marked = Arc::new(marked);
        let mut missing = vec![exchange.clone()];
        missing.extend(offer.further);
        for address in missing {
            let subscribers = cluster.broker().live_exchange(&address);
            let mut is_first = offer.behind.is_some();
            loop {
                let view = cluster.patiently().run(|| cluster.broker().routing_view());
                let view = view.await.map_err(Refusal::unknown)?;
                let message = if is_first { &offer.message } else { &marked };
                let confirm = subscribers.publish(&view, Arc::clone(message)).await;
                match confirm.await {
                    Ok(_) => break,
                    Err(refusal) if refusal.code == ErrorCode::DiskFull => is_first = false,
                    Err(refusal) => return Err(refusal.unknown()),
                }
                tokio::time::sleep(PAUSE_MAX).await;
            }
        }
        Ok(())
    }
}
