//! Carries out what `model::placement` decides. `steering` runs on the leader of each shard, and
//! `balancing` on that of the catalogue, by what `load` measures. On every node, `registering`
//! registers the node with the catalogue, and `learning` asks other nodes for the roster.

pub(crate) mod balancing;
pub(crate) mod learning;
pub(crate) mod load;
pub(crate) mod registering;
pub(crate) mod steering;
