//! The topology: the objects that are declared at one revision, the shards they live on, and how
//! far the shards have applied them. A copy is cheap, so each reader can have its own and take its
//! time.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use millrace_types::rabbitmq::RABBITMQ_LEVEL;
use millrace_types::{
    Address, BACKUP_LEVEL, CLIENT_OBJECTS_LEVEL, EXCHANGES_LEVEL, LIVE_LEVEL, LogId, RULES_LEVEL,
    ShardId, Wall,
};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::clients::Origin;
use super::declared::DeclaredBinding;
use super::exchanges::ListenerEntry;
use super::links::{CopyTable, DeletionTable, HANDOVER_LEVEL, HandoverTable, LinkTable};
use super::objects::Objects;
use super::placed::{Object, Part, Placed, PlacedState};
use super::policies::{POLICIES_LEVEL, PolicyTable};
use super::problem::{self, Problem};
use super::references::Reference;
use super::restored::WaitingBinding;
use crate::codec::fields::numbered;
use crate::exchange::{BindingIndex, DeclaredExchange, ExchangeBinding, SharedSet};
use crate::mirror::{COPIES_LEVEL, LINKS_LEVEL};
use crate::restored::{RENUMBER_LEVEL, Restored};

/// SHA-256 of the text of a topology file.
pub type FileDigest = [u8; 32];

/// Upper bound of the topology files that a cluster remembers.
const FILES_MAX: usize = 16;

/// All declared objects at one revision.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Topology {
    pub(super) revision: u64,
    pub(super) data_shards: u32,
    pub(super) objects: Objects,
    /// The revision up to which each data shard has applied all changes.
    pub(super) configured: BTreeMap<ShardId, u64>,
    /// The revision of the last change by resources or topology files, if clients have changed the
    /// topology since then; `None`: the present revision.
    #[serde(skip)]
    pub(super) resources: Option<u64>,
    /// The topology files that were applied last; the present one is at the end.
    #[serde(skip)]
    pub(super) files: Vec<FileDigest>,
    /// The bindings of exchanges that clients have made.
    #[serde(skip)]
    pub(super) client_routes: SharedSet<Arc<ExchangeBinding>>,
    /// All bindings of exchanges. Computed, not stored.
    #[serde(skip)]
    pub(super) routes: BindingIndex,
    /// The nodes and shards that get all messages of an exchange.
    #[serde(skip)]
    pub(super) listeners: SharedSet<ListenerEntry>,
    #[serde(skip)]
    pub(super) restored: Option<Arc<Restored>>,
    /// A data shard below this revision has to be told whether the cluster is held.
    #[serde(skip)]
    pub(super) hold_revision: u64,
    /// The time of the last restore, at which the offsets of new shards begin.
    #[serde(skip)]
    pub(super) renumbered_at: Option<Wall>,
    /// True if no orphan expires until `Resume`, because one had expired at a restore.
    #[serde(skip)]
    pub(super) keeps_orphans: bool,
    #[serde(skip)]
    pub(super) links: LinkTable,
    #[serde(skip)]
    pub(super) handovers: HandoverTable,
    #[serde(skip)]
    pub(super) policies: PolicyTable,
    #[serde(skip)]
    pub(super) copies: Arc<CopyTable>,
    #[serde(skip)]
    pub(super) deletions: DeletionTable,
    /// By the name of a link to Kafka, the promoted topics that were deleted here.
    #[serde(skip)]
    pub(super) deleted_promoted: Arc<BTreeMap<String, BTreeSet<Address>>>,
    /// The built-in exchanges to which a policy gives an alternate.
    #[serde(skip)]
    pub(super) builtins: Arc<BTreeMap<Address, DeclaredExchange>>,
    /// Computed, not stored.
    #[serde(skip)]
    pub(super) waiting_bindings: SharedSet<WaitingBinding>,
}

numbered! { struct Topology {
    1: objects,
    2: resources since CLIENT_OBJECTS_LEVEL,
    40: files since RULES_LEVEL,
    110: client_routes since EXCHANGES_LEVEL,
    230: listeners since LIVE_LEVEL,
    270: restored since BACKUP_LEVEL,
    271: hold_revision since BACKUP_LEVEL,
    341: renumbered_at since RENUMBER_LEVEL,
    342: keeps_orphans since RENUMBER_LEVEL,
    600: links since LINKS_LEVEL,
    730: policies since POLICIES_LEVEL,
    890: copies since COPIES_LEVEL,
    891: deletions since COPIES_LEVEL,
    892: deleted_promoted since COPIES_LEVEL,
    920: handovers since HANDOVER_LEVEL,
    940: builtins since RABBITMQ_LEVEL,
} }

