//! Runs the scenarios of the test kit through each protocol, with a real client.

pub(crate) mod amqp;
pub(crate) mod amqp1;
pub(crate) mod grpc;
pub(crate) mod kafka;
pub(crate) mod mqtt;
mod pairs;
pub(crate) mod sqs;
