//! What a leader counts for its queues and partitions besides their replicated state. Nothing here
//! changes what a shard does.

pub(crate) mod counts;
pub(crate) mod tallies;
