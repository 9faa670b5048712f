//! The node's part in backups: one moment across all shards, access to their states and bodies at
//! that moment, and the catalogue's records. `docs/internals/replication.md` says why the moment is
//! sound. This module knows no bucket.

mod attempt;
mod claim;
pub(crate) mod cut;
pub(crate) mod cut_shard;
mod keeper;
pub(crate) mod keeping;
mod leading;
pub(crate) mod pooled;
pub(crate) mod records;
mod vacant;

use std::collections::BTreeMap;
use std::sync::OnceLock;

use millrace_engine::Needs;
use millrace_types::{BACKUP_LEVEL, ErrorCode, NodeId, Refusal};

use crate::node::Node;
use keeper::Keeper;

pub(crate) const NEEDS: Needs = Needs {
    level: BACKUP_LEVEL,
    field: "a backup",
};

/// What a node has in memory for backups.
#[derive(Default)]
pub(crate) struct Backups {
    /// Tells this process from the node's earlier ones. It is chosen when it first begins a backup.
    pub(crate) process: OnceLock<u64>,
    pub(crate) keeper: Keeper,
}

impl Node {
    /// A random number other than 0.
    fn random_id(&self) -> Result<u64, Refusal> {
        let random = self.host.random().map_err(|error| {
            let text = format!("the system has no random numbers: {error}");
            Refusal::new(ErrorCode::Internal, text)
        })?;
        Ok(random.max(1))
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
