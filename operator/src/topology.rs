//! Sends the queues and topics of a cluster to its brokers: compares what the resources declare
//! with what the brokers have, and sends the difference.

pub mod convert;
pub mod declared;
pub mod delta;
pub mod departures;
pub mod exchange;
pub mod removal;
pub mod report;
pub mod resolve;
mod subscriptions;
mod sync;

pub(crate) use departures::Departures;
pub(crate) use sync::{declared, reconcile};
