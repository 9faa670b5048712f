//! The part of RabbitMQ's HTTP API that autoscalers and test suites ask: it shows queues,
//! exchanges, bindings and connections, and closes a connection.
//!
//! A figure that the cluster does not have is left out. A list that would be incomplete is an
//! error, because an autoscaler takes a missing queue for an empty one.

mod arguments;
mod call;
mod connections;
mod exchanges;
mod fault;
mod health;
mod listing;
mod policies;
mod queues;
mod rates;
mod server;
mod streams;
mod target;

pub use server::MOUNT;
