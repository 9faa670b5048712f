//! The node's environment, and the shards' clocks that are read from it.

pub(crate) mod clock;

pub(crate) use millrace_host::blocking;
pub use millrace_host::{Host, Join, SystemHost, runtime};
