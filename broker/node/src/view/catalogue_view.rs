//! The catalogue for all code outside of the metadata shard: an immutable value that is replaced
//! whenever something changes. Successive views share the parts that have not changed.

use std::sync::{Arc, OnceLock};

use millrace_engine::OutboxTarget;
use millrace_engine::catalogue::{
    BackupRecords, DeadRoute, Object, ObjectKind, Roster, Topology, not_stored,
};
use millrace_engine::group::Group;
use millrace_engine::routing::TopicIndex;
use millrace_engine::spec::DeadLetters;
use millrace_types::{
    Address, DELETED_OUTBOX_LEVEL, EXCHANGES_LEVEL, ErrorCode, LogId, Refusal, ShardId,
};

use super::positions::Positions;
use crate::model::facts::Warning;

/// The catalogue at one moment.
#[derive(Clone, Debug, Default)]
pub struct CatalogueView {
    topology: Topology,
    roster: Arc<Roster>,
    backups: Arc<BackupRecords>,
    /// Digest of what resources and topology files declare, computed when it is first needed.
    digest: Arc<OnceLock<[u8; 32]>>,
    /// The bindings within namespaces, computed when they are first needed.
    subscribers: Arc<OnceLock<TopicIndex>>,
    positions: Arc<Positions>,
    /// The reason why this node has no catalogue, for example damage of the metadata shard.
    unavailable: Option<Refusal>,
}

impl CatalogueView {
    /// The view of a node without a usable catalogue.
    pub(crate) fn unavailable(why: Refusal) -> Self {
        Self {
            unavailable: Some(why),
            ..Self::default()
        }
    }

    /// The view of a node that has lost its catalogue. It still has the last roster.
    pub(crate) fn lost(why: Refusal, before: &Self) -> Self {
        Self {
            roster: Arc::clone(&before.roster),
            ..Self::unavailable(why)
        }
    }

    /// The view with another node's roster, for a node without a catalogue; `None` if this node has
    /// a catalogue, or already knows a roster that is as recent.
    pub(crate) fn told(roster: &Arc<Roster>, before: &Self) -> Option<Self> {
        let refusal = before.unavailable.clone()?;
        (roster.revision() > before.roster.revision()).then(|| Self {
            roster: Arc::clone(roster),
            ..Self::unavailable(refusal)
        })
    }

    /// The view after a change of the catalogue.
    pub(crate) fn next(&self, topology: &Topology, roster: &Arc<Roster>) -> Self {
        let is_same = self.resources_revision() == topology.resources_revision();
        Self {
            digest: if is_same {
                Arc::clone(&self.digest)
            } else {
                Arc::default()
            },
            subscribers: if self.revision() == topology.revision() {
                Arc::clone(&self.subscribers)
            } else {
                Arc::default()
            },
            positions: Arc::clone(&self.positions),
            topology: topology.clone(),
            roster: Arc::clone(roster),
            unavailable: None,
            backups: Arc::clone(&self.backups),
        }
    }

    /// The same view with other records of backups.
    pub(crate) fn with_backups(self, backups: &Arc<BackupRecords>) -> Self {
        let backups = Arc::clone(backups);
        Self { backups, ..self }
    }

    /// The records of backups; empty if this node has no catalogue.
    pub(crate) const fn backups(&self) -> &Arc<BackupRecords> {
        &self.backups
    }

    /// Everything that is declared.
    ///
    /// # Errors
    /// `SHARD_UNAVAILABLE` if the catalogue cannot be read, `NOT_LEADER` if this node has none yet.
    pub fn topology(&self) -> Result<&Topology, Refusal> {
        match &self.unavailable {
            Some(refusal) => Err(refusal.clone()),
            None => Ok(&self.topology),
        }
    }

    /// A group with the cursors of discarded partitions in their new copies. Its coordinator stores
    /// this only once it has no members.
    #[must_use]
    pub fn carry_over(&self, group: Arc<Group>) -> Arc<Group> {
        let moved = group.with_moved_cursors(|topic, partition, cursor| {
            self.lookup(topic)?.carry_over(partition, cursor)
        });
        moved.map_or(group, Arc::new)
    }

    /// The nodes, and the replicas of each shard. This node's view may be behind.
    #[must_use]
    pub const fn roster(&self) -> &Arc<Roster> {
        &self.roster
    }

    /// SHA-256 of all objects of resources and topology files, in order of their addresses. It is
    /// computed once for each of their revisions, in time proportional to the number of objects.
    pub(crate) fn digest(&self) -> [u8; 32] {
        *self.digest.get_or_init(|| self.topology.digest())
    }

    /// The bindings of queues to topics of their own namespace. They are indexed once for each
    /// revision, in time proportional to the number of objects.
    pub(crate) fn subscribers(&self) -> &TopicIndex {
        let index = || TopicIndex::within_namespaces(&self.topology);
        self.subscribers.get_or_init(index)
    }

    /// Number of data shards; 0 until it is known.
    pub(crate) const fn data_shards(&self) -> u32 {
        self.topology.data_shards()
    }

    /// Revision of the topology; 0 for the empty one.
    #[must_use]
    pub const fn revision(&self) -> u64 {
        self.topology.revision()
    }

    /// Revision of the last change by resources or topology files. They base their next change on
    /// it.
    #[must_use]
    pub fn resources_revision(&self) -> u64 {
        self.topology.resources_revision()
    }

