//! What a caller may browse, as a value that other nodes can apply. It is decided by namespace, so
//! its cost does not grow with the number of objects.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use millrace_access::{ConsumerGroup, Mode, NamedRights, Protected, Resource, Verb, fits};
use millrace_engine::catalogue::Topology;
use millrace_node::Object;
use millrace_types::Address;
use prost::Message;

use super::hurried;
use crate::admin::AdminLayer;
use crate::base::caller::Caller;

pub(super) const RESOURCES: [Resource; 3] = [Resource::Queues, Resource::Topics, Resource::Groups];
/// Number of namespaces that are decided at the same time.
const DECIDED_AT_ONCE: usize = 256;

static ALL_NAMES: VisibleNames = VisibleNames::whole(true);
static NO_NAMES: VisibleNames = VisibleNames::whole(false);

#[derive(Clone, PartialEq, Message)]
pub(super) struct Sight {
    #[prost(bool, tag = "1")]
    is_all: bool,
    /// Only namespaces in which something is visible.
    #[prost(btree_map = "string, message", tag = "2")]
    namespaces: BTreeMap<String, NamespaceSight>,
}

#[derive(Clone, PartialEq, Message)]
struct NamespaceSight {
    #[prost(message, required, tag = "1")]
    queues: VisibleNames,
    #[prost(message, required, tag = "2")]
    topics: VisibleNames,
    #[prost(message, required, tag = "3")]
    groups: VisibleNames,
}

/// The visible objects of one kind in one namespace.
#[derive(Clone, PartialEq, Message)]
pub(super) struct VisibleNames {
    #[prost(bool, tag = "1")]
    pub(super) is_all: bool,
    #[prost(string, repeated, tag = "2")]
    patterns: Vec<String>,
    /// In order.
    #[prost(string, repeated, tag = "3")]
    names: Vec<String>,
}

impl VisibleNames {
    const fn whole(is_all: bool) -> Self {
        Self {
            is_all,
            patterns: Vec::new(),
            names: Vec::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == NO_NAMES
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.is_all
            || self.patterns.iter().any(|pattern| fits(pattern, name))
            || (self.names.binary_search_by(|it| it.as_str().cmp(name))).is_ok()
    }
}

impl Sight {
    pub(super) const fn all() -> Self {
        Self {
            is_all: true,
            namespaces: BTreeMap::new(),
        }
    }

    pub(super) const fn is_all(&self) -> bool {
        self.is_all
    }

    pub(super) fn is_blind(&self) -> bool {
        !self.is_all && self.namespaces.is_empty()
    }

    /// The part in one namespace; everything if `namespace` is empty.
    pub(super) fn narrowed(&self, namespace: &str) -> Self {
        if namespace.is_empty() {
            return self.clone();
        }
        let [queues, topics, groups] = RESOURCES.map(|it| self.names(it, namespace).clone());
        let mut narrowed = Self::default();
        let part = NamespaceSight {
            queues,
            topics,
            groups,
        };
        narrowed.add(namespace.to_owned(), part);
        narrowed
    }

    pub(super) fn names(&self, resource: Resource, namespace: &str) -> &VisibleNames {
        match (self.namespaces.get(namespace), resource) {
            _ if self.is_all => &ALL_NAMES,
            (None, _) => &NO_NAMES,
            (Some(part), Resource::Queues) => &part.queues,
            (Some(part), Resource::Topics) => &part.topics,
            (Some(part), Resource::Groups) => &part.groups,
        }
    }

    pub(super) fn covers(&self, address: &Address) -> bool {
        let names = self.names(address.resource(), address.namespace());
        names.has(address.name())
    }

    /// Like `covers`, for an address as text.
    pub(super) fn covers_text(&self, address: &str) -> bool {
        self.is_all || address.parse().is_ok_and(|it| self.covers(&it))
    }

