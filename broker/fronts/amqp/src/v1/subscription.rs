//! Subscriptions to topics. Each is a queue with a binding, which has the selector. Labels of the
//! queue say what was subscribed, so a subscriber needs no right to list bindings.
//!
//! A subscription to a Topic resource is also bound to its name at `amq.topic`, if the client may
//! consume there. That binding leaves out the copies of what the resource has got.

use std::time::Duration;

use fe2o3_amqp_types::messaging::{
    DistributionMode, Source, TerminusDurability, TerminusExpiryPolicy,
};
use fe2o3_amqp_types::performatives::Attach;
use millrace_cluster::{ConsumerOptions, JmsTopicResource, QueueDeclaration};
use millrace_proto::v1;
use millrace_types::{Address, ErrorCode, Expression, NAME_BYTES_MAX};
use tokio::time::{Instant, sleep};

use super::consumer::LinkConsumer;
use super::container::{Container, Lifetime, TEMPORARY_PREFIX, digest};
use super::frame::{has, symbols};
use super::message::COPY_HEADER;
use crate::channel::SESSION_TTL;
use crate::client::random_name;
use crate::fault::{Code, Fault};

pub(super) const SHARED: &str = "shared";
/// The capability of a subscription that belongs to no client id.
const GLOBAL: &str = "global";
/// Names of the labels, in their order: a digest of the binding, `shared` or not, and the address.
const LABELS: [&str; 3] = ["jms-binding", "jms-sharing", "jms-topic"];
const LABEL_CHARS_MAX: usize = 256;
/// Attempts at a shared subscription whose last consumer leaves at that moment.
const ATTEMPTS_MAX: usize = 3;
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// A link whose source is a topic.
#[derive(Debug)]
pub(super) struct Subscriber<'a> {
    pub(super) container: &'a Container,
    pub(super) name: &'a str,
    pub(super) source: &'a Source,
    pub(super) exchange: &'a Address,
    pub(super) key: &'a str,
    /// True if the client has given only the key, which may be the name of a Topic resource.
    pub(super) is_name: bool,
    pub(super) selector: Option<Expression>,
}

