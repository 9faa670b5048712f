//! The APIs that create and change topics.

mod create;

pub(crate) use create::{create_topics, topic_object};
