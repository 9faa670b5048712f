//! Describes an object at the source, and makes its mirror at the receiver. A standby gets the
//! history of its source's bindings, so that both number their periods alike.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::{mem, slice};

use millrace_types::{
    Address, BINDINGS_MAX, ErrorCode, LogId, Offset, QUEUE_LOGS, Refusal, ShardId, Wall,
};
use serde::{Deserialize, Serialize};

use super::ClusterLink;
use crate::catalogue::clients::within_call;
use crate::catalogue::history::{History, REMOVED_BINDINGS_MAX};
use crate::catalogue::placed::{Placed, PlacedState};
use crate::catalogue::subscriptions::Bars;
use crate::catalogue::{
    Catalogue, Declared, DeclaredBinding, DeclaredSpec, Origin, Reference, Topology, check,
};
use crate::exchange::{DeclaredExchange, ExchangeBinding};
use crate::mirror::{COPIES_LEVEL, KAFKA_LOGS, LinkRole, MirrorFault, MirrorSource};
use crate::refusal;
use crate::spec::ReplacedLog;

/// Far above the logs that a cluster gives, and far below those of Kafka.
const ANCESTOR_LOGS_MAX: u64 = KAFKA_LOGS / 2;

/// A queue, topic or exchange as a source describes it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SourceObject {
    /// Its declaration, without the UID and generation of a resource. An `Ancestor` takes the UID's
    /// place as `LOG/CLUSTER`, since frames cannot grow, and older receivers ignore that field.
    #[serde(with = "crate::codec::complete")]
    pub declared: Declared,
    /// As `Topology::logs`.
    pub logs: Vec<(ShardId, LogId)>,
    /// Its role at the source.
    pub role: LinkRole,
    /// The bindings to stored topics that clients have made.
    bindings: Vec<DeclaredBinding>,
    /// As `Topology::linked_routes`.
    routes: Vec<Arc<ExchangeBinding>>,
    history: History,
    barred: Bars,
}

/// The topic from which a link's copy or a restored topic descends, and whose id it has for Kafka.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ancestor {
    /// Id of its cluster. A copy that was set aside has its own address and log here.
    pub cluster: String,
    /// The log of its first partition.
    pub log: LogId,
}

impl SourceObject {
    /// A topic of Kafka.
    #[must_use]
    pub fn of_topic(declared: Declared, logs: Vec<(ShardId, LogId)>) -> Self {
        Self {
            declared,
            logs,
            role: LinkRole::default(),
            bindings: Vec::new(),
            routes: Vec::new(),
            history: History::default(),
            barred: Bars::new(),
        }
    }

