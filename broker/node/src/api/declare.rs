//! Queues, topics and bindings that clients declare. Every change can be repeated, so a call goes
//! on while the catalogue gets a new leader. It returns when every node that serves clients knows
//! the change, and the shards of the queues and topics have applied it.

mod exchanges;
mod policies;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::{join, join_all};
use millrace_engine::catalogue::{
    BindingStart, CatalogueCommand, DELTA_OBJECTS_MAX, Declared, DeletionStep, Origin,
    QueueBinding, check_bindings, check_size, of_resource,
};
use millrace_types::{Address, ErrorCode, LogId, Refusal};

use super::Broker;
use crate::base::options::APPLY_WAIT_MAX;
use crate::base::refusals::not_yet;
use crate::model::facts::Replay;
use crate::shards::core::attempts::Attempts;
use crate::view::catalogue_view::CatalogueView;

/// Compares an existing queue or topic, given as its encoded `TopologyObject`, with what a client
/// declares.
pub type Compare = Arc<dyn Fn(&Bytes) -> Result<(), Refusal> + Send + Sync>;

/// A queue or topic that a client declares.
#[derive(Clone)]
pub struct Wanted {
    /// The declaration, which is created if the address does not exist.
    pub object: Declared,
    /// Decides whether the client can use the queue or topic that exists.
    pub compare: Compare,
}

impl fmt::Debug for Wanted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Wanted").field(&self.object).finish()
    }
}

/// What happens to the messages of queues and topics that a client deletes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deletion {
    /// Nothing is deleted if any of the queues and topics holds messages.
    IfEmpty,
    /// The messages are deleted, too.
    WithMessages,
    /// Only orphans are deleted, with their messages. No other kind of deletion touches these,
    /// because many programs delete their queues at each start.
    Orphans,
}

impl Broker {
    /// Creates queues and topics, and compares those that exist with what the client wants. Creates
    /// nothing if one of them differs. `quotas` says for each namespace how many queues and topics
    /// clients may have there.
    ///
    /// # Errors
    /// The refusal of `Wanted::compare`; `ORPHANED`, `LIMIT_REACHED`, `INVALID_ARGUMENT`;
    /// `SHARD_UNAVAILABLE`, `NOT_LEADER`, `OVERLOADED`, `DRAINING`.
    #[crate::boxed]
    pub async fn declare(
        &self,
        wanted: &[Wanted],
        quotas: &BTreeMap<String, u32>,
    ) -> Result<(), Refusal> {
        let objects: Vec<Declared> = wanted.iter().map(|one| one.object.clone()).collect();
        check_size(&objects, &[])?;
        let mut attempts = Attempts::begin(&self.core)?;
        for one in &objects {
            self.core.await_level(one.needs()).await?;
        }
        self.core.await_defaults(&objects).await;
        // This node's view may be outdated. An object that is missing in it can be proposed at
        // once, and the catalogue decides. But only a current view can show that all objects exist,
        // or that one differs.
        let mut view = self.core.view();
        let mut is_current = false;
        let revision = loop {
            let missing = missing(&view, wanted);
            if is_current || missing.as_ref().is_ok_and(|missing| !missing.is_empty()) {
                let objects = missing?;
                if objects.is_empty() {
                    break view.revision();
                }
                let command = CatalogueCommand::Declare {
                    objects,
                    quotas: quotas.clone(),
                };
                if let Some(revision) = attempts.order(command).await? {
                    break revision;
                }
            }
            view = attempts.current_view().await?;
            is_current = true;
        };
        let addresses = objects.iter().map(|one| &one.address);
        self.known_everywhere(revision, addresses.collect()).await
    }

    /// Compares like [`Broker::declare`], and creates nothing. Returns the addresses of the queues
    /// and topics that do not exist.
    ///
    /// # Errors
    /// As `declare`.
    #[crate::boxed]
    pub async fn compare(&self, wanted: &[Wanted]) -> Result<Vec<Address>, Refusal> {
        let view = Attempts::begin(&self.core)?.current_view().await?;
        let missing = missing(&view, wanted)?;
        let addresses = wanted.iter().map(|one| &one.object.address);
        self.known_everywhere(view.revision(), addresses.collect())
            .await?;
        Ok(missing.into_iter().map(|one| one.address).collect())
    }

    /// True if [`Broker::bind`] would find all of these bindings made. Changes nothing.
    ///
    /// # Errors
    /// As `declare`.
    #[crate::boxed]
    pub async fn has_bindings(&self, bindings: &[QueueBinding]) -> Result<bool, Refusal> {
        let view = Attempts::begin(&self.core)?.current_view().await?;
        let topology = view.topology()?;
        if !bindings.iter().all(|one| topology.has_binding(one)) {
            return Ok(false);
        }
        let queues = bindings.iter().map(|one| &one.queue);
        self.known_everywhere(view.revision(), queues.collect())
            .await?;
        Ok(true)
    }

