//! Stores queue policies, and the settings that they give to queues and topics. The catalogue
//! neither reads a policy nor matches a name: the proposer does. A queue's encoded declaration
//! stays as its client made it, so later declarations are compared with that alone.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use millrace_types::rabbitmq::RABBITMQ_LEVEL;
use millrace_types::{Address, ErrorCode, Refusal, Wall};
use serde::{Deserialize, Serialize};

use super::objects::Objects;
use super::placed::Placed;
use super::room::within;
use super::{Catalogue, Declared, DeclaredSpec, Origin, Topology, check};
use crate::codec::fields::Needs;
use crate::exchange::DeclaredExchange;

/// The feature level that brings queue policies.
pub const POLICIES_LEVEL: u32 = 5;
/// Upper bound of the policies in a namespace, each of which is tried on every name. This bound and
/// the next count for each kind of owner, so that clients cannot lock resources out.
const NAMESPACE_POLICIES_MAX: usize = 256;
/// Upper bound of the policies in a cluster. Every node keeps their compiled patterns.
const POLICIES_MAX: usize = 4096;

pub(super) const NEEDS: Needs = Needs {
    level: POLICIES_LEVEL,
    field: "a queue policy",
};

/// The policies by namespace. A namespace stays while its queues may have settings to take back.
pub(super) type PolicyTable = Arc<BTreeMap<String, Arc<NamespacePolicies>>>;

/// The policies of one namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamespacePolicies {
    /// The topology revision of their last change.
    pub revision: u64,
    /// The owner and the encoded `QueuePolicy`.
    pub by_name: BTreeMap<String, (PolicyOwner, Bytes)>,
}

/// The party that may change a policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PolicyOwner {
    /// Any client with the rights. A resource or file of the same name takes the policy over.
    Client,
    /// A Kubernetes resource.
    Resource,
    /// A topology file.
    File,
}

/// Creates, replaces or removes one policy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyChange {
    /// The namespace whose queues the policy matches.
    pub namespace: String,
    /// Unique within the namespace.
    pub name: String,
    /// The party that makes the change.
    pub owner: PolicyOwner,
    /// The encoded `QueuePolicy`; `None` removes it.
    pub wire: Option<Bytes>,
    /// The policy for which a client's rights were checked. Other owners need none.
    pub before: Option<Bytes>,
}

impl PolicyChange {
    /// The change that removes a policy.
    #[must_use]
    pub fn removal(namespace: &str, name: &str, owner: PolicyOwner) -> Self {
        Self {
            namespace: namespace.into(),
            name: name.into(),
            owner,
            wire: None,
            before: None,
        }
    }
}

impl Topology {
    /// The policies of each namespace that has or had some.
    #[must_use]
    pub fn policies(&self) -> &BTreeMap<String, Arc<NamespacePolicies>> {
        &self.policies
    }

    /// The encoded declaration and the settings in force of an object that policies may
    /// change. For a topic, its declaration says whether they do.
    #[must_use]
    pub fn governable(&self, address: &Address) -> Option<(&Bytes, &Arc<DeclaredSpec>)> {
        let placed = self.objects.get(address)?;
        // A standby has the settings of its source.
        let is_standby = placed.role.as_ref().is_some_and(|it| it.mirror().is_some());
        let is_open = match &*placed.spec {
            DeclaredSpec::Queue(it) => placed.origin == Origin::Client || it.rules.takes_policies,
            DeclaredSpec::Topic(_) | DeclaredSpec::Exchange(_) => true,
        };
        (is_open && !is_standby).then_some((&placed.wire, &placed.spec))
    }

    /// The built-in exchange with the alternate of `one`, unless it has that already.
    fn changed_builtin(&self, one: &Declared) -> Option<(Address, DeclaredExchange)> {
        let (address, DeclaredSpec::Exchange(wanted)) = (&one.address, &one.spec) else {
            return None;
        };
        let present = self
            .exchange(address)
            .filter(|_| self.is_builtin(address))?;
        (present.alternate != wanted.alternate).then(|| {
            let mut exchange = present.clone();
            exchange.alternate.clone_from(&wanted.alternate);
            (address.clone(), exchange)
        })
    }

    /// Leaves all policies to clients, so that they stay in force until their resources return.
    pub(super) fn release_policies(&mut self) {
        let all = Arc::make_mut(&mut self.policies).values_mut();
        for (owner, _) in all.flat_map(|it| Arc::make_mut(it).by_name.values_mut()) {
            *owner = PolicyOwner::Client;
        }
    }
}

