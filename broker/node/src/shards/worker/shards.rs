//! The shards of a worker that have a replica on this node.
//!
//! A turn visits only the *active* shards, so that an idle shard costs nothing. A shard becomes
//! active when it is borrowed mutably or its deadline has come.

use std::collections::BTreeMap;
use std::time::Instant;

use millrace_types::ShardId;

use crate::shards::data_shard::DataShard;
use crate::shards::metadata_shard::MetadataShard;
use crate::shards::owned_shard::OwnedShard;

/// Number of turns for which a shard stays active. What the last step of a turn leaves to do, such
/// as a change of members after an election, is found in the next one.
const ACTIVE_TURNS: u8 = 2;

#[derive(Default)]
pub(crate) struct Shards {
    metadata: Option<MetadataShard>,
    data: BTreeMap<ShardId, DataShard>,
    /// The active shards in ascending order, each with the number of turns that are left.
    active: Vec<(ShardId, u8)>,
    /// The deadlines of data shards, as of the end of their last active turn.
    deadlines: BTreeMap<ShardId, Instant>,
}

impl Shards {
    pub(crate) fn insert_metadata(&mut self, shard: MetadataShard) {
        self.metadata = Some(shard);
        activate(&mut self.active, ShardId::METADATA);
    }

    pub(crate) fn insert_data(&mut self, id: ShardId, shard: DataShard) {
        self.data.insert(id, shard);
        activate(&mut self.active, id);
    }

    pub(super) fn remove(&mut self, id: ShardId) -> Option<Box<dyn OwnedShard>> {
        self.deadlines.remove(&id);
        if id == ShardId::METADATA {
            return self.metadata.take().map(|shard| Box::new(shard) as _);
        }
        self.data.remove(&id).map(|shard| Box::new(shard) as _)
    }

    /// A metadata or data shard.
    pub(super) fn get(&self, id: ShardId) -> Option<&dyn OwnedShard> {
        if id == ShardId::METADATA {
            return self.metadata.as_ref().map(|shard| shard as _);
        }
        self.data.get(&id).map(|shard| shard as _)
    }

    pub(super) fn get_mut(&mut self, id: ShardId) -> Option<&mut dyn OwnedShard> {
        if id == ShardId::METADATA {
            return self.metadata_mut().map(|shard| shard as _);
        }
        self.data_mut(id).map(|shard| shard as _)
    }

    pub(super) fn metadata_mut(&mut self) -> Option<&mut MetadataShard> {
        let shard = self.metadata.as_mut()?;
        activate(&mut self.active, ShardId::METADATA);
        Some(shard)
    }

    pub(super) fn data(&self, id: ShardId) -> Option<&DataShard> {
        self.data.get(&id)
    }

    pub(super) fn data_mut(&mut self, id: ShardId) -> Option<&mut DataShard> {
        let shard = self.data.get_mut(&id)?;
        activate(&mut self.active, id);
        Some(shard)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (ShardId, &dyn OwnedShard)> {
        let metadata = self.metadata.iter();
        let metadata = metadata.map(|shard| (ShardId::METADATA, shard as &dyn OwnedShard));
        let data = self.data.iter();
        metadata.chain(data.map(|(id, shard)| (*id, shard as &dyn OwnedShard)))
    }

    pub(super) fn all_mut(&mut self) -> impl Iterator<Item = (ShardId, &mut dyn OwnedShard)> {
        self.activate_all();
        let metadata = self.metadata.iter_mut();
        let metadata = metadata.map(|shard| (ShardId::METADATA, shard as &mut dyn OwnedShard));
        let data = self.data.iter_mut();
        metadata.chain(data.map(|(id, shard)| (*id, shard as &mut dyn OwnedShard)))
    }

    pub(super) fn all_data(&self) -> impl Iterator<Item = &DataShard> {
        self.data.values()
    }

    pub(super) fn all_data_mut(&mut self) -> impl Iterator<Item = &mut DataShard> {
        self.activate_all();
        self.data.values_mut()
    }

    /// Calls `visit` with each active shard.
    pub(super) fn for_active(&mut self, mut visit: impl FnMut(ShardId, &mut dyn OwnedShard)) {
        for (id, _) in &self.active {
            if let Some(shard) = self.data.get_mut(id) {
                visit(*id, shard);
            } else if let (ShardId::METADATA, Some(shard)) = (*id, &mut self.metadata) {
                visit(*id, shard);
            }
        }
    }

    /// Lets the data shards do what is due.
    pub(super) fn on_time(&mut self, now: Instant) {
        for (id, _) in self.deadlines.iter().filter(|(_, at)| **at <= now) {
            activate(&mut self.active, *id);
        }
        for (id, _) in &self.active {
            if let Some(shard) = self.data.get_mut(id) {
                shard.on_time(now);
            }
        }
    }

    /// Whether an active shard has other members. A shard is active when it gets its first one.
    pub(super) fn needs_ticks(&self) -> bool {
        let mut shards = self.active.iter().filter_map(|(id, _)| self.get(*id));
        shards.any(|shard| shard.log().needs_ticks())
    }

    /// Ends a turn. Returns whether any shard has committed entries to apply.
    pub(super) fn end_turn(&mut self) -> bool {
        let (mut active, mut any_has_committed) = (std::mem::take(&mut self.active), false);
        active.retain_mut(|(id, turns_left)| {
            match self.data.get(id).and_then(DataShard::next_deadline) {
                Some(at) => self.deadlines.insert(*id, at),
                None => self.deadlines.remove(id),
            };
            let has_committed = self.get(*id).is_some_and(|it| it.log().has_committed());
            any_has_committed |= has_committed;
            *turns_left = match has_committed {
                true => ACTIVE_TURNS,
                false => *turns_left - 1,
            };
            *turns_left > 0
        });
        self.active = active;
        any_has_committed
    }

    /// When `on_time` has to be called, as of the last `end_turn`.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.values().min().copied()
    }

    fn activate_all(&mut self) {
        let metadata = self.metadata.iter().map(|_| ShardId::METADATA);
        let all = metadata.chain(self.data.keys().copied());
        self.active.clear();
        self.active.extend(all.map(|id| (id, ACTIVE_TURNS)));
    }
}

fn activate(active: &mut Vec<(ShardId, u8)>, id: ShardId) {
    match active.binary_search_by_key(&id, |(id, _)| *id) {
        Ok(at) => active[at].1 = ACTIVE_TURNS,
        Err(at) => active.insert(at, (id, ACTIVE_TURNS)),
    }
}