    /// The topology revision that every shard has applied.
    #[must_use]
    pub fn applied_revision(&self) -> u64 {
        self.topology.applied_revision()
    }

    /// The warnings about the declarations of these queues and topics, whoever owns them.
    pub fn warnings<'a>(&self, addresses: impl IntoIterator<Item = &'a Address>) -> Vec<Warning> {
        let of = |address: &'a Address| {
            let found = self.topology.warnings(address).into_iter();
            found.map(|problem| Warning {
                address: address.clone(),
                reason: problem.kind.reason().into(),
                message: problem.message,
            })
        };
        addresses.into_iter().flat_map(of).collect()
    }

    /// The queue or topic with an address.
    #[must_use]
    pub fn lookup(&self, address: &Address) -> Option<Object<'_>> {
        self.positions.lookup(&self.topology, address)
    }

    /// True if the deletion of a queue has to wait for its dead letters, because the feature level
    /// does not let them outlive it.
    #[must_use]
    pub fn passes_on_dead_letters(&self, queue: &Address) -> bool {
        self.roster.feature_level() < DELETED_OUTBOX_LEVEL
            && (self.topology()).is_ok_and(|it| it.has_outside_dead_letter_target(queue))
    }

    /// The log that takes the dead letters of a deleted queue; `None` while its target is missing.
    pub(crate) fn outbox_log(&self, target: &OutboxTarget) -> Option<LogId> {
        match &target.route {
            Some(route) => self.can_route(route).then_some(DeadLetters::ROUTED),
            None => self.require_queue(&target.address).ok().map(|(_, log)| log),
        }
    }

    /// False while the exchange or topic of a route is missing, or is an orphan.
    pub(crate) fn can_route(&self, route: &DeadRoute) -> bool {
        route.to.is_queue() || self.require(&route.to).is_ok_and(|topic| !topic.orphaned)
    }

    /// The queue or topic with an address, also a built-in exchange, or a refusal if there is none.
    ///
    /// # Errors
    /// `NO_SUCH_QUEUE` or `NO_SUCH_TOPIC`; `SHARD_UNAVAILABLE` if the catalogue cannot be read,
    /// `NOT_LEADER` if this node has none yet.
    pub fn require(&self, address: &Address) -> Result<Object<'_>, Refusal> {
        match self.positions.lookup(self.topology()?, address) {
            Some(object) => Ok(object),
            None => self.undeclared(address),
        }
    }

    #[cold]
    fn undeclared(&self, address: &Address) -> Result<Object<'_>, Refusal> {
        let builtin = Object::builtin(address);
        let builtin = builtin.filter(|_| self.roster.feature_level() >= EXCHANGES_LEVEL);
        builtin.ok_or_else(|| {
            let code = if address.is_queue() {
                ErrorCode::NoSuchQueue
            } else {
                ErrorCode::NoSuchTopic
            };
            Refusal::new(code, format!("{address} is not declared"))
                .with("address", address.to_string())
        })
    }

    /// The shard and the log id of a queue.
    ///
    /// # Errors
    /// As `require`, and `WRONG_KIND` for a topic.
    pub fn require_queue(&self, address: &Address) -> Result<(ShardId, LogId), Refusal> {
        if !address.is_queue() {
            return Err(wrong_kind(address, "a queue"));
        }
        let queue = self.require(address)?.queue();
        queue.ok_or_else(|| wrong_kind(address, "a queue"))
    }

    /// The shards and log ids of a topic's partitions, by partition number.
    ///
    /// # Errors
    /// As `require`, and `WRONG_KIND` for a queue or an exchange.
    pub fn require_topic(&self, address: &Address) -> Result<&[(ShardId, LogId)], Refusal> {
        if address.is_queue() {
            return Err(wrong_kind(address, "a topic"));
        }
        match self.require(address)?.kind {
            ObjectKind::Topic { partitions: [] } => Err(not_stored(address)),
            ObjectKind::Topic { partitions } => Ok(partitions),
            ObjectKind::Queue { .. } => Err(wrong_kind(address, "a topic")),
        }
    }

    /// The shard and the log id of a partition.
    ///
    /// # Errors
    /// As `require_topic`, and `NO_SUCH_PARTITION`.
    pub fn require_partition(
        &self,
        address: &Address,
        partition: u32,
    ) -> Result<(ShardId, LogId), Refusal> {
        let partitions = self.require_topic(address)?;
        let place = usize::try_from(partition).ok();
        let place = place.and_then(|at| partitions.get(at));
        place.copied().ok_or_else(|| {
            let count = partitions.len();
            let text = format!("{address} has {count} partitions, none is number {partition}");
            Refusal::new(ErrorCode::NoSuchPartition, text).with("address", address.to_string())
        })
    }

    /// All queues and topics, including orphans, in order of their addresses: queues, then topics.
    /// Implicit dead-letter queues are left out, because each queue has one.
    pub fn iter(&self) -> impl Iterator<Item = (&Address, Object<'_>)> {
        self.topology.iter()
    }
}

fn wrong_kind(address: &Address, wanted: &str) -> Refusal {
    Refusal::new(
        ErrorCode::WrongKind,
        format!("{address} is not {wanted}; this call works on {wanted}"),
    )
    .with("address", address.to_string())
}
