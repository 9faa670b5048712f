//! Wakes controllers when something that they depend on changes. A ring asks one controller to
//! reconcile one object; the controller merges rings for an object that is already queued or being
//! reconciled.

use std::collections::BTreeSet;
use std::sync::Arc;

use kube::Resource;
use kube::runtime::reflector::{Lookup, ObjectRef, Store};
use millrace_crds::{
    AllowedFrom, BrokerBackup, BrokerCluster, ClusterLink, Queue, QueuePolicy, Topic,
};
use tokio::sync::Notify;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::names::ClusterKey;
use crate::stores::{Guarded, Stores, aims_at};
use crate::tenancy::lists_tenants;
use crate::topology::declared::address_of;
use crate::topology::report::{Report, Touched};

type Ring<K> = UnboundedSender<ObjectRef<Guarded<K>>>;

/// Receives the rings of one controller. The channel is unbounded so that a sender never waits for
/// the controller. The channel stays short nevertheless, because the controller takes rings at once
/// and keeps at most one per object.
pub(crate) type Rung<K> = UnboundedReceiver<ObjectRef<Guarded<K>>>;

/// Sending ends: one for each controller of the operator.
#[derive(Clone)]
pub(crate) struct Bells {
    clusters: Ring<BrokerCluster>,
    topologies: Ring<BrokerCluster>,
    figures: Ring<BrokerCluster>,
    access_keys: Ring<BrokerCluster>,
    ca_copies: Ring<BrokerCluster>,
    queues: Ring<Queue>,
    topics: Ring<Topic>,
    backups: Ring<BrokerBackup>,
    backup_series: Ring<BrokerCluster>,
    links: Ring<ClusterLink>,
    link_sweeps: Ring<BrokerCluster>,
    policies: Ring<QueuePolicy>,
    policy_sweeps: Ring<BrokerCluster>,
    /// Notified when a BrokerCluster was deleted.
    pub(crate) cluster_gone: Arc<Notify>,
}

/// Receiving ends: one for each controller of the operator.
pub(crate) struct Listeners {
    pub(crate) clusters: Rung<BrokerCluster>,
    pub(crate) topologies: Rung<BrokerCluster>,
    pub(crate) figures: Rung<BrokerCluster>,
    pub(crate) access_keys: Rung<BrokerCluster>,
    pub(crate) ca_copies: Rung<BrokerCluster>,
    pub(crate) queues: Rung<Queue>,
    pub(crate) topics: Rung<Topic>,
    pub(crate) backups: Rung<BrokerBackup>,
    pub(crate) backup_series: Rung<BrokerCluster>,
    pub(crate) links: Rung<ClusterLink>,
    pub(crate) link_sweeps: Rung<BrokerCluster>,
    pub(crate) policies: Rung<QueuePolicy>,
    pub(crate) policy_sweeps: Rung<BrokerCluster>,
}

/// Creates the channels between [`Bells`] and [`Listeners`].
pub(crate) fn bells() -> (Bells, Listeners) {
    let (clusters, clusters_rung) = unbounded_channel();
    let (topologies, topologies_rung) = unbounded_channel();
    let (figures, figures_rung) = unbounded_channel();
    let (access_keys, access_keys_rung) = unbounded_channel();
    let (ca_copies, ca_copies_rung) = unbounded_channel();
    let (queues, queues_rung) = unbounded_channel();
    let (topics, topics_rung) = unbounded_channel();
    let (backups, backups_rung) = unbounded_channel();
    let (backup_series, backup_series_rung) = unbounded_channel();
    let (links, links_rung) = unbounded_channel();
    let (link_sweeps, link_sweeps_rung) = unbounded_channel();
    let (policies, policies_rung) = unbounded_channel();
    let (policy_sweeps, policy_sweeps_rung) = unbounded_channel();
    let bells = Bells {
        clusters,
        topologies,
        figures,
        access_keys,
        ca_copies,
        queues,
        topics,
        backups,
        backup_series,
        links,
        link_sweeps,
        policies,
        policy_sweeps,
        cluster_gone: Arc::default(),
    };
    let listeners = Listeners {
        clusters: clusters_rung,
        topologies: topologies_rung,
        figures: figures_rung,
        access_keys: access_keys_rung,
        ca_copies: ca_copies_rung,
        queues: queues_rung,
        topics: topics_rung,
        backups: backups_rung,
        backup_series: backup_series_rung,
        links: links_rung,
        link_sweeps: link_sweeps_rung,
        policies: policies_rung,
        policy_sweeps: policy_sweeps_rung,
    };
    (bells, listeners)
}

