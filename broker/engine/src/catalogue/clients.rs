//! Queues, topics and bindings that clients declare while the cluster runs. The operator and
//! topology files do not see them: clients never change the revision that these refer to. If a
//! resource or file declares the address of such an object, it adopts the object with its messages.
//!
//! Clients never change the objects of resources and topology files, except that they can bind such
//! a queue to further topics, and delete an orphan or an object that waits for its resource.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::slice;

use bytes::Bytes;
use millrace_types::{
    Address, BINDINGS_MAX, BOUND_QUEUES_MAX, ErrorCode, Expression, LogId, RULES_LEVEL, Refusal,
    Wall,
};
use serde::{Deserialize, Serialize};

use super::change::PendingChange;
use super::check;
use super::exchanges;
use super::placed::{Placed, PlacedState};
use super::room::within;
use super::{
    BindingStart, Catalogue, DELTA_BYTES_MAX, DELTA_OBJECTS_MAX, Declared, DeclaredBinding,
};
use crate::codec::fields::{Needs, numbered};
use crate::refusal;
use crate::routing::Matcher;
use crate::semantics::Semantics;
use crate::shared_subscription::NAMESPACE_GROUPS_MAX;

/// The origin of a queue or topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    /// A Kubernetes resource or a topology file.
    #[default]
    Resource,
    /// A client, by a call of the API.
    Client,
    /// First a client, and then a resource or a topology file, which has adopted the object.
    Adopted {
        /// The encoded `TopologyObject` that the client declared. Clients may still declare the
        /// object like this, although its settings are now those of the resource.
        declared: Bytes,
    },
}

impl Origin {
    /// The origin after a resource has declared the object. `wire` is the declaration before.
    pub(super) fn adopted(&self, wire: &Bytes) -> Self {
        match self {
            Self::Client => Self::Adopted {
                declared: wire.clone(),
            },
            Self::Resource | Self::Adopted { .. } => self.clone(),
        }
    }
}

/// A binding that a client makes or removes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueBinding {
    /// Address of the queue.
    pub queue: Address,
    /// The topic, and the messages that are copied.
    pub binding: DeclaredBinding,
}

numbered! { struct QueueBinding { 1: binding } }

/// One step of deleting queues and topics that clients declared. A deletion that must not lose
/// messages freezes them, waits until their shards know, and looks whether they are empty; then it
/// removes or thaws them. If it ends in between, they stay frozen, with their messages, until a
/// client deletes or declares them again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeletionStep {
    /// Freezes the objects: they accept and deliver nothing.
    Freeze,
    /// Puts frozen objects back into use.
    Thaw,
    /// Removes the objects, if all of them have been frozen since this topology revision at least.
    RemoveFrozen {
        /// The revision after `Freeze`.
        since: u64,
    },
    /// Removes the objects with their messages.
    Remove,
    /// Removes those of the queues, with their messages, that are still the ones the proposer saw
    /// and that no resource has adopted. Refuses nothing.
    RemoveSeen {
        /// The highest log id of these queues. A queue that is declared later gets a higher one.
        last: LogId,
    },
    /// Removes orphans with their messages, unless one of the objects is in use.
    RemoveOrphans,
}

impl DeletionStep {
    /// The feature level of a step that is newer than deletions by clients.
    pub(super) const fn needs(self) -> Option<Needs> {
        match self {
            Self::Freeze | Self::Thaw | Self::RemoveFrozen { .. } | Self::Remove => None,
            Self::RemoveSeen { .. } => Some(Needs {
                level: RULES_LEVEL,
                field: "deleting unused queues",
            }),
            Self::RemoveOrphans => Some(Needs {
                level: 6,
                field: "deleting orphans",
            }),
        }
    }
}

/// Checks that changes of bindings are small enough for one command. Also called before the command
/// is proposed, because a larger one does not fit into the journal.
///
/// # Errors
/// `INVALID_ARGUMENT` with `limit` and `actual`.
pub fn check_size(made: &[QueueBinding], removed: &[QueueBinding]) -> Result<(), Refusal> {
    let count = made.len().saturating_add(removed.len());
    within_call("bindings", count, DELTA_OBJECTS_MAX)?;
    let bytes = made.iter().chain(removed).map(|one| {
        let headers = one.binding.filter.headers.iter();
        let headers = headers.map(|it| it.name.len() + it.value.as_ref().map_or(0, String::len));
        let selector = Expression::text_of(one.binding.filter.selector.as_ref());
        one.binding.filter.pattern.len() + selector.len() + headers.sum::<usize>()
    });
    within_call(
        "bytes of patterns and headers",
        bytes.sum(),
        DELTA_BYTES_MAX,
    )
}

