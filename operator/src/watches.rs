//! Watches the custom resources completely, and the objects that clusters own by metadata only.
//! Wakes the controllers that depend on a change.
//!
//! Promises: a write to status wakes only the controller that writes that status, and only once the
//! cache contains the write, because a reconciliation before that has seen the old status. An
//! object that was deleted while the watch was interrupted also wakes the controllers.

use std::collections::{HashMap, HashSet};
use std::fmt::Debug;
use std::hash::Hash;
use std::sync::Arc;

use futures::future::{BoxFuture, FutureExt};
use futures::{Stream, StreamExt, TryStreamExt};
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{
    ConfigMap, PersistentVolumeClaim, Pod, Secret, Service, ServiceAccount,
};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::api::PartialObjectMeta;
use kube::runtime::reflector::store::Writer;
use kube::runtime::{WatchStreamExt, watcher};
use kube::{Api, Client, Resource, ResourceExt};
use millrace_crds::{
    BACKUP_REQUEST, BrokerBackup, BrokerCluster, ClusterLink, Queue, QueuePolicy, Topic,
};
use serde::de::DeserializeOwned;

use crate::bells::Bells;
use crate::context::Reports;
use crate::figures::Samples;
use crate::metrics::Metrics;
use crate::names::ClusterKey;
use crate::scope::Scope;
use crate::stores::{Guarded, Stores};
use crate::{definitions, labels};

mod access_keys;
mod funnel;
mod namespaces;

use funnel::Funnel;

/// The writing ends of the watch caches.
pub(crate) struct Writers {
    pub(crate) clusters: Writer<Guarded<BrokerCluster>>,
    pub(crate) queues: Writer<Guarded<Queue>>,
    pub(crate) topics: Writer<Guarded<Topic>>,
    pub(crate) backups: Writer<Guarded<BrokerBackup>>,
    pub(crate) links: Writer<Guarded<ClusterLink>>,
    pub(crate) policies: Writer<Guarded<QueuePolicy>>,
    pub(crate) access_keys: Writer<Secret>,
}

/// Creates empty watch caches with their writing ends.
pub(crate) fn stores(scope: Scope) -> (Stores, Writers) {
    let (clusters, queues, topics) = (Writer::default(), Writer::default(), Writer::default());
    let (backups, access_keys) = (Writer::default(), Writer::default());
    let (links, policies) = (Writer::default(), Writer::default());
    let stores = Stores {
        scope,
        namespaces: Arc::default(),
        clusters: clusters.as_reader(),
        queues: queues.as_reader(),
        topics: topics.as_reader(),
        backups: backups.as_reader(),
        links: links.as_reader(),
        policies: policies.as_reader(),
        access_keys: access_keys.as_reader(),
    };
    let writers = Writers {
        clusters,
        queues,
        topics,
        backups,
        links,
        policies,
        access_keys,
    };
    (stores, writers)
}

/// What the watches need from the caller.
pub(crate) struct Watches {
    pub(crate) client: Client,
    pub(crate) stores: Stores,
    pub(crate) bells: Bells,
    pub(crate) reports: Arc<Reports>,
    pub(crate) samples: Arc<Samples>,
    pub(crate) metrics: Arc<Metrics>,
}

