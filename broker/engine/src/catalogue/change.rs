//! Applies a delta that has been checked. Declares and removes objects, chooses a shard for each
//! new log, adds a shard to a class when it needs one, and finds the shards to which the change
//! must be sent.
//!
//! A new log goes to the shard of its class that has the fewest logs, and among equals to the
//! lowest. A queue and its implicit dead-letter queue share a shard; the partitions of a topic are
//! first of all spread over the shards. A shard that cannot have a leader is chosen only if its
//! class has no other, and cannot get one.
//!
//! A delta examines only the objects that it names, and those that refer to an object whose logs or
//! dead-letter queue it changes. The work does not grow with the size of the catalogue.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use millrace_types::{Address, DELETED_OUTBOX_LEVEL, LogId, SHARDS_MAX, ShardId, Wall};

use super::class::{CLASS_SHARDS_MAX, ShardClass};
use super::clients::Origin;
use super::compile;
use super::declared::{Declared, DeclaredBinding, DeclaredSpec, DeletionPolicy, Removed};
use super::former::{self, FORMER_LAYOUTS_LEVEL};
use super::placed::{Lane, Part, Placed, PlacedState, Placement, QueueLog};
use super::problem::{self, DEAD_LETTER_HOPS_MAX};
use super::roster::REPLICATION_MAX;
use super::topology::{Before, Scene};
use super::{Catalogue, DELTA_OBJECTS_MAX};
use crate::semantics::Semantics;

/// A delta that is being applied.
pub(super) struct PendingChange<'a> {
    pub(super) catalogue: &'a mut Catalogue,
    /// The objects that the delta has changed, as they were before it, by address.
    before: Before,
    changed: bool,
    /// Exchanges that have lost a binding.
    unbound: Vec<Address>,
    /// The logs that stay although their address is gone.
    pub(super) moved: BTreeSet<LogId>,
    /// The shards that cannot have a leader; `None` until a log is placed.
    unavailable: Option<BTreeSet<ShardId>>,
    /// Time of the entry.
    now: Wall,
}

/// The result of a delta.
pub(super) struct Changed {
    /// Whether the delta changed anything.
    pub(super) anything: bool,
    /// Number of objects that were examined, as a measure of the work.
    pub(super) objects_looked_at: usize,
}

impl Catalogue {
    /// The orphans that `ExpireOrphans` removes at `now`, the earliest first.
    pub fn due_orphans(&self, now: Wall) -> impl Iterator<Item = &Address> {
        let due = self.index.due(now).take(DELTA_OBJECTS_MAX);
        due.map(|address| &**address)
    }
}

impl<'a> PendingChange<'a> {
    pub(super) const fn new(catalogue: &'a mut Catalogue, now: Wall) -> Self {
        Self {
            now,
            catalogue,
            before: Before::new(),
            changed: false,
            unbound: Vec::new(),
            moved: BTreeSet::new(),
            unavailable: None,
        }
    }

    /// Removes or orphans an object whose resource is gone, as its deletion policy says. Unknown
    /// objects, those of clients, and those that wait since a restore are ignored.
    pub(super) fn remove(&mut self, removed: &Removed) {
        let address = &removed.address;
        let old = self.catalogue.topology.objects.get(address).cloned();
        let Some(old) = old.filter(|old| old.follows_resource()) else {
            return;
        };
        let state = match old.spec.deletion() {
            DeletionPolicy::Delete => return self.put(address, None),
            DeletionPolicy::Orphan => PlacedState::Orphaned,
            DeletionPolicy::OrphanFor { ttl_ms } => PlacedState::Expiring {
                at: self.now.plus_millis(ttl_ms),
            },
        };
        if old.state == PlacedState::Active {
            let orphan = Placed {
                state,
                ..(*old).clone()
            };
            self.put(address, Some(Arc::new(orphan)));
        }
    }

    /// Removes the orphans whose retention time has ended, the earliest first.
    pub(super) fn expire(&mut self) {
        if self.catalogue.topology.keeps_orphans() {
            return;
        }
        let due: Vec<Address> = self.catalogue.due_orphans(self.now).cloned().collect();
        for address in due {
            self.put(&address, None);
        }
    }

    /// Adds or changes an object of a resource. An orphan becomes active again and keeps its logs.
    /// The object of a client is adopted, also with its logs.
    pub(super) fn declare(&mut self, declared: &Declared) {
        let old = self.catalogue.topology.objects.get(&declared.address);
        let origin = old.map(|old| old.origin.adopted(&old.wire));
        let Some(origin) = origin else {
            let mut new = self.placed_from(declared, Origin::Resource);
            let awaiting = self.catalogue.topology.first_role(&new, self.now);
            new.role = awaiting.or(new.role);
            return self.put(&declared.address, Some(Arc::new(new)));
        };
        self.declare_from(declared, origin);
    }

