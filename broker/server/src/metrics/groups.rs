//! The metrics of consumer groups. Only the coordinator of a group reports it.

use std::fmt;

use millrace_cluster::Cluster;
use millrace_proto::v1::GroupSummary;
use prometheus_client::encoding::DescriptorEncoder;

use super::tables::{Kind, count};
use super::{Labels, OBJECTS_MAX, describe, single, value};

/// Upper bound for the topics of one group with series of their own. The largest lags come first.
const TOPICS_MAX: usize = 10;

/// The groups that have series, and the number of the others.
#[derive(Debug, Default)]
pub(super) struct GroupFigures {
    groups: Vec<GroupSummary>,
    omitted: usize,
}

impl GroupFigures {
    pub(super) async fn of(cluster: &Cluster) -> Self {
        let (mut groups, omitted) = cluster.coordinated_groups(OBJECTS_MAX).await;
        for group in &mut groups {
            group.topics.sort_by_key(|it| std::cmp::Reverse(it.lag));
            group.topics.truncate(TOPICS_MAX);
        }
        Self { groups, omitted }
    }

    pub(super) fn encode(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let help = "Members of the consumer group";
        let mut metric = describe(encoder, "group_members", help, Kind::Gauge)?;
        for group in &self.groups {
            let members = group.members.into();
            value(&mut metric, &labels(group), Kind::Gauge, members)?;
        }
        let help = "Number of the group's generation, which grows with each rebalance";
        let mut metric = describe(encoder, "group_generation", help, Kind::Gauge)?;
        for group in &self.groups {
            let generation = group.generation.into();
            value(&mut metric, &labels(group), Kind::Gauge, generation)?;
        }
        let help = "Messages of a topic behind the group's cursors";
        let mut metric = describe(encoder, "group_lag_messages", help, Kind::Gauge)?;
        for group in &self.groups {
            for topic in &group.topics {
                if let Some(lag) = topic.lag.and_then(count) {
                    let mut labels = labels(group);
                    labels.push(("topic", topic.address.clone()));
                    value(&mut metric, &labels, Kind::Gauge, lag)?;
                }
            }
        }
        let help = "Consumer groups that have no series, since there are too many";
        let omitted = count(self.omitted as u64).unwrap_or(0.0);
        single(encoder, "omitted_groups", help, &Labels::new(), omitted)
    }
}

fn labels(group: &GroupSummary) -> Labels {
    let tenant = group.namespace.clone();
    vec![("tenant", tenant), ("group", group.name.clone())]
}
