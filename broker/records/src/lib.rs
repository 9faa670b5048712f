//! Converts between record batches of Kafka and messages.