    /// The objects that it refers to, without the exchanges that only clients have bound it to.
    #[must_use]
    pub fn references(&self) -> Vec<Reference<'_>> {
        self.declared.spec.references(&self.bindings)
    }

    /// The topics and exchanges that it needs, and that neither the link nor the receiver provides.
    /// One that clients have bound it to is named once for each binding.
    #[must_use]
    pub fn lacks(&self, link: &ClusterLink, here: &Topology) -> Vec<Address> {
        let named = self.references().into_iter().map(|it| it.address().clone());
        let all = named.chain(self.routes.iter().map(|it| it.source.clone()));
        let lacking = all.filter(|it| {
            let is_here = here.objects.get(it).is_some() || here.exchange(it).is_some();
            !(it.is_queue() || is_here || link.matches(it))
        });
        lacking.collect()
    }

    fn is_of_kafka(&self) -> bool {
        (self.logs.first()).is_some_and(|it| it.1.get() & KAFKA_LOGS != 0)
    }

    /// The ancestor of its copy: its own ancestor, or else itself.
    fn ancestor(&self, link: &ClusterLink) -> Option<Arc<Ancestor>> {
        if self.declared.address.is_queue() || self.is_of_kafka() {
            return None;
        }
        let named = self.named_ancestor();
        let (cluster, log) = named.unwrap_or((&link.source_cluster, self.logs.first()?.1));
        let cluster = cluster.into();
        Some(Arc::new(Ancestor { cluster, log }))
    }

    fn named_ancestor(&self) -> Option<(&str, LogId)> {
        let (log, cluster) = self.declared.uid.split_once('/')?;
        let log = log.parse().ok().filter(|it| *it < ANCESTOR_LOGS_MAX)?;
        Some((cluster, LogId::new(log)))
    }

    /// Checks what `check::objects` does not see.
    fn check(&self) -> Result<(), Refusal> {
        let address = &self.declared.address;
        check::size(slice::from_ref(&self.declared), &[])?;
        let logs = match &self.declared.spec {
            DeclaredSpec::Queue(_) => QUEUE_LOGS,
            DeclaredSpec::Topic(topic) => topic.partitions as usize,
            DeclaredSpec::Exchange(_) => 0,
        };
        let is_builtin = |it: &Address| {
            DeclaredExchange::builtin(it).is_some() && it.namespace() == address.namespace()
        };
        let is_own = |it: &Arc<ExchangeBinding>| match it.source == *address {
            true => logs == 0 && (it.destination == *address || is_builtin(&it.destination)),
            false => {
                it.destination == *address
                    || (is_builtin(&it.source) && is_builtin(&it.destination))
            }
        };
        let is_sound = logs == self.logs.len()
            && !is_exclusive(&self.declared.spec)
            && (address.is_queue() || self.bindings.is_empty())
            && self.routes.iter().all(is_own);
        if !is_sound {
            return Err(check::wrong(
                address,
                "description",
                "of the source contradicts itself",
            ));
        }
        let bindings = self.history.iter().count().max(self.bindings.len());
        within_call(
            "bindings",
            bindings,
            REMOVED_BINDINGS_MAX + 3 * BINDINGS_MAX,
        )?;
        let all = self.history.iter().map(|it| &it.binding);
        all.chain(&self.bindings)
            .try_for_each(|it| check::bindings(address, slice::from_ref(it)))
    }
}

impl Topology {
    /// Takes their ancestor from the objects that descend from this cluster, if it has given that
    /// log to another topic after a rollback. Both would have one id for Kafka.
    pub fn drop_taken_ancestors<'a>(
        &self,
        objects: impl Iterator<Item = &'a mut SourceObject>,
        own_cluster: &str,
    ) {
        let mut descendants = BTreeMap::new();
        for object in objects {
            let own = object.named_ancestor().filter(|it| it.0 == own_cluster);
            descendants.extend(own.map(|it| it.1).map(|log| (log, object)));
        }
        if descendants.is_empty() {
            return;
        }
        for placed in self.objects.iter().filter(|it| it.ancestor.is_none()) {
            let first = placed.partitions().first();
            if let Some(object) = first.and_then(|it| descendants.get_mut(&it.1))
                && object.declared.address != *placed.address
            {
                object.declared.uid.clear();
            }
        }
    }

    /// True for a topic that keeps the newest message of each key.
    #[must_use]
    pub fn is_compacted(&self, address: &Address) -> bool {
        let spec = self.objects.get(address).map(|it| &*it.spec);
        matches!(spec, Some(DeclaredSpec::Topic(it)) if it.partition.compaction.is_some())
    }

    /// An object for a link; `None` for an orphan, a copy that is set aside, and the queue of
    /// one connection.
    #[must_use]
    pub fn source_object(&self, address: &Address) -> Option<SourceObject> {
        let placed = self.objects.get(address)?;
        let is_offered = placed.state == PlacedState::Active
            && !is_exclusive(&placed.spec)
            && placed.aside.is_none();
        let named = |it: &Ancestor| format!("{}/{}", it.log.get(), it.cluster);
        is_offered.then(|| SourceObject {
            declared: Declared {
                uid: placed.ancestor.as_deref().map(named).unwrap_or_default(),
                generation: 0,
                ..declaration(placed)
            },
            logs: self.logs(address),
            role: placed.role.as_deref().cloned().unwrap_or_default(),
            bindings: placed.bindings.clone(),
            routes: self.linked_routes(placed).into_iter().collect(),
            history: History::of(placed),
            barred: placed.barred.clone(),
        })
    }
}

