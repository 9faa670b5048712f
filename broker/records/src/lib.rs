//! Converts between record batches of Kafka and messages. Pure.
//!
//! A record that becomes a message and then a record again is unchanged: key, value, time, and
//! headers in their order. What a message cannot hold in its fields is kept in its `origin`.

mod batch;
mod codec;
mod error;
mod message;
mod record;
#[cfg(test)]
mod tests;
mod wire;
mod writer;

pub use batch::{KafkaBatch, Limits, ProducerSequence};
pub use error::BatchError;
pub use message::timestamp;
pub use writer::BatchWriter;