fn has_objects(objects: &Objects, home: &str) -> bool {
    let (namespace, name) = (String::from(home), String::new());
    let topics = Address::Topic {
        namespace: namespace.clone(),
        name: name.clone(),
    };
    [Address::Queue { namespace, name }, topics]
        .iter()
        .any(|before| {
            let first = objects.iter_after(before).next();
            first.is_some_and(|it| it.address.namespace() == home)
        })
}

impl Catalogue {
    pub(super) fn change_policy(
        &mut self,
        change: &PolicyChange,
        now: Wall,
    ) -> Result<bool, Refusal> {
        self.check_founded()?;
        let (namespace, name, owner) = (&change.namespace, &change.name, change.owner);
        let known = self.topology.policies.get(namespace);
        let mut policies = known.map(|it| (**it).clone()).unwrap_or_default();
        let new = change.wire.clone().map(|wire| (owner, wire));
        let old = policies.by_name.remove(name);
        let old_owner = old.as_ref().map(|it| it.0);
        let is_by_client = owner == PolicyOwner::Client;
        let is_of_client = old_owner.is_none_or(|it| it == PolicyOwner::Client);
        if old == new || (!is_by_client && is_of_client && new.is_none()) {
            return Ok(false);
        }
        if is_by_client && !is_of_client {
            let text = format!(
                "policy {namespace}/{name} belongs to a Kubernetes resource or a topology file: \
                 change it there"
            );
            return Err(Refusal::new(ErrorCode::NotAllowed, text));
        }
        if is_by_client && old.map(|it| it.1) != change.before {
            let text =
                format!("policy {namespace}/{name} has just been changed; nothing was applied");
            return Err(Refusal::new(ErrorCode::RevisionConflict, text));
        }
        if new.is_some() && old_owner != Some(owner) {
            let count =
                |of: &NamespacePolicies| of.by_name.values().filter(|it| it.0 == owner).count();
            let what = format!("policies in namespace {namespace}");
            within(&what, count(&policies) + 1, NAMESPACE_POLICIES_MAX)?;
            let all: usize = self.topology.policies.values().map(|it| count(it)).sum();
            within("policies in the cluster", all + 1, POLICIES_MAX)?;
        }
        policies.by_name.extend(new.map(|it| (name.clone(), it)));
        self.change_for_client(now, |change| change.rebound(core::iter::empty()));
        policies.revision = self.topology.revision;
        let (table, index) = (Arc::make_mut(&mut self.topology.policies), &self.index);
        let (objects, level) = (&self.topology.objects, self.roster.feature_level());
        let builtins = &self.topology.builtins;
        table.retain(|at, it| {
            it.by_name.len() + index.by_clients(at) + index.groups(at) > 0
                || (level >= RABBITMQ_LEVEL && has_objects(objects, at))
                || builtins.keys().any(|it| it.namespace() == at)
        });
        table.insert(namespace.clone(), Arc::new(policies));
        Ok(true)
    }

    /// Replaces the settings of those queues whose declaration and policies are still the ones that
    /// the proposer saw.
    pub(super) fn govern(
        &mut self,
        queues: &[Declared],
        revision: u64,
        now: Wall,
    ) -> Result<bool, Refusal> {
        check::size(queues, &[])?;
        let topology = &self.topology;
        let is_current = |one: &&Declared| {
            let policies = topology.policies.get(one.address.namespace());
            policies.is_some_and(|it| it.revision == revision)
        };
        let current = queues.iter().filter(is_current);
        let builtins = Vec::from_iter(current.filter_map(|it| topology.changed_builtin(it)));
        let is_due = |one: &&Declared| {
            is_current(one)
                && topology
                    .governable(&one.address)
                    .is_some_and(|(wire, spec)| {
                        *wire == one.wire
                            && **spec != one.spec
                            && one.spec.bindings() == spec.bindings()
                    })
        };
        let due: Vec<Declared> = queues.iter().filter(is_due).cloned().collect();
        check::objects(self, &due, &BTreeSet::new())?;
        let mut changed = Vec::new();
        for one in &due {
            let spec = self.specs.share(&one.spec);
            let old = self.topology.objects.get(&one.address);
            changed.extend(old.map(|old| Placed {
                spec,
                ..(**old).clone()
            }));
        }
        let has_builtins = !builtins.is_empty();
        for (address, exchange) in builtins {
            let all = Arc::make_mut(&mut self.topology.builtins);
            match exchange.alternate {
                Some(_) => all.insert(address, exchange),
                None => all.remove(&address),
            };
        }
        Ok(self.change_for_client(now, |change| {
            if has_builtins {
                change.rebound(core::iter::empty());
            }
            for placed in changed {
                change.put(&Arc::clone(&placed.address), Some(Arc::new(placed)));
            }
        }))
    }
}