impl Catalogue {
    /// Applies `LinkCommand::Follow`. With `shared_ends`, the object gets new logs.
    pub(super) fn follow(
        &mut self,
        link: &ClusterLink,
        object: &SourceObject,
        shared_ends: Option<&[Offset]>,
        now: Wall,
    ) -> Result<bool, Refusal> {
        let address = &object.declared.address;
        let old = self.topology.objects.get(address).cloned();
        object.check()?;
        check_fit(&self.topology, link, object, old.as_deref())?;
        let logs = Vec::from_iter(object.logs.iter().map(|(_, log)| *log));
        let anew = shared_ends.is_some() && !logs.is_empty();
        let known = old.as_ref().and_then(|it| it.role.as_ref()?.mirror());
        let known = known.filter(|it| !anew && !it.logs.is_empty());
        if known.is_some_and(|it| it.cluster != link.source_cluster || !logs.starts_with(&it.logs))
        {
            return Err(MirrorFault::SourceReplaced.refusal(address));
        }
        let declared = local_declaration(object, old.as_deref());
        check::objects(self, slice::from_ref(&declared), &BTreeSet::new())?;
        let declared = narrowed(declared, object, old.as_deref().filter(|_| anew));
        let routes = self.check_followed_routes(address, &object.routes)?;
        let since = old
            .as_ref()
            .and_then(|it| it.role.as_ref()?.mirror())
            .map_or(now, |it| it.since);
        let source = Some(MirrorSource {
            link: link.name.clone(),
            cluster: link.source_cluster.clone(),
            epoch: link.epoch,
            logs,
            since,
            promoted: None,
        });
        let role = Some(Arc::new(LinkRole {
            source,
            demoted: None,
        }));
        let origin = old.as_ref().map_or(Origin::Client, |it| it.origin.clone());
        let ancestor = self.take_ancestor(link, object);
        let changed = self.change_for_client(now, |change| {
            if anew {
                change.put(address, None);
            }
            let mut new = Placed {
                role,
                ancestor,
                ..change.placed_from(&declared, origin)
            };
            if address.is_queue() {
                new = change.catalogue.bound_like(new, object, since);
            } else if let Some((old, ends)) = old.as_deref().zip(shared_ends) {
                new.replaced = replaced_logs(old, ends).into();
            }
            if anew || old.as_deref() != Some(&new) {
                change.put(address, Some(Arc::new(new)));
            }
            if change
                .catalogue
                .topology
                .set_linked_routes(address, &routes)
            {
                change.rebound(core::iter::empty());
            }
        });
        Ok(changed)
    }

    /// The ancestor of an object's copy. It may be of this cluster, from before a rollback, so its
    /// log is never given here again.
    fn take_ancestor(&mut self, link: &ClusterLink, of: &SourceObject) -> Option<Arc<Ancestor>> {
        let has_level = self.roster.feature_level() >= COPIES_LEVEL;
        let ancestor = of.ancestor(link).filter(|_| has_level)?;
        if let Some((_, log)) = of.named_ancestor() {
            self.last_log = self.last_log.max(log);
        }
        Some(ancestor)
    }

