//! AMQP 1.0, with the habits of JMS and the addresses of RabbitMQ.
//!
//! One task reads the socket and joins transfers to messages. Each link has a task of its own, so a
//! link that waits for a leader or for the disk holds up no other.

mod address;
mod assembly;
mod browser;
mod connection;
mod consumer;
mod container;
mod coordinator;
mod encoded;
mod frame;
#[cfg(feature = "test-util")]
pub(crate) mod fuzz;
mod handshake;
mod link;
mod management;
mod message;
mod numbers;
mod publisher;
mod reader;
mod receiving;
mod requests;
mod sending;
mod session;
mod source;
mod subscription;
mod transaction;

pub(crate) use connection::talk;
pub(crate) use frame::Protocol;
pub(crate) use message::edited_origin;