impl Watches {
    /// Runs all watches until dropped. A watch that fails is started again with backoff.
    pub(crate) async fn run(self, writers: Writers) {
        let watches = Arc::new(self);
        let mut all: Vec<BoxFuture<'_, ()>> = vec![
            namespaces::labels(Arc::clone(&watches)).boxed(),
            access_keys::secrets(&watches, writers.access_keys).boxed(),
            watches.backups(writers.backups).boxed(),
            watches.links(writers.links).boxed(),
            watches.policies(writers.policies).boxed(),
            watches.resources(writers.clusters, |w, namespace, name, news| {
                let key = ClusterKey::new(namespace, name);
                if news == What::Status {
                    return w.bells.owned_changed(&key);
                }
                if w.stores.clusters.get(&key.object_ref()).is_none() {
                    w.reports.forget(&key);
                    w.bells.cluster_gone.notify_one();
                    w.samples.forget(&key);
                }
                w.bells.cluster_changed(&key, &w.stores);
            }),
            watches.resources(writers.queues, |w, namespace, name, news| match news {
                What::Object => w.bells.queue_changed(namespace, name, &w.stores),
                What::Status => w.bells.queue_written(namespace, name),
            }),
            watches.resources(writers.topics, |w, namespace, name, news| match news {
                What::Object => w.bells.topic_changed(namespace, name, &w.stores),
                What::Status => w.bells.topic_written(namespace, name),
            }),
        ];
        let parts = watches.stores.scope.parts();
        for part in parts.iter().map(Option::as_deref) {
            all.extend([
                watches.owned::<StatefulSet>(part, Bells::owned_changed),
                watches.owned::<Service>(part, Bells::owned_changed),
                watches.owned::<ConfigMap>(part, Bells::owned_changed),
                watches.owned::<ServiceAccount>(part, Bells::owned_changed),
                watches.owned::<PodDisruptionBudget>(part, Bells::owned_changed),
                watches.owned::<PersistentVolumeClaim>(part, Bells::owned_changed),
                watches.owned::<Secret>(part, Bells::broker_changed),
                watches.owned::<Pod>(part, Bells::broker_changed),
            ]);
        }
        futures::future::join_all(all).await;
    }

    /// Watches the BrokerBackups once they are defined, which may be after an upgrade of the
    /// operator.
    async fn backups(self: &Arc<Self>, writer: Writer<Guarded<BrokerBackup>>) {
        definitions::wait_for_kind::<BrokerBackup>(&self.client).await;
        let watch = self.resources(writer, |w, namespace, name, news| {
            if news == What::Object {
                w.bells.backup_changed(namespace, name, &w.stores);
            }
        });
        watch.await;
    }

    async fn policies(self: &Arc<Self>, writer: Writer<Guarded<QueuePolicy>>) {
        definitions::wait_for_kind::<QueuePolicy>(&self.client).await;
        let watch = self.resources(writer, |w, namespace, name, news| {
            if news == What::Object {
                w.bells.policy_changed(namespace, name, &w.stores);
            }
        });
        watch.await;
    }

    async fn links(self: &Arc<Self>, writer: Writer<Guarded<ClusterLink>>) {
        definitions::wait_for_kind::<ClusterLink>(&self.client).await;
        let watch = self.resources(writer, |w, namespace, name, news| {
            if news == What::Object {
                w.bells.link_changed(namespace, name, &w.stores);
            }
        });
        watch.await;
    }

    fn api<K>(&self, part: Option<&str>) -> Api<K>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope>,
    {
        match part {
            Some(namespace) => Api::namespaced(self.client.clone(), namespace),
            None => Api::all(self.client.clone()),
        }
    }

    /// Fills a cache, and calls `ring` for each resource that was created, changed or deleted.
    fn resources<K>(
        self: &Arc<Self>,
        writer: Writer<Guarded<K>>,
        ring: fn(&Self, &str, &str, What),
    ) -> BoxFuture<'static, ()>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope>,
        K: Clone + Debug + DeserializeOwned + Send + Sync + 'static,
    {
        let parts = self.stores.scope.parts();
        let funnel = Arc::new(Funnel::new(writer, parts.len()));
        let parts = parts.into_iter().enumerate();
        let parts = parts.map(|(number, part)| {
            let watches = Arc::clone(self);
            watches.fill(Arc::clone(&funnel), number, part, ring)
        });
        futures::future::join_all(parts.collect::<Vec<_>>())
            .map(drop)
            .boxed()
    }

    /// Runs the watch for one part of the scope.
    async fn fill<K>(
        self: Arc<Self>,
        funnel: Arc<Funnel<Guarded<K>>>,
        number: usize,
        part: Option<String>,
        ring: fn(&Self, &str, &str, What),
    ) where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope>,
        K: Clone + Debug + DeserializeOwned + Send + Sync + 'static,
    {
        let events = watcher(self.api::<Guarded<K>>(part.as_deref()), watching())
            .modify(|object| object.managed_fields_mut().clear())
            .default_backoff();
        let events = events.inspect_err(|error| {
            if is_forbidden(error) {
                funnel.is_forbidden(number);
            }
        });
        let mut news = News::default();
        let mut events = std::pin::pin!(self.logged::<K, _, _>(events));
        while let Some(event) = events.next().await {
            funnel.take(number, part.as_deref(), &event);
            for ((namespace, name), what) in news.of(event) {
                ring(&self, &namespace, &name, what);
            }
        }
    }

    /// Calls `ring` for the cluster of each labelled object that was created, changed or deleted.
    /// Deletions during an interruption of the watch are not reported, so that `ring` is called for
    /// every cluster after a new list.
    fn owned<K>(
        self: &Arc<Self>,
        part: Option<&str>,
        ring: fn(&Bells, &ClusterKey),
    ) -> BoxFuture<'static, ()>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope>,
        K: Clone + Debug + DeserializeOwned + Send + Sync + 'static,
    {
        let selector = watching().labels(labels::any_cluster());
        let events = watcher(self.api::<PartialObjectMeta<K>>(part), selector).default_backoff();
        let watches = Arc::clone(self);
        async move {
            let mut events = std::pin::pin!(watches.logged::<K, _, _>(events));
            while let Some(event) = events.next().await {
                for cluster in clusters_of(&event, &watches.stores) {
                    ring(&watches.bells, &cluster);
                }
            }
        }
        .boxed()
    }

    /// Passes the events on; logs and counts errors.
    fn logged<K, T, S>(&self, events: S) -> impl Stream<Item = T> + use<K, T, S>
    where
        K: Resource<DynamicType = ()>,
        S: Stream<Item = watcher::Result<T>>,
    {
        let metrics = Arc::clone(&self.metrics);
        events.filter_map(move |event| {
            let event = event.inspect_err(|error| {
                metrics.watch_failed();
                let error = crate::report(error);
                tracing::warn!(kind = %K::kind(&()), error, "watch failed and is started again");
            });
            std::future::ready(event.ok())
        })
    }
}