impl Topology {
    /// Number of data shards; 0 before `Init`.
    #[must_use]
    pub const fn data_shards(&self) -> u32 {
        self.data_shards
    }

    /// The revision; it grows by one with each delta that changes anything. 0 is the empty
    /// topology.
    #[must_use]
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// The revision of the last change by resources or topology files. Operators compare it with
    /// the revision that they know, so that clients never get in their way.
    #[must_use]
    pub fn resources_revision(&self) -> u64 {
        self.resources.unwrap_or(self.revision)
    }

    /// The topology files that were applied last, up to 16. The last one has replaced the others.
    #[must_use]
    pub fn files(&self) -> &[FileDigest] {
        &self.files
    }

    /// Makes a file the present one. Returns false if it was that already.
    pub(super) fn note_file(&mut self, digest: FileDigest) -> bool {
        if self.files.last() == Some(&digest) {
            return false;
        }
        self.files.retain(|known| *known != digest);
        self.files.push(digest);
        self.files
            .drain(..self.files.len().saturating_sub(FILES_MAX));
        true
    }

    /// The revision up to which every data shard has applied all changes.
    #[must_use]
    pub fn applied_revision(&self) -> u64 {
        let shards = (1..=self.data_shards).map(ShardId::new);
        shards.map(|shard| self.done(shard)).min().unwrap_or(0)
    }

    /// The revision up to which one data shard has applied all changes.
    #[must_use]
    pub fn done(&self, shard: ShardId) -> u64 {
        self.configured.get(&shard).copied().unwrap_or(0)
    }

    /// Whether all shards with logs of an object have applied its present declaration.
    #[must_use]
    pub fn is_applied(&self, address: &Address) -> bool {
        let Some((placed, is_dead)) = self.placed(address) else {
            return false;
        };
        let mut lanes = placed
            .lanes()
            .filter(|lane| (lane.part == Part::Dead) == is_dead);
        lanes.all(|lane| lane.told <= self.done(lane.shard))
    }

