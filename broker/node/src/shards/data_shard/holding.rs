//! Decides what the leader of a restored shard must not remove yet.

use std::sync::atomic::Ordering;

use millrace_engine::group::Group;
use millrace_engine::outcome::Outcome;
use millrace_engine::{HoldStage, Partition};
use millrace_types::ErrorCode;

use super::DataShard;
use crate::base::options::RETRY_AFTER_MS;
use crate::view::catalogue_view::CatalogueView;

impl DataShard {
    /// Makes the refusal of a restored object temporary while its declaration may be on its way.
    /// Clients that have stayed running would take `ORPHANED` as final.
    pub(super) fn soften_orphaned(&self, outcome: &mut Outcome) {
        match outcome {
            _ if self.shard().hold() == HoldStage::Never => {}
            Outcome::Several(all) => all.iter_mut().for_each(|it| self.soften_orphaned(it)),
            Outcome::Refused(refusal) if refusal.code == ErrorCode::Orphaned => {
                let catalogue = &self.core.catalogue;
                if catalogue.expects_topology.load(Ordering::Relaxed)
                    || self.shard().configured_revision() < catalogue.view.borrow().revision()
                {
                    refusal.code = ErrorCode::ShardUnavailable;
                    refusal.retry_after_ms = Some(RETRY_AFTER_MS);
                }
            }
            _ => {}
        }
    }

    /// Says in the log that a restore has kept expired messages.
    pub(super) fn log_kept_expired(&self) {
        if let messages @ 1.. = self.shard().kept_expired() {
            tracing::warn!(shard = %self.id, messages,
                "restored messages are past their TTL or retention; they are kept until \
                 `millrace resume --all`");
        }
    }

    /// True if neither retention nor compaction may touch a partition: the shard is on hold, or a
    /// restored queue that has yet to copy from it waits for its resource.
    pub(super) fn keeps_all(&self, partition: &Partition) -> bool {
        match self.shard().hold() {
            HoldStage::Never => false,
            HoldStage::Held => true,
            HoldStage::Ended => {
                let view = self.core.catalogue.view.borrow();
                let topology = view.topology().ok();
                topology.is_none_or(|it| it.has_waiting_queue(partition.topic()))
            }
        }
    }
}

/// True if a group has cursors in a restored topic that waits for its resource. Its members cannot
/// use it yet, so it must not expire.
pub(super) fn awaits_topic(group: &Group, view: &CatalogueView) -> bool {
    group.cursors().keys().any(|topic| view.is_waiting(topic))
}
