//! Tests of replicas, alone and as a cluster. The cluster runs in one thread with simulated time,
//! and a seed determines everything that happens.

#![allow(clippy::unwrap_used, reason = "helpers of tests, too, are tests")]

mod alone;
mod chance;
mod disk;
mod hostile;
mod judge;
mod machine;
#[cfg(feature = "mutants")]
mod mutants;
mod node;
mod receipts;
mod simulation;
mod slow_disks;
mod talking;
mod world;