    /// The first `count` visible queues or topics behind `after` that are `wanted`, in order.
    /// Namespaces without rights are skipped, not walked.
    pub(super) fn select(
        &self,
        topology: &Topology,
        (resource, after): (Resource, Option<&Address>),
        count: usize,
        mut wanted: impl FnMut(&Address, &Object<'_>) -> bool,
    ) -> Vec<Address> {
        let named = self.namespaces.keys().map(String::as_str);
        let named = named.filter(|it| !self.names(resource, it).is_empty());
        let mut found = Vec::new();
        for namespace in self.is_all.then_some("").into_iter().chain(named) {
            let first = address(resource, namespace, "");
            let start = after.filter(|after| **after > first).unwrap_or(&first);
            for (address, object) in topology.iter_after(start) {
                let is_inside = self.is_all || address.namespace() == namespace;
                if found.len() >= count || address.resource() != resource || !is_inside {
                    break;
                }
                if self.covers(address) && wanted(address, &object) {
                    found.push(address.clone());
                }
            }
        }
        found
    }

    fn add(&mut self, namespace: String, part: NamespaceSight) {
        if part != NamespaceSight::default() {
            self.namespaces.insert(namespace, part);
        }
    }
}

impl AdminLayer {
    /// What an admitted caller may browse of some kinds in some namespaces, and the namespaces
    /// about which the operator has not decided in time.
    pub(super) async fn sight(
        &self,
        caller: &Caller,
        namespaces: BTreeSet<String>,
        resources: &[Resource],
    ) -> (Sight, BTreeSet<String>) {
        let (mut sight, mut undecided) = (Sight::default(), BTreeSet::new());
        let namespaces = Vec::from_iter(namespaces);
        for some in namespaces.chunks(DECIDED_AT_ONCE) {
            let mut asked = Vec::new();
            for namespace in some {
                for resource in resources {
                    asked.push(self.visible_names(caller, *resource, namespace));
                }
            }
            let mut found = join_all(asked).await.into_iter();
            for namespace in some {
                let mut part = NamespaceSight::default();
                for (resource, names) in resources.iter().zip(&mut found) {
                    match (resource, names) {
                        (_, None) => drop(undecided.insert(namespace.clone())),
                        (Resource::Queues, Some(names)) => part.queues = names,
                        (Resource::Topics, Some(names)) => part.topics = names,
                        (Resource::Groups, Some(names)) => part.groups = names,
                    }
                }
                sight.add(namespace.clone(), part);
            }
        }
        (sight, undecided)
    }

    /// Returns the topics among these that a caller may not browse.
    pub(crate) async fn hidden_topics(
        &self,
        caller: &Caller,
        topics: BTreeSet<String>,
    ) -> BTreeSet<String> {
        if topics.is_empty() || self.access().mode() != Mode::Enforce {
            return BTreeSet::new();
        }
        let Ok(caller) = self.admit_known(caller).await else {
            return topics;
        };
        let (caller, mut asked) = (&hurried(&caller), Vec::new());
        for topic in topics {
            asked.push(async move {
                let Ok(address) = topic.parse::<Address>() else {
                    return Some(topic);
                };
                (!self.may_see(caller, &address).await).then_some(topic)
            });
        }
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// `None` if nothing is visible for lack of a decision.
    async fn visible_names(
        &self,
        caller: &Caller,
        resource: Resource,
        namespace: &str,
    ) -> Option<VisibleNames> {
        if resource == Resource::Groups {
            let group = |name: &str| ConsumerGroup {
                namespace: namespace.to_owned(),
                name: name.to_owned(),
            };
            return self.visible_among(caller, &group).await;
        }
        let object = |name: &str| address(resource, namespace, name);
        self.visible_among(caller, &object).await
    }

    async fn visible_among<O: Protected>(
        &self,
        caller: &Caller,
        named: &(dyn Fn(&str) -> O + Sync),
    ) -> Option<VisibleNames> {
        // No object has an empty name, so only a right to all names covers it.
        let all = named("");
        let whole = self.try_grant(caller, Verb::Browse, &all).await.ok();
        let (Some(principal), None | Some(false)) = (caller.principal(), whole) else {
            return whole.map(VisibleNames::whole);
        };
        let rights = self.access().named_rights(principal, Verb::Browse, &all);
        let (NamedRights { patterns, names }, mut asked) = (rights, Vec::new());
        for name in names {
            let one = named(&name);
            asked.push(async move {
                let granted = self.try_grant(caller, Verb::Browse, &one).await;
                granted.unwrap_or(false).then_some(name)
            });
        }
        let some = VisibleNames {
            is_all: false,
            patterns,
            names: join_all(asked).await.into_iter().flatten().collect(),
        };
        (whole.is_some() || !some.is_empty()).then_some(some)
    }
}

fn address(resource: Resource, namespace: &str, name: &str) -> Address {
    let (namespace, name) = (namespace.to_owned(), name.to_owned());
    match resource {
        Resource::Queues => Address::Queue { namespace, name },
        Resource::Topics | Resource::Groups => Address::Topic { namespace, name },
    }
}
