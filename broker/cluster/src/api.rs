//! The top layer: the handle that fronts hold, and the operations that other nodes call.

pub(crate) mod cluster;
#[cfg(feature = "test-util")]
pub mod fuzz;
mod operations;
