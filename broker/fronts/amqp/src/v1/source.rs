//! Decides what a link on which the client receives is attached to, and what its end deletes.
//! A filter that is not applied refuses the link, because Qpid JMS would not notice its absence.

use std::sync::Arc;

use fe2o3_amqp_types::messaging::{DistributionMode, Source, TerminusExpiryPolicy};
use fe2o3_amqp_types::performatives::Attach;
use fe2o3_amqp_types::primitives::Value;
use futures::FutureExt as _;
use millrace_cluster::ConsumerOptions;
use millrace_types::{Address, Expression, SELECTOR_BYTES_MAX};

use super::address::{Node, NodeKind};
use super::browser::Browser;
use super::consumer::LinkConsumer;
use super::container::{Container, Lifetime, TEMPORARY_TOPIC_PREFIX};
use super::frame::{described, has, symbols};
use super::message::SENDER_HEADER;
use super::sending::SendingEnd;
use super::session::Parting;
use super::subscription::{self, Subscriber};
use super::{management, requests};
use crate::fault::{Code, Fault};

const OUTCOMES: [&str; 4] = [
    "amqp:accepted:list",
    "amqp:rejected:list",
    "amqp:released:list",
    "amqp:modified:list",
];
/// The numeric and the symbolic descriptor of each filter.
const SELECTOR: (u64, &str) = (0x468C_0000_0004, "apache.org:selector-filter:string");
const NO_LOCAL: (u64, &str) = (0x468C_0000_0003, "apache.org:no-local-filter:list");

/// Upper estimate of the answer to `attach`, without its selector.
const ANSWER_BYTES: usize = 2 << 10;

enum Feed {
    Replies,
    Browser(Browser),
    Consumer(Box<LinkConsumer>, Cleanup),
}

enum Cleanup {
    Nothing,
    Temporary(Address),
    /// Closing the link deletes the durable subscription, unless it has other consumers.
    Durable(Address),
    /// The same for a link that was attached to do so, and has to learn of a failure.
    Unsubscribe(Address),
}

pub(super) async fn serve(link: &mut SendingEnd, asked: Box<Attach>) -> Result<Parting, Fault> {
    let container = Arc::clone(&link.end.container);
    let (mut source, feed) = container
        .client
        .pacer
        .run(|| open(&container, *asked).boxed())
        .await?;
    source.outcomes = Some(symbols(&OUTCOMES));
    link.end.accept_source(source);
    let (result, cleanup) = match feed {
        Feed::Replies => return requests::reply(link).boxed().await,
        Feed::Browser(browser) => return browser.run(link).boxed().await,
        Feed::Consumer(consumer, cleanup) => (consumer.run(link).boxed().await, cleanup),
    };
    match &cleanup {
        Cleanup::Temporary(queue) => container.end_temporary(queue, result).boxed().await,
        Cleanup::Durable(queue) | Cleanup::Unsubscribe(queue) if result == Ok(Parting::Closed) => {
            let is_deleted = subscription::delete_unused(&container, queue)
                .boxed()
                .await?;
            match cleanup {
                Cleanup::Unsubscribe(_) if !is_deleted => Err(subscription::in_use(queue)),
                _ => result,
            }
        }
        _ => result,
    }
}

async fn open(container: &Container, asked: Attach) -> Result<(Source, Feed), Fault> {
    let (client, name) = (&container.client, asked.name.as_str());
    let mut options = ConsumerOptions {
        priority: priority(&asked)?,
        ..ConsumerOptions::default()
    };
    let Some(mut source) = asked.source.clone().map(|it| *it) else {
        let (queue, source) = subscription::stored(container, &asked).await?;
        options.exclusive = !has(&source.capabilities, subscription::SHARED);
        let consumer = subscription::consume(container, &queue, name, options).await?;
        return Ok((
            source,
            Feed::Consumer(consumer, Cleanup::Unsubscribe(queue)),
        ));
    };
    let kind = NodeKind::of(&source.capabilities);
    if source.dynamic {
        source.expiry_policy = TerminusExpiryPolicy::LinkDetach;
    }
    if source.dynamic && kind == NodeKind::Topic {
        source.address = Some(container.temporary_topic()?);
    } else if source.dynamic {
        options.selector = selector(&source, None)?;
        let queue = container.temporary_queue().await?;
        // RabbitMQ's clients take the name from the path.
        let path = if has(&source.capabilities, "rabbitmq:volatile-queue") {
            "/queues/"
        } else {
            ""
        };
        source.address = Some(format!("{path}{}", queue.name()));
        let consumer = LinkConsumer::open(client, &queue, name, options).await?;
        return Ok((source, Feed::Consumer(consumer, Cleanup::Temporary(queue))));
    }
    let address = source.address.as_deref().unwrap_or_default();
    if address == management::ADDRESS {
        return Ok((source, Feed::Replies));
    }
    let node = Node::parse(&client.terms.namespace, address, kind)?.beside_streams(&client.cluster);
    if let (Some(exchange), Some(key)) = (node.address(), node.key()) {
        check_owner(container, &node)?;
        let selector = selector(&source, Some(&container.id_hash))?;
        let subscriber = Subscriber {
            container,
            name,
            source: &source,
            exchange,
            key,
            is_name: matches!(node, Node::TopicName(..)),
            selector,
        };
        let (queue, consumer) = subscriber.open(options).await?;
        let cleanup = match subscriber.lifetime() {
            Lifetime::Link => Cleanup::Temporary(queue),
            Lifetime::Consumers => Cleanup::Nothing,
            Lifetime::Durable => Cleanup::Durable(queue),
        };
        return Ok((source, Feed::Consumer(consumer, cleanup)));
    }
    options.selector = selector(&source, None)?;
    let feed = queue_feed(container, &node, &source, name, options).await?;
    Ok((source, feed))
}

