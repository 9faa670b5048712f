//! Simulates nodes: the production code of journal, store, engine and node runs in one thread, with
//! a virtual clock and a disk that loses and damages data, fills up and fails. Clients remember
//! what was promised to them. A seed determines the whole run.
//!
//! The steps: `plan` derives a plan from the seed, `world` runs it and reports all events to a
//! `watch`, and `invariants` check these. After a violation, `shrink` removes unnecessary steps
//! from the plan, and `campaign` prints it.

mod backups;
pub mod campaign;
mod client;
mod clock;
pub mod costs;
mod damage;
mod declared;
mod disk;
mod event;
mod facts;
mod guard;
mod host;
mod invariants;
mod links;
mod message;
#[cfg(feature = "mutants")]
pub mod mutants;
mod network;
pub mod plan;
mod random;
mod shrink;
mod transactions;
mod watch;
mod world;

pub use world::{Report, run};