impl Catalogue {
    /// Creates objects for a client.
    pub(super) fn create(
        &mut self,
        objects: &[Declared],
        quotas: &BTreeMap<String, u32>,
        now: Wall,
    ) -> Result<bool, Refusal> {
        self.check_founded()?;
        check::size(objects, &[])?;
        let mut new: BTreeMap<(&str, bool), usize> = BTreeMap::new();
        for one in objects {
            match self.topology.objects.get(&one.address) {
                None => {
                    exchanges::check_name(&one.address)?;
                    self.topology.check_unreserved(one)?;
                    let kind = (one.address.namespace(), one.spec.is_of_group());
                    *new.entry(kind).or_default() += 1;
                }
                // An earlier deletion froze the object and ended before it removed it.
                Some(old) if is_frozen(old) => {}
                Some(_) => return Err(changed_meanwhile(&one.address, "exists")),
            }
        }
        check::objects(self, objects, &BTreeSet::new())?;
        for (namespace, quota) in quotas {
            self.check_partitions(namespace, objects, *quota)?;
        }
        for ((namespace, are_groups), new) in new {
            if are_groups {
                let what = format!("shared subscriptions in namespace {namespace}");
                let count = self.index.groups(namespace) + new;
                within(&what, count, NAMESPACE_GROUPS_MAX)?;
                continue;
            }
            let quota = quotas.get(namespace).copied().unwrap_or(0);
            let count = self.index.by_clients(namespace) + new;
            within_quota(namespace, count, quota)?;
        }
        Ok(self.change_for_client(now, |change| {
            for one in objects {
                change.declare_from(one, Origin::Client);
            }
        }))
    }

    /// Changes the settings of an object that a client has declared. The object keeps its logs and
    /// bindings. `before` is the declaration that the change was made to.
    pub(super) fn redeclare(
        &mut self,
        object: &Declared,
        before: &Bytes,
        quota: Option<u32>,
        now: Wall,
    ) -> Result<bool, Refusal> {
        self.check_founded()?;
        let (address, objects) = (&object.address, slice::from_ref(object));
        check::size(objects, &[])?;
        let old = self.topology.objects.get(address);
        match old.filter(|old| old.state == PlacedState::Active) {
            Some(old) if old.origin != Origin::Client => return Err(of_resource(address)),
            // The command was applied before.
            Some(old) if old.wire == object.wire => return Ok(false),
            Some(old) if old.wire == *before => {}
            _ => return Err(changed_meanwhile(address, "is declared in another way")),
        }
        // The link would undo the change, but not bring back what a lower limit has removed.
        if let Some(role) = self
            .topology
            .role(address)
            .filter(|it| it.mirror().is_some())
        {
            role.check_writable(address)?;
        }
        check::objects(self, objects, &BTreeSet::new())?;
        if let Some(quota) = quota {
            self.check_partitions(address.namespace(), objects, quota)?;
        }
        Ok(self.change_for_client(now, |change| change.declare_from(object, Origin::Client)))
    }

