//! The id of one transaction.

use alloc::vec::Vec;
use core::fmt;

use millrace_types::{DedupKey, ShardId};
use serde::{Deserialize, Serialize};

/// Names one transaction. A shard takes it as proof that the coordinator has enlisted the shard, so
/// it must never come from a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ticket {
    /// The shard that decides.
    pub coordinator: ShardId,
    /// Hash of the transactional id.
    pub key: DedupKey,
    /// Grows with each transaction of the coordinator. It follows the time of day, so that it does
    /// not repeat after a restore.
    pub serial: u64,
}

impl Ticket {
    /// Encodes the ticket for another node.
    #[must_use]
    pub fn to_bytes(self) -> Vec<u8> {
        postcard::to_vec(&self).expect("a vector grows")
    }

    /// `None` if the bytes are not from `to_bytes`.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        crate::codec::whole(postcard::take_from_bytes(bytes)).ok()
    }
}

impl fmt::Display for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "transaction {} of shard {}",
            self.serial, self.coordinator
        )
    }
}
