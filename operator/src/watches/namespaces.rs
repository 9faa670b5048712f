//! Reads the labels of namespaces, by which clusters select the namespaces that they accept.
//!
//! An operator with permissions for all namespaces watches them. One with permissions for some
//! reads each of them at intervals, because a Role can allow reading its own namespace but not
//! watching it.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use k8s_openapi::api::core::v1::Namespace;
use kube::api::PartialObjectMeta;
use kube::runtime::{WatchStreamExt as _, watcher};
use kube::{Api, ResourceExt as _};
use millrace_crds::AllowedFrom;

use super::{Watches, watching};
use crate::scope::Scope;

/// Interval between reads: a changed label should take effect within seconds.
const EVERY: Duration = Duration::from_secs(15);

/// Keeps the labels up to date until dropped.
pub(super) async fn labels(watches: Arc<Watches>) {
    match &watches.stores.scope {
        Scope::All => watch(&watches).await,
        Scope::Only(names) => read(&watches, names).await,
    }
}

async fn watch(watches: &Watches) {
    let api: Api<PartialObjectMeta<Namespace>> = Api::all(watches.client.clone());
    let events = watcher(api, watching()).default_backoff();
    let mut events = std::pin::pin!(watches.logged::<Namespace, _, _>(events));
    let mut listed = BTreeSet::new();
    let mut known = BTreeSet::new();
    while let Some(event) = events.next().await {
        match event {
            watcher::Event::Init => listed.clear(),
            watcher::Event::InitApply(namespace) => {
                listed.insert(namespace.name_any());
                known.insert(namespace.name_any());
                set(
                    watches,
                    &namespace.name_any(),
                    Some(namespace.labels().clone()),
                );
            }
            watcher::Event::InitDone => {
                for gone in known.difference(&listed) {
                    set(watches, gone, None);
                }
                known.clone_from(&listed);
                watches.stores.namespaces.note_read();
            }
            watcher::Event::Apply(namespace) => {
                known.insert(namespace.name_any());
                set(
                    watches,
                    &namespace.name_any(),
                    Some(namespace.labels().clone()),
                );
            }
            watcher::Event::Delete(namespace) => set(watches, &namespace.name_any(), None),
        }
    }
}

async fn read(watches: &Watches, names: &BTreeSet<String>) {
    let api: Api<PartialObjectMeta<Namespace>> = Api::all(watches.client.clone());
    loop {
        if selects(watches) {
            for name in names {
                match api.get_opt(name).await {
                    Ok(found) => set(watches, name, found.map(|it| it.labels().clone())),
                    // Known labels stay valid. If they are unknown, the resources that depend on
                    // them report it.
                    Err(error) => {
                        let error = crate::report(&error);
                        tracing::warn!(namespace = name, error, "labels cannot be read");
                    }
                }
            }
            watches.stores.namespaces.note_read();
        }
        tokio::time::sleep(EVERY).await;
    }
}

/// Whether any cluster selects namespaces by label.
fn selects(watches: &Watches) -> bool {
    let clusters = watches.stores.clusters.find(|cluster| {
        let readable = cluster.0.as_ref();
        readable.is_ok_and(|it| it.spec.tenancy.allowed_namespaces.from == AllowedFrom::Selector)
    });
    clusters.is_some()
}

fn set(watches: &Watches, namespace: &str, labels: Option<BTreeMap<String, String>>) {
    if watches.stores.namespaces.set(namespace, labels) {
        watches.bells.namespace_changed(namespace, &watches.stores);
    }
}
