//! The Kafka front: the protocol of Apache Kafka, with topics of this cluster.

mod server;

pub use server::MOUNT;