    /// Changes the settings of a queue or topic that a client has declared. `change` gets the
    /// encoded `TopologyObject`, and is called again if another client has changed it meanwhile.
    ///
    /// # Errors
    /// The refusal of `change`; `NOT_ALLOWED` if the object belongs to a resource; `NO_SUCH_QUEUE`,
    /// `NO_SUCH_TOPIC`; otherwise as `declare`.
    #[crate::boxed]
    pub async fn redeclare(
        &self,
        address: &Address,
        change: &(dyn Fn(&Bytes) -> Result<Declared, Refusal> + Send + Sync),
    ) -> Result<(), Refusal> {
        self.redeclare_within(address, change, None).await
    }

    /// As `redeclare`, for a topic that may grow within the `quota` of its namespace.
    ///
    /// # Errors
    /// As `redeclare`.
    #[crate::boxed]
    pub async fn redeclare_within(
        &self,
        address: &Address,
        change: &(dyn Fn(&Bytes) -> Result<Declared, Refusal> + Send + Sync),
        quota: Option<u32>,
    ) -> Result<(), Refusal> {
        let mut attempts = Attempts::begin(&self.core)?;
        let revision = loop {
            let view = attempts.current_view().await?;
            let existing = view.require(address)?;
            if *existing.origin != Origin::Client {
                return Err(of_resource(address));
            }
            let (object, before) = (change(existing.wire)?, existing.wire.clone());
            if object.wire == before {
                return Ok(());
            }
            self.core.await_level(object.needs()).await?;
            let object = Arc::new(object);
            let command = CatalogueCommand::Redeclare {
                object,
                before,
                quota,
            };
            if let Some(revision) = attempts.order(command).await? {
                break revision;
            }
        };
        self.known_everywhere(revision, vec![address]).await
    }

    /// Deletes queues and topics that clients have declared, that wait for their resources since a
    /// restore, or that are orphans. Returns those that existed.
    ///
    /// # Errors
    /// `NOT_ALLOWED` if one of them belongs to a resource, `NOT_EMPTY`; otherwise as `declare`.
    #[crate::boxed]
    pub async fn delete(
        &self,
        addresses: &[Address],
        deletion: Deletion,
    ) -> Result<Vec<Address>, Refusal> {
        let view = Attempts::begin(&self.core)?.current_view().await?;
        let mut existing = Vec::new();
        for address in addresses {
            match view.lookup(address) {
                Some(it)
                    if *it.origin == Origin::Client
                        || it.is_waiting
                        || deletion == Deletion::Orphans =>
                {
                    existing.push(address.clone());
                }
                Some(it) if it.orphaned => return Err(kept_orphan(address)),
                Some(_) => return Err(of_resource(address)),
                None => {}
            }
        }
        if existing.is_empty() {
            return Ok(existing);
        }
        self.core.await_outboxes(&existing).await;
        let mut attempts = Attempts::begin(&self.core)?;
        let step = |step| CatalogueCommand::Delete {
            addresses: existing.clone(),
            step,
        };
        let revision = loop {
            let remove = match deletion {
                Deletion::WithMessages => DeletionStep::Remove,
                Deletion::Orphans => {
                    let needs = step(DeletionStep::RemoveOrphans).needs();
                    self.core.await_level(needs).await?;
                    DeletionStep::RemoveOrphans
                }
                Deletion::IfEmpty => {
                    // This first check avoids freezing queues that hold messages. Messages can
                    // still arrive after it, but not after the second check, because the queues are
                    // frozen then.
                    self.check_empty(&existing).await?;
                    let since = attempts.order_surely(step(DeletionStep::Freeze)).await?;
                    let frozen = async {
                        self.applied(since, existing.iter().collect()).await?;
                        self.check_empty(&existing).await
                    };
                    if let Err(refusal) = frozen.await {
                        attempts.order_surely(step(DeletionStep::Thaw)).await?;
                        return Err(refusal);
                    }
                    DeletionStep::RemoveFrozen { since }
                }
            };
            if let Some(revision) = attempts.order(step(remove)).await? {
                break revision;
            }
        };
        self.known_everywhere(revision, Vec::new()).await?;
        Ok(existing)
    }

    /// Deletes queues of clients with their messages, each named by its address and log id. A queue
    /// that was declared anew or adopted since stays. All log ids have to be from the same view of
    /// the catalogue. A draining node does this too, for the connections that it closes.
    ///
    /// # Errors
    /// As `declare`.
    #[crate::boxed]
    pub async fn delete_seen(&self, queues: &[(Address, LogId)]) -> Result<(), Refusal> {
        let mut revision = 0;
        for queues in queues.chunks(DELTA_OBJECTS_MAX) {
            let last = queues.iter().map(|(_, log)| *log).max().unwrap_or_default();
            let addresses: Vec<_> = queues.iter().map(|(address, _)| address.clone()).collect();
            self.core.await_outboxes(&addresses).await;
            let command = CatalogueCommand::Delete {
                addresses,
                step: DeletionStep::RemoveSeen { last },
            };
            revision = Attempts::new(&self.core).order_surely(command).await?;
        }
        match revision {
            0 => Ok(()),
            revision => self.known_everywhere(revision, Vec::new()).await,
        }
    }

