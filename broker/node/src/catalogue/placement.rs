//! Decides where replicas belong, and moves them there. `plan` decides for the whole cluster, on
//! the leader of the metadata shard, and `steer` for one shard, on its leader; both are pure.
//! `steering` carries out what `steer` decides, `registering` registers this node with the
//! catalogue, `learning` asks other nodes for the roster, and `standing` describes the state of
//! shards. Under load, `balance` decides which nodes lead, from what `load` measures, and
//! `balancing` carries that out.

mod balance;
pub(crate) mod balancing;
pub(crate) mod learning;
pub(crate) mod load;
pub(crate) mod plan;
pub(crate) mod registering;
pub(crate) mod standing;
pub(crate) mod steer;
pub(crate) mod steering;
#[cfg(test)]
mod tests;
