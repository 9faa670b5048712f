//! Runs real broker processes, kills them under load, and records what they acknowledged. The crash
//! run (`cargo xtask cluster`) and the integration tests share this crate.

pub mod conformance;
pub mod fault;
pub mod gaps;
pub mod history;
pub mod java;
pub mod kafka;
pub mod load;
pub mod node_rounds;
pub mod npm;
pub mod patterns;
pub mod recording;
pub mod rounds;
pub mod versions;
mod work;

pub use millrace_test_kit::{cache, python};
