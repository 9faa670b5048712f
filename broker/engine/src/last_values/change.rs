//! The commands that change last values.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use millrace_types::{Address, LiveSource, Wall};
use serde::{Deserialize, Serialize};

use crate::counter::Counter as _;

/// A change of a shard's last values. Variants keep their positions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LastValueChange {
    /// Stores and deletes values. The outcome is `Settled`, with a result for each.
    Keep(KeepValues),
    /// Removes values whose time is over. The outcome says how many; more may be left if these are
    /// `REMOVED_MAX`.
    Expire,
    /// Removes values of an exchange that was deleted, with the same outcome.
    Forget(Arc<ExchangeLife>),
}

/// An exchange from its declaration to its deletion. One that is declared again has no values.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ExchangeLife {
    /// Address of the exchange.
    pub address: Address,
    /// The topology revision that created the exchange; 0 for a built-in one.
    pub born: u64,
}

/// New values of one source. Their records are the entry's data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeepValues {
    /// The exchange to which the values were published.
    pub exchange: Arc<ExchangeLife>,
    /// Has numbered the values, and sends the next ones only when these are decided or given up.
    pub source: LiveSource,
    /// What the namespace of the exchange may have in this shard.
    pub limit: ValueAmount,
    /// In the order of their numbers.
    pub values: Vec<NewValue>,
}

/// What the engine knows of a new last value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewValue {
    /// The value is skipped unless its number is higher than all earlier ones of its source.
    pub number: u64,
    /// The subject whose value is replaced.
    pub subject: String,
    /// Size of the record; `None` deletes the value, and has no record.
    pub size: Option<u32>,
    /// The last time of day at which the value is found.
    pub expires: Option<Wall>,
    /// A hash of the publisher's client id.
    pub publisher: u64,
    /// The epoch of the publisher's connection; `None` without a client session. A will counts as
    /// later than its connection.
    pub epoch: Option<u64>,
    /// When a node took the message.
    pub published_at: Wall,
}

/// A number of last values, and their size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValueAmount {
    /// Number of subjects with a value.
    pub count: u64,
    /// Size of the stored messages.
    pub bytes: u64,
}

impl LastValueChange {
    /// The sizes of the records in the entry's data.
    pub fn sizes(&self) -> impl Iterator<Item = u32> {
        let keep = match self {
            Self::Keep(keep) => Some(keep),
            Self::Expire | Self::Forget(_) => None,
        };
        keep.into_iter().flat_map(KeepValues::sizes)
    }
}

impl KeepValues {
    pub(super) fn sizes(&self) -> impl Iterator<Item = u32> {
        self.values.iter().filter_map(|value| value.size)
    }
}

impl ExchangeLife {
    pub(super) fn namespace(&self) -> Arc<str> {
        self.address.namespace().into()
    }
}

impl ValueAmount {
    pub(super) fn with(self, size: u32) -> Self {
        Self {
            count: self.count + 1,
            bytes: self.bytes + u64::from(size),
        }
    }

    pub(super) fn without(self, size: u32) -> Self {
        Self {
            count: self.count.minus(1),
            bytes: self.bytes.minus(size.into()),
        }
    }
}
