//! The state of the metadata shard: the catalogue, and the time of the last command.

use std::sync::Arc;

use millrace_engine::catalogue::{Catalogue, CatalogueEntry};
use millrace_storage::{EncodeSnapshot, Store};
use millrace_types::{Elapsed, LogIndex, Wall};

use super::state::{ShardState, SnapshotState};
use crate::model::cuts::StateFacts;

pub(crate) struct MetadataState {
    pub(crate) catalogue: Catalogue,
    /// Wall time of the last command.
    pub(crate) wall: Wall,
    /// Shard time of the last command.
    pub(crate) elapsed: Elapsed,
    /// The store of checkpoints. It has no message bodies.
    pub(crate) store: Arc<Store>,
}

impl MetadataState {
    /// Notes the time of a command.
    pub(crate) fn note(&mut self, command: &CatalogueEntry) {
        self.wall = self.wall.max(command.stamp.wall);
        self.elapsed = self.elapsed.max(command.stamp.elapsed);
    }
}

impl ShardState for MetadataState {
    fn applied(&self) -> LogIndex {
        self.catalogue.applied()
    }

    fn time(&self) -> (Wall, Elapsed) {
        (self.wall, self.elapsed)
    }

    fn store(&self) -> &Arc<Store> {
        &self.store
    }

    fn freeze(&self) -> EncodeSnapshot {
        let frozen = self.catalogue.freeze();
        Box::new(move || frozen.encode().into())
    }

    fn facts(&self) -> StateFacts {
        StateFacts::Catalogue {
            data_shards: self.catalogue.topology().data_shards(),
            feature_level: self.catalogue.roster().feature_level(),
        }
    }

    fn successor(&self, snapshot: SnapshotState, store: Arc<Store>) -> Option<Self> {
        match snapshot {
            SnapshotState::Metadata(catalogue) => Some(Self {
                catalogue: *catalogue,
                wall: self.wall,
                elapsed: self.elapsed,
                store,
            }),
            SnapshotState::Data(_) => None,
        }
    }

    fn into_parts(self) -> (Arc<Store>, Box<dyn Send>) {
        (self.store, Box::new(self.catalogue))
    }
}