    /// Carries out one step of a deletion for a client.
    pub(super) fn delete(
        &mut self,
        addresses: &[Address],
        step: DeletionStep,
        now: Wall,
    ) -> Result<bool, Refusal> {
        within_call("addresses", addresses.len(), DELTA_OBJECTS_MAX)?;
        let mut changes = Vec::new();
        for address in addresses {
            let Some(old) = self.topology.objects.get(address) else {
                continue;
            };
            if let DeletionStep::RemoveSeen { last } = step {
                let is_seen = old.object().queue().is_some_and(|(_, log)| log <= last);
                if !is_seen || old.origin != Origin::Client {
                    continue;
                }
            }
            if step == DeletionStep::RemoveOrphans {
                if old.state == PlacedState::Active {
                    return Err(no_orphan(address));
                }
            } else if old.follows_resource() {
                return Err(of_resource(address));
            }
            let is_waiting = old.state == PlacedState::Waiting;
            let state = match step {
                // Only a resource ends the waiting, which has frozen the object already.
                DeletionStep::Freeze | DeletionStep::Thaw if is_waiting => continue,
                DeletionStep::Freeze => PlacedState::Orphaned,
                DeletionStep::Thaw => PlacedState::Active,
                DeletionStep::RemoveFrozen { since } => {
                    let is_changed = old.lanes().any(|lane| lane.told > since);
                    if is_changed || !(is_waiting || is_frozen(old)) {
                        return Err(changed_meanwhile(address, "is in use again"));
                    }
                    changes.push((address, None));
                    continue;
                }
                DeletionStep::Remove
                | DeletionStep::RemoveSeen { .. }
                | DeletionStep::RemoveOrphans => {
                    changes.push((address, None));
                    continue;
                }
            };
            if old.state != state {
                let new = Placed {
                    state,
                    ..(**old).clone()
                };
                changes.push((address, Some(Arc::new(new))));
            }
        }
        let changed = self.change_for_client(now, |change| {
            for (address, placed) in changes {
                change.put(address, placed);
            }
        });
        if changed && step == DeletionStep::RemoveOrphans {
            // The operator lists orphans, so it has to see a new revision.
            self.topology.resources = None;
        }
        Ok(changed)
    }

    /// Makes and removes bindings for a client.
    pub(super) fn bind(
        &mut self,
        made: &[QueueBinding],
        removed: &[QueueBinding],
        now: Wall,
    ) -> Result<bool, Refusal> {
        check_size(made, removed)?;
        let mut lists: BTreeMap<&Address, Vec<DeclaredBinding>> = BTreeMap::new();
        for one in removed {
            let Some(queue) = self.topology.objects.get(&one.queue) else {
                continue;
            };
            let list = lists.entry(&one.queue);
            let list = list.or_insert_with(|| queue.bindings.clone());
            let before = list.len();
            let is_same = |binding: &DeclaredBinding| binding.is_like(&one.binding);
            list.retain(|binding| !is_same(binding));
            if list.len() == before && queue.spec.bindings().iter().any(is_same) {
                return Err(of_resource(&one.queue));
            }
        }
        for one in made {
            let queue = self.check_binding(one)?;
            let list = lists.entry(&one.queue);
            let list = list.or_insert_with(|| queue.bindings.clone());
            let is_same = |binding: &DeclaredBinding| binding.is_like(&one.binding);
            // A binding has one owner, so a client gets no copy of one that is declared.
            let is_declared =
                self.semantics() == Semantics::Current && queue.spec.bindings().iter().any(is_same);
            if !is_declared && !list.iter().any(is_same) {
                list.push(one.binding.clone());
            }
        }
        self.check_bound(&lists)?;
        let mut changes = Vec::new();
        for (address, mut bindings) in lists {
            let Some(old) = self.topology.objects.get(address) else {
                continue;
            };
            let all = old.spec.bindings().iter().chain(&bindings);
            let permitted = self.permit(address, Some(old), all, now);
            for binding in &mut bindings {
                // The starts of all bindings are kept in `starts` or `history`.
                binding.start = BindingStart::default();
            }
            if old.bindings != bindings {
                let new = permitted.of(Placed {
                    bindings,
                    ..(**old).clone()
                });
                changes.push((address, Some(Arc::new(new))));
            }
        }
        Ok(self.change_for_client(now, |change| {
            for (address, placed) in changes {
                change.put(address, placed);
            }
        }))
    }

