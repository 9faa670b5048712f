//! What a handler knows about its request, and how names of topics become addresses.

use std::net::SocketAddr;
use std::sync::Arc;

use kafka_protocol::messages::TopicName;
use kafka_protocol::protocol::StrBytes;
use millrace_cluster::{Caller, Cluster, Layout, NodeDirectory};
use millrace_front::{Addressing, Link, ListenerSettings};
use millrace_records::topic_settings::TOPIC_BYTES_MAX;
pub(crate) use millrace_records::topic_settings::is_topic_name;
use millrace_types::{Address, DIRECTORY_LEVEL, ErrorCode, Refusal, ShardId};

use crate::brokers::Brokers;
use crate::errors::{TOPIC_FIELD, topic_error};
use crate::starting::Starting;

/// One request of a client that may use its connection.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub(crate) cluster: Cluster,
    pub(crate) caller: Caller,
    pub(crate) version: i16,
    pub(crate) correlation_id: i32,
    pub(crate) client_id: StrBytes,
    pub(crate) link: Link,
    pub(crate) settings: Arc<ListenerSettings>,
    /// Namespace of the caller's ServiceAccount, if it is one.
    pub(crate) own_namespace: Option<Arc<str>>,
    /// The address at which the client has reached this node.
    pub(crate) reached_at: SocketAddr,
    pub(crate) starting: Arc<Starting>,
}

impl Call {
    /// Namespace of the names that have none.
    pub(crate) fn namespace(&self) -> &str {
        let own = self.own_namespace.as_deref();
        own.unwrap_or(&self.settings.namespace)
    }

    /// The address of the topic `NAME` or `NAMESPACE/NAME`.
    pub(crate) fn address(&self, topic: &str) -> Result<Address, Refusal> {
        let (namespace, name) = topic.split_once('/').unwrap_or((self.namespace(), topic));
        let address = is_topic_name(name).then(|| format!("topic/{namespace}/{name}").parse());
        address.and_then(Result::ok).ok_or_else(|| {
            let text = format!(
                "a topic is called NAME or NAMESPACE/NAME, and a name has 1 to {TOPIC_BYTES_MAX} \
                 characters [a-zA-Z0-9._-]"
            );
            Refusal::new(ErrorCode::InvalidArgument, text).with("field", TOPIC_FIELD)
        })
    }

    /// The name by which this client knows an address.
    pub(crate) fn name_of(&self, address: &Address) -> TopicName {
        let (namespace, name) = (address.namespace(), address.name());
        TopicName(StrBytes::from_string(match namespace == self.namespace() {
            true => name.to_owned(),
            false => format!("{namespace}/{name}"),
        }))
    }

    /// The topic of a name; if there is none, the queue of that name.
    pub(crate) async fn topic_or_queue(&self, name: &str) -> Result<Layout, Refusal> {
        let topic = self.address(name)?;
        let queue = Address::Queue {
            namespace: topic.namespace().to_owned(),
            name: topic.name().to_owned(),
        };
        let found = self.cluster.layout_of_either(&self.caller, &topic, &queue);
        found.await
    }

    /// The topic of a name, for a consumer.
    pub(crate) async fn readable(&self, name: &str) -> Result<Layout, Refusal> {
        let layout = self.topic_or_queue(name).await?;
        if layout.address.is_queue() {
            let text = format!("{} has no offsets for Kafka's consumers", layout.address);
            return Err(Refusal::new(ErrorCode::WrongKind, text));
        }
        Ok(layout)
    }

    /// Checks that a partition exists, and that clients of this listener have to use this node for
    /// it.
    pub(crate) fn served_partition(&self, layout: &Layout, index: i32) -> Result<u32, Refusal> {
        let (number, shard) = partition(layout, index)?;
        if self.is_single() || self.cluster.leads_shard(shard) {
            return Ok(number);
        }
        let text = format!("this node does not lead {}, {number}", layout.address);
        Err(Refusal::new(ErrorCode::NotLeader, text))
    }

    /// True if the listener shows the whole cluster as one broker.
    pub(crate) fn is_single(&self) -> bool {
        self.settings.kind.addressing == Addressing::Single
    }

    pub(crate) async fn brokers(&self) -> Result<Brokers, Refusal> {
        Brokers::new(self, self.directory().await?)
    }

    /// The nodes, with their addresses for the clients of this listener.
    pub(crate) async fn directory(&self) -> Result<NodeDirectory, Refusal> {
        // The nodes of a new cluster get their numbers together with its first feature level.
        self.cluster.has_level(DIRECTORY_LEVEL).await;
        let network = self.settings.kind.name;
        self.cluster.node_directory(&self.caller, network).await
    }

    /// Resolves when the node drains. A request that waits should be answered then.
    pub(crate) async fn draining(&self) {
        self.cluster.tasks().stop().draining().await;
    }

    /// Counts a refusal that is about a topic, and returns its error code.
    pub(crate) fn refused(&self, refusal: &Refusal) -> i16 {
        self.count(refusal);
        topic_error(refusal).code()
    }

    /// Counts a request, or an entry of one, that asks for something that Millrace does not have.
    pub(crate) fn count_unsupported(&self, text: &str) {
        self.count(&Refusal::new(ErrorCode::InvalidArgument, text));
    }

    /// Counts and logs a refusal. Most responses have no field for its text.
    pub(crate) fn count(&self, refusal: &Refusal) {
        let (client, reason) = (self.client_id.as_str(), refusal.to_string());
        tracing::debug!(?client, ?reason, "a Kafka request was refused");
        self.link.count_refusals(refusal.code, 1);
    }
}

/// Number and shard of a partition.
pub(crate) fn partition(layout: &Layout, index: i32) -> Result<(u32, ShardId), Refusal> {
    let number = u32::try_from(index).ok();
    let found = number.and_then(|it| Some((it, layout.partitions.get(it as usize)?.0)));
    found.ok_or_else(|| {
        let (address, count) = (&layout.address, layout.partitions.len());
        let text = format!("{address} has {count} partitions, none is number {index}");
        Refusal::new(ErrorCode::NoSuchPartition, text)
    })
}
