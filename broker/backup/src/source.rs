//! What a backup reads: the shards of a cluster at one moment.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use millrace_node::{Cut, CutShard};
use millrace_storage::{CutRead, LogRange, ShardOutline};
use millrace_types::{Refusal, Wall};

use crate::Provenance;

/// A [`Cut`], with shards that tests can replace.
pub(crate) struct Source {
    pub(crate) cut: u64,
    pub(crate) moment: Wall,
    pub(crate) pause: Duration,
    pub(crate) feature_level: u32,
    pub(crate) provenance: Provenance,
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

impl Source {
    pub(crate) fn new(cut: Cut, provenance: Provenance) -> Self {
        let shards = cut.shards.into_iter();
        Self {
            cut: cut.id,
            moment: cut.moment,
            pause: cut.pause,
            feature_level: cut.feature_level,
            provenance: Provenance {
                absent: cut.absent,
                emptied: cut.emptied,
                ..provenance
            },
            shards: shards.map(|shard| Arc::new(shard) as _).collect(),
        }
    }
}

impl ShardSource for CutShard {
    fn outline(&self) -> &ShardOutline {
        Self::outline(self)
    }

    fn continues(&self, cut: u64) -> bool {
        Self::continues(self, cut)
    }

    fn state(&self) -> BoxFuture<'_, Result<Bytes, Refusal>> {
        Box::pin(Self::state(self))
    }

    fn read<'a>(
        &'a self,
        ranges: &'a [LogRange],
        bytes_max: u64,
    ) -> BoxFuture<'a, Result<CutRead, Refusal>> {
        Box::pin(Self::read(self, ranges, bytes_max))
    }
}
