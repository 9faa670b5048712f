//! Shard classes: what queues and topics may require of the shards they live on. The cluster is
//! founded with shards of the ordinary class, and can get more of them. Shards of another class are
//! added when an object first requires it.

use serde::{Deserialize, Serialize};

/// Number of data shards up to which each class except the ordinary one grows, so that several
/// workers and leaders share its load. A class gets more only when none of them is available.
pub const CLASS_SHARDS_MAX: usize = 4;

/// What a queue or topic requires of its shards.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct ShardClass {
    /// Number of voters of each shard, if there are enough nodes. `None` stands for the cluster's
    /// replication, and follows it when it changes.
    pub replication: Option<u32>,
}

impl ShardClass {
    /// Whether this is the class of the shards with which the cluster was founded.
    #[must_use]
    pub fn is_ordinary(&self) -> bool {
        *self == Self::default()
    }
}
