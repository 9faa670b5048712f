//! What a backup reads: the shards of a cluster at one moment.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use millrace_storage::{CutRead, LogRange, ShardOutline};
use millrace_types::{Refusal, Wall};

use crate::Provenance;

/// All shards at one moment.
pub struct Source {
    /// A random number, by which later cuts tell whether they continue this one.
    pub cut: u64,
    /// The time of day at the moment.
    pub moment: Wall,
    /// The longest time for which a shard took no commands.
    pub pause: Duration,
    /// The cluster's feature level at the moment.
    pub feature_level: u32,
    /// What the cluster knows about itself. The backup adds its series.
    pub provenance: Provenance,
    /// Shard 0 and all data shards, in order of their ids.
    pub shards: Vec<Arc<dyn ShardSource>>,
}

/// One shard of a [`Source`].
pub trait ShardSource: Send + Sync {
    /// The messages that were alive at the moment.
    fn outline(&self) -> &ShardOutline;

    /// True if the shard's history has gone through this earlier cut.
    fn continues(&self, cut: u64) -> bool;

    /// The engine's snapshot.
    fn state(&self) -> BoxFuture<'_, Result<Bytes, Refusal>>;

    /// Reads the live messages of these ranges. It may return less than `bytes_max`, but always
    /// makes progress.
    fn read<'a>(
        &'a self,
        ranges: &'a [LogRange],
        bytes_max: u64,
    ) -> BoxFuture<'a, Result<CutRead, Refusal>>;
}
