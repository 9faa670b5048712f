//! The filters of all queues in a shard, by stored topic and pattern. It finds the queues that get
//! a message without a look at the others.

use alloc::sync::Arc;
use alloc::vec::Vec;

use millrace_types::{Address, Expression, LogId, MessageFields, Wall};

use crate::catalogue::Topology;
use crate::exchange::{BindingIndex, Keyed};
use crate::spec::{Filter, FilterTimes, QueueSpec};

/// A copy is cheap, so a pump can match messages on another thread.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TopicIndex(BindingIndex<QueueFilter>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct QueueFilter {
    queue: LogId,
    topic: Address,
    filter: Filter,
    times: FilterTimes,
}

impl Keyed for QueueFilter {
    fn source(&self) -> &Address {
        &self.topic
    }

    fn key(&self) -> &str {
        &self.filter.pattern
    }

    fn expression(&self) -> Option<&Expression> {
        self.filter.selector.as_ref()
    }
}

impl TopicIndex {
    /// The present bindings of all queues to stored topics of their own namespace. Searches all
    /// objects.
    #[must_use]
    pub fn within_namespaces(topology: &Topology) -> Self {
        let mut index = BindingIndex::default();
        for (address, object) in topology.iter() {
            let Some((_, queue)) = object.queue().filter(|_| !object.orphaned) else {
                continue;
            };
            let declared = topology.declared_bindings(address).into_iter();
            let all = declared.chain(object.bindings.iter().cloned());
            for binding in all.filter(|it| it.topic.namespace() == address.namespace()) {
                index.insert(Arc::new(QueueFilter {
                    queue,
                    topic: binding.topic,
                    filter: binding.filter,
                    times: FilterTimes::default(),
                }));
            }
        }
        Self(index)
    }

    /// Whether any queue is bound to a topic.
    #[must_use]
    pub fn has(&self, topic: &Address) -> bool {
        self.queues(topic).next().is_some()
    }

    /// The queues with a filter that selects a message of a topic, in any of their periods; in
    /// order, and each once. `header_is` is that of `Matcher::matches`.
    pub fn selecting(
        &self,
        topic: &Address,
        subject: &str,
        stored_at: Wall,
        fields: &dyn MessageFields,
        mut header_is: impl FnMut(&str, Option<&str>) -> bool,
    ) -> Vec<LogId> {
        let mut found = self.0.by_pattern(topic, &[subject], fields);
        found.retain(|it| it.times.contains(stored_at));
        found.retain(|it| it.filter.accepts(fields, &mut header_is));
        let mut queues: Vec<LogId> = found.into_iter().map(|it| it.queue).collect();
        queues.sort_unstable();
        queues.dedup();
        queues
    }

    /// The queues that are bound to a topic, once for each filter.
    pub(crate) fn queues(&self, topic: &Address) -> impl Iterator<Item = LogId> {
        self.0.of(topic).map(|it| it.queue)
    }

    pub(crate) fn add(&mut self, queue: LogId, spec: &QueueSpec) {
        for filter in filters(queue, spec) {
            self.0.insert(filter);
        }
    }

    pub(crate) fn remove(&mut self, queue: LogId, spec: &QueueSpec) {
        for filter in filters(queue, spec) {
            self.0.remove(&filter);
        }
    }
}

fn filters(queue: LogId, spec: &QueueSpec) -> impl Iterator<Item = Arc<QueueFilter>> {
    spec.bindings.iter().flat_map(move |bound| {
        bound.timed_filters().map(move |(filter, times)| {
            Arc::new(QueueFilter {
                queue,
                topic: bound.topic.clone(),
                filter: filter.clone(),
                times,
            })
        })
    })
}
