//! Runs real broker processes, kills them under load, and records what they acknowledged. The crash
//! run (`cargo xtask cluster`) and the integration tests share this crate.
//!
//! The kernel keeps everything that a killed process has written. Only `SmallDisk::cut_power` shows
//! whether it was also synced.

pub mod broker;
pub mod chance;
pub mod conformance;
pub mod fault;
pub mod gaps;
pub mod history;
pub mod java;
pub mod ledger;
pub mod load;
pub mod node;
pub mod node_rounds;
pub mod nodes;
pub mod numbered;
pub mod patterns;
pub mod ports;
pub mod process;
pub mod program;
pub mod python;
pub mod rounds;
pub mod small_disk;
pub mod suite;
pub mod versions;
pub mod volume;
pub mod wait;
pub mod wires;
mod work;
