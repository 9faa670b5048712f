//! Carries out what `model::placement` decides. `steering` runs on the leader of each shard, and
//! `balancing` on that of the catalogue, by what `load` measures. On every node, `registering`
//! registers the node with the catalogue, `learning` asks other nodes for the roster, and
//! `locating` asks them for leaders.

pub(crate) mod balancing;
pub(crate) mod learning;
pub(crate) mod load;
pub(crate) mod locating;
pub(crate) mod registering;
pub(crate) mod steering;
