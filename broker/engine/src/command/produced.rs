//! The times that producers gave the messages of a batch, as far as a partition needs them to find
//! a message by such a time.

use millrace_types::Wall;
use serde::{Deserialize, Serialize};

/// Sums up the `produced_at` of the messages in a batch, of which at least one has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProducedTimes {
    /// The latest of these times.
    pub latest: Wall,
    /// True if some messages have none. These count with the time at which they are stored.
    pub is_partial: bool,
}

impl ProducedTimes {
    /// The latest time of all messages of a batch that is stored at `stored_at`.
    pub(crate) fn latest_of_all(self, stored_at: Wall) -> Wall {
        match self.is_partial {
            true => self.latest.max(stored_at),
            false => self.latest,
        }
    }
}