/// Settings of all watches. A dead connection looks like a watch without events. The API server is
/// therefore asked to end each watch after a minute, and a watch that does not end is dead.
fn watching() -> watcher::Config {
    const ENDS_AFTER_S: u32 = 60;
    watcher::Config::default().timeout(ENDS_AFTER_S)
}

/// Whether the API server refused to list resources for lack of permission. This happens when a
/// namespace is deleted, and the operator's Role with it.
fn is_forbidden(error: &watcher::Error) -> bool {
    let watcher::Error::InitialListFailed(kube::Error::Api(status)) = error else {
        return false;
    };
    status.is_forbidden()
}

/// The clusters to reconcile after an event on an object that a cluster owns.
fn clusters_of<K: Resource>(event: &watcher::Event<K>, stores: &Stores) -> Vec<ClusterKey> {
    match event {
        watcher::Event::Apply(object) | watcher::Event::Delete(object) => {
            let cluster = object.labels().get(labels::CLUSTER).cloned();
            let place = object.namespace().zip(cluster);
            place
                .map(|(namespace, name)| ClusterKey::new(namespace, name))
                .into_iter()
                .collect()
        }
        watcher::Event::InitDone => {
            let places = stores
                .clusters
                .state()
                .into_iter()
                .map(|cluster| place(&*cluster));
            places
                .map(|(namespace, name)| ClusterKey::new(namespace, name))
                .collect()
        }
        watcher::Event::Init | watcher::Event::InitApply(_) => Vec::new(),
    }
}

type ObjectKey = (String, String);

/// What an event changed about a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum What {
    /// The resource was created or deleted, or its spec has changed.
    Object,
    /// Only its status may have changed.
    Status,
}

/// Decides what has changed, by comparing each event with the last known version.
#[derive(Default)]
struct News {
    seen: HashMap<ObjectKey, Version>,
    /// The list in progress, while the watch starts again.
    listing: Option<Listing>,
}

/// A list that is being read. Its changes are reported only at its end, when the cache takes it
/// over: a reconciliation before that would still see the old objects.
#[derive(Default)]
struct Listing {
    there: HashSet<ObjectKey>,
    new: HashSet<ObjectKey>,
}

/// The parts of an object whose change requires a reconciliation. A deletion also raises the
/// generation; annotations do not, so that those with a meaning are compared, too.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Version {
    uid: Option<String>,
    generation: Option<i64>,
    /// Value of [`labels::OPERATOR`], by which a cluster is handed over.
    operator: Option<String>,
    word: Option<String>,
    backup_request: Option<String>,
}

impl News {
    /// The resources that an event concerns, with what has changed.
    fn of<K: Resource>(&mut self, event: watcher::Event<K>) -> Vec<(ObjectKey, What)> {
        match event {
            watcher::Event::Init => {
                let broken_off = self.listing.take().unwrap_or_default();
                self.listing = Some(Listing {
                    there: HashSet::new(),
                    new: broken_off.new,
                });
                Vec::new()
            }
            watcher::Event::InitApply(object) => {
                let what = self.applied(&object);
                let listing = self.listing.get_or_insert_default();
                listing.there.insert(place(&object));
                if what == What::Object {
                    listing.new.insert(place(&object));
                }
                Vec::new()
            }
            watcher::Event::InitDone => self.listed(),
            watcher::Event::Apply(object) => vec![(place(&object), self.applied(&object))],
            watcher::Event::Delete(object) => {
                let place = place(&object);
                self.seen.remove(&place);
                vec![(place, What::Object)]
            }
        }
    }

    fn applied<K: Resource>(&mut self, object: &K) -> What {
        let place = place(object);
        let meta = object.meta();
        let version = Version {
            uid: meta.uid.clone(),
            generation: meta.generation,
            operator: object.annotations().get(labels::OPERATOR).cloned(),
            word: object.annotations().get(labels::CONFIRM_REMOVAL).cloned(),
            backup_request: object.annotations().get(BACKUP_REQUEST).cloned(),
        };
        let before = self.seen.insert(place, version.clone());
        if before == Some(version) {
            What::Status
        } else {
            What::Object
        }
    }