    /// An object by its address, which may be that of an implicit dead-letter queue.
    #[must_use]
    pub fn lookup(&self, address: &Address) -> Option<Object<'_>> {
        match self.placed(address)? {
            (placed, false) => Some(placed.object()),
            (placed, true) => placed.dead_letter_object(),
        }
    }

    /// Where a declared object is, for `lookup_at`. Any change of the catalogue may move it.
    #[must_use]
    pub fn position(&self, address: &Address) -> Option<u32> {
        self.objects.position(address)
    }

    /// As `lookup`, without a search; `None` unless the object is at this position.
    #[must_use]
    pub fn lookup_at(&self, position: u32, address: &Address) -> Option<Object<'_>> {
        self.objects.at(position, address).map(Placed::object)
    }

    /// The rules of a declared queue; for an implicit dead-letter queue, those of its queue.
    #[must_use]
    pub fn rules(&self, address: &Address) -> Option<&crate::spec::QueueRules> {
        match &*self.placed(address)?.0.spec {
            super::DeclaredSpec::Queue(queue) => Some(&queue.rules),
            super::DeclaredSpec::Topic(_) | super::DeclaredSpec::Exchange(_) => None,
        }
    }

    /// True if an object was created at feature level 6 or later.
    #[must_use]
    pub fn has_level_6_defaults(&self, address: &Address) -> bool {
        (self.objects.get(address)).is_some_and(|it| it.has_level_6_defaults())
    }

    /// True if removing the resource of an object deletes its messages at once.
    #[must_use]
    pub fn is_deleted_with_resource(&self, address: &Address) -> bool {
        self.objects.get(address).is_some_and(|it| {
            it.follows_resource() && matches!(it.spec.deletion(), super::DeletionPolicy::Delete)
        })
    }

    /// The queues that belong to a connection, in order of their addresses. Looks at all objects.
    pub fn owned(&self) -> impl Iterator<Item = (&Address, crate::spec::ConnectionId)> {
        self.objects
            .iter()
            .filter_map(|placed| match &*placed.spec {
                super::DeclaredSpec::Queue(queue) => Some((&*placed.address, queue.rules.owner?)),
                super::DeclaredSpec::Topic(_) | super::DeclaredSpec::Exchange(_) => None,
            })
    }

    /// The queues that declare whether they have metrics of their own. Looks at all objects.
    pub fn metrics_choices(&self) -> impl Iterator<Item = (&Address, crate::spec::MetricsChoice)> {
        let all = self
            .objects
            .iter()
            .filter_map(|placed| match &*placed.spec {
                super::DeclaredSpec::Queue(queue) => {
                    Some((&*placed.address, queue.rules.observability))
                }
                super::DeclaredSpec::Topic(_) | super::DeclaredSpec::Exchange(_) => None,
            });
        all.filter(|(_, choice)| *choice != crate::spec::MetricsChoice::Auto)
    }

    /// The declared object behind an address, and whether the address is that of its dead-letter
    /// queue.
    fn placed(&self, address: &Address) -> Option<(&Placed, bool)> {
        if let Some(declared) = declared_of(address) {
            return Some((self.objects.get(&declared)?, true));
        }
        Some((self.objects.get(address)?, false))
    }

    /// Number of objects, with orphans but without implicit dead-letter queues.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.objects.len()
    }

    /// Whether there are no objects, not even orphans.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.objects.len() == 0
    }

    /// All objects and orphans in order of their addresses: queues, then topics. Implicit
    /// dead-letter queues are left out, because each queue has one.
    pub fn iter(&self) -> impl Iterator<Item = (&Address, Object<'_>)> {
        self.objects.iter().map(|p| (&*p.address, p.object()))
    }

    /// The same as `iter`, starting after an address.
    pub fn iter_after(&self, address: &Address) -> impl Iterator<Item = (&Address, Object<'_>)> {
        let after = self.objects.iter_after(address);
        after.map(|placed| (&*placed.address, placed.object()))
    }

    /// Whether an object or an implicit dead-letter queue has this log. Searches all objects.
    #[must_use]
    pub fn has_log(&self, log: LogId) -> bool {
        self.objects.iter().any(|placed| placed.lane(log).is_some())
    }

    /// The addresses of those logs that are queues or implicit dead-letter queues. Searches all
    /// objects.
    #[must_use]
    pub fn queues_of(&self, logs: &BTreeSet<LogId>) -> BTreeMap<LogId, Address> {
        let mut found = BTreeMap::new();
        for placed in self.objects.iter() {
            for lane in placed.lanes().take(2).filter(|it| logs.contains(&it.log)) {
                let address = match lane.part {
                    Part::Queue => Some(Address::clone(&placed.address)),
                    Part::Dead => placed.address.dead_letter(),
                    Part::Partition(_) => None,
                };
                found.extend(address.map(|address| (lane.log, address)));
            }
        }
        found
    }

    /// The address of the object that has each of these logs. Searches all objects.
    #[must_use]
    pub fn owners_of(&self, logs: &BTreeSet<LogId>) -> BTreeMap<LogId, Address> {
        let mut found = BTreeMap::new();
        for placed in self.objects.iter() {
            let lanes = placed.lanes().filter(|it| logs.contains(&it.log));
            found.extend(lanes.map(|it| (it.log, Address::clone(&placed.address))));
        }
        found
    }

    /// The topics that queues are bound to, each with the shard of the queue. Includes those of
    /// removed bindings, which may still have messages to copy. Searches all objects.
    pub fn bound(&self) -> impl Iterator<Item = (ShardId, &Address)> {
        let queues = self.objects.iter().filter_map(|placed| {
            let (shard, _) = placed.object().queue()?;
            let remembered = placed.history.iter().map(|dated| &dated.binding.topic);
            Some((shard, placed.topics().chain(remembered)))
        });
        queues.flat_map(|(shard, topics)| topics.map(move |topic| (shard, topic)))
    }

    /// The shard of a log. Searches all objects.
    #[must_use]
    pub fn home(&self, log: LogId) -> Option<ShardId> {
        let mut lanes = self.objects.iter().filter_map(|placed| placed.lane(log));
        lanes.next().map(|lane| lane.shard)
    }

    /// The reasons why an object does not work as declared; empty for an orphan or an unknown
    /// address.
    #[must_use]
    pub fn problems(&self, address: &Address) -> Vec<Problem> {
        problem::problems(&Scene::now(&self.objects), address)
    }

    /// The problems of an object, and the parts of its declaration that have no effect although the
    /// object works.
    #[must_use]
    pub fn warnings(&self, address: &Address) -> Vec<Problem> {
        problem::warnings(&Scene::now(&self.objects), address)
    }

    /// The bindings in the declaration of a queue, each with the start that counts for it.
    #[must_use]
    pub fn declared_bindings(&self, address: &Address) -> Vec<DeclaredBinding> {
        self.started(address, |placed| placed.spec.bindings())
    }

    /// The bindings that clients have made for a queue, each with the start that counts for it.
    #[must_use]
    pub fn client_bindings(&self, address: &Address) -> Vec<DeclaredBinding> {
        self.started(address, |placed| &placed.bindings)
    }

    fn started(
        &self,
        address: &Address,
        bindings: fn(&Placed) -> &[DeclaredBinding],
    ) -> Vec<DeclaredBinding> {
        let Some(placed) = self.objects.get(address) else {
            return Vec::new();
        };
        let bindings = bindings(placed).iter();
        bindings.map(|binding| placed.started(binding)).collect()
    }

    /// Whether an object that is in use has a reference.
    #[must_use]
    pub fn refers(&self, address: &Address, reference: Reference<'_>) -> bool {
        let placed = self.objects.get(address);
        let active = placed.filter(|placed| placed.state == PlacedState::Active);
        active.is_some_and(|placed| placed.references().contains(&reference))
    }

    /// True if a queue has a binding, by its declaration or by a client, and both the queue and the
    /// topic are in use.
    #[must_use]
    pub fn has_binding(&self, wanted: &super::QueueBinding) -> bool {
        let active = |address: &Address| {
            let placed = self.objects.get(address);
            placed.filter(|placed| placed.state == PlacedState::Active)
        };
        active(&wanted.binding.topic).is_some()
            && active(&wanted.queue).is_some_and(|queue| {
                let mut all = queue.spec.bindings().iter().chain(&queue.bindings);
                all.any(|binding| binding.is_like(&wanted.binding))
            })
    }

    /// SHA-256 over the encodings of all objects that resources or topology files declare, without
    /// orphans, in order of their addresses as texts. The time that it takes grows with the number
    /// of objects.
    #[must_use]
    pub fn digest(&self) -> [u8; 32] {
        let active = self.objects.iter().filter(|placed| {
            placed.state == PlacedState::Active && placed.origin != Origin::Client
        });
        let mut sorted: Vec<&Placed> = active.collect();
        sorted.sort_by_cached_key(|placed| placed.address.to_string());
        let mut hash = Sha256::new();
        for placed in sorted {
            hash.update(&placed.wire);
        }
        hash.finalize().into()
    }
}

