//! What a leader notes about its queues and partitions besides their replicated state: counts of
//! events, and the clients that consume. Nothing here changes what a shard does.

pub(crate) mod attendance;
pub(crate) mod counts;
pub(crate) mod tallies;
