//! Converts the messages of a link, finds where each goes, and hands it to the cluster.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{BoxFuture, join, ready};
use millrace_cluster::{CopyCount, IfUnroutable, Shortfall};
use millrace_proto::v1::{self, queue_rules::Ordering};
use millrace_types::Address;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::channel::to_inbox;
use crate::fault::{Code, Fault};
use crate::v1::address::{Node, NodeKind};
use crate::v1::container::Container;
use crate::v1::message::{Inbound, Route, marked_copy};

/// Time for which a link relies on what it has read of a declaration.
const KNOWN_FOR: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct LinkTarget {
    container: Arc<Container>,
    /// `None` if each message has its own address.
    node: Option<Node>,
    last_queue: Mutex<Option<KnownQueue>>,
    last_topic: Mutex<Option<Box<KnownTopic>>>,
}

#[derive(Debug)]
struct KnownQueue {
    address: Address,
    is_ordered: bool,
    since: Instant,
}

#[derive(Debug)]
struct KnownTopic {
    name: String,
    node: Node,
    since: Instant,
}

impl LinkTarget {
    pub(super) fn new(container: Arc<Container>, node: Option<Node>) -> Self {
        Self {
            container,
            node,
            last_queue: Mutex::default(),
            last_topic: Mutex::default(),
        }
    }

    /// Checks that the queue or exchange exists.
    pub(super) async fn check(&self) -> Result<(), Fault> {
        let Some(node) = self.node.clone() else {
            return Ok(());
        };
        let (client, node) = (&self.container.client, self.resolve(node).await?);
        match (&node, node.address()) {
            (Node::Queue(queue) | Node::JmsQueue(queue) | Node::ReplyQueue(queue), _) => {
                self.is_ordered(&node, queue).await?;
            }
            (_, Some(exchange)) => {
                let found = client.cluster.exchange(&client.caller(), exchange).await;
                found.map_err(|refusal| client.refused(exchange, &refusal))?;
            }
            (_, None) => {}
        }
        Ok(())
    }

    /// Replaces the name of a topic with what it stands for now.
    async fn resolve(&self, node: Node) -> Result<Node, Fault> {
        let client = &self.container.client;
        if let Node::ReplyQueue(queue) = &node
            && !client.cluster.knows_queue(queue)
        {
            // A reply to a stream has to be refused, because its requester has not left.
            let caller = client.caller();
            let found = client.cluster.find_stream(&caller, queue).await;
            if found.map_err(|it| client.refused(queue, &it))?.is_some() {
                return Ok(Node::Queue(queue.clone()));
            }
        }
        let Node::TopicName(shared, name) = node else {
            return Ok(node.beside_streams(&client.cluster));
        };
        let known = self.last_topic.lock().as_deref().and_then(|it| {
            (it.name == name && it.since.elapsed() < KNOWN_FOR).then(|| it.node.clone())
        });
        if let Some(node) = known {
            return Ok(node);
        }
        let found = self
            .container
            .topic_resource(&shared, &name)
            .boxed()
            .await?;
        let node = match found {
            Some(it) => Node::TopicResource(it.address, it.publishes_shared.then_some(shared)),
            None => match self.container.check_topic_name(&shared, &name) {
                Ok(()) => Node::JmsTopic(shared, name.clone()),
                Err(fault) => Node::Misnamed(shared, name.clone(), Box::new(fault)),
            },
        };
        *self.last_topic.lock() = Some(Box::new(KnownTopic {
            name,
            node: node.clone(),
            since: Instant::now(),
        }));
        Ok(node)
    }

    pub(super) async fn convert(
        &self,
        content: Result<Bytes, Fault>,
        is_staged: bool,
    ) -> Result<(Node, v1::Message), Fault> {
        let (inbound, terms) = (Inbound::parse(content?)?, &self.container.client.terms);
        let node = self
            .node
            .clone()
            .map_or_else(|| addressee(&terms.namespace, &inbound), Ok)?;
        let node = self.resolve(node).await?;
        let mut message = inbound.stored(&Route {
            namespace: &terms.namespace,
            user: &terms.user,
            key: node.key(),
            sender: node.is_topic().then_some(&self.container.id_hash),
        })?;
        self.container.client.cluster.fit_to_level(&mut message);
        let queue = match &node {
            Node::JmsQueue(queue) | Node::ReplyQueue(queue) => Some(queue),
            Node::Queue(queue) if is_staged || message.priority.is_some() => Some(queue),
            _ => None,
        };
        // Each message of JMS has a priority, which a queue with order by key would refuse.
        if let Some(queue) = queue {
            match self.is_ordered(&node, queue).await {
                Ok(true) => message.priority = None,
                Ok(false) => {}
                Err(fault) if node.is_temporary() && fault.code == Code::NotFound => {}
                Err(fault) => return Err(fault),
            }
        }
        Ok((node, message))
    }

