//! Decides what the leader of a restored shard must not remove yet.

use millrace_engine::group::Group;
use millrace_engine::{HoldStage, Partition};

use super::DataShard;
use crate::catalogue::view::CatalogueView;

impl DataShard {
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
                let view = self.node.catalogue.view.borrow();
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
