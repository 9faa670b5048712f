//! Counts the declared queues and topics by namespace, once for each revision of the catalogue.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use millrace_access::Resource;
use millrace_engine::catalogue::Topology;
use millrace_node::Object;
use millrace_types::{Refusal, ShardId};

use super::sight::Sight;
use crate::admin::AdminLayer;

#[derive(Debug)]
pub(super) struct Census {
    revision: u64,
    namespaces: BTreeMap<String, ObjectCounts>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ObjectCounts {
    pub(super) queues: BTreeMap<ShardId, u64>,
    pub(super) topics: u64,
    /// The queues, and the topics, that were restored and wait for their resources.
    pub(super) waiting: [u64; 2],
}

impl ObjectCounts {
    pub(super) fn add(&mut self, more: &Self) {
        for (shard, count) in &more.queues {
            *self.queues.entry(*shard).or_default() += count;
        }
        self.topics += more.topics;
        self.waiting = [0, 1].map(|at| self.waiting[at] + more.waiting[at]);
    }

    fn count(&mut self, object: &Object<'_>) {
        self.waiting[usize::from(object.queue().is_none())] += u64::from(object.is_waiting);
        match object.queue() {
            Some((shard, _)) => *self.queues.entry(shard).or_default() += 1,
            None => self.topics += 1,
        }
    }
}

impl Census {
    fn of(topology: &Topology) -> Self {
        let mut namespaces = BTreeMap::<&str, ObjectCounts>::new();
        for (address, object) in topology.iter() {
            let counts = namespaces.entry(address.namespace()).or_default();
            counts.count(&object);
        }
        let namespaces = namespaces.into_iter();
        Self {
            revision: topology.revision(),
            namespaces: namespaces.map(|(name, it)| (name.to_owned(), it)).collect(),
        }
    }

    pub(super) fn namespaces(&self) -> BTreeSet<String> {
        self.namespaces.keys().cloned().collect()
    }

    /// The counts of what is visible, for the namespaces that have any. Only namespaces with rights
    /// to single objects are walked.
    pub(super) fn visible(
        &self,
        topology: &Topology,
        sight: &Sight,
    ) -> BTreeMap<String, ObjectCounts> {
        let mut visible = BTreeMap::new();
        for (namespace, all) in &self.namespaces {
            let mut counts = ObjectCounts::default();
            for resource in [Resource::Queues, Resource::Topics] {
                match (sight.names(resource, namespace).is_all, resource) {
                    (true, Resource::Queues) => {
                        counts.queues.clone_from(&all.queues);
                        counts.waiting[0] = all.waiting[0];
                    }
                    (true, _) => (counts.topics, counts.waiting[1]) = (all.topics, all.waiting[1]),
                    (false, _) => {
                        let part = sight.narrowed(namespace);
                        part.select(topology, (resource, None), usize::MAX, |_, object| {
                            counts.count(object);
                            false
                        });
                    }
                }
            }
            if counts != ObjectCounts::default() {
                visible.insert(namespace.clone(), counts);
            }
        }
        visible
    }
}

impl AdminLayer {
    /// # Errors
    /// If the catalogue cannot be read.
    pub(super) fn census(&self) -> Result<Arc<Census>, Refusal> {
        let view = self.broker().catalogue().borrow().clone();
        let topology = view.topology()?;
        let kept = &self.overviews().census;
        let known = kept.lock().clone();
        if let Some(known) = known.filter(|it| it.revision == topology.revision()) {
            return Ok(known);
        }
        let census = Arc::new(Census::of(topology));
        *kept.lock() = Some(Arc::clone(&census));
        Ok(census)
    }
}
