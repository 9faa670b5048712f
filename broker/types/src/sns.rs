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
