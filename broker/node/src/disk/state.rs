//! The replicated state of either kind of shard, as checkpoints and snapshots see it.

use std::sync::Arc;

use millrace_engine::Shard;
use millrace_engine::catalogue::Catalogue;
use millrace_storage::{EncodeSnapshot, Store};
use millrace_types::{Elapsed, LogIndex, Wall};

use super::recovery::Apply;
use crate::model::cuts::StateFacts;

/// The state that results from a shard's log.
pub(crate) trait ShardState: Apply + Sized {
    fn applied(&self) -> LogIndex;

    /// Wall time and shard time of the last command.
    fn time(&self) -> (Wall, Elapsed);

    /// The message bodies.
    fn store(&self) -> &Arc<Store>;

    /// Freezes the current state, so that another thread can encode it.
    fn freeze(&self) -> EncodeSnapshot;

    /// What the coordinator of a cut has to know of the state.
    fn facts(&self) -> StateFacts;

    /// The state of a snapshot, which replaces this one; `None` if the snapshot is of the other
    /// kind of shard.
    fn successor(&self, snapshot: SnapshotState, store: Arc<Store>) -> Option<Self>;

    /// Splits the state into the message bodies and the rest.
    fn into_parts(self) -> (Arc<Store>, Box<dyn Send>);
}

/// The state of a shard in memory.
pub(crate) enum SnapshotState {
    /// The state of the metadata shard.
    Metadata(Box<Catalogue>),
    /// The state of a data shard.
    Data(Box<Shard>),
}
