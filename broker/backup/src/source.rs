//! What a backup reads: the shards of a cluster at one moment.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use millrace_storage::{CutRead, LogRange, ShardOutline};
use millrace_types::{Refusal, Wall};

/// A [`Cut`], with shards that tests can replace.
pub(crate) struct Source {
    pub(crate) cut: u64,
    pub(crate) moment: Wall,
    pub(crate) pause: Duration,
    pub(crate) feature_level: u32,
    pub(crate) shards: Vec<Arc<dyn ShardSource>>,
}

/// The calls of a [`CutShard`].
pub(crate) trait ShardSource: Send + Sync {
    fn outline(&self) -> &ShardOutline;

    /// True if the shard's history has gone through this earlier cut.
    fn continues(&self, cut: u64) -> bool;

    fn state(&self) -> BoxFuture<'_, Result<Bytes, Refusal>>;

    fn read<'a>(
        &'a self,
        ranges: &'a [LogRange],
        bytes_max: u64,
    ) -> BoxFuture<'a, Result<CutRead, Refusal>>;
}
