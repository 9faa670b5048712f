//! Lists and describes groups, with their lag. Changes nothing.

mod reset;
mod shown;
pub(crate) mod summaries;

use std::collections::{BTreeMap, BTreeSet};
use std::slice;

use futures::future::{join_all, try_join_all};
use millrace_access::ConsumerGroup;
use millrace_engine::group::{GroupCursor, GroupName};
use millrace_node::{GroupFacts, GroupSearch, PartitionEnds, Route};
use millrace_proto::v1;
use millrace_types::{Address, GROUPS_LEVEL, LogId, Offset, Refusal, ShardId};
use prost::Message;

use crate::admin::AdminLayer;
use crate::admin::health::{ActivityDetail, INFLOWS_MAX, Uncommitted, WatchedName, uncommitted};
use crate::admin::overview::{ReplyBudget, conceal_figures, keep_inflows, unreported};
use crate::base::argument::{self, PAGE_SIZE, invalid};
use crate::base::caller::Caller;
use crate::consume::groups::cursors::{LiveCursor, live_cursors};
use crate::consume::groups::{LOOKING, WireName};
use crate::forward::operation::{Operation, Place, operate};
use shown::{members, summary};

/// Describes a group with all its cursors.
pub(crate) struct DescribeGroup;

/// Returns the first `page_size` groups of one shard after the page token.
pub(crate) struct ListGroups;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ShardListRequest {
    #[prost(uint32, tag = "1")]
    shard: u32,
    #[prost(message, required, tag = "2")]
    list: v1::ListGroupsRequest,
}

impl Operation for DescribeGroup {
    const NAME: &'static str = "DescribeGroup";
    const IS_READ_ONLY: bool = true;
    type Layer = AdminLayer;
    type Request = v1::DescribeGroupRequest;
    type Reply = v1::DescribeGroupResponse;

    async fn run(
        cluster: &AdminLayer,
        _: &Caller,
        request: v1::DescribeGroupRequest,
    ) -> Result<v1::DescribeGroupResponse, Refusal> {
        let (broker, name) = (cluster.broker(), request.name);
        let name = GroupName::new(&request.namespace, &name)?;
        let (shard, facts) = (broker.group_shard(&name).await?, broker.group(&name).await?);
        let view = broker.current_catalogue().await?;
        let live = live_cursors(&facts.group, &view);
        let unread = uncommitted(&name, &facts.group, &view);
        let ends = partitions(live.iter(), unread.iter());
        let ends = broker.partition_ends(ends).await;
        let cursor = |live: &LiveCursor<'_>| v1::GroupCursor {
            end: ends.end(live.cursor).map(Offset::get),
            lag: ends.lag(live.cursor),
            ..live.wire()
        };
        let (watched, name) = (cluster.watched(), WatchedName::Group(name));
        let activity = watched.activity(shard, &name, ActivityDetail::Full);
        Ok(v1::DescribeGroupResponse {
            summary: Some(v1::GroupSummary {
                activity: Some(activity.unwrap_or_else(unreported)),
                ..summary(&facts, shard, topics(&live, &unread, &ends))
            }),
            members: members(&facts),
            cursors: live.iter().map(cursor).collect(),
        })
    }
}

impl Operation for ListGroups {
    const NAME: &'static str = "ListGroups";
    const IS_READ_ONLY: bool = true;
    type Layer = AdminLayer;
    type Request = ShardListRequest;
    type Reply = v1::ListGroupsResponse;

    async fn run(
        cluster: &AdminLayer,
        _: &Caller,
        request: ShardListRequest,
    ) -> Result<v1::ListGroupsResponse, Refusal> {
        let (shard, list) = (ShardId::new(request.shard), request.list);
        let topic = (!list.topic.is_empty()).then(|| argument::address(&list.topic));
        let search = GroupSearch {
            namespace: Some(list.namespace).filter(|it| !it.is_empty()),
            topic: topic.transpose()?,
            after: after(&list.page_token)?,
            groups_max: list.page_size as usize,
        };
        let found = cluster.broker().groups(shard, search).await?;
        let mut groups = match list.with_topics {
            true => cluster.with_lag(shard, &found).await,
            false => found
                .iter()
                .map(|it| summary(it, shard, Vec::new()))
                .collect(),
        };
        let (watched, mut budget) = (cluster.watched(), ReplyBudget::default());
        for (group, facts) in groups.iter_mut().zip(found) {
            let name = WatchedName::Group(facts.name);
            let activity = watched.activity(shard, &name, ActivityDetail::List);
            let mut activity = activity.unwrap_or_else(unreported);
            // The first node needs all topics to apply rights, and then removes the further ones.
            let object = watched.shards.get(&shard).and_then(|it| it.object(&name));
            let further = object.iter().flat_map(|it| it.sources().skip(INFLOWS_MAX));
            activity.inflows.extend(further.map(|topic| v1::Inflow {
                topic: topic.clone(),
                ..v1::Inflow::default()
            }));
            group.activity = Some(budget.fit(activity));
        }
        Ok(v1::ListGroupsResponse {
            groups,
            ..Default::default()
        })
    }
}

