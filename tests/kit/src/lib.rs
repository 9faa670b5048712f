//! What all tests with real broker processes share: they start brokers, disturb them, and record
//! what was acknowledged and delivered.
//!
//! The kernel keeps everything that a killed process has written. Only `SmallDisk::cut_power` shows
//! whether it was also synced.

pub mod broker;
pub mod cache;
pub mod chance;
#[cfg(feature = "fronts")]
pub mod fronts;
pub mod ledger;
pub mod minio;
pub mod neighbour;
pub mod nodes;
pub mod numbered;
pub mod piped;
pub mod ports;
pub mod process;
pub mod program;
pub mod python;
pub mod small_disk;
pub mod volume;
pub mod wait;
pub mod wires;
