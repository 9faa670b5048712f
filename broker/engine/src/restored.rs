//! The mark that a restore from a backup leaves in the state of every shard, and the hold.
//!
//! The mark is made in the stored state, before any broker opens it, so no timer, pump or client
//! comes before it. Every restored data shard begins on hold. The catalogue ends that when it has
//! frozen the objects that wait for their resources, or later, when a person resumes the cluster.

use alloc::string::String;
use alloc::vec::Vec;

use millrace_types::{ShardId, Wall};
use serde::{Deserialize, Serialize};

use crate::{Catalogue, DecodeError, Shard};

/// Feature level from which on a restore skips all offsets, and keeps expired messages.
pub const RENUMBER_LEVEL: u32 = 5;

/// What a restore does with messages whose TTL or retention has passed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expired {
    /// They are removed like any others.
    #[default]
    Remove,
    /// They stay until `Command::ExpireRestored`. Queues do not deliver them.
    Keep,
}

/// The backup from which a cluster began.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restored {
    /// Name of the backup: `CLUSTER-ID/TIME`.
    pub backup: String,
    /// The moment that the backup shows.
    pub moment: Wall,
    /// True while the cluster delivers nothing, and removes nothing because of time.
    pub is_held: bool,
}

/// How far the hold of a data shard has come. It only moves forward, so a delayed command cannot
/// bring back a hold that has ended. Variants keep their positions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum HoldStage {
    /// The shard knows of no restore.
    #[default]
    Never,
    /// The shard delivers nothing, and removes nothing because of time.
    Held,
    /// The shard works as usual.
    Ended,
}

impl Restored {
    /// Marks the snapshot of a shard as restored; that of shard 0 is the catalogue.
    ///
    /// # Errors
    /// If the bytes are not a snapshot of a known version, or contradict themselves.
    pub fn apply_to(&self, shard: ShardId, snapshot: &[u8]) -> Result<Vec<u8>, DecodeError> {
        if shard == ShardId::METADATA {
            let mut catalogue = Catalogue::restore(snapshot)?;
            catalogue.mark_restored(self);
            return Ok(catalogue.snapshot());
        }
        let mut shard = Shard::restore(snapshot)?;
        shard.mark_restored(self);
        Ok(shard.snapshot())
    }
}