impl AdminLayer {
    /// Describes a group. Topics that the caller may not read are left out of its cursors.
    ///
    /// # Errors
    /// `NO_SUCH_GROUP`, `FORBIDDEN`, `NOT_LEADER`, `SHARD_UNAVAILABLE`.
    #[crate::boxed]
    pub async fn describe_group(
        &self,
        caller: &Caller,
        group: &GroupName,
    ) -> Result<v1::DescribeGroupResponse, Refusal> {
        let admitted = &self.admit_at_group(caller, &LOOKING, group).await?;
        let mut described = self.described(admitted, group).await?;
        let summary = described.summary.get_or_insert_default();
        self.keep_readable(caller, summary).await?;
        self.hide_sources(caller, slice::from_mut(summary)).await;
        let shown: BTreeSet<&String> = summary.topics.iter().map(|it| &it.address).collect();
        described.cursors.retain(|it| shown.contains(&it.topic));
        Ok(described)
    }

    /// A page of the groups in some shards, as far as the caller may browse them. The next page
    /// begins after one of these, so its token names nothing hidden.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`; `NOT_LEADER` or `SHARD_UNAVAILABLE` if a shard does not answer.
    #[crate::boxed]
    pub async fn list_groups(
        &self,
        caller: &Caller,
        shards: &[ShardId],
        mut list: v1::ListGroupsRequest,
    ) -> Result<v1::ListGroupsResponse, Refusal> {
        let known = &self.admit_known(caller).await?;
        if !list.topic.is_empty() {
            let topic = argument::address(&list.topic)?;
            self.admit_cursors(caller, &topic).await??;
        }
        if list.order != 0 {
            return self.ranked_groups(known, &list).await;
        }
        let size = PAGE_SIZE.check(list.page_size)?;
        list.page_size = size + 1;
        let (size, mut groups) = (size as usize, Vec::new());
        loop {
            let found = self.first_groups(known, shards, &list).await?;
            let is_last = found.len() <= size;
            list.page_token = found.last().map(token).unwrap_or_default();
            let seen = join_all(found.iter().map(|it| self.is_listed(known, it))).await;
            let checked = found.into_iter().zip(seen);
            groups.extend(checked.filter_map(|(group, is_seen)| is_seen.then_some(group)));
            if is_last || groups.len() > size {
                break;
            }
        }
        let has_more = groups.len() > size;
        groups.truncate(size);
        for group in &mut groups {
            self.keep_readable(caller, group).await?;
        }
        self.hide_sources(caller, &mut groups).await;
        let next = groups.last().filter(|_| has_more).map(token);
        let namespace = Some(list.namespace.as_str()).filter(|it| !it.is_empty());
        Ok(v1::ListGroupsResponse {
            next_page_token: next.unwrap_or_default(),
            filtered: self.filters_group_list(caller, namespace).await,
            groups,
        })
    }

    /// For metrics: at most `groups_max` of the groups that this node coordinates, those with
    /// members first, and the number of the others. Shards that do not answer are left out.
    #[crate::boxed]
    pub async fn coordinated_groups(&self, groups_max: usize) -> (Vec<v1::GroupSummary>, usize) {
        let broker = self.broker();
        if broker.feature_level() < GROUPS_LEVEL {
            return (Vec::new(), 0);
        }
        let mut shards = broker.group_shards().await.unwrap_or_default();
        shards.retain(|shard| broker.route_of_shard(*shard) == Route::Here);
        let share = groups_max / shards.len().max(1);
        let of_shard = |shard: ShardId| async move {
            let all = GroupSearch {
                groups_max: usize::MAX,
                ..GroupSearch::default()
            };
            let mut found = broker.groups(shard, all).await.unwrap_or_default();
            found.sort_by_key(|it| it.group.member_count() == 0);
            let omitted = found.len().saturating_sub(share);
            found.truncate(share);
            // Alerts need the lag behind the cursors also if a partition has none.
            let none = Vec::from_iter(found.iter().map(|_| Vec::new()));
            (self.summaries_of(shard, &found, &none).await, omitted)
        };
        let found = join_all(shards.into_iter().map(of_shard)).await;
        let omitted = found.iter().map(|(_, omitted)| omitted).sum();
        (found.into_iter().flat_map(|it| it.0).collect(), omitted)
    }

    /// Describes a group in full, for a caller that was admitted.
    async fn described(
        &self,
        caller: &Caller,
        group: &GroupName,
    ) -> Result<v1::DescribeGroupResponse, Refusal> {
        let WireName { namespace, name } = WireName::of(group);
        let request = v1::DescribeGroupRequest { namespace, name };
        let place = Place::LeaderOf(self.group_shard(group).await?);
        operate::<DescribeGroup>(self, caller, place, request).await
    }

