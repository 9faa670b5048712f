//! Finds the queue or exchange that an address names. Pure.

use fe2o3_amqp_types::primitives::{Array, Symbol};
use millrace_cluster::argument::{Destination, destination};
use millrace_cluster::{AnswerAddress, ReplySubject};
use millrace_types::Address;
use percent_encoding::percent_decode_str;

use super::container::{TEMPORARY_PREFIX, TEMPORARY_TOPIC_PREFIX};
use super::frame::has;
use crate::fault::Fault;
use crate::names;

/// The exchange whose routing keys are the topics of JMS.
const TOPICS: &str = "amq.topic";
/// The first levels of the addresses of STOMP, and of RabbitMQ's before version 4.
const PREFIXES: [&str; 6] = [
    "topic",
    "queue",
    "exchange",
    "amq",
    "temp-queue",
    "temp-topic",
];

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Node {
    Queue(Address),
    /// A queue that its first use may create.
    JmsQueue(Address),
    /// The queue of a requester of another protocol. It may end with that client.
    ReplyQueue(Address),
    /// Without a key, each message is routed by its subject.
    Exchange(Address, Option<String>),
    /// An exchange and a key, at which a message without a subscriber is no error.
    JmsTopic(Address, String),
    /// As `JmsTopic`, unless a Topic resource has the key as its name.
    TopicName(Address, String),
    /// Such a resource, and the exchange that gets a copy of each message.
    TopicResource(Address, Option<Address>),
    /// As `JmsTopic`, for a key that its client most likely takes for something else. A message
    /// without a subscriber gets this refusal.
    Misnamed(Address, String, Box<Fault>),
    Inbox(AnswerAddress),
}

/// What a client says about a plain name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NodeKind {
    Queue,
    TemporaryQueue,
    Topic,
    Unknown,
}

impl NodeKind {
    pub(super) fn of(capabilities: &Option<Array<Symbol>>) -> Self {
        if has(capabilities, "topic") || has(capabilities, "temporary-topic") {
            Self::Topic
        } else if has(capabilities, "queue") {
            Self::Queue
        } else if has(capabilities, "temporary-queue") {
            Self::TemporaryQueue
        } else {
            Self::Unknown
        }
    }
}

impl Node {
    pub(super) fn parse(namespace: &str, address: &str, kind: NodeKind) -> Result<Self, Fault> {
        Self::find(namespace, address, kind).ok_or_else(|| {
            Fault::invalid_field(format!(
                "address {address:?} is none of NAME, /queues/NAME, /exchanges/NAME and \
                 /exchanges/NAME/KEY; a name has 1 to 255 bytes without control characters"
            ))
        })
    }

    fn find(namespace: &str, address: &str, kind: NodeKind) -> Option<Self> {
        let decoded = |text: &str| Some(percent_decode_str(text).decode_utf8().ok()?.into_owned());
        let exchange = |name: &str| names::exchange(namespace, &decoded(name)?);
        let parts: Vec<&str> = address.splitn(5, '/').collect();
        Some(match parts[..] {
            ["", "queues", name] => match Self::queue(namespace, &decoded(name)?)? {
                Self::Queue(queue) if kind == NodeKind::TemporaryQueue => Self::ReplyQueue(queue),
                node => node,
            },
            ["", "exchanges", name] => Self::Exchange(exchange(name)?, None),
            ["", "exchanges", name, key] if kind == NodeKind::Topic => {
                Self::JmsTopic(exchange(name)?, decoded(key)?)
            }
            ["", "exchanges", name, key] => Self::Exchange(exchange(name)?, Some(decoded(key)?)),
            [""] | ["", "queues" | "exchanges", ..] => return None,
            _ if address.starts_with(TEMPORARY_TOPIC_PREFIX) => {
                Self::JmsTopic(exchange(TOPICS)?, address.to_owned())
            }
            _ if kind == NodeKind::Topic => Self::TopicName(exchange(TOPICS)?, address.to_owned()),
            _ => match Self::queue(namespace, address)? {
                Self::Queue(queue) if kind == NodeKind::Queue && is_free(address) => {
                    Self::JmsQueue(queue)
                }
                node => node,
            },
        })
    }

    fn queue(namespace: &str, name: &str) -> Option<Self> {
        let Some(inbox) = names::reply_inbox(name) else {
            return names::queue(namespace, name).map(Self::Queue);
        };
        match (ReplySubject::parse(&inbox), destination(&inbox)) {
            (Some(reply), _) => Some(Self::Exchange(reply.exchange, Some(reply.subject))),
            (None, Ok(Destination::Requester(inbox))) => Some(Self::Inbox(inbox)),
            _ => None,
        }
    }

    pub(super) const fn address(&self) -> Option<&Address> {
        match self {
            Self::Queue(it)
            | Self::JmsQueue(it)
            | Self::ReplyQueue(it)
            | Self::Exchange(it, _)
            | Self::JmsTopic(it, _)
            | Self::TopicName(it, _)
            | Self::TopicResource(it, _)
            | Self::Misnamed(it, ..) => Some(it),
            Self::Inbox(_) => None,
        }
    }

