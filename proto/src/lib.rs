//! The wire protocols of Millrace: `millrace.v1` for clients and the operator, `millrace.peer.v1`
//! between the nodes of a cluster, and `millrace.membership.v1` for founding and joining a cluster.
//! The code is generated from `proto/millrace/**/*.proto` by `cargo xtask generate` and committed,
//! so that a build needs no protobuf compiler.

/// Messages and services of version 1.
#[allow(clippy::all, missing_docs, unreachable_pub)]
#[rustfmt::skip]
pub mod v1 {
    include!("generated/millrace.v1.rs");
}

/// Answers of version 1 that carry messages, and their services, with each message as its encoded
/// bytes. On the wire they are the same as those of [`v1`]. The broker passes stored messages on
/// with them, without decoding them.
#[allow(clippy::all, missing_docs, unreachable_pub)]
#[rustfmt::skip]
pub mod encoded {
    include!("generated/millrace.v1.encoded.rs");
}

mod backups;
mod balance;
mod links;
mod list_order;
pub mod membership;
mod message;
pub mod peer;
mod policies;
mod verdict;

/// The encoded `FileDescriptorSet` of the public protocol, for gRPC reflection and tests.
pub const DESCRIPTOR_SET: &[u8] = include_bytes!("generated/descriptor.bin");

/// The value of `QueueSpec.Delivery.max_deliveries` for a queue whose messages may fail any number
/// of times. YAML and the command line say 0.
pub const DELIVERIES_UNLIMITED: u32 = u32::MAX;

/// The `client_data` of an exchange that was declared as not durable. It is kept all the same.
pub const TRANSIENT_EXCHANGE: &[u8] = b"transient";
