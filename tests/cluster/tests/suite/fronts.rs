//! Runs the scenarios of the test kit through each protocol, with a real client.

pub(crate) mod amqp;
mod grpc;
mod kafka;
mod sqs;
