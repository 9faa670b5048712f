//! What all layers use: callers, checks of arguments and messages, wire types, memory and tasks.

pub(crate) mod amount;
pub mod argument;
pub(crate) mod caller;
pub(crate) mod content;
pub(crate) mod dedup_id;
pub(crate) mod failed;
mod freezes;
pub(crate) mod memory;
pub(crate) mod reply_address;
pub(crate) mod reply_subject;
pub(crate) mod retry;
pub(crate) mod rules;
pub(crate) mod system;
pub(crate) mod tasks;
pub mod topology;
pub(crate) mod wire;

use std::sync::Arc;
use std::time::Instant;

use millrace_engine::Needs;
use millrace_node::{Broker, check_level};
use millrace_proto::v1;
use millrace_types::{ROUTING_HEADERS_LEVEL, Refusal};
use parking_lot::Mutex;

use caller::Recipient;
use freezes::Freezes;
use tasks::Tasks;

/// The lowest layer of the cluster: this node and its tasks.
#[derive(Clone, Debug)]
pub struct BaseLayer(Arc<BaseParts>);

#[derive(Debug)]
struct BaseParts {
    broker: Broker,
    recipient: Recipient,
    tasks: Tasks,
    freezes: Mutex<Freezes>,
}

impl BaseLayer {
    pub(crate) fn new(broker: Broker, tasks: Tasks) -> Self {
        let recipient = Recipient::new(&broker.map().cluster_id, broker.node_id());
        let base = Self(Arc::new(BaseParts {
            broker,
            recipient,
            tasks,
            freezes: Mutex::new(Freezes::new(Instant::now())),
        }));
        base.watch_freezes();
        base
    }

    /// The tasks that serve calls and streams of clients, and the signal that stops them.
    #[must_use]
    pub fn tasks(&self) -> &Tasks {
        &self.0.tasks
    }

    /// Recipient of the calls that are meant for this node.
    #[must_use]
    pub fn recipient(&self) -> &Recipient {
        &self.0.recipient
    }

    /// True if the cluster has a feature level. Waits a moment if a new cluster has none yet.
    #[crate::boxed]
    pub async fn has_level(&self, level: u32) -> bool {
        self.broker().has_level(level).await
    }

    /// Removes the routing headers of a message while some brokers would not read them.
    pub fn fit_to_level(&self, message: &mut v1::Message) {
        if !message.routing_headers.is_empty()
            && self.broker().feature_level() < ROUTING_HEADERS_LEVEL
        {
            message.routing_headers.clear();
        }
    }

    /// Checks that the cluster has the feature level that a field of a request needs.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`; `SHARD_UNAVAILABLE` while a new cluster has no level.
    #[crate::boxed]
    pub async fn require_level(&self, level: u32, field: &'static str) -> Result<(), Refusal> {
        match self.broker().has_level(level).await {
            true => Ok(()),
            false => check_level(self.broker().feature_level(), Needs { level, field }),
        }
    }

    pub(crate) fn broker(&self) -> &Broker {
        &self.0.broker
    }
}
