//! The replicas of this node, the workers that own them, and [`Core`](core::Core), the handle
//! through which the layers above reach any shard, here or on another node.

pub(crate) mod calls;
mod checkpoints;
pub(crate) mod consumer;
pub(crate) mod core;
pub(crate) mod data_shard;
pub(crate) mod held;
pub(crate) mod hooks;
pub(crate) mod metadata_shard;
mod owned_shard;
pub(crate) mod peers;
pub(crate) mod placement;
mod reading;
mod shard_log;
pub(crate) mod shard_replica;
mod shard_work;
pub(crate) mod shared_groups;
pub(crate) mod slot;
pub(crate) mod slots;
pub(crate) mod worker;
