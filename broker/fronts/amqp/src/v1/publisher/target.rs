//! Converts the messages of a link, finds where each goes, and hands it to the cluster.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};
use millrace_cluster::{CopyCount, IfUnroutable};
use millrace_proto::v1::{self, queue_rules::Ordering};
use millrace_types::Address;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::channel::to_inbox;
use crate::fault::{Code, Fault};
use crate::v1::address::{Node, NodeKind};
use crate::v1::container::Container;
use crate::v1::message::{Inbound, Route};

/// Time for which a link relies on what it has read of a queue's declaration.
const KNOWN_FOR: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct LinkTarget {
    container: Arc<Container>,
    /// `None` if each message has its own address.
    node: Option<Node>,
    last_queue: Mutex<Option<KnownQueue>>,
}

#[derive(Debug)]
struct KnownQueue {
    address: Address,
    is_ordered: bool,
    since: Instant,
}

impl LinkTarget {
    /// Checks that the queue or exchange exists.
    pub(super) async fn open(container: Arc<Container>, node: Option<Node>) -> Result<Self, Fault> {
        let this = Self {
            container,
            node,
            last_queue: Mutex::default(),
        };
        let client = &this.container.client;
        match &this.node {
            Some(node @ (Node::Queue(queue) | Node::JmsQueue(queue))) => {
                this.is_ordered(node, queue).await?;
            }
            Some(Node::Exchange(exchange, _) | Node::JmsTopic(exchange, _)) => {
                let found = client.cluster.exchange(&client.caller(), exchange).await;
                found.map_err(|refusal| client.refused(exchange, &refusal))?;
            }
            Some(Node::Inbox(_)) | None => {}
        }
        Ok(this)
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
        let mut message = inbound.stored(&Route {
            namespace: &terms.namespace,
            user: &terms.user,
            key: node.key(),
            sender: matches!(node, Node::JmsTopic(..)).then_some(&self.container.id_hash),
        })?;
        let queue = match &node {
            Node::JmsQueue(queue) => Some(queue),
            Node::Queue(queue) if is_staged || message.priority.is_some() => Some(queue),
            _ => None,
        };
        // Each message of JMS has a priority, which a queue with order by key would refuse.
        if let Some(queue) = queue {
            match self.is_ordered(&node, queue).await {
                Ok(true) => message.priority = None,
                Ok(false) => {}
                Err(fault) if is_staged && node.is_temporary() && fault.code == Code::NotFound => {}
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
            Node::Queue(queue) | Node::JmsQueue(queue) => publisher.send(queue, message).await,
            Node::Exchange(exchange, _) | Node::JmsTopic(exchange, _) => match missing {
                [] => {
                    let unroutable = match node {
                        Node::Exchange(..) => IfUnroutable::Return,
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
    } else {
        NodeKind::Unknown
    };
    Node::parse(namespace, inbound.to().ok_or_else(missing)?, kind)
}