    /// The result of a complete list: what was created, changed or deleted while the watch was
    /// down.
    fn listed(&mut self) -> Vec<(ObjectKey, What)> {
        let Listing { there, new } = self.listing.take().unwrap_or_default();
        let gone = self.seen.keys().filter(|place| !there.contains(*place));
        let went: Vec<ObjectKey> = gone.cloned().collect();
        for place in &went {
            self.seen.remove(place);
        }
        let same = there.into_iter().filter(|place| !new.contains(place));
        let same: Vec<ObjectKey> = same.collect();
        let objects = new.into_iter().chain(went);
        let objects = objects.map(|place| (place, What::Object));
        let same = same.into_iter().map(|place| (place, What::Status));
        objects.chain(same).collect()
    }
}

fn place<K: Resource>(object: &K) -> ObjectKey {
    let meta = object.meta();
    (
        meta.namespace.clone().unwrap_or_default(),
        meta.name.clone().unwrap_or_default(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use kube::runtime::watcher::Event;

    fn config(name: &str, uid: &str, generation: i64) -> ConfigMap {
        let mut object = ConfigMap::default();
        object.metadata.namespace = Some("a".to_owned());
        object.metadata.name = Some(name.to_owned());
        object.metadata.uid = Some(uid.to_owned());
        object.metadata.generation = Some(generation);
        object
    }

    /// Names of the resources of which more than the status has changed.
    fn names(news: Vec<(ObjectKey, What)>) -> Vec<String> {
        let objects = news.into_iter().filter(|(_, what)| *what == What::Object);
        objects.map(|((_, name), _)| name).collect()
    }

    #[test]
    fn a_status_write_is_told_from_a_change_and_from_another_object_of_the_name() {
        let mut news = News::default();

        assert_eq!(names(news.of(Event::Apply(config("x", "u1", 1)))), ["x"]);
        let written = news.of(Event::Apply(config("x", "u1", 1)));
        assert_eq!(written, [(place(&config("x", "u1", 1)), What::Status)]);
        assert_eq!(names(news.of(Event::Apply(config("x", "u1", 2)))), ["x"]);
        assert_eq!(names(news.of(Event::Apply(config("x", "u2", 2)))), ["x"]);
        assert_eq!(names(news.of(Event::Delete(config("x", "u2", 2)))), ["x"]);
        assert_eq!(names(news.of(Event::Apply(config("x", "u2", 2)))), ["x"]);
        let mut meant = config("x", "u2", 2);
        let word = (labels::CONFIRM_REMOVAL.to_owned(), "yes".to_owned());
        meant.metadata.annotations = Some([word].into());
        assert_eq!(names(news.of(Event::Apply(meant))), ["x"]);
    }

    #[test]
    fn what_went_while_the_watch_was_interrupted_is_news() {
        let mut news = News::default();
        news.of(Event::Apply(config("stays", "u", 1)));
        news.of(Event::Apply(config("goes", "u", 1)));

        assert!(news.of(Event::<ConfigMap>::Init).is_empty());
        assert!(
            news.of(Event::InitApply(config("stays", "u", 1)))
                .is_empty()
        );
        let news = news.of(Event::<ConfigMap>::InitDone);
        assert!(news.contains(&(place(&config("stays", "u", 1)), What::Status)));
        assert_eq!(names(news), ["goes"]);
    }

    #[test]
    fn what_a_list_brings_is_news_once_the_store_has_all_of_it() {
        let mut news = News::default();

        assert!(news.of(Event::<ConfigMap>::Init).is_empty());
        assert!(news.of(Event::InitApply(config("x", "u", 1))).is_empty());
        // The list fails halfway and is read again from its beginning.
        assert!(news.of(Event::<ConfigMap>::Init).is_empty());
        assert!(news.of(Event::InitApply(config("x", "u", 1))).is_empty());
        assert_eq!(names(news.of(Event::<ConfigMap>::InitDone)), ["x"]);
    }

    #[tokio::test]
    async fn every_cluster_looks_after_what_is_owned_was_listed_anew() {
        let (context, _listeners) = crate::fakes::context(&crate::fakes::Api::default(), 1, &[]);
        let mut owned = config("main-config", "u", 1);
        let labels = [(labels::CLUSTER.to_owned(), "other".to_owned())];
        owned.metadata.labels = Some(labels.into());
        let other = ClusterKey::new("a", "other");

        let clusters = |event| clusters_of(&event, &context.stores);

        assert_eq!(clusters(Event::Delete(owned.clone())), [other]);
        assert_eq!(clusters(Event::InitApply(owned)), []);
        let all = [ClusterKey::new("shop", "main")];
        assert_eq!(clusters(Event::InitDone), all);
    }
}