    /// Checks a new binding and returns its queue.
    fn check_binding(&self, one: &QueueBinding) -> Result<&Placed, Refusal> {
        let QueueBinding { queue, binding } = one;
        let topic = &binding.topic;
        if !matches!(queue, Address::Queue { .. }) {
            return Err(check::wrong(queue, "queue", "is not a declared queue"));
        }
        let is_own = !topic.is_queue() && topic.namespace() == queue.namespace();
        if !is_own && !self.topology.is_shared_with(topic, queue.namespace()) {
            let message = format!(
                "{topic} is not a topic in the namespace of the queue, nor one that has this \
                 namespace in spec.subscriberNamespaces"
            );
            return Err(check::wrong(queue, "topic", message));
        }
        if let Err(error) = Matcher::new(&binding.filter) {
            return Err(check::wrong(queue, "pattern", error.to_string()));
        }
        let active = |address: &Address| {
            let placed = self.topology.objects.get(address);
            placed.filter(|placed| placed.state == PlacedState::Active)
        };
        let missing = |code, address: &Address| {
            let message = format!("{address} is not declared");
            Refusal::new(code, message).with("address", address.to_string())
        };
        if self.topology.exchange(topic).is_some() {
            return Err(exchanges::not_stored(topic));
        }
        if active(topic).is_none() {
            return Err(missing(ErrorCode::NoSuchTopic, topic));
        }
        let found = active(queue).map(|placed| &**placed);
        found.ok_or_else(|| missing(ErrorCode::NoSuchQueue, queue))
    }

    /// Checks the limits of bindings. `lists` has the new bindings by clients of each queue.
    fn check_bound(&self, lists: &BTreeMap<&Address, Vec<DeclaredBinding>>) -> Result<(), Refusal> {
        let mut new: BTreeMap<&Address, BTreeSet<&Address>> = BTreeMap::new();
        for (queue, bindings) in lists {
            let what = format!("{queue}: bindings by clients");
            let refused = within(&what, bindings.len(), BINDINGS_MAX);
            refused.map_err(|refusal| refusal.with("address", queue.to_string()))?;
            for binding in bindings {
                if !self.index.refers(queue, &binding.topic) {
                    new.entry(&binding.topic).or_default().insert(queue);
                }
            }
        }
        for (topic, queues) in new {
            let bound = self.index.referrers_len(topic) + queues.len();
            let refused = within(&format!("queues bound to {topic}"), bound, BOUND_QUEUES_MAX);
            refused.map_err(|refusal| refusal.with("address", topic.to_string()))?;
        }
        Ok(())
    }

    /// Applies changes by a client; the revision of the resources stays as it is. Returns whether
    /// anything has changed.
    pub(super) fn change_for_client(
        &mut self,
        now: Wall,
        apply: impl FnOnce(&mut PendingChange<'_>),
    ) -> bool {
        let resources = self.topology.resources_revision();
        let mut change = PendingChange::new(self, now);
        apply(&mut change);
        let changed = change.finish().anything;
        if changed {
            self.topology.resources = Some(resources);
        }
        changed
    }
}

/// Whether a client has begun to delete an object.
fn is_frozen(placed: &Placed) -> bool {
    placed.origin == Origin::Client && placed.state == PlacedState::Orphaned
}

/// The refusal of a command that is based on an outdated state. The proposer has to read the
/// topology again and make a new command.
fn changed_meanwhile(address: &Address, how: &str) -> Refusal {
    let message = format!("{address} {how}");
    Refusal::new(ErrorCode::RevisionConflict, message).with("address", address.to_string())
}

/// The refusal of a client's change to an object that a resource declares.
#[must_use]
pub fn of_resource(address: &Address) -> Refusal {
    let message =
        format!("{address} belongs to a Kubernetes resource or a topology file: change it there");
    Refusal::new(ErrorCode::NotAllowed, message).with("address", address.to_string())
}

fn no_orphan(address: &Address) -> Refusal {
    let message = format!("{address} is in use, and no orphan");
    Refusal::new(ErrorCode::NotAllowed, message).with("address", address.to_string())
}

pub(super) fn within_call(what: &str, actual: usize, limit: usize) -> Result<(), Refusal> {
    if actual <= limit {
        return Ok(());
    }
    let refusal = refusal::invalid(format!("a call has at most {limit} {what}, not {actual}"));
    Err(refusal
        .with("limit", limit.to_string())
        .with("actual", actual.to_string()))
}

fn within_quota(namespace: &str, count: usize, quota: u32) -> Result<(), Refusal> {
    let what = format!("queues and topics of clients in namespace {namespace}");
    let quota = usize::try_from(quota).unwrap_or(usize::MAX);
    within(&what, count, quota).map_err(|refusal| refusal.with("namespace", namespace))
}
