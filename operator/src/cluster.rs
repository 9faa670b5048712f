//! Reconciles a BrokerCluster: dereference, validate, observe, plan, apply, write status.
//!
//! Promises: status is written even if a step fails; a cluster that is as declared causes no write.

mod access_order;
pub mod admission;
mod apply;
pub mod build;
pub mod certificates;
mod claim;
mod client_authorities;
mod client_objects;
mod dereference;
pub mod desired;
pub mod disks;
pub mod facts;
pub mod image;
mod leftovers;
mod listeners;
mod losses;
mod machines;
pub mod object;
pub mod observe;
mod outdated;
mod outside;
mod placement;
pub mod plan;
mod platform;
mod pod_events;
mod reconcile;
pub mod restore;
mod sharing;
pub mod size;
pub mod status;
pub mod validate;
pub mod windows;

pub(crate) use leftovers::Leftovers;
pub(crate) use reconcile::reconcile;
use reconcile::write_status;