    /// Adds or changes an object. One that exists keeps its logs and its clients' bindings.
    pub(super) fn declare_from(&mut self, declared: &Declared, origin: Origin) {
        let placed = self.placed_from(declared, origin);
        let old = self.catalogue.topology.objects.get(&declared.address);
        if old.is_none_or(|old| **old != placed) {
            self.put(&declared.address, Some(Arc::new(placed)));
        }
    }

    /// An object as it is after a declaration, with the logs that it needs.
    pub(super) fn placed_from(&mut self, declared: &Declared, origin: Origin) -> Placed {
        let address = &declared.address;
        let old = self.catalogue.topology.objects.get(address).cloned();
        // An object that is placed already stays on its shards, whatever class it asks for now.
        let class = old.as_ref().map(|old| old.class);
        let class = class.unwrap_or_else(|| declared.spec.class());
        let semantics = self.catalogue.semantics();
        let bindings = old
            .as_ref()
            .map(|old| left_to_clients(old, declared, semantics));
        let bindings = bindings.unwrap_or_default();
        let all = declared.spec.bindings().iter().chain(&bindings);
        let permitted = (self.catalogue).permit(address, old.as_deref(), all, self.now);
        let born = match (&declared.spec, &old) {
            (DeclaredSpec::Exchange(_), Some(old)) => old.born,
            (DeclaredSpec::Exchange(_), None) => self.catalogue.topology.revision.saturating_add(1),
            (DeclaredSpec::Queue(_) | DeclaredSpec::Topic(_), _) => 0,
        };
        let level = self.catalogue.roster.feature_level();
        let level = if level >= DELETED_OUTBOX_LEVEL {
            level
        } else {
            0
        };
        Placed {
            address: Arc::new(address.clone()),
            uid: declared.uid.clone(),
            generation: declared.generation,
            spec: self.catalogue.specs.share(&declared.spec),
            class,
            placement: self.place(&declared.spec, class, old.as_deref()),
            state: PlacedState::Active,
            wire: declared.wire.clone(),
            origin,
            bindings,
            starts: permitted.starts,
            history: permitted.history,
            barred: permitted.barred,
            born,
            role: match &old {
                Some(old) => old.role.clone().filter(|_| old.aside.is_none()),
                None => self.catalogue.topology.reserved_role(declared),
            },
            aside: None,
            replaced: old
                .as_ref()
                .map(|it| it.replaced.clone())
                .unwrap_or_default(),
            ancestor: old.as_ref().and_then(|it| it.ancestor.clone()),
            former_layouts: match &old {
                Some(old) if level >= FORMER_LAYOUTS_LEVEL => {
                    former::layouts(old, &declared.spec, self.now)
                }
                _ => Default::default(),
            },
            created_level: old.as_ref().map_or(level, |old| old.created_level),
        }
    }

    /// Replaces an object, or removes it with `None`.
    pub(super) fn put(&mut self, address: &Address, placed: Option<Arc<Placed>>) {
        self.changed = true;
        let index = &mut self.catalogue.index;
        let objects = &mut self.catalogue.topology.objects;
        let old = match &placed {
            Some(placed) => objects.insert(Arc::clone(placed)),
            None => objects.remove(address),
        };
        if let Some(old) = &old {
            index.take(old);
        }
        if let Some(placed) = &placed {
            index.add(placed);
        }
        if let Some(old) = old.as_ref().filter(|_| placed.is_none()) {
            self.catalogue.note_deleted(old);
        }
        let topology = &mut self.catalogue.topology;
        for it in old.iter().chain(&placed) {
            topology
                .links
                .note_change(it, topology.revision.saturating_add(1));
        }
        topology.reindex_waiting(old.as_deref(), placed.as_deref());
        let mut unbound = self.catalogue.rebind(address, old.as_deref());
        self.unbound.append(&mut unbound);
        self.before.entry(address.clone()).or_insert(old);
    }

    /// Records that bindings of exchanges have changed, and which exchanges have lost one.
    pub(super) fn rebound(&mut self, unbound: impl Iterator<Item = Address>) {
        self.changed = true;
        self.unbound.extend(unbound);
    }

    fn place(&mut self, spec: &DeclaredSpec, class: ShardClass, old: Option<&Placed>) -> Placement {
        match (spec, old.map(|old| &old.placement)) {
            (DeclaredSpec::Queue(_), Some(placement @ Placement::Queue { .. })) => {
                placement.clone()
            }
            (DeclaredSpec::Queue(_), _) => {
                let shard = self.least_loaded(class, |_| (0, 0));
                Placement::Queue {
                    shard,
                    queue: QueueLog::new(self.mint()),
                    dead: QueueLog::new(self.mint()),
                }
            }
            (DeclaredSpec::Topic(topic), Some(Placement::Topic { partitions, told })) => {
                self.spread(class, (partitions.clone(), *told), topic.partitions)
            }
            (DeclaredSpec::Topic(topic), _) => {
                self.spread(class, (Vec::new(), 0), topic.partitions)
            }
            (DeclaredSpec::Exchange(_), _) => self.spread(class, (Vec::new(), 0), 0),
        }
    }

