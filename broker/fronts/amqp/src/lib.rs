//! The AMQP front: AMQP 0-9-1 as RabbitMQ speaks it, with queues and exchanges of this cluster.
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
mod lock;
mod message;
mod names;
mod outbox;
mod pacer;
mod server;
mod wire;

pub use server::MOUNT;
