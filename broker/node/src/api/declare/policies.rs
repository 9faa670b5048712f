//! Proposes changes of queue policies, and of the settings that they give.

use millrace_engine::Needs;
use millrace_engine::catalogue::{CatalogueCommand, Declared, PolicyChange};
use millrace_proto::v1::QueuePolicy;
use millrace_proto::v1::queue_policy::Target;
use millrace_types::Refusal;
use prost::Message as _;

use crate::api::Broker;
use crate::shards::core::attempts::Attempts;

/// An earlier broker could not read such a policy, and then none of its namespace.
const FOR_EXCHANGES: Needs = Needs {
    level: 6,
    field: "a policy for exchanges",
};

const OF_RABBITMQ: Needs = Needs {
    level: millrace_types::rabbitmq::RABBITMQ_LEVEL,
    field: "a policy with RabbitMQ's types or settings",
};

impl Broker {
    /// Stores a change of a policy, and returns when every node that serves clients knows it.
    ///
    /// # Errors
    /// `NOT_ALLOWED`, `REVISION_CONFLICT`; otherwise as [`Broker::declare`].
    #[crate::boxed]
    pub async fn change_policy(&self, change: PolicyChange) -> Result<(), Refusal> {
        let command = CatalogueCommand::Policy(Box::new(change.clone()));
        let policy = QueuePolicy::decode(change.wire.clone().unwrap_or_default());
        let needs = match policy {
            Ok(it) if it.apply_to() == Target::Exchanges => Some(FOR_EXCHANGES),
            Ok(it) if it.has_rabbitmq_fields() => Some(OF_RABBITMQ),
            _ => command.needs(),
        };
        self.core.await_level(needs).await?;
        let attempts = Attempts::new(&self.core);
        let revision = loop {
            match self.core.order_catalogue(command.clone()).await {
                Ok(revision) => break revision,
                Err(refusal) => attempts.pause(refusal).await?,
            }
        };
        let (namespace, name, owner) = (change.namespace, change.name, change.owner);
        let removed = change.wire.is_none();
        tracing::info!(
            namespace,
            name,
            ?owner,
            removed,
            "a queue policy is changed"
        );
        self.known_everywhere(revision, Vec::new()).await
    }

    /// Gives queues the settings that follow from their namespace's policies at a revision. Does
    /// not wait for their shards, of which one may be down.
    ///
    /// # Errors
    /// As [`Broker::declare`].
    #[crate::boxed]
    pub async fn govern(&self, queues: Vec<Declared>, revision: u64) -> Result<(), Refusal> {
        let command = CatalogueCommand::Govern { queues, revision };
        let revision = Attempts::begin(&self.core)?.order_surely(command).await?;
        self.applied(revision, Vec::new()).await
    }
}
