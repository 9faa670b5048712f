//! The Kafka front: the protocol of Apache Kafka, with topics of this cluster.
//!
//! The library `kafka-protocol` only encodes responses. It reserves memory for any length that an
//! array claims, so requests are read with [`reader::Reader`]. The table in `apis.rs` has a row for
//! each API that is served.

mod admin;
mod apis;
mod brokers;
mod call;
mod connection;
mod errors;
mod fetch;
mod frame;
#[cfg(feature = "test-util")]
#[doc(hidden)]
pub mod fuzz;
mod groups;
mod list_offsets;
mod metadata;
mod old_versions;
mod produce;
mod sasl;
mod server;
mod slices;
mod starting;
mod topic_id;
mod transactions;
mod writer;

use millrace_kafka_client::reader;
pub use server::MOUNT;
