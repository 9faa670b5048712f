//! The queues and topics of a cluster: what the resources declare, what the brokers have, and the
//! calls that send the difference. `topology_sync` decides when.

pub mod convert;
pub mod declared;
pub mod delta;
pub mod departures;
pub mod exchange;
pub mod removal;
pub mod report;
pub mod resolve;
pub(crate) mod subscriptions;

pub(crate) use departures::Departures;
