//! The ways in which a message leaves a queue, and how many messages have left in each.

use serde::{Deserialize, Serialize};

/// The way in which a message leaves its queue. Each message leaves in exactly one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Exit {
    /// A consumer accepted it.
    Accepted,
    /// It has arrived in the dead-letter queue, whatever it died of.
    Dead,
    /// It has arrived in the queue to which a person sent it.
    Moved,
    /// Its time to live passed.
    Expired,
    /// The queue was full, and dropped it for a newer message.
    Displaced,
    /// A purge removed it.
    Purged,
    /// It was cancelled.
    Cancelled,
    /// A consumer rejected it, and the queue has no dead-letter queue.
    Dropped,
}

impl Exit {
    /// All ways, in the order of their counts in `ExitCounts`.
    pub const ALL: [Self; 8] = [
        Self::Accepted,
        Self::Dead,
        Self::Moved,
        Self::Expired,
        Self::Displaced,
        Self::Purged,
        Self::Cancelled,
        Self::Dropped,
    ];

    /// The name in metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Accepted => "accepted",
            Self::Dead => "dead",
            Self::Moved => "moved",
            Self::Expired => "expired",
            Self::Displaced => "displaced",
            Self::Purged => "purged",
            Self::Cancelled => "cancelled",
            Self::Dropped => "dropped",
        }
    }
}

/// Numbers of messages that have left a queue since its shard reached feature level 4.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitCounts([u64; Exit::ALL.len()]);

impl ExitCounts {
    /// Number of messages that have left in this way.
    #[must_use]
    pub const fn by(&self, exit: Exit) -> u64 {
        self.0[exit as usize]
    }

    /// Counts messages that have left in this way.
    pub const fn add(&mut self, exit: Exit, messages: u64) {
        self.0[exit as usize] = self.by(exit).saturating_add(messages);
    }
}
