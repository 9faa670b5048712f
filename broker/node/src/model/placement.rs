//! Decides where replicas belong and which nodes lead. All of it is pure: `plan` decides for the
//! whole cluster, `steer` for one shard, and `balance` by the load. `standing` describes the state
//! of shards. `shards::placement` carries the decisions out.

pub(crate) mod balance;
pub(crate) mod plan;
pub(crate) mod standing;
pub(crate) mod steer;
#[cfg(test)]
mod tests;
