//! The node's part in backups: one moment across all shards, and access to their states and bodies
//! at that moment. `docs/internals/replication.md` says why the moment is sound. This module knows
//! no bucket.

mod attempt;
pub(crate) mod calls;
mod claim;
pub(crate) mod cut;
pub(crate) mod cut_shard;
mod keeper;
mod keeping;
mod leading;
mod vacant;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use millrace_engine::Needs;
use millrace_types::{BACKUP_LEVEL, NodeId, Refusal};

use crate::shards::core::Core;
use keeper::Keeper;

pub(crate) const NEEDS: Needs = Needs {
    level: BACKUP_LEVEL,
    field: "a backup",
};

/// Coordinates cuts, and keeps replicas of this node as they were at a cut.
pub(crate) struct Backups {
    pub(super) core: Arc<Core>,
    /// Tells this process from the node's earlier ones. It is chosen when it first begins a backup.
    pub(crate) process: OnceLock<u64>,
    pub(crate) keeper: Keeper,
}

impl Backups {
    pub(crate) fn new(core: &Arc<Core>) -> Self {
        Self {
            core: Arc::clone(core),
            process: OnceLock::new(),
            keeper: Keeper::default(),
        }
    }

    /// A random number other than 0.
    pub(crate) fn random_id(&self) -> Result<u64, Refusal> {
        Ok(self.random()?.max(1))
    }
}

/// Sorts items by the node that they go to, so that each node gets one call.
fn by_node<T>(items: impl Iterator<Item = (NodeId, T)>) -> BTreeMap<NodeId, Vec<T>> {
    let mut sorted: BTreeMap<NodeId, Vec<T>> = BTreeMap::new();
    for (node, item) in items {
        sorted.entry(node).or_default().push(item);
    }
    sorted
}
