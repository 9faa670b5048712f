//! What an autoscaler asks about.

use millrace_engine::group::GroupName;
use millrace_types::Address;

/// The rule by which the workers of one workload are scaled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScaleTrigger {
    /// Namespace of the workers.
    pub namespace: String,
    /// Where the workers get their messages.
    pub source: DemandSource,
    /// What `target` and `activation` count.
    pub metric: DemandMetric,
    /// The value of the metric for each worker; at least 1.
    pub target: u64,
    /// The first worker starts above this value. With 0, any message starts it.
    pub activation: u64,
}

/// A queue or a consumer group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DemandSource {
    /// A queue or dead-letter queue.
    Queue(Address),
    /// A group, which need not exist if its topic is named.
    Group {
        /// Namespace and name of the group.
        name: GroupName,
        /// `None` stands for all topics in which the group has cursors.
        topic: Option<Address>,
        /// Where the members begin in a partition without a cursor.
        start: GroupStart,
    },
}

/// The figure that workers are scaled by.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DemandMetric {
    /// Messages that wait or are being handled.
    Backlog,
    /// Seconds for which the oldest of them has waited.
    Age,
}

/// Where a group begins to read a partition in which it has no cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupStart {
    /// All messages of the partition are work.
    Earliest,
    /// The group skips the messages that the partition already has. One member has to run until a
    /// cursor is stored, or the group would skip the next messages, too.
    Latest,
}

impl ScaleTrigger {
    /// With fewer messages, the trigger asks for no worker.
    pub(super) const fn messages_min(&self) -> u64 {
        match self.metric {
            DemandMetric::Backlog => self.activation.saturating_add(1),
            DemandMetric::Age => 1,
        }
    }

    /// The field that names an object outside the namespace of the workers, if one does.
    pub(super) fn foreign_field(&self) -> Option<&'static str> {
        let is_foreign = |namespace: &str| namespace != self.namespace;
        match &self.source {
            DemandSource::Queue(queue) => is_foreign(queue.namespace()).then_some("queue"),
            DemandSource::Group { name, .. } if is_foreign(name.namespace()) => Some("group"),
            DemandSource::Group { topic, .. } => {
                is_foreign(topic.as_ref()?.namespace()).then_some("topic")
            }
        }
    }
}