    /// Finds the exchange whose name a stream has.
    pub(super) fn beside_streams(self, cluster: &millrace_cluster::Cluster) -> Self {
        match self {
            Self::Exchange(plain, key) => Self::Exchange(cluster.exchange_topic(plain), key),
            other => other,
        }
    }

    /// True for a temporary queue. Its end must not fail a worker that replies.
    pub(super) fn is_temporary(&self) -> bool {
        matches!(self, Self::Queue(it) if it.name().starts_with(TEMPORARY_PREFIX))
            || matches!(self, Self::ReplyQueue(_))
    }

    /// True for a topic of JMS, once its name is resolved.
    pub(super) const fn is_topic(&self) -> bool {
        matches!(
            self,
            Self::JmsTopic(..) | Self::TopicResource(..) | Self::Misnamed(..)
        )
    }

    pub(super) fn key(&self) -> Option<&str> {
        match self {
            Self::Exchange(_, Some(key))
            | Self::JmsTopic(_, key)
            | Self::TopicName(_, key)
            | Self::Misnamed(_, key, _) => Some(key),
            Self::TopicResource(topic, _) => Some(topic.name()),
            _ => None,
        }
    }
}

/// Refuses a name that has a meaning only at other brokers. A new queue or subscription of that
/// name would never get the messages that its client expects.
pub(super) fn check_plain(name: &str, kind: NodeKind) -> Result<(), Fault> {
    let is_topic = kind == NodeKind::Topic;
    let path = name.strip_prefix('/');
    let first_level = path.and_then(|it| it.split_once('/')).map(|it| it.0);
    let has_prefix = first_level.is_some_and(|it| PREFIXES.contains(&it));
    let meaning = if name.contains("::") {
        "a fully qualified queue name"
    } else if name.contains("://") || has_prefix || (path.is_some() && !is_topic) {
        "a name with a prefix"
    } else if name.contains(',') {
        "a composite destination"
    } else if name.contains('?') {
        "a destination with options"
    } else if is_topic && name.starts_with("ActiveMQ.Advisory.") {
        "an advisory topic"
    } else if !is_topic && name.starts_with("Consumer.") && name.contains(".VirtualTopic.") {
        "the queue of a virtual topic"
    } else if !is_topic && name.split('.').any(|it| matches!(it, "*" | "#" | ">")) {
        "a wildcard for queues"
    } else {
        return Ok(());
    };
    Err(Fault::not_supported(&format!("{meaning}, as in {name:?},")))
}

/// False for the names of temporary queues and dead-letter queues.
fn is_free(name: &str) -> bool {
    !name.starts_with(names::RESERVED_PREFIX) && !name.ends_with(names::DEAD_SUFFIX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_plain_name_of_a_jms_queue_may_create_it() {
        let queue = |name| names::queue("shop", name).unwrap();
        let parse = |address, kind| Node::parse("shop", address, kind).unwrap();
        assert_eq!(
            parse("a%20b", NodeKind::Queue),
            Node::JmsQueue(queue("a%20b"))
        );
        assert_eq!(
            parse("/queues/a%2Fb", NodeKind::Queue),
            Node::Queue(queue("a/b"))
        );
        assert_eq!(parse("a", NodeKind::Unknown), Node::Queue(queue("a")));
        for name in ["amq.gen-1", "a--dead"] {
            assert_eq!(parse(name, NodeKind::Queue), Node::Queue(queue(name)));
        }
    }

    #[test]
    fn a_path_is_temporary_only_if_its_client_says_so() {
        let parse = |kind| Node::parse("shop", "/queues/replies", kind).unwrap();
        assert!(parse(NodeKind::TemporaryQueue).is_temporary());
        assert!(!parse(NodeKind::Queue).is_temporary());
    }

    #[test]
    fn the_forms_of_other_brokers_are_no_plain_names() {
        let is_plain =
            |name| [NodeKind::Queue, NodeKind::Topic].map(|kind| check_plain(name, kind).is_ok());
        for name in [
            "a::b",
            "queue://a",
            "/topic/t",
            "/amq/queue/a",
            "a,b",
            "a?consumer.exclusive=true",
        ] {
            assert_eq!(is_plain(name), [false, false], "{name}");
        }
        for name in ["/prices/eu", "Consumer.A.VirtualTopic.B", "a.*", "a.>"] {
            assert_eq!(is_plain(name), [false, true], "{name}");
        }
        assert_eq!(is_plain("ActiveMQ.Advisory.Queue"), [true, false]);
        assert_eq!(is_plain("Shop.Orders:eu/1"), [true, true]);
    }

    #[test]
    fn a_malformed_path_is_not_taken_for_a_name() {
        for address in [
            "",
            "/queues/",
            "/queues/a/b",
            "/queues/%ff",
            "/exchanges/a/b/c",
        ] {
            assert!(
                Node::parse("shop", address, NodeKind::Topic).is_err(),
                "{address}"
            );
        }
    }
}