/// The queue that an implicit dead-letter queue belongs to; `None` for any other address.
pub(super) fn declared_of(address: &Address) -> Option<Address> {
    match address {
        Address::DeadLetter { namespace, name } => Some(Address::Queue {
            namespace: namespace.clone(),
            name: name.clone(),
        }),
        Address::Queue { .. } | Address::Topic { .. } => None,
    }
}

/// The objects that a delta has changed, as they were before; `None` for new ones.
pub(super) type Before = BTreeMap<Address, Option<Arc<Placed>>>;

/// A consistent view of all objects, in which references can be followed: the present one, or that
/// from before a delta.
pub(super) struct Scene<'a> {
    objects: &'a Objects,
    before: Option<&'a Before>,
}

impl<'a> Scene<'a> {
    pub(super) const fn now(objects: &'a Objects) -> Self {
        Self {
            objects,
            before: None,
        }
    }

    pub(super) const fn before(objects: &'a Objects, before: &'a Before) -> Self {
        Self {
            objects,
            before: Some(before),
        }
    }

    /// The declared object with an address.
    pub(super) fn declared(&self, address: &Address) -> Option<&'a Placed> {
        let changed = self.before.and_then(|before| before.get(address));
        match changed {
            Some(old) => old.as_deref(),
            None => self.objects.get(address).map(|placed| &**placed),
        }
    }

    /// The object with an address, which may be that of an implicit dead-letter queue.
    pub(super) fn object(&self, address: &Address) -> Option<Object<'a>> {
        match declared_of(address) {
            Some(declared) => self.declared(&declared)?.dead_letter_object(),
            None => self.declared(address).map(Placed::object),
        }
    }

    /// The log of the queue with an address.
    pub(super) fn queue(&self, address: &Address) -> Option<LogId> {
        self.object(address)?.queue().map(|(_, log)| log)
    }
}
