//! `millrace declare`: creates queues and topics without YAML, unless they exist.

mod compaction;

use std::time::Duration;

use millrace_proto::v1::topology_object::Spec;
use millrace_proto::v1::{
    DeclareRequest, Exchange, Partitioner, QueueLimits, QueueSpec, TopicSpec, TopologyObject,
    exchange, queue_spec, topic_spec,
};
use millrace_types::Address;

use crate::cli::duration;
use crate::connection::Connection;
use crate::exit::Failure;
use crate::{call, target, tell};

pub(crate) use compaction::CompactionOptions;

/// Options of `millrace declare`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// queue/NAME or topic/NAME, or in full queue/NAMESPACE/NAME or topic/NAMESPACE/NAME. Either
    /// all of them exist afterwards, or none is created
    #[arg(value_name = "ADDRESS", required = true)]
    addresses: Vec<String>,
    /// Namespace of addresses that have none
    /// [default: default]
    #[arg(short, long, env = "MILLRACE_NAMESPACE")]
    pub(crate) namespace: Option<String>,
    #[command(flatten)]
    pub(crate) connection: Connection,
    /// How long to keep trying while the server cannot be reached
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration)]
    timeout: Duration,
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

/// Runs `millrace declare`.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let mut objects = Vec::with_capacity(args.addresses.len());
    for text in &args.addresses {
        let address = target::address(text, args.namespace.as_deref())?;
        objects.push(args.object(&address)?);
    }
    let client = args.connection.client()?;
    let request = DeclareRequest { objects };
    let admin = client.admin();
    let declare = || admin.declare_with_warnings(request.clone());
    let declared = call::repeat(&client, "cannot declare", args.timeout, declare).await?;
    for object in &request.objects {
        tell::line(format_args!("{} is declared", object.address));
    }
    tell::warnings(&declared.warnings);
    Ok(())
}

impl Args {
    fn object(&self, address: &Address) -> Result<TopologyObject, Failure> {
        let spec = match address {
            Address::Queue { .. } => Spec::Queue(self.queue_spec()?),
            Address::Topic { .. } => Spec::Topic(self.topic_spec()?),
            Address::DeadLetter { .. } => {
                return Err(Failure::usage(format_args!(
                    "{address} comes and goes with its queue"
                )));
            }
        };
        Ok(TopologyObject {
            address: address.to_string(),
            spec: Some(spec),
            ..TopologyObject::default()
        })
    }

    fn queue_spec(&self) -> Result<QueueSpec, Failure> {
        if self.topic.partitions.is_some()
            || self.topic.retention.is_some()
            || self.topic.exchange.is_some()
        {
            let text = "--partitions, --retention and --exchange are for topics: declare queues \
                        separately";
            return Err(Failure::usage(text));
        }
        if self.topic.partitioner.is_some() {
            let text = "--partitioner is for topics: declare queues separately";
            return Err(Failure::usage(text));
        }
        if self.compaction.wire().is_some() {
            let text = "compaction is for topics: declare queues separately";
            return Err(Failure::usage(text));
        }
        let QueueSettings {
            ack_deadline,
            max_deliveries,
            max_messages,
            dead_letter,
        } = &self.queue;
        let delivery = queue_spec::Delivery {
            ack_deadline: ack_deadline.map(span),
            max_deliveries: match max_deliveries {
                None => 0,
                Some(0) => millrace_proto::DELIVERIES_UNLIMITED,
                Some(limit) => *limit,
            },
            ..queue_spec::Delivery::default()
        };
        let limits = QueueLimits {
            max_messages: max_messages.unwrap_or(0),
            ..QueueLimits::default()
        };
        let target = dead_letter.as_ref();
        let target = target.map(|text| target::address(text, self.namespace.as_deref()));
        let dead_letter = target.transpose()?.map(|target| {
            let mut spec = queue_spec::DeadLetter::default();
            match target.is_queue() {
                true => spec.queue = target.to_string(),
                false => spec.topic = target.to_string(),
            }
            spec
        });
        Ok(QueueSpec {
            delivery: Some(delivery),
            limits: Some(limits),
            dead_letter,
            ..QueueSpec::default()
        })
    }

    fn topic_spec(&self) -> Result<TopicSpec, Failure> {
        let queue = &self.queue;
        let is_for_queues = queue.ack_deadline.is_some()
            || queue.max_deliveries.is_some()
            || queue.max_messages.is_some()
            || queue.dead_letter.is_some();
        if is_for_queues {
            let text = "--ack-deadline, --max-deliveries, --max-messages and --dead-letter are for \
                        queues: declare topics separately";
            return Err(Failure::usage(text));
        }
        let retention = topic_spec::Retention {
            age: self.topic.retention.map(span),
            ..topic_spec::Retention::default()
        };
        Ok(TopicSpec {
            partitions: self.topic.partitions.unwrap_or(0),
            retention: Some(retention),
            compaction: self.compaction.wire(),
            partitioner: self.topic.partitioner.map_or(0, KeyHash::wire),
            exchange: self.exchange()?,
            ..TopicSpec::default()
        })
    }

    fn exchange(&self) -> Result<Option<Exchange>, Failure> {
        let kind = match self.topic.exchange {
            None => return Ok(None),
            Some(ExchangeType::Topic) => exchange::Type::Topic,
            Some(ExchangeType::Direct) => exchange::Type::Direct,
            Some(ExchangeType::Fanout) => exchange::Type::Fanout,
            Some(ExchangeType::Headers) => exchange::Type::Headers,
            Some(ExchangeType::ConsistentHash) => exchange::Type::ConsistentHash,
        };
        let alternate = self.topic.alternate.as_ref();
        let alternate = alternate.map(|text| target::address(text, self.namespace.as_deref()));
        Ok(Some(Exchange {
            r#type: kind.into(),
            alternate: alternate
                .transpose()?
                .map(|it| it.to_string())
                .unwrap_or_default(),
            ..Exchange::default()
        }))
    }
}

pub(crate) fn span(duration: Duration) -> prost_types::Duration {
    prost_types::Duration {
        seconds: i64::try_from(duration.as_secs()).unwrap_or(i64::MAX),
        nanos: i32::try_from(duration.subsec_nanos()).unwrap_or(0),
    }
}