impl Bells {
    /// Wakes everything that depends on a BrokerCluster that was created, changed or deleted:
    /// references to its namespace may now resolve to another cluster.
    pub(crate) fn cluster_changed(&self, key: &ClusterKey, stores: &Stores) {
        ring(&self.clusters, key.object_ref());
        ring(&self.figures, key.object_ref());
        ring(&self.access_keys, key.object_ref());
        ring(&self.ca_copies, key.object_ref());
        self.topologies_of(&key.namespace, stores);
        self.resources_of(&key.namespace, stores);
        ring(&self.backup_series, key.object_ref());
        ring(&self.link_sweeps, key.object_ref());
        ring(&self.policy_sweeps, key.object_ref());
        ring_all(&self.backups, &stores.backups, |it| {
            it.meta().namespace.as_ref() == Some(&key.namespace)
        });
    }

    /// Wakes the controllers for a BrokerBackup that was created, changed or deleted. Any cluster
    /// of the namespace may have had its series.
    pub(crate) fn backup_changed(&self, namespace: &str, name: &str, stores: &Stores) {
        ring(&self.backups, ObjectRef::new(name).within(namespace));
        ring_all(&self.backup_series, &stores.clusters, |it| {
            it.meta().namespace.as_deref() == Some(namespace)
        });
    }

    /// Wakes the controllers for a ClusterLink that was created, changed or deleted.
    pub(crate) fn link_changed(&self, namespace: &str, name: &str, stores: &Stores) {
        ring(&self.links, ObjectRef::new(name).within(namespace));
        ring_all(&self.link_sweeps, &stores.clusters, |it| {
            it.meta().namespace.as_deref() == Some(namespace)
        });
    }

    /// Wakes the controllers for a QueuePolicy that was created, changed or deleted.
    pub(crate) fn policy_changed(&self, namespace: &str, name: &str, stores: &Stores) {
        ring(&self.policies, ObjectRef::new(name).within(namespace));
        ring_all(&self.policy_sweeps, &stores.clusters, |it| {
            it.meta().namespace.as_deref() == Some(namespace) || is_open(it)
        });
    }

    /// Wakes the controller for a cluster's series of backups, which may have a new one.
    pub(crate) fn backup_ordered(&self, key: &ClusterKey) {
        ring(&self.backup_series, key.object_ref());
    }

    /// Wakes the controllers for a Queue that was created, changed or deleted.
    pub(crate) fn queue_changed(&self, namespace: &str, name: &str, stores: &Stores) {
        ring(&self.queues, ObjectRef::new(name).within(namespace));
        self.topologies_of(namespace, stores);
    }

    /// Wakes the queue controller after the status of a Queue was written.
    pub(crate) fn queue_written(&self, namespace: &str, name: &str) {
        ring(&self.queues, ObjectRef::new(name).within(namespace));
    }

    /// Wakes the topic controller after the status of a Topic was written.
    pub(crate) fn topic_written(&self, namespace: &str, name: &str) {
        ring(&self.topics, ObjectRef::new(name).within(namespace));
    }

    /// Wakes the controllers for a Topic that was created, changed or deleted.
    pub(crate) fn topic_changed(&self, namespace: &str, name: &str, stores: &Stores) {
        ring(&self.topics, ObjectRef::new(name).within(namespace));
        self.topologies_of(namespace, stores);
    }

    /// Wakes what depends on the labels of a namespace: clusters in other namespaces may now accept
    /// its queues and topics, or stop accepting them.
    pub(crate) fn namespace_changed(&self, namespace: &str, stores: &Stores) {
        self.topologies_of(namespace, stores);
        ring_all(&self.access_keys, &stores.clusters, is_open);
        ring_all(&self.ca_copies, &stores.clusters, is_open);
        ring_all(&self.clusters, &stores.clusters, |cluster| {
            let readable = cluster.0.as_ref();
            readable.is_ok_and(|it| lists_tenants(&it.spec))
        });
        let here = |it: Option<&str>| it == Some(namespace);
        ring_all(&self.queues, &stores.queues, |it| {
            here(it.meta().namespace.as_deref())
        });
        ring_all(&self.topics, &stores.topics, |it| {
            here(it.meta().namespace.as_deref())
        });
    }

