//! The largest lag of a consumer group in each topic. Pure.

use std::collections::BTreeMap;

use millrace_proto::v1::GroupSummary;

/// How far the groups of a topic are behind. A later variant outweighs an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TopicLag {
    NoGroup,
    Messages(u64),
    Unknown,
}

/// The lags by the addresses of the topics; `None` if the brokers have not listed their groups.
#[derive(Debug)]
pub(crate) struct GroupLags(Option<BTreeMap<String, TopicLag>>);

impl GroupLags {
    pub(super) fn of(groups: Option<Vec<GroupSummary>>) -> Self {
        Self(groups.map(|groups| {
            let mut lags = BTreeMap::new();
            for topic in groups.into_iter().flat_map(|group| group.topics) {
                let lag = topic.lag.map_or(TopicLag::Unknown, TopicLag::Messages);
                let most = lags.entry(topic.address).or_insert(lag);
                *most = lag.max(*most);
            }
            lags
        }))
    }

    pub(super) fn in_topic(&self, address: &str) -> TopicLag {
        match &self.0 {
            Some(lags) => lags.get(address).copied().unwrap_or(TopicLag::NoGroup),
            None => TopicLag::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use millrace_proto::v1::GroupTopic;

    use super::*;

    fn group(lags: &[(&str, Option<u64>)]) -> GroupSummary {
        let topics = lags.iter().map(|&(address, lag)| GroupTopic {
            address: address.to_owned(),
            lag,
        });
        GroupSummary {
            topics: topics.collect(),
            ..GroupSummary::default()
        }
    }

    #[test]
    fn a_topic_has_the_lag_of_its_slowest_group_unless_one_is_unknown() {
        let slow = group(&[("a", Some(9)), ("b", None)]);
        let lags = GroupLags::of(Some(vec![slow, group(&[("a", Some(2)), ("b", Some(1))])]));

        assert_eq!(lags.in_topic("a"), TopicLag::Messages(9));
        assert_eq!(lags.in_topic("b"), TopicLag::Unknown);
        assert_eq!(lags.in_topic("c"), TopicLag::NoGroup);
        assert_eq!(GroupLags::of(None).in_topic("a"), TopicLag::Unknown);
    }
}
