//! Combines several watches, one for each namespace, into one cache.
//!
//! Promises: the cache is ready once every watch has listed its objects. A new list removes only
//! objects of its own namespace from the cache.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Mutex, PoisonError};

use k8s_openapi::NamespaceResourceScope;
use kube::Resource;
use kube::runtime::reflector::store::Writer;
use kube::runtime::reflector::{Lookup as _, ObjectRef, Store};
use kube::runtime::watcher::Event;

/// Writes the events of several watches to one cache. The watches are numbered from 0.
pub(super) struct Funnel<K>
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + 'static,
{
    state: Mutex<FunnelState<K>>,
}

struct FunnelState<K>
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + 'static,
{
    writer: Writer<K>,
    store: Store<K>,
    parts: usize,
    /// Numbers of the watches whose first list is not complete.
    unlisted: BTreeSet<usize>,
    /// Objects of the lists in progress, by number of the watch.
    lists: HashMap<usize, Vec<K>>,
    /// Objects that are known before the cache is ready.
    early: HashMap<ObjectRef<K>, K>,
}

impl<K> Funnel<K>
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + 'static,
{
    pub(super) fn new(writer: Writer<K>, parts: usize) -> Self {
        let state = FunnelState {
            store: writer.as_reader(),
            writer,
            parts,
            unlisted: (0..parts).collect(),
            lists: HashMap::new(),
            early: HashMap::new(),
        };
        Self {
            state: Mutex::new(state),
        }
    }

    /// Takes an event from watch number `part`, which covers `namespace`.
    pub(super) fn take(&self, part: usize, namespace: Option<&str>, event: &Event<K>) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if state.parts == 1 {
            state.writer.apply_watcher_event(event);
            return;
        }
        let is_ready = state.unlisted.is_empty();
        match event {
            Event::Apply(_) | Event::Delete(_) if is_ready => {
                state.writer.apply_watcher_event(event);
            }
            Event::Apply(object) => {
                state.early.insert(object.to_object_ref(()), object.clone());
            }
            Event::Delete(object) => {
                state.early.remove(&object.to_object_ref(()));
            }
            Event::Init => {
                state.lists.insert(part, Vec::new());
            }
            Event::InitApply(object) => {
                state.lists.entry(part).or_default().push(object.clone());
            }
            Event::InitDone => state.listed(part, namespace),
        }
    }

    /// Reports that a watch may not list its namespace, so that the cache does not wait for it.
    pub(super) fn is_forbidden(&self, part: usize) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if state.unlisted.contains(&part) && state.parts > 1 {
            state.lists.remove(&part);
            state.listed(part, None);
        }
    }
}

impl<K> FunnelState<K>
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + 'static,
{
    fn listed(&mut self, part: usize, namespace: Option<&str>) {
        let list = self.lists.remove(&part).unwrap_or_default();
        let was_ready = self.unlisted.is_empty();
        self.unlisted.remove(&part);
        if was_ready {
            let others = self.store.state().into_iter();
            let others = others.filter(|object| object.meta().namespace.as_deref() != namespace);
            let all: Vec<K> = others.map(|object| K::clone(&object)).chain(list).collect();
            self.replace(all);
            return;
        }
        for object in list {
            self.early.insert(object.to_object_ref(()), object);
        }
        if self.unlisted.is_empty() {
            let all = std::mem::take(&mut self.early).into_values().collect();
            self.replace(all);
        }
    }

    fn replace(&mut self, all: Vec<K>) {
        self.writer.apply_watcher_event(&Event::Init);
        for object in all {
            self.writer.apply_watcher_event(&Event::InitApply(object));
        }
        self.writer.apply_watcher_event(&Event::InitDone);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use k8s_openapi::api::core::v1::ConfigMap;

    use super::*;

    fn object(namespace: &str, name: &str) -> ConfigMap {
        let mut object = ConfigMap::default();
        object.metadata.namespace = Some(namespace.to_owned());
        object.metadata.name = Some(name.to_owned());
        object
    }

    fn names(store: &Store<ConfigMap>) -> Vec<String> {
        let state = store.state().into_iter();
        let mut names: Vec<String> = state
            .map(|it| {
                format!(
                    "{}/{}",
                    it.metadata.namespace.as_ref().unwrap(),
                    it.metadata.name.as_ref().unwrap()
                )
            })
            .collect();
        names.sort();
        names
    }

    fn list(funnel: &Funnel<ConfigMap>, part: usize, namespace: &str, names: &[&str]) {
        funnel.take(part, Some(namespace), &Event::Init);
        for name in names {
            let event = Event::InitApply(object(namespace, name));
            funnel.take(part, Some(namespace), &event);
        }
        funnel.take(part, Some(namespace), &Event::InitDone);
    }

    #[test]
    fn the_store_is_ready_when_every_part_has_listed_and_a_new_list_replaces_its_part() {
        let writer = Writer::default();
        let store = writer.as_reader();
        let funnel = Funnel::new(writer, 3);

        list(&funnel, 0, "a", &["1", "2"]);
        funnel.take(0, Some("a"), &Event::Delete(object("a", "2")));
        funnel.take(0, Some("a"), &Event::Apply(object("a", "3")));
        funnel.is_forbidden(1);
        assert!(store.wait_until_ready().now_or_never().is_none());
        assert_eq!(names(&store), [""; 0]);

        list(&funnel, 2, "c", &["1"]);
        assert!(store.wait_until_ready().now_or_never().is_some());
        assert_eq!(names(&store), ["a/1", "a/3", "c/1"]);

        list(&funnel, 0, "a", &["4"]);
        funnel.take(2, Some("c"), &Event::Apply(object("c", "2")));
        assert_eq!(names(&store), ["a/4", "c/1", "c/2"]);
    }
}