    /// Waits until the cluster has admitted a message, after which it keeps its place in order.
    /// `missing` has the targets that lack it after an earlier attempt; none if all do.
    pub(super) async fn send(
        &self,
        node: &Node,
        message: v1::Message,
        missing: &[Address],
    ) -> BoxFuture<'static, CopyCount> {
        let (client, publisher) = (&self.container.client, &self.container.client.publisher);
        let confirmation = match node {
            Node::Inbox(inbox) => {
                return ready(Box::pin(to_inbox(client, *inbox, message)).await).boxed();
            }
            Node::Queue(queue) | Node::JmsQueue(queue) | Node::ReplyQueue(queue) => {
                publisher.send(queue, message).await
            }
            Node::TopicResource(topic, Some(shared)) => {
                return Box::pin(self.send_to_both([topic, shared], message, missing)).await;
            }
            Node::Exchange(exchange, _)
            | Node::JmsTopic(exchange, _)
            | Node::TopicName(exchange, _)
            | Node::Misnamed(exchange, ..)
            | Node::TopicResource(exchange, None) => match missing {
                [] => {
                    let unroutable = match node {
                        Node::Exchange(..) | Node::Misnamed(..) => IfUnroutable::Return,
                        _ => IfUnroutable::Ignore,
                    };
                    publisher
                        .send_routed_or(exchange, message, &[], unroutable)
                        .await
                }
                _ => publisher.send_rest(exchange, message, &[], missing).await,
            },
        };
        confirmation.by_target().boxed()
    }

    /// Sends to a Topic resource, and a copy to those that have subscribed at the shared exchange.
    async fn send_to_both(
        &self,
        [topic, shared]: [&Address; 2],
        message: v1::Message,
        missing: &[Address],
    ) -> BoxFuture<'static, CopyCount> {
        let copy = marked_copy(&message);
        let mut first = self.send_part(topic, message, missing).await;
        match (&mut first).now_or_never() {
            // If the topic refuses at once, as for a missing permission, no other copy is sent.
            Some(Err(short)) if short.taken == 0 && missing.is_empty() => {
                return ready(Err(short.refusal.into())).boxed();
            }
            Some(decided) => first = ready(decided).boxed(),
            None => {}
        }
        let second = self.send_part(shared, copy, missing).await;
        let both = join(first, second);
        both.map(|(first, second)| Shortfall::sum(first, second))
            .boxed()
    }

    /// Sends to one of two exchanges. In `missing`, the exchange stands for all of its targets.
    async fn send_part(
        &self,
        exchange: &Address,
        message: v1::Message,
        missing: &[Address],
    ) -> BoxFuture<'static, CopyCount> {
        let publisher = &self.container.client.publisher;
        let (sent, lacking) = if missing.is_empty() || missing.contains(exchange) {
            let sent = publisher.send_routed_or(exchange, message, &[], IfUnroutable::Ignore);
            (sent.await, vec![exchange.clone()])
        } else {
            let sent = publisher.send_rest(exchange, message, &[], missing);
            (sent.await, missing.to_vec())
        };
        let name_targets = move |mut short: Box<Shortfall>| {
            if short.missing.is_empty() {
                short.missing = lacking;
            }
            short
        };
        sent.by_target().map(|it| it.map_err(name_targets)).boxed()
    }

    /// Finds or creates a queue, and returns true if it orders its messages by key.
    async fn is_ordered(&self, node: &Node, queue: &Address) -> Result<bool, Fault> {
        let is_fresh = |it: &&KnownQueue| it.address == *queue && it.since.elapsed() < KNOWN_FOR;
        let known = self
            .last_queue
            .lock()
            .as_ref()
            .filter(is_fresh)
            .map(|it| it.is_ordered);
        if let Some(is_ordered) = known {
            return Ok(is_ordered);
        }
        let found = match node {
            Node::JmsQueue(_) => self.container.jms_queue(queue).boxed(),
            _ => self.container.client.find_queue(queue.name()).boxed(),
        };
        let is_ordered = found
            .await?
            .spec
            .rules
            .is_some_and(|it| it.ordering() == Ordering::Key);
        *self.last_queue.lock() = Some(KnownQueue {
            address: queue.clone(),
            is_ordered,
            since: Instant::now(),
        });
        Ok(is_ordered)
    }
}

fn addressee(namespace: &str, inbound: &Inbound) -> Result<Node, Fault> {
    let missing = || Fault::invalid_field("a message needs `to` on a link without an address");
    let kind = if inbound.is_for_topic() {
        NodeKind::Topic
    } else if inbound.is_for_queue() {
        NodeKind::Queue
    } else if inbound.is_for_temporary_queue() {
        NodeKind::TemporaryQueue
    } else {
        NodeKind::Unknown
    };
    Node::parse(namespace, inbound.to().ok_or_else(missing)?, kind)
}
