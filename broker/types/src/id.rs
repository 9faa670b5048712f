//! Ids and positions as types of their own, so that they cannot be confused. No arithmetic on them
//! wraps around unnoticed.

use core::fmt;

use serde::{Deserialize, Serialize};

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        number!($(#[$doc])* $name($inner), "{}");
    };
    ($(#[$doc:meta])* $name:ident($inner:ty), $shown:literal) => {
        $(#[$doc])*
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash,
            Serialize, Deserialize,
        )]
        #[serde(transparent)]
        pub struct $name($inner);

        impl $name {
            /// Wraps a bare number without a check.
            #[must_use]
            pub const fn new(value: $inner) -> Self {
                Self(value)
            }

            /// The bare number, for the wire, the disk and people.
            #[must_use]
            pub const fn get(self) -> $inner {
                self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, $shown, self.0)
            }
        }
    };
}

number!(
    /// Number of a shard in the cluster. 0 is the metadata shard, data shards begin at 1.
    ShardId(u32)
);
number!(
    /// Id of one replica of a shard. A replica whose disk has lost data returns under a new id.
    ReplicaId(u64)
);
number!(
    /// Id of a node, chosen at its first start and kept on its disk. People see it as 16
    /// hexadecimal digits.
    NodeId(u64),
    "{:016x}"
);
number!(
    /// A Raft term: increases with each election, and has at most one leader.
    Term(u64)
);
number!(
    /// Position of an entry in a shard's log: 1-based and without gaps. 0 is before the first
    /// entry.
    LogIndex(u64)
);
number!(
    /// Id of one life of a queue or partition, unique in the cluster and never reused: a queue that
    /// is deleted and declared again gets a new one. Stored messages, tags and cursors contain it.
    LogId(u64)
);
number!(
    /// Position of a message in a queue or partition: 0-based and without gaps, assigned at commit,
    /// never reused.
    Offset(u64)
);
number!(
    /// Id of a consumer's session, or of a single `Receive` call. It is random, so that tags
    /// cannot be guessed.
    SessionId(u64)
);

/// A number of messages.
pub type Count = u32;

/// Hash of a dedup id or of a producer's id, so that the broker keeps the same small amount for
/// each. The code that computes the hash ensures that no two ids of clients have the same key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct DedupKey([u8; 16]);

impl DedupKey {
    /// Wraps a hash that was computed elsewhere.
    #[must_use]
    pub const fn new(hash: [u8; 16]) -> Self {
        Self(hash)
    }

    /// Half of the hash as a number, to choose a partition by it.
    #[must_use]
    pub const fn spread(self) -> u64 {
        let [a, b, c, d, e, f, g, h, ..] = self.0;
        u64::from_le_bytes([a, b, c, d, e, f, g, h])
    }
}

impl fmt::Debug for DedupKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DedupKey({:032x})", u128::from_be_bytes(self.0))
    }
}

impl ShardId {
    /// The shard that has the catalogue.
    pub const METADATA: Self = Self(0);
}

impl LogIndex {
    /// The index of the next entry.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl Offset {
    /// The offset `count` messages later. Stops at the largest number, which no queue reaches.
    #[must_use]
    pub const fn plus(self, count: u64) -> Self {
        Self(self.0.saturating_add(count))
    }

    /// Number of messages in `self..end`; 0 if `end` is not after `self`.
    #[must_use]
    pub const fn until(self, end: Self) -> u64 {
        end.0.saturating_sub(self.0)
    }
}
