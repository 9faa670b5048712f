//! Collects the queues and topics that resources declare for one cluster. Pure.

use std::collections::{BTreeMap, BTreeSet};

use kube::Resource;
use kube::core::DeserializeGuard;
use millrace_crds::topology::{AddressKind, address};
use millrace_crds::{ClusterRef, Queue, Topic};
use millrace_proto::v1::topology_object::Spec;
use millrace_proto::v1::{DeletionPolicy, TopologyObject};

use super::resolve::{Choice, NO_CLUSTER, preferring, resolve, target};
use crate::names::ClusterKey;
use crate::reasons;

/// Kinds of resources that brokers hold. Topics sort before queues, and are sent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ResourceKind {
    /// The kind `Topic`.
    Topic,
    /// The kind `Queue`.
    Queue,
}

/// Kind and namespace of the resource that declares a queue or topic. The name in an address can be
/// another one than that of the resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Home<'a> {
    /// First part of the address.
    pub kind: ResourceKind,
    /// Namespace of the resource.
    pub namespace: &'a str,
}

/// Parses an address. `None` for an object that no resource declares by itself, such as the
/// dead-letter queue that belongs to a queue.
#[must_use]
pub fn resource_of(address: &str) -> Option<Home<'_>> {
    let mut parts = address.split('/');
    let kind = match parts.next()? {
        "queue" => ResourceKind::Queue,
        "topic" => ResourceKind::Topic,
        _ => return None,
    };
    let (namespace, _name) = (parts.next()?, parts.next()?);
    let home = Home { kind, namespace };
    parts.next().is_none().then_some(home)
}

/// Address of the queue or topic that a resource declares. If the resource cannot be read, the name
/// for clients is not known, and the address has the name of the resource.
#[must_use]
pub fn address_of<K: Declares>(resource: &DeserializeGuard<K>) -> String {
    let meta = resource.meta();
    let readable = resource.0.as_ref().ok();
    let name = readable.and_then(K::name_for_clients);
    let name = name.or(meta.name.as_deref()).unwrap_or_default();
    let kind = match K::KIND {
        ResourceKind::Queue => AddressKind::Queue,
        ResourceKind::Topic => AddressKind::Topic,
    };
    address(kind, meta.namespace.as_deref().unwrap_or_default(), name)
}

/// A resource that declares a queue or topic.
pub trait Declares: Resource<DynamicType = ()> + Clone {
    /// Kind of the resource.
    const KIND: ResourceKind;

    /// The reference to a cluster in the spec; `None` means the only cluster in the namespace.
    fn cluster_ref(&self) -> Option<&ClusterRef>;

    /// The cluster that status names.
    fn cluster_found(&self) -> Option<&str>;

    /// The name for clients in the spec; `None` means the name of the resource.
    fn name_for_clients(&self) -> Option<&str>;

    /// Converts the resource to the object that brokers receive.
    ///
    /// # Errors
    /// When the spec is contradictory; the text says why.
    fn compile(&self) -> Result<TopologyObject, String>;
}

impl Declares for Queue {
    const KIND: ResourceKind = ResourceKind::Queue;

    fn cluster_ref(&self) -> Option<&ClusterRef> {
        self.spec.cluster_ref.as_ref()
    }

    fn cluster_found(&self) -> Option<&str> {
        let found = self.status.as_ref().map(|status| status.cluster.as_str());
        found.filter(|name| *name != NO_CLUSTER)
    }

    fn name_for_clients(&self) -> Option<&str> {
        self.spec.name.as_deref()
    }

    fn compile(&self) -> Result<TopologyObject, String> {
        millrace_crds::topology::compile_queue(self).map_err(|error| crate::report(&error))
    }
}

impl Declares for Topic {
    const KIND: ResourceKind = ResourceKind::Topic;

    fn cluster_ref(&self) -> Option<&ClusterRef> {
        self.spec.cluster_ref.as_ref()
    }

    fn cluster_found(&self) -> Option<&str> {
        let found = self.status.as_ref().map(|status| status.cluster.as_str());
        found.filter(|name| *name != NO_CLUSTER)
    }

