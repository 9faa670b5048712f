//! The encoding of AMQP 0-9-1, with RabbitMQ's extensions and its types of table values. Pure.
//!
//! Long values are slices of their frame, so no length that a client claims allocates memory.

mod fields;
mod frame;
mod method;
mod properties;
mod reply;
mod table;
#[cfg(test)]
mod tests;

pub(crate) use fields::{Fields, Malformed};
pub(crate) use frame::{Frame, FrameKind, HEARTBEAT, PROTOCOL_HEADER};
pub(crate) use method::{
    Bind, Consume, DeclareExchange, DeclareQueue, DeleteExchange, DeleteQueue, Get, Method,
    MethodId, Publish, Qos, Tuning, Verdict,
};
pub(crate) use properties::{Content, ContentHeader, Properties};
pub(crate) use reply::{Envelope, Reply};
pub(crate) use table::{Table, Value};