    /// Adds partitions to a topic until it has `wanted` of them.
    fn spread(
        &mut self,
        class: ShardClass,
        (mut partitions, told): (Vec<(ShardId, LogId)>, u64),
        wanted: u32,
    ) -> Placement {
        let mut own: BTreeMap<ShardId, usize> = BTreeMap::new();
        for (shard, _) in &partitions {
            *own.entry(*shard).or_default() += 1;
        }
        let counted = own.clone();
        let of = |counts: &BTreeMap<ShardId, usize>, shard| counts.get(&shard).copied();
        while partitions.len() < wanted as usize {
            let shard = self.least_loaded(class, |shard| {
                let own = of(&own, shard).unwrap_or(0);
                (own, own - of(&counted, shard).unwrap_or(0))
            });
            *own.entry(shard).or_default() += 1;
            partitions.push((shard, self.mint()));
        }
        Placement::Topic { partitions, told }
    }

    /// Chooses the shard of a class for a new log. `own` returns how many logs of the same object a
    /// shard has, and how many of these the index does not count yet.
    fn least_loaded(
        &mut self,
        class: ShardClass,
        own: impl Fn(ShardId) -> (usize, usize),
    ) -> ShardId {
        let catalogue = &*self.catalogue;
        let unavailable = &*self
            .unavailable
            .get_or_insert_with(|| catalogue.roster.unavailable_shards());
        let rank = |shard: ShardId| {
            let (own, new) = own(shard);
            let load = catalogue.index.load(shard) + new;
            (unavailable.contains(&shard), own, load, shard)
        };
        let Some((is_unavailable, own, load, best)) = catalogue.shards_of(class).map(rank).min()
        else {
            return self.catalogue.add_shard(class);
        };
        // The last few shard ids are reserved, so that every other class can still get its first
        // shard.
        let may_grow = !class.is_ordinary()
            && catalogue.topology.data_shards < SHARDS_MAX - REPLICATION_MAX
            && catalogue.roster.has_nodes_for(class);
        let is_crowded =
            || (own, load) != (0, 0) && catalogue.shards_of(class).count() < CLASS_SHARDS_MAX;
        match may_grow && (is_unavailable || is_crowded()) {
            true => self.catalogue.add_shard(class),
            false => best,
        }
    }

    fn mint(&mut self) -> LogId {
        let last = self.catalogue.last_log.get().saturating_add(1);
        self.catalogue.last_log = LogId::new(last);
        self.catalogue.last_log
    }

    /// Ends the delta. If it changed anything, the topology gets the next revision, and every log
    /// whose configuration changed is marked with that revision, so that its shard gets the change.
    pub(super) fn finish(mut self) -> Changed {
        while let Some(exchange) = self.unbound.pop() {
            if self.catalogue.topology.is_left_unused(&exchange) {
                self.put(&exchange, None);
            }
        }
        let replaced = self.before.iter();
        let resubscribed: Vec<Arc<Placed>> = replaced
            .flat_map(|(topic, old)| self.catalogue.resubscribed(topic, old.as_deref(), self.now))
            .collect();
        for queue in resubscribed {
            self.put(&Arc::clone(&queue.address), Some(queue));
        }
        let Self {
            catalogue,
            before,
            changed,
            moved,
            ..
        } = self;
        let revision = catalogue.topology.revision.saturating_add(1);
        if changed {
            catalogue.topology.revision = revision;
        }
        let affected = affected(catalogue, &before);
        for address in &affected {
            let told = told(catalogue, &before, address);
            for lane in told.gone.iter().filter(|it| !moved.contains(&it.log)) {
                if lane.part == Part::Queue {
                    keep_outbox(catalogue, &before, address, lane.log);
                }
                catalogue.index.forget(lane.shard, lane.log);
                catalogue.removed.insert((lane.shard, lane.log), revision);
            }
            let objects = &catalogue.topology.objects;
            if let Some(owner) = objects.get(address).map(|placed| &placed.address) {
                for lane in &told.news {
                    catalogue.index.tell(*lane, owner, revision);
                }
            }
            if !told.news.is_empty() {
                catalogue
                    .topology
                    .objects
                    .mark(address, &told.news, revision);
            }
        }
        Changed {
            anything: changed,
            objects_looked_at: affected.len(),
        }
    }
}