    /// Makes and removes bindings of queues for a client: all of them, or none.
    ///
    /// # Errors
    /// `NO_SUCH_QUEUE`, `NO_SUCH_TOPIC`; `NOT_ALLOWED` if a binding to remove belongs to a
    /// resource; otherwise as `declare`.
    #[crate::boxed]
    pub async fn bind(
        &self,
        made: Vec<QueueBinding>,
        removed: Vec<QueueBinding>,
    ) -> Result<(), Refusal> {
        check_bindings(&made, &removed)?;
        let mut attempts = Attempts::begin(&self.core)?;
        let queues = made.iter().chain(&removed).map(|one| one.queue.clone());
        let queues: Vec<Address> = queues.collect();
        let command = CatalogueCommand::Bind { made, removed };
        let revision = attempts.order_surely(command).await?;
        self.known_everywhere(revision, queues.iter().collect())
            .await
    }

    /// The queues that these bindings would make read a topic from its earliest message, as far as
    /// this node knows.
    #[crate::boxed]
    pub async fn replays(&self, made: &[QueueBinding]) -> Vec<Replay> {
        let view = self.core.view();
        let is_first = |one: &&QueueBinding| {
            let topology = view.topology();
            one.binding.start == BindingStart::Earliest
                && !topology.is_ok_and(|it| it.refers(&one.queue, one.binding.reference()))
        };
        let first = made.iter().filter(is_first);
        let pairs: BTreeSet<_> = first.map(|one| (&one.queue, &one.binding.topic)).collect();
        let topics: BTreeSet<&Address> = pairs.iter().map(|(_, topic)| *topic).collect();
        let counts = join_all(topics.iter().map(|topic| self.messages_in(topic))).await;
        let counts: BTreeMap<_, _> = topics.into_iter().zip(counts).collect();
        let replay = |(queue, topic): (&Address, &Address)| Replay {
            queue: queue.clone(),
            topic: topic.clone(),
            messages: counts.get(topic).and_then(|count| count.clone().ok()),
        };
        pairs.into_iter().map(replay).collect()
    }

    /// Refuses if a queue or topic holds messages.
    async fn check_empty(&self, addresses: &[Address]) -> Result<(), Refusal> {
        for address in addresses {
            let messages = self.messages_in(address).await?;
            let dead = match address.dead_letter() {
                Some(dead) => self.messages_in(&dead).await?,
                None => 0,
            };
            if messages + dead > 0 {
                let text = match dead {
                    0 => format!("{address} holds {messages} messages"),
                    _ => format!("{address} holds {messages} messages and {dead} dead letters"),
                };
                return Err(Refusal::new(ErrorCode::NotEmpty, text)
                    .with("address", address.to_string())
                    .with("actual", (messages + dead).to_string()));
            }
        }
        Ok(())
    }

    /// Returns when all nodes that serve clients know a revision of the topology, and the shards of
    /// these queues and topics have applied it.
    async fn known_everywhere(
        &self,
        revision: u64,
        addresses: Vec<&Address>,
    ) -> Result<(), Refusal> {
        let others = self.core.await_others(revision);
        join(self.applied(revision, addresses), others).await.0
    }

    /// Returns when this node knows a revision, and the shards of these queues and topics have
    /// applied it.
    async fn applied(&self, revision: u64, addresses: Vec<&Address>) -> Result<(), Refusal> {
        let applied = self.core.await_view(|view| {
            view.revision() >= revision
                && view.topology().is_ok_and(|topology| {
                    let mut addresses = addresses.iter();
                    addresses.all(|it| topology.lookup(it).is_none() || topology.is_applied(it))
                })
        });
        let applied = self.core.host.within(APPLY_WAIT_MAX, applied).await;
        let text = "the change is stored, but not all of its shards have applied it yet";
        applied.map(drop).ok_or_else(|| not_yet(text).unknown())
    }
}

fn kept_orphan(address: &Address) -> Refusal {
    let text = format!(
        "{address} is kept with its messages since its resource was removed: `millrace delete \
         --orphan` deletes it"
    );
    Refusal::new(ErrorCode::NotAllowed, text).with("address", address.to_string())
}

/// The wanted objects that do not exist.
fn missing(view: &CatalogueView, wanted: &[Wanted]) -> Result<Vec<Declared>, Refusal> {
    let mut missing = Vec::new();
    for one in wanted {
        let address = &one.object.address;
        let existing = view.topology()?.lookup(address);
        let Some(existing) = existing else {
            missing.push(one.object.clone());
            continue;
        };
        match existing.origin {
            // Another client began to delete the object and did not finish.
            Origin::Client if existing.orphaned => missing.push(one.object.clone()),
            _ if existing.orphaned => {
                let text = format!(
                    "{address} is frozen with its messages: its resource was removed or has not \
                     been applied since a restore, and only a resource or topology file can \
                     declare it again"
                );
                let refusal = Refusal::new(ErrorCode::Orphaned, text);
                return Err(refusal.with("address", address.to_string()));
            }
            Origin::Adopted { declared } if (one.compare)(declared).is_ok() => {}
            Origin::Resource | Origin::Client | Origin::Adopted { .. } => {
                (one.compare)(existing.wire)?;
            }
        }
    }
    Ok(missing)
}
