//! The AMQP front: AMQP 0-9-1 as RabbitMQ speaks it, with queues and exchanges of this cluster.
//! AMQP 1.0 shares the port, the logins and the names, and has the module `v1`.
//!
//! A connection has one task that reads and writes its socket. Each channel has a task that
//! executes its methods in order, and each consumer one that writes its deliveries. So a method
//! that waits holds up neither deliveries nor other channels.

mod arguments;
mod channel;
mod client;
mod connection;
mod fault;
#[cfg(feature = "test-util")]
#[doc(hidden)]
pub mod fuzz;
mod inbox;
mod message;
mod names;
mod outbox;
mod pacer;
mod server;
mod v1;
mod wire;

pub use channel::management::{HostLogin, Management};
pub use message::edited_origin;
pub use server::MOUNT;