/// The bindings of a queue that still belong to clients after it is declared anew. A declaration
/// takes over those that it names.
fn left_to_clients(old: &Placed, new: &Declared, semantics: Semantics) -> Vec<DeclaredBinding> {
    let mut bindings = old.bindings.clone();
    if semantics == Semantics::Current {
        // An adoption below feature level 4 has left the clients their copy of each binding.
        let adopted = match old.origin {
            Origin::Adopted { .. } => old.spec.bindings(),
            Origin::Resource | Origin::Client => &[],
        };
        let named = || new.spec.bindings().iter().chain(adopted);
        bindings.retain(|binding| !named().any(|it| it.is_like(binding)));
    }
    bindings
}

/// Notes for the shard of a removed queue where its dead letters go.
fn keep_outbox(catalogue: &mut Catalogue, before: &Before, address: &Address, log: LogId) {
    let objects = &catalogue.topology.objects;
    let (old, now) = (Scene::before(objects, before), Scene::now(objects));
    // `link discard` has saved the letters, and the new copy gets them from its source.
    let role = catalogue.topology.role(address);
    if catalogue.roster.feature_level() >= DELETED_OUTBOX_LEVEL
        && role.is_none_or(|it| it.mirror().is_none_or(|it| it.logs.is_empty()))
        && let Some(removed) = old.declared(address)
        && let Some(target) = compile::outbox_target(&old, &now, removed)
    {
        catalogue.outboxes.insert(log, target);
    }
}

/// The configuration changes of one object that its shards must get.
struct Told {
    news: Vec<Lane>,
    gone: Vec<Lane>,
}

/// Compares the configuration that the shards of an object have with the one that they should have.
fn told(catalogue: &Catalogue, before: &Before, address: &Address) -> Told {
    let objects = &catalogue.topology.objects;
    let (old_scene, scene) = (Scene::before(objects, before), Scene::now(objects));
    let (old, new) = (old_scene.declared(address), scene.declared(address));
    let is_gone = |lane: &Lane| new.is_none_or(|new| new.lane(lane.log).is_none());
    let old_lanes = old.into_iter().flat_map(Placed::lanes);
    let mut told = Told {
        news: Vec::new(),
        gone: old_lanes.filter(is_gone).collect(),
    };
    let Some(new) = new else {
        return told;
    };
    let is_news = |lane: &Lane| {
        let known = old.and_then(|old| Some((old, old.lane(lane.log)?)));
        known.is_none_or(|(old, old_lane)| {
            old.role != new.role
                || compile::spec(&old_scene, old, old_lane.part)
                    != compile::spec(&scene, new, lane.part)
        })
    };
    told.news = new.lanes().filter(is_news).collect();
    if !told.news.is_empty() && !new.partitions().is_empty() {
        // A topic has one revision for all its partitions, so a change of one is sent to all.
        told.news = new.lanes().collect();
    }
    told
}

/// The objects that the delta changed, and those that refer to an object whose logs or dead-letter
/// queue changed. This includes queues further up a chain of dead-letter queues: such a chain may
/// have become a cycle, or may have ceased to be one.
fn affected(catalogue: &Catalogue, before: &Before) -> BTreeSet<Address> {
    let objects = &catalogue.topology.objects;
    let scene = Scene::now(objects);
    let (mut front, mut found, mut climbed) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
    for (address, old) in before {
        if old.is_some() != scene.declared(address).is_some() {
            found.extend(catalogue.index.shedding(address).cloned());
        }
        if outward(old.as_deref()) != outward(scene.declared(address)) {
            front.push(address.clone());
            front.extend(address.dead_letter());
        }
    }
    for _ in 0..=DEAD_LETTER_HOPS_MAX {
        let mut next = Vec::new();
        for address in &front {
            for referrer in catalogue.index.referrers(address) {
                found.insert(referrer.clone());
                // A change of a topic affects the queues that are bound to it, but no objects that
                // refer to these.
                if address.is_queue() && climbed.insert(referrer.clone()) {
                    next.push(referrer.clone());
                }
            }
        }
        front = next;
    }
    found.extend(before.keys().cloned());
    found
}

/// The properties of an object that other objects depend on: its logs, and the address to which its
/// dead letters go.
fn outward(placed: Option<&Placed>) -> (Vec<LogId>, Option<Address>) {
    let Some(placed) = placed else {
        return (Vec::new(), None);
    };
    let next = match &*placed.spec {
        DeclaredSpec::Queue(queue) => problem::dead_letter_target(&placed.address, queue),
        DeclaredSpec::Topic(_) | DeclaredSpec::Exchange(_) => None,
    };
    (placed.lanes().map(|lane| lane.log).collect(), next)
}
