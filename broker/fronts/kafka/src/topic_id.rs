//! The ids of topics. A topic that is deleted and created again gets another one.

use millrace_types::LogId;
use uuid::Uuid;

const FNV_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0100_0000_01b3;

/// The id of the topic whose partition 0 has the log `first`.
pub(crate) fn of(cluster_id: &str, first: LogId) -> Uuid {
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME);
    let hash = cluster_id.bytes().fold(FNV_BASIS, step);
    // Kafka reserves ids whose upper half is 0, and avoids those whose base64 begins with a dash.
    Uuid::from_u64_pair((hash >> 1) | 1, first.get())
}

/// The log of partition 0, if the id is one of this cluster.
pub(crate) fn first_log(id: Uuid) -> LogId {
    LogId::new(id.as_u64_pair().1)
}