    /// The first `page_size` groups of all shards together, whatever the caller's rights.
    async fn first_groups(
        &self,
        caller: &Caller,
        shards: &[ShardId],
        list: &v1::ListGroupsRequest,
    ) -> Result<Vec<v1::GroupSummary>, Refusal> {
        let mut asked = Vec::new();
        for shard in shards {
            let request = ShardListRequest {
                shard: shard.get(),
                list: list.clone(),
            };
            asked.push(operate::<ListGroups>(
                self,
                caller,
                Place::LeaderOf(*shard),
                request,
            ));
        }
        let pages = try_join_all(asked).await?.into_iter();
        let mut groups: Vec<_> = pages.flat_map(|page| page.groups).collect();
        groups.sort_unstable_by(|a, b| (&a.namespace, &a.name).cmp(&(&b.namespace, &b.name)));
        groups.truncate(list.page_size as usize);
        Ok(groups)
    }

    async fn is_listed(&self, caller: &Caller, summary: &v1::GroupSummary) -> bool {
        let group = ConsumerGroup {
            namespace: summary.namespace.clone(),
            name: summary.name.clone(),
        };
        self.may_see_group(caller, &group).await
    }

    async fn keep_readable(
        &self,
        caller: &Caller,
        summary: &mut v1::GroupSummary,
    ) -> Result<(), Refusal> {
        for topic in std::mem::take(&mut summary.topics) {
            let address = argument::address(&topic.address)?;
            if self.admit_cursors(caller, &address).await?.is_ok() {
                summary.topics.push(topic);
            } else if let Some(activity) = &mut summary.activity {
                conceal_figures(activity);
            }
        }
        Ok(())
    }

    /// Removes what the activity of groups tells about topics that the caller may not know.
    async fn hide_sources(&self, caller: &Caller, groups: &mut [v1::GroupSummary]) {
        let mut sources = BTreeSet::new();
        for group in &*groups {
            for inflow in group.activity.iter().flat_map(|it| &it.inflows) {
                if !group.topics.iter().any(|it| it.address == inflow.topic) {
                    sources.insert(inflow.topic.clone());
                }
            }
        }
        let hidden = self.hidden_topics(caller, sources).await;
        for activity in groups.iter_mut().filter_map(|it| it.activity.as_mut()) {
            if keep_inflows(activity, |topic| !hidden.contains(topic)) {
                conceal_figures(activity);
            }
            activity.inflows.truncate(INFLOWS_MAX);
        }
    }

    async fn with_lag(&self, shard: ShardId, groups: &[GroupFacts]) -> Vec<v1::GroupSummary> {
        let view = self.broker().catalogue().borrow().clone();
        let unread = groups
            .iter()
            .map(|it| uncommitted(&it.name, &it.group, &view));
        let unread: Vec<_> = unread.collect();
        self.summaries_of(shard, groups, &unread).await
    }

    /// `unread` has an entry for each group.
    async fn summaries_of(
        &self,
        shard: ShardId,
        groups: &[GroupFacts],
        unread: &[Vec<Uncommitted>],
    ) -> Vec<v1::GroupSummary> {
        let view = self.broker().catalogue().borrow().clone();
        let live = groups.iter().map(|it| live_cursors(&it.group, &view));
        let live: Vec<_> = live.collect();
        let partitions = partitions(live.iter().flatten(), unread.iter().flatten());
        let ends = self.broker().partition_ends(partitions).await;
        let topics = (live.iter().zip(unread)).map(|(live, unread)| topics(live, unread, &ends));
        let groups = groups.iter().zip(topics);
        Vec::from_iter(groups.map(|(it, topics)| summary(it, shard, topics)))
    }
}

fn token(last: &v1::GroupSummary) -> String {
    format!("{}/{}", last.namespace, last.name)
}

fn after(token: &str) -> Result<Option<GroupName>, Refusal> {
    if token.is_empty() {
        return Ok(None);
    }
    let (namespace, name) = token.split_once('/').unwrap_or_default();
    let name = GroupName::new(namespace, name).map(Some);
    name.map_err(|_| invalid("page_token", "is not the token of an earlier page"))
}

fn partitions<'a>(
    live: impl Iterator<Item = &'a LiveCursor<'a>>,
    uncommitted: impl Iterator<Item = &'a Uncommitted>,
) -> BTreeSet<(ShardId, LogId)> {
    let live = live.map(|it| (it.shard, it.cursor.log));
    live.chain(uncommitted.map(|it| it.place)).collect()
}

/// The lag in a topic is not known if a member has messages there, and no cursor for them.
fn topics(
    live: &[LiveCursor<'_>],
    uncommitted: &[Uncommitted],
    ends: &PartitionEnds,
) -> Vec<v1::GroupTopic> {
    let mut lags = BTreeMap::<&Address, Option<u64>>::new();
    for one in live {
        let sum = lags.entry(one.topic).or_insert(Some(0));
        let both = sum.zip(ends.lag(one.cursor));
        *sum = both.map(|(sum, lag)| sum.saturating_add(lag));
    }
    for one in uncommitted.iter().filter(|_| !live.is_empty()) {
        let beginning = GroupCursor {
            log: one.place.1,
            ..GroupCursor::default()
        };
        if ends.lag(&beginning) != Some(0) {
            lags.insert(&one.topic, None);
        }
    }
    let topic = |(address, lag): (&Address, _)| v1::GroupTopic {
        address: address.to_string(),
        lag,
    };
    lags.into_iter().map(topic).collect()
}