impl Subscriber<'_> {
    pub(super) fn lifetime(&self) -> Lifetime {
        match self.source.durable {
            TerminusDurability::None if self.is_shared() => Lifetime::Consumers,
            TerminusDurability::None => Lifetime::Link,
            _ => Lifetime::Durable,
        }
    }

    /// Returns once every node routes to the subscription.
    pub(super) async fn open(
        &self,
        mut options: ConsumerOptions,
    ) -> Result<(Address, Box<LinkConsumer>), Fault> {
        let (container, client) = (self.container, &self.container.client);
        let resource = match self.is_name {
            true => container.topic_resource(self.exchange, self.key).await?,
            false => None,
        };
        let resource = resource.as_ref();
        let exchange = resource.map_or(self.exchange, |it| &it.address);
        let found = client.cluster.exchange(&client.caller(), exchange).await;
        found.map_err(|refusal| client.refused(exchange, &refusal))?;
        let owner = (!has(&self.source.capabilities, GLOBAL)).then_some(container.id.as_str());
        let queue = client.queue(&match self.lifetime() {
            Lifetime::Link => random_name(TEMPORARY_PREFIX)?,
            Lifetime::Consumers => queue_name("jms-shared", owner, self.name),
            Lifetime::Durable => queue_name("jms", owner, self.name),
        })?;
        options.exclusive = !self.is_shared();
        let mut attempts = 1;
        loop {
            let is_new = self.declare(&queue, resource).await?;
            match self.join(&queue, resource, options.clone()).await {
                Ok(consumer) => return Ok((queue, consumer)),
                Err(fault) if fault.code == Code::NotFound && attempts < ATTEMPTS_MAX => {
                    attempts += 1
                }
                Err(fault) => {
                    if is_new && fault.code != Code::ConnectionForced {
                        delete_unused(container, &queue).await.ok();
                    }
                    return Err(fault);
                }
            }
        }
    }

    /// Creates the queue, or replaces an unused one with another binding. False if it was there.
    async fn declare(
        &self,
        queue: &Address,
        resource: Option<&JmsTopicResource>,
    ) -> Result<bool, Fault> {
        let (container, wanted) = (self.container, self.labels());
        let mut is_replaced = false;
        if self.lifetime() != Lifetime::Link {
            match container.client.find_queue(queue.name()).await {
                Ok(existing) => {
                    let [binding, sharing, _] = labels(&existing)?;
                    if sharing != wanted[1] {
                        let text = format!("the subscription {queue} exists, and is {sharing}");
                        return Err(Fault::new(Code::ResourceLocked, text));
                    } else if binding == wanted[0] {
                        return Ok(false);
                    }
                    is_replaced = true;
                }
                Err(fault) if fault.code == Code::NotFound => {}
                Err(fault) => return Err(fault),
            }
        }
        if self.is_name && resource.is_none() {
            container.check_topic_name(self.exchange, self.key)?;
        }
        if is_replaced && !delete_unused(container, queue).await? {
            return Err(in_use(queue));
        }
        let named = LABELS.into_iter().zip(wanted.clone());
        let named: Vec<_> = named
            .map(|(name, value)| v1::Label {
                name: name.to_owned(),
                value,
            })
            .collect();
        let created = container.create(queue, self.lifetime(), named).await?;
        match labels(&created)?[..2] == wanted[..2] {
            true => Ok(true),
            false => Err(in_use(queue)),
        }
    }

    async fn join(
        &self,
        queue: &Address,
        resource: Option<&JmsTopicResource>,
        options: ConsumerOptions,
    ) -> Result<Box<LinkConsumer>, Fault> {
        let selector = self.selector_text();
        let binding = |topic: &Address, pattern: &str, selector: &str| v1::QueueBinding {
            queue: queue.to_string(),
            binding: Some(v1::Binding {
                topic: topic.to_string(),
                pattern: pattern.to_owned(),
                selector: selector.to_owned(),
                start: v1::binding::Start::Now.into(),
                ..v1::Binding::default()
            }),
        };
        let plain = vec![binding(self.exchange, &self.pattern(), selector)];
        let Some(resource) = resource else {
            self.bind(self.exchange, plain, Vec::new()).await?;
            return consume(self.container, queue, self.name, options).await;
        };
        let all = vec![binding(&resource.address, &resource.pattern, selector)];
        self.bind(&resource.address, all, Vec::new()).await?;
        if resource.consumes_shared {
            let others = match selector {
                "" => format!(r#""{COPY_HEADER}" IS NULL"#),
                _ => format!(r#"({selector}) AND "{COPY_HEADER}" IS NULL"#),
            };
            let made = vec![binding(self.exchange, self.key, &others)];
            // The subscription may be older than the resource.
            self.bind(self.exchange, made, plain).await?;
        }
        consume(self.container, queue, self.name, options).await
    }

    async fn bind(
        &self,
        topic: &Address,
        made: Vec<v1::QueueBinding>,
        removed: Vec<v1::QueueBinding>,
    ) -> Result<(), Fault> {
        let client = &self.container.client;
        let bound = client.cluster.bind(&client.caller(), made, removed).await;
        bound
            .map(drop)
            .map_err(|refusal| client.refused(topic, &refusal))
    }

    /// The key, with the wildcard `>` of ActiveMQ at its end as `#`.
    fn pattern(&self) -> String {
        match self.key.strip_suffix('>').filter(|_| self.is_name) {
            Some(start) if start.is_empty() || start.ends_with('.') => format!("{start}#"),
            _ => self.key.to_owned(),
        }
    }

    fn labels(&self) -> [String; 3] {
        let (exchange, key, selector) = (self.exchange.name(), self.key, self.selector_text());
        let address = self.source.address.iter().flat_map(|it| it.chars());
        [
            digest(&format!("{exchange}\0{key}\0{selector}")),
            if self.is_shared() { SHARED } else { "unshared" }.to_owned(),
            address.take(LABEL_CHARS_MAX).collect(),
        ]
    }

    fn selector_text(&self) -> &str {
        self.selector.as_ref().map_or("", Expression::as_str)
    }

    fn is_shared(&self) -> bool {
        has(&self.source.capabilities, SHARED)
    }
}

/// The durable subscription that a link without a source names, and its source without filters.
pub(super) async fn stored(
    container: &Container,
    asked: &Attach,
) -> Result<(Address, Source), Fault> {
    let is_global = has(&asked.desired_capabilities, GLOBAL);
    let name = queue_name(
        "jms",
        (!is_global).then_some(container.id.as_str()),
        &asked.name,
    );
    let queue = container.client.find_queue(&name).await?;
    let [_, sharing, address] = labels(&queue)?;
    let mut capabilities = vec!["topic"];
    capabilities.extend((sharing == SHARED).then_some(SHARED));
    capabilities.extend(is_global.then_some(GLOBAL));
    let source = Source {
        address: Some(address.to_owned()),
        durable: TerminusDurability::UnsettledState,
        expiry_policy: TerminusExpiryPolicy::Never,
        distribution_mode: Some(DistributionMode::Copy),
        capabilities: Some(symbols(&capabilities)),
        ..Source::default()
    };
    Ok((queue.address, source))
}

/// Opens the consumer of a subscription. If no other connection has the client id, a consumer in
/// the way is that of a dead connection, and ends with its time to live.
pub(super) async fn consume(
    container: &Container,
    queue: &Address,
    name: &str,
    options: ConsumerOptions,
) -> Result<Box<LinkConsumer>, Fault> {
    let until = Instant::now() + 3 * SESSION_TTL;
    loop {
        match LinkConsumer::open(&container.client, queue, name, options.clone()).await {
            Err(fault)
                if fault.reason() == Some(ErrorCode::InUse)
                    && container.is_sole
                    && Instant::now() < until => {}
            opened => return opened,
        }
        sleep(RETRY_AFTER).await;
    }
}

/// Deletes a subscription with its messages. Returns false if it has a consumer, and stays.
pub(super) async fn delete_unused(container: &Container, queue: &Address) -> Result<bool, Fault> {
    let client = &container.client;
    let counts = client.cluster.queue_counts(&client.caller(), queue).await;
    match counts.map_err(|refusal| client.refused(queue, &refusal)) {
        Ok(counts) if counts.consumers > 0 => Ok(false),
        Ok(_) => container.delete(queue).await.map(|()| true),
        Err(fault) if fault.code == Code::NotFound => Ok(true),
        Err(fault) => Err(fault),
    }
}

pub(super) fn in_use(queue: &Address) -> Fault {
    let text = format!("the subscription {queue} has other consumers, and stays as it is");
    Fault::new(Code::ResourceLocked, text)
}

fn labels(queue: &QueueDeclaration) -> Result<[&str; 3], Fault> {
    match LABELS.map(|name| queue.spec.labels.iter().find(|it| it.name == name)) {
        [Some(a), Some(b), Some(c)] => Ok([a, b, c].map(|it| it.value.as_str())),
        _ => {
            let text = format!("{} exists, and is no subscription", queue.address);
            Err(Fault::new(Code::ResourceLocked, text))
        }
    }
}

/// Qpid JMS tells the links of a shared subscription apart by a suffix after `|`.
fn queue_name(prefix: &str, client_id: Option<&str>, link: &str) -> String {
    let name = link.split('|').next().unwrap_or_default();
    let whole = match client_id {
        Some(id) => format!(
            "{prefix}.{}.{name}",
            id.replace('%', "%25").replace('.', "%2E")
        ),
        None => format!("{prefix}-global.{name}"),
    };
    if whole.len() <= NAME_BYTES_MAX && !whole.ends_with(crate::names::DEAD_SUFFIX) {
        return whole;
    }
    let end = format!("|{}", digest(&whole));
    whole[..whole.floor_char_boundary(NAME_BYTES_MAX - end.len())].to_owned() + &end
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_subscriptions_have_different_queues() {
        assert_eq!(queue_name("jms", Some("a"), "b.c|2"), "jms.a.b.c");
        assert_eq!(queue_name("jms", Some("a.b"), "c"), "jms.a%2Eb.c");
        assert_eq!(queue_name("jms", None, "c|global"), "jms-global.c");
        let [a, b] = ["a", "b"].map(|name| queue_name("jms", Some(&"é".repeat(200)), name));
        assert!(a != b && a.len() <= NAME_BYTES_MAX);
    }
}
