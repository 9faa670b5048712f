//! Messages of a `Receive` answer on their way to the caller. If the caller goes away before the
//! answer has left the broker, the messages go back to their queue at once, and no failure counts.
//! If the answer left so late that the caller may have given up already, the end of the leases does
//! not count either.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use bytes::Bytes;
use millrace_engine::command::Settle;

use super::settle;
use crate::base::tag::Tag;
use crate::model::requests::SettleTag;
use crate::shards::core::Core;
use crate::shards::worker::input::Input;

/// Releases its messages when it is dropped, unless they have been sent.
#[must_use = "dropping it gives the messages back"]
pub struct Handover {
    core: Arc<Core>,
    tags: Vec<Bytes>,
    /// An answer that leaves the broker after this time may reach its caller too late.
    in_time: Option<Instant>,
    is_sent: AtomicBool,
}

impl Handover {
    pub(crate) const fn new(core: Arc<Core>, tags: Vec<Bytes>, in_time: Option<Instant>) -> Self {
        Self {
            core,
            tags,
            in_time,
            is_sent: AtomicBool::new(false),
        }
    }

    /// Notes that the whole answer has left the broker.
    pub fn sent(&self) {
        let was_sent = self.is_sent.swap(true, Ordering::Relaxed);
        let now = self.core.host.now();
        let is_late = self.in_time.is_some_and(|in_time| now > in_time);
        let call = self.tags.first().filter(|_| is_late && !was_sent);
        if let Some(Tag { shard, owner, .. }) = call.and_then(|tag| Tag::decode(tag))
            && let Ok(slot) = self.core.slots.serving(shard)
        {
            slot.inbox.send(Input::Doubt(shard, owner));
        }
    }
}

impl Drop for Handover {
    fn drop(&mut self) {
        if *self.is_sent.get_mut() || self.tags.is_empty() {
            return;
        }
        let release = |tag| SettleTag {
            tag,
            settle: Settle::Release { delay_ms: 0 },
            lease: None,
        };
        let settlements = std::mem::take(&mut self.tags).into_iter().map(release);
        // If the release fails, the leases end by themselves.
        let settlements: Vec<SettleTag> = settlements.collect();
        settle::start(&self.core, None, &settlements, |_results| {});
    }
}

impl std::fmt::Debug for Handover {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Handover")
            .field("messages", &self.tags.len())
            .field("is_sent", &self.is_sent)
            .finish_non_exhaustive()
    }
}