    fn name_for_clients(&self) -> Option<&str> {
        self.spec.name.as_deref()
    }

    fn compile(&self) -> Result<TopologyObject, String> {
        millrace_crds::topology::compile_topic(self).map_err(|error| crate::report(&error))
    }
}

/// All queues and topics that resources declare for one cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Declared {
    /// What the cluster should have, by address.
    pub objects: BTreeMap<String, TopologyObject>,
    /// Addresses of resources that may belong to the cluster, but cannot be sent: the resource is
    /// invalid, or its reference cannot be resolved at the moment. The brokers keep the queues and
    /// topics at these addresses as they are.
    pub kept: BTreeSet<String>,
    /// Resources in namespaces that the cluster does not accept, or no longer accepts, by address.
    /// The brokers freeze the queues and topics at these addresses, even if the resource is
    /// deleted.
    pub barred: BTreeMap<String, TopologyObject>,
    /// Resources that are not sent to the brokers, because an older resource has the same name for
    /// clients; by uid.
    pub duplicates: BTreeMap<String, Duplicate>,
}

/// A resource that declares a queue or topic which an older resource declares already.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Duplicate {
    /// Address of the queue or topic.
    pub address: String,
    /// Name of the older resource.
    pub older: String,
}

impl Declared {
    /// The object with the highest replication of its own; `None` if all use the cluster's.
    #[must_use]
    pub fn most_copies(&self) -> Option<ReplicationWish> {
        let copies = |object: &TopologyObject| match object.spec.as_ref()? {
            Spec::Queue(queue) => queue.replication,
            Spec::Topic(topic) => topic.replication,
        };
        let asked = self.objects.iter();
        let asked = asked.filter_map(|(address, object)| Some((copies(object)?, address)));
        let (copies, by) = asked.max_by_key(|(copies, _)| *copies)?;
        let by = by.clone();
        Some(ReplicationWish { by, copies })
    }

    /// Adds the resources of one kind. `candidates` returns the clusters that a resource in the
    /// given namespace can refer to.
    pub fn add<K: Declares>(
        &mut self,
        cluster: &ClusterKey,
        candidates: impl Fn(&str) -> Vec<Choice>,
        resources: impl IntoIterator<Item = impl AsRef<DeserializeGuard<K>>>,
    ) {
        let mut known: BTreeMap<String, Vec<Choice>> = BTreeMap::new();
        let mut names: BTreeMap<String, String> = BTreeMap::new();
        let mut resources: Vec<_> = resources.into_iter().collect();
        resources.sort_by_cached_key(|resource| {
            let meta = resource.as_ref().meta();
            let created = meta.creation_timestamp.as_ref().map(|time| time.0);
            (created, meta.name.clone())
        });
        for resource in &resources {
            let resource = resource.as_ref();
            let meta = resource.meta();
            let namespace = meta.namespace.as_deref().unwrap_or_default();
            let address = address_of(resource);
            let Ok(resource) = &resource.0 else {
                self.kept.insert(address);
                continue;
            };
            let named = resource.cluster_ref();
            if target(named, namespace) != cluster.namespace {
                continue;
            }
            if !known.contains_key(namespace) {
                known.insert(namespace.to_owned(), candidates(namespace));
            }
            let choices = preferring(named, resource.cluster_found(), &known[namespace]);
            match resolve(named, namespace, choices) {
                Ok(found) if found != *cluster => {}
                Ok(_) => match resource.compile() {
                    Ok(object) => match names.get(&address).cloned() {
                        Some(older) => {
                            let duplicate = Duplicate { address, older };
                            self.duplicates.insert(object.uid, duplicate);
                        }
                        None => {
                            names.insert(address.clone(), meta.name.clone().unwrap_or_default());
                            self.objects.insert(address, object);
                        }
                    },
                    Err(_) => {
                        self.kept.insert(address);
                    }
                },
                Err(no) if no.reason == reasons::NAMESPACE_NOT_ALLOWED => {
                    if named.is_some_and(|named| named.name == cluster.name)
                        && let Ok(object) = resource.compile()
                    {
                        self.barred.insert(address, kept_when_removed(object));
                    }
                }
                Err(_) => {
                    self.kept.insert(address);
                }
            }
        }
    }

