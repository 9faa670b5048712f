//! Runs a call on the node that has to execute it: finds the leader, forwards and retries.

pub(crate) mod leader;
pub(crate) mod operation;
pub(crate) mod pool;
pub(crate) mod remote;
pub(crate) mod shared_stream;
