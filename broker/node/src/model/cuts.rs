//! What leaders and replicas report about a cut, the one moment of all shards that a backup holds.

use millrace_types::{LogIndex, ShardId, Term};
use serde::{Deserialize, Serialize};

/// The last entry of a leader's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogEnd {
    pub(crate) shard: ShardId,
    pub(crate) term: Term,
    pub(crate) index: LogIndex,
}

/// What the coordinator has to know of a frozen state without decoding it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum StateFacts {
    Catalogue {
        data_shards: u32,
        feature_level: u32,
    },
    Data {
        /// The ids of the latest cuts in the shard's log.
        cuts: Vec<u64>,
    },
}