/// JMS lets only the connection that has created a temporary topic subscribe to it.
fn check_owner(container: &Container, node: &Node) -> Result<(), Fault> {
    match node {
        Node::JmsTopic(_, key)
            if key.starts_with(TEMPORARY_TOPIC_PREFIX)
                && !key.starts_with(&container.topic_prefix) =>
        {
            let text = format!("the temporary topic {key:?} belongs to another connection");
            Err(Fault::new(Code::ResourceLocked, text))
        }
        _ => Ok(()),
    }
}

async fn queue_feed(
    container: &Container,
    node: &Node,
    source: &Source,
    name: &str,
    options: ConsumerOptions,
) -> Result<Feed, Fault> {
    let client = &container.client;
    let bytes = Expression::text_of(options.selector.as_ref()).len();
    if bytes > SELECTOR_BYTES_MAX && bytes + ANSWER_BYTES > client.terms.frame_bytes_max {
        let text = format!(
            "the answer repeats the selector of {bytes} bytes, and needs a larger max-frame-size"
        );
        return Err(Fault::invalid_field(text).named("amqp:frame-size-too-small"));
    }
    let queue = match node {
        Node::JmsQueue(queue) => container.jms_queue(queue).await?.address,
        Node::Queue(queue) | Node::ReplyQueue(queue) => {
            client.find_queue(queue.name()).await?.address
        }
        _ => {
            let text = "the source is neither a queue nor /exchanges/NAME/KEY";
            return Err(Fault::invalid_field(text));
        }
    };
    Ok(match source.distribution_mode {
        Some(DistributionMode::Copy) => {
            Feed::Browser(Browser::open(Arc::clone(client), queue, options.selector).await?)
        }
        _ => Feed::Consumer(
            LinkConsumer::open(client, &queue, name, options).await?,
            Cleanup::Nothing,
        ),
    })
}

/// All filters of a source as one expression. `sender` marks the client's own messages; `None` at
/// a queue, whose messages have no mark.
fn selector(source: &Source, sender: Option<&str>) -> Result<Option<Expression>, Fault> {
    let parse = |text: &str| {
        // At a topic, the selector becomes that of a binding.
        let parsed = match sender {
            Some(_) => Expression::parse_optional(text),
            None => Expression::parse_for_consumer(text),
        };
        parsed.map_err(|error| Fault::invalid_field(format!("invalid selector: {error}")))
    };
    let mut terms = Vec::new();
    for (name, filter) in source.filter.iter().flatten() {
        terms.extend(
            match (
                described(filter, SELECTOR),
                described(filter, NO_LOCAL),
                sender,
            ) {
                (Some(Value::String(text)), ..) => parse(text)?,
                (_, Some(_), Some(own)) => parse(&format!(
                    r#""{SENDER_HEADER}" IS NULL OR "{SENDER_HEADER}" <> '{own}'"#
                ))?,
                (_, Some(_), None) => return Err(Fault::not_supported("noLocal at a queue")),
                _ if *filter == Value::Null => None,
                _ => {
                    return Err(Fault::not_supported(&format!(
                        "the filter {:?}",
                        name.as_str()
                    )));
                }
            },
        );
    }
    if terms.len() <= 1 {
        return Ok(terms.pop());
    }
    // A durable subscription compares the text, and filters have no order.
    terms.sort_unstable();
    let terms: Vec<String> = terms
        .iter()
        .map(|it| format!("({})", it.as_str()))
        .collect();
    parse(&terms.join(" AND "))
}

/// The priority of a consumer, as clients of ActiveMQ and of RabbitMQ set it.
fn priority(asked: &Attach) -> Result<i32, Fault> {
    let property = |name: &str| asked.properties.as_ref()?.get(name);
    let number = match property("priority").or_else(|| property("rabbitmq:priority")) {
        None => Some(0),
        Some(Value::Int(number)) => Some(*number),
        Some(Value::Uint(number)) => i32::try_from(*number).ok(),
        Some(Value::Long(number)) => i32::try_from(*number).ok(),
        Some(_) => None,
    };
    number.ok_or_else(|| Fault::invalid_field("the priority of a link is no int"))
}