    /// Wakes the cluster controller for every cluster after a change of the keys for tokens.
    pub(crate) fn keys_changed(&self, stores: &Stores) {
        ring_all(&self.clusters, &stores.clusters, |_| true);
    }

    /// Wakes the cluster controller after a change of an object that the cluster owns, or of the
    /// cluster's status.
    pub(crate) fn owned_changed(&self, key: &ClusterKey) {
        ring(&self.clusters, key.object_ref());
    }

    /// Wakes the controllers after a change of a cluster's pod or control Secret: the broker may be
    /// reachable now.
    pub(crate) fn broker_changed(&self, key: &ClusterKey) {
        ring(&self.clusters, key.object_ref());
        ring(&self.topologies, key.object_ref());
        ring(&self.access_keys, key.object_ref());
    }

    /// Wakes the controller for access keys after a change of a Secret with one. Any cluster may
    /// have had the key before.
    pub(crate) fn access_keys_changed(&self, stores: &Stores) {
        ring_all(&self.access_keys, &stores.clusters, |_| true);
    }

    /// Wakes the topology controller once a broker knows its cluster: from then on it accepts a
    /// topology.
    pub(crate) fn broker_founded(&self, key: &ClusterKey) {
        ring(&self.topologies, key.object_ref());
    }

    /// Wakes the figures controller once a broker of the cluster is known to answer.
    pub(crate) fn opened(&self, key: &ClusterKey) {
        ring(&self.figures, key.object_ref());
    }

    /// Wakes the cluster controller to write a new backlog of shared subscriptions.
    pub(crate) fn shared_backlog_changed(&self, key: &ClusterKey) {
        ring(&self.clusters, key.object_ref());
    }

    /// Wakes the controllers of the resources that declare queues or topics at these addresses.
    pub(crate) fn resources_at(&self, addresses: &BTreeSet<String>, stores: &Stores) {
        if !addresses.is_empty() {
            ring_all(&self.queues, &stores.queues, |it| {
                addresses.contains(&address_of(it))
            });
            ring_all(&self.topics, &stores.topics, |it| {
                addresses.contains(&address_of(it))
            });
        }
    }

    /// Wakes the controllers whose objects depend on what a cluster's broker reports. `before` is
    /// the previous report, `after` the new one.
    pub(crate) fn report_changed(
        &self,
        key: &ClusterKey,
        before: Option<&Report>,
        after: &Report,
        stores: &Stores,
    ) {
        ring(&self.clusters, key.object_ref());
        match after.touched_since(before) {
            Touched::All => self.resources_of(&key.namespace, stores),
            Touched::Some(addresses) => self.resources_at(&addresses, stores),
        }
    }

    /// Wakes the topology controller for every cluster that resources of a namespace may belong to.
    fn topologies_of(&self, namespace: &str, stores: &Stores) {
        ring_all(&self.topologies, &stores.clusters, |cluster| {
            cluster.meta().namespace.as_deref() == Some(namespace) || is_open(cluster)
        });
    }

    /// Wakes the controllers of all resources that may belong to clusters of a namespace.
    fn resources_of(&self, namespace: &str, stores: &Stores) {
        ring_all(&self.queues, &stores.queues, |it| aims_at(it, namespace));
        ring_all(&self.topics, &stores.topics, |it| aims_at(it, namespace));
    }
}

/// Whether a cluster accepts resources from other namespaces. False for a cluster that cannot be
/// read.
fn is_open(cluster: &Guarded<BrokerCluster>) -> bool {
    let readable = cluster.0.as_ref();
    readable.is_ok_and(|it| it.spec.tenancy.allowed_namespaces.from != AllowedFrom::Same)
}

fn ring_all<K>(bell: &Ring<K>, store: &Store<Guarded<K>>, wanted: impl Fn(&Guarded<K>) -> bool)
where
    K: Resource<DynamicType = ()> + Clone + 'static,
{
    for object in store.state_filter(wanted) {
        ring(bell, object.to_object_ref(()));
    }
}

/// Sends a ring. Sending fails only while the operator stops and the controller is gone already.
fn ring<K: Resource<DynamicType = ()> + 'static>(bell: &Ring<K>, object: ObjectRef<Guarded<K>>) {
    drop(bell.send(object));
}
