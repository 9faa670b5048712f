//! Adds data shards after the founding: for a shard class, or because their number is raised.
//!
//! Promises: shards are only added, with the next ids. No log moves, and the number of founding
//! shards stays, so whatever finds its shard by a hash stays where it is.

use alloc::format;
use alloc::string::ToString;
use alloc::sync::Arc;

use millrace_types::{ErrorCode, GROWTH_LEVEL, Refusal, SHARDS_MAX, ShardId};

use super::{Catalogue, ShardClass};
use crate::codec::fields::Needs;
use crate::refusal;

/// What `CatalogueCommand::SetShards` needs of the cluster.
pub(super) const RAISING: Needs = Needs {
    level: GROWTH_LEVEL,
    field: "raising the number of shards",
};

impl Catalogue {
    /// Applies `CatalogueCommand::SetShards`; false if the cluster has that many already.
    pub(super) fn set_shards(&mut self, wanted: u32) -> Result<bool, Refusal> {
        self.check_founded()?;
        let last = self.roster.shards().last().map(|(shard, _)| shard.get());
        if last != Some(self.topology.data_shards) {
            return Err(refusal::being_founded());
        }
        let present = self.roster.ordinary_shards();
        let Some(missing) = wanted.checked_sub(present) else {
            return Err(refusal::invalid(format!(
                "the cluster has {present} shards, and their number cannot be lowered to {wanted}"
            ))
            .with("actual", present.to_string()));
        };
        let room = SHARDS_MAX.saturating_sub(self.topology.data_shards);
        if missing > room {
            let limit = present + room;
            let message = format!(
                "the cluster can have at most {limit} shards, not {wanted}: the limit of \
                 {SHARDS_MAX} includes those for a replication of their own; none was added"
            );
            let refusal = Refusal::new(ErrorCode::LimitReached, message);
            return Err(refusal.with("limit", limit.to_string()));
        }
        for _ in 0..missing {
            self.add_shard(ShardClass::default());
        }
        Ok(missing > 0)
    }

    /// The data shards of a class, in order of their ids.
    pub(super) fn shards_of(&self, class: ShardClass) -> impl Iterator<Item = ShardId> {
        let all = (1..=self.topology.data_shards).map(ShardId::new);
        all.filter(move |shard| self.roster.class_of(*shard) == class)
    }

    /// Adds a data shard; the caller has checked the limit. The nodes of its replicas are chosen
    /// later.
    pub(super) fn add_shard(&mut self, class: ShardClass) -> ShardId {
        self.topology.data_shards = self.topology.data_shards.saturating_add(1);
        let shard = ShardId::new(self.topology.data_shards);
        Arc::make_mut(&mut self.roster).add_shard(shard, class);
        shard
    }
}