    /// Whether a resource with this address exists that belongs to the cluster, or may.
    #[must_use]
    pub fn has(&self, address: &str) -> bool {
        self.objects.contains_key(address)
            || self.kept.contains(address)
            || self.barred.contains_key(address)
    }
}

/// Sets the deletion policy to `Orphan`: a cluster that stops accepting a namespace keeps its
/// messages, whatever the resource's own policy says.
fn kept_when_removed(mut object: TopologyObject) -> TopologyObject {
    let policy = match &mut object.spec {
        Some(Spec::Queue(queue)) => &mut queue.deletion_policy,
        Some(Spec::Topic(topic)) => &mut topic.deletion_policy,
        None => return object,
    };
    *policy = DeletionPolicy::Orphan.into();
    object
}

/// A queue or topic with a replication of its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicationWish {
    /// Address of the queue or topic.
    pub by: String,
    /// Number of replicas that it requires.
    pub copies: u32,
}

#[cfg(test)]
mod tests {
    use millrace_proto::v1::{QueueSpec, TopicSpec};

    use super::*;
    use crate::tenancy::Consent;

    #[test]
    fn of_two_resources_with_one_name_for_clients_the_older_counts() {
        let queue = |name: &str, created: &str, spec: serde_json::Value| {
            let queue = serde_json::json!({
                "metadata": {
                    "name": name, "namespace": "shop", "uid": format!("uid-{name}"),
                    "creationTimestamp": created,
                },
                "spec": spec,
            });
            std::sync::Arc::new(DeserializeGuard::<Queue>(Ok(
                serde_json::from_value(queue).unwrap()
            )))
        };
        let named = serde_json::json!({ "name": "Orders/1" });
        let queues = [
            queue("younger", "2026-01-02T00:00:00Z", named.clone()),
            queue("older", "2026-01-01T00:00:00Z", named),
            queue("plain", "2026-01-03T00:00:00Z", serde_json::json!({})),
        ];
        let cluster = ClusterKey::new("shop", "main");
        let choice = Choice {
            name: "main".to_owned(),
            leaving: false,
            consent: Consent::Given,
        };
        let mut declared = Declared::default();

        declared.add::<Queue>(&cluster, |_| vec![choice.clone()], queues);

        let uids = declared.objects.iter();
        let uids: Vec<_> = uids
            .map(|(at, object)| (at.as_str(), object.uid.as_str()))
            .collect();
        let expected = [
            ("queue/shop/Orders%2F1", "uid-older"),
            ("queue/shop/plain", "uid-plain"),
        ];
        assert_eq!(uids, expected);
        let duplicate = Duplicate {
            address: "queue/shop/Orders%2F1".to_owned(),
            older: "older".to_owned(),
        };
        let expected = [("uid-younger".to_owned(), duplicate)].into();
        assert_eq!(declared.duplicates, expected);
    }

    #[test]
    fn whoever_asks_for_most_copies_is_named() {
        let mut declared = Declared::default();
        assert_eq!(declared.most_copies(), None);
        let queue = |replication| {
            Spec::Queue(QueueSpec {
                replication,
                ..QueueSpec::default()
            })
        };
        let topic = Spec::Topic(TopicSpec {
            replication: Some(2),
            ..TopicSpec::default()
        });
        for (address, spec) in [
            ("queue/shop/any", queue(None)),
            ("queue/shop/precious", queue(Some(3))),
            ("topic/shop/audit", topic),
        ] {
            let object = TopologyObject {
                address: address.to_owned(),
                spec: Some(spec),
                ..TopologyObject::default()
            };
            declared.objects.insert(address.to_owned(), object);
        }

        let asked = ReplicationWish {
            by: "queue/shop/precious".to_owned(),
            copies: 3,
        };
        assert_eq!(declared.most_copies(), Some(asked));
    }
}