    /// Gives a standby the bindings of its source. Others that it declares count from `since`.
    fn bound_like(&self, queue: Placed, object: &SourceObject, since: Wall) -> Placed {
        let at_source = Placed {
            spec: Arc::new(object.declared.spec.clone()),
            bindings: object.bindings.clone(),
            starts: Default::default(),
            history: object.history.clone(),
            barred: object.barred.clone(),
            ..queue.clone()
        };
        let own = queue.spec.bindings();
        let all = at_source.spec.bindings().iter().chain(&object.bindings);
        let others = all.filter(|binding| !own.iter().any(|it| it.is_like(binding)));
        let bindings = Vec::from_iter(others.map(crate::catalogue::history::without_start));
        let all = own.iter().chain(&bindings);
        let permitted = self.permit(&queue.address, Some(&at_source), all, since);
        permitted.of(Placed { bindings, ..queue })
    }
}

fn replaced_logs(old: &Placed, shared_ends: &[Offset]) -> Vec<ReplacedLog> {
    let both = old.partitions().iter().zip(shared_ends);
    Vec::from_iter(both.map(|(&(_, log), &shared_end)| ReplacedLog { log, shared_end }))
}

fn check_fit(
    here: &Topology,
    link: &ClusterLink,
    object: &SourceObject,
    old: Option<&Placed>,
) -> Result<(), Refusal> {
    let Declared { address, spec, .. } = &object.declared;
    let former = old.and_then(|it| it.role.as_ref()?.source.as_ref());
    let is_switched = object.is_of_kafka()
        && former.is_some_and(|it| it.promoted.is_some() && it.cluster == link.source_cluster);
    let was_deleted = here.deleted_promoted(&link.name).contains(address);
    let why = match (old, spec) {
        _ if is_switched || was_deleted => "it is promoted",
        _ if !link.matches(address) || link.source_cluster.is_empty() => {
            "the link does not select it"
        }
        _ if object.role.mirror().is_some() => "it is a mirror at the source, too",
        (None, _) => return Ok(()),
        (Some(old), _) if old.state != PlacedState::Active => {
            return Err(refusal::orphaned(address));
        }
        (Some(old), _) if is_exclusive(&old.spec) => "it belongs to a connection here",
        (Some(old), _) if mem::discriminant(&*old.spec) != mem::discriminant(spec) => {
            "it is an exchange on one side, and a stored topic on the other"
        }
        (Some(old), DeclaredSpec::Topic(topic))
            if old.origin != Origin::Client && old.object().partitioner != topic.partitioner =>
        {
            "it is declared with another partitioner here"
        }
        (Some(_), _) => return Ok(()),
    };
    let text = format!("{address} is not copied: {why}");
    Err(Refusal::new(ErrorCode::DeclaredDifferently, text).with("address", format!("{address}")))
}

/// The settings of a local resource, or else the source's, with the partitions of both sides.
fn local_declaration(object: &SourceObject, old: Option<&Placed>) -> Declared {
    let of_resource = old.filter(|it| it.origin != Origin::Client);
    let mut declared = of_resource.map_or_else(
        || Declared {
            uid: String::new(),
            ..object.declared.clone()
        },
        declaration,
    );
    if let DeclaredSpec::Topic(topic) = &mut declared.spec {
        let most = old
            .map_or(0, |it| it.partitions().len())
            .max(object.logs.len());
        topic.partitions = u32::try_from(most).unwrap_or(u32::MAX);
    }
    declared
}

/// A new copy of a topic of Kafka does not keep the partitions of the one that it replaces.
fn narrowed(declared: Declared, object: &SourceObject, replaced: Option<&Placed>) -> Declared {
    match object.is_of_kafka() && replaced.is_some_and(|it| it.origin == Origin::Client) {
        true => local_declaration(object, None),
        false => declared,
    }
}

pub(super) fn declaration(placed: &Placed) -> Declared {
    Declared {
        address: Address::clone(&placed.address),
        uid: placed.uid.clone(),
        generation: placed.generation,
        wire: placed.wire.clone(),
        spec: DeclaredSpec::clone(&placed.spec),
    }
}

pub(super) const fn is_exclusive(spec: &DeclaredSpec) -> bool {
    matches!(spec, DeclaredSpec::Queue(queue) if queue.rules.owner.is_some())
}
