//! The options of `millrace declare` that set fields of a Queue or Topic.

use std::time::Duration;

use millrace_proto::v1::Partitioner;
use millrace_types::Address;

use super::CompactionOptions;
use super::setting::{Setting, flag, older_flag, span_text};
use crate::argument::duration;
use crate::exit::Failure;
use crate::target;

/// `--set`, and the options that are short for it.
#[derive(Debug, clap::Args)]
pub(super) struct SettingFlags {
    /// Any field below `spec` of a Queue or Topic, with the units, defaults and checks of the YAML,
    /// such as delivery.backoff.max=1m or alerts.disabled=Full,Failing. Can be repeated
    #[arg(long, value_name = "PATH=VALUE", value_parser = Setting::parse)]
    set: Vec<Setting>,
    /// Refuse messages that are larger than this [default: 1Mi]
    #[arg(long, value_name = "SIZE")]
    max_message_bytes: Option<String>,
    #[command(flatten)]
    queue: QueueSettings,
    #[command(flatten)]
    topic: TopicSettings,
    #[command(flatten)]
    compaction: CompactionOptions,
}

/// Settings of the declared queues.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Settings of queues; those of an existing queue are compared")]
struct QueueSettings {
    /// Time that a consumer has for a message before it is delivered again [default: 30s]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    ack_deadline: Option<Duration>,
    /// Failed deliveries after which a message becomes a dead letter; 0: no limit [default: 20]
    #[arg(long, value_name = "N")]
    max_deliveries: Option<u32>,
    /// Refuse new messages when the queue holds this many [default: no limit]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    max_messages: Option<u64>,
    /// Queue or exchange for dead letters [default: queue/NAME/dead]
    #[arg(long, value_name = "ADDRESS")]
    dead_letter: Option<String>,
    /// Refuse new messages when the queue holds this many bytes, such as 1Gi [default: no limit]
    #[arg(long, value_name = "SIZE")]
    max_bytes: Option<String>,
    /// Messages that all consumers together may hold [default: 1000]
    #[arg(long, value_name = "N")]
    max_in_flight: Option<u32>,
    /// With Key, a message waits for the earlier ones with its key [default: None]
    #[arg(long, value_name = "None|Key")]
    ordering: Option<String>,
    /// How long each message waits before its first delivery [default: not at all]
    #[arg(long, value_name = "DURATION")]
    delay: Option<String>,
}

/// Settings of the declared topics.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Settings of topics; those of an existing topic are compared")]
struct TopicSettings {
    /// Number of partitions [default: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    partitions: Option<u32>,
    /// Delete messages that are older than this [default: keep them]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    retention: Option<Duration>,
    /// Delete the oldest messages of a partition beyond this size, such as 10Gi [default: no limit]
    #[arg(long, value_name = "SIZE")]
    retention_bytes: Option<String>,
    /// Delete the oldest messages of a partition beyond this number [default: no limit]
    #[arg(long, value_name = "N")]
    retention_messages: Option<u64>,
    /// The hash by which a key chooses its partition [default: fnv]
    #[arg(long, value_enum)]
    partitioner: Option<KeyHash>,
    /// Keep no messages, and pass each one on to the bound queues when it is published
    #[arg(long, value_name = "TYPE", value_enum)]
    #[arg(conflicts_with_all = ["partitions", "partitioner", "retention"])]
    exchange: Option<ExchangeType>,
    /// Topic for the messages that no binding of the exchange matches [default: drop them]
    #[arg(long, value_name = "ADDRESS", requires = "exchange")]
    alternate: Option<String>,
}

/// The values of `--partitioner`.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum KeyHash {
    /// 64-bit FNV-1a
    Fnv,
    /// As Kafka's client for Java
    Murmur2,
    /// As librdkafka
    Crc32,
}

impl KeyHash {
    /// The number of the `Partitioner` in the protocol.
    pub(crate) fn wire(self) -> i32 {
        i32::from(match self {
            Self::Fnv => Partitioner::Fnv,
            Self::Murmur2 => Partitioner::Murmur2,
            Self::Crc32 => Partitioner::Crc32,
        })
    }
}

/// How an exchange compares the subjects of bindings.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum ExchangeType {
    /// As patterns with wildcards
    Topic,
    /// As they are
    Direct,
    /// Not at all
    Fanout,
    /// Not at all; bindings select by headers
    Headers,
    /// They are weights, and each message goes to one queue
    ConsistentHash,
}

impl SettingFlags {
    /// The given settings. `namespace` is that of addresses that have none.
    pub(super) fn all(&self, namespace: Option<&str>) -> Result<Vec<Setting>, Failure> {
        let size = self.max_message_bytes.as_ref();
        let size = flag("--max-message-bytes", "limits.maxMessageBytes", size);
        let mut all: Vec<Setting> = size.into_iter().collect();
        all.extend(self.queue.settings(namespace)?);
        all.extend(self.topic.settings(namespace)?);
        all.extend(self.compaction.settings());
        all.extend(self.set.iter().cloned());
        Ok(all)
    }
}

impl QueueSettings {
    fn settings(&self, namespace: Option<&str>) -> Result<Vec<Setting>, Failure> {
        let dead_letter = address(self.dead_letter.as_deref(), namespace)?.map(|target| {
            let path = match target.is_queue() {
                true => "deadLetter.queueRef.name",
                false => "deadLetter.topicRef.name",
            };
            Setting::reference("--dead-letter", path, target)
        });
        let deadline = self.ack_deadline.map(span_text);
        let all = [
            older_flag("--ack-deadline", "delivery.ackDeadline", deadline),
            older_flag(
                "--max-deliveries",
                "delivery.maxDeliveries",
                self.max_deliveries,
            ),
            older_flag("--max-messages", "limits.maxMessages", self.max_messages),
            flag("--max-bytes", "limits.maxBytes", self.max_bytes.as_ref()),
            flag(
                "--max-in-flight",
                "delivery.maxInFlight",
                self.max_in_flight,
            ),
            flag("--ordering", "ordering", self.ordering.as_ref()),
            flag("--delay", "delivery.delay", self.delay.as_ref()),
            dead_letter,
        ];
        Ok(all.into_iter().flatten().collect())
    }
}

impl TopicSettings {
    fn settings(&self, namespace: Option<&str>) -> Result<Vec<Setting>, Failure> {
        let alternate = address(self.alternate.as_deref(), namespace)?;
        let (bytes, messages) = (self.retention_bytes.as_ref(), self.retention_messages);
        // The variants have the same names as the values in YAML.
        let partitioner = self.partitioner.map(|it| format!("{it:?}"));
        let exchange = self.exchange.map(|it| format!("{it:?}"));
        let all = [
            older_flag("--partitions", "partitions", self.partitions),
            older_flag(
                "--retention",
                "retention.age",
                self.retention.map(span_text),
            ),
            flag("--retention-bytes", "retention.bytes", bytes),
            flag("--retention-messages", "retention.messages", messages),
            older_flag("--partitioner", "partitioner", partitioner),
            older_flag("--exchange", "type", exchange),
            flag("--exchange", "storage", self.exchange.map(|_| "None")),
            alternate.map(|it| Setting::reference("--alternate", "alternateRef.name", it)),
        ];
        Ok(all.into_iter().flatten().collect())
    }
}

fn address(text: Option<&str>, namespace: Option<&str>) -> Result<Option<Address>, Failure> {
    text.map(|text| target::address(text, namespace))
        .transpose()
}
