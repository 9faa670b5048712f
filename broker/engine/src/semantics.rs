//! The rules by which a shard decides. An entry never changes its meaning, so a shard keeps the
//! rules of version 0.2.0 until its journal has a `Command::Upgrade`.

use serde::{Deserialize, Serialize};

/// The rules by which a shard applies commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Semantics {
    /// The rules of feature levels 1 to 3, with their faults. Journals of released versions are
    /// replayed by them.
    #[default]
    Legacy,
    /// The rules of feature level 4.
    Current,
}
