//! Runs the scenarios of the test kit through each protocol, with a real client.

mod amqp;
mod grpc;
mod kafka;
mod sqs;
