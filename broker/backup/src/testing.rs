//! What the tests and the fuzz target make backups with: stores without a broker, and virtual time.

mod stores;
mod virtual_host;

pub(crate) use stores::{CLUSTER, SHARD, Stores};
pub(crate) use virtual_host::VirtualHost;
