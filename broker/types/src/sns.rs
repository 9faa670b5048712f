//! How the front for SQS and SNS marks its queues, topics and subscriptions.

/// Feature level from which a subscription stays when its queue is deleted.
pub const LASTING_LEVEL: u32 = 6;
/// Key of the bindings that get notifications in JSON.
pub const ENVELOPE_KEY: &str = "sns.envelope";
/// Key of the subscriptions with raw delivery.
pub const RAW_KEY: &str = "sns.raw";
/// The argument with the ARN of the queue.
pub const ENDPOINT: &str = "Endpoint";
/// End of the name of every FIFO queue and topic.
pub const FIFO: &str = ".fifo";
/// The label with the attributes that only SQS has. Its value is `NAME=VALUE,NAME=VALUE`.
pub const ATTRIBUTES_LABEL: &str = "sqs.millrace.dev/attributes";
/// The field of that label by which deduplication ids count for one message group.
pub const QUEUE_BY_GROUP: &str = "DeduplicationScope=messageGroup";
/// The same for a topic: the name and value of an attribute in its `client_data`.
pub const TOPIC_BY_GROUP: (&str, &str) = ("FifoThroughputScope", "MessageGroup");
