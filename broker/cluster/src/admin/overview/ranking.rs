//! Chooses the objects for a page of a list that is sorted by a figure. Each leader passes once
//! over its last sample, and returns no more queues or groups than the page has.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use futures::future::join_all;
use millrace_access::Resource;
use millrace_engine::Needs;
use millrace_engine::group::GroupName;
use millrace_node::check_level;
use millrace_proto::v1::{self, ListOrder};
use millrace_types::{ErrorCode, Refusal};
use prost::Message;

use super::filter::{ObjectFilter, samples};
use super::reporters::Reporters;
use super::sight::Sight;
use super::{RETRY_AFTER_MS, hurried};
use crate::admin::AdminLayer;
use crate::admin::health::{WatchedName, WatchedObject, WatchedShard};
use crate::base::argument::{self, PAGE_SIZE, invalid};
use crate::base::caller::Caller;
use crate::forward::operation::Operation;

const RANKING_LEVEL: u32 = 5;
/// Upper bound of the parts of topics that a node reports. They are ranked only by their sums.
const TOPIC_PARTS_MAX: usize = 5_000;

/// Returns the objects with the largest figures in this node's samples.
pub(crate) struct RankObjects;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct RankRequest {
    /// Its `after` is the token of a sorted list.
    #[prost(message, required, tag = "1")]
    filter: ObjectFilter,
    #[prost(enumeration = "ListOrder", tag = "2")]
    order: i32,
    /// Set to rank groups: the topics whose figures the caller may know.
    #[prost(message, optional, tag = "3")]
    sources: Option<Sight>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct RankedObjects {
    /// Each as a page token.
    #[prost(string, repeated, tag = "1")]
    places: Vec<String>,
    /// Number of the shards of which the node has a sample.
    #[prost(uint64, tag = "2")]
    sampled: u64,
}

/// Sorts the largest figure first, and equal ones by name.
type ListPlace<N = WatchedName> = (Reverse<u64>, N);

impl Operation for RankObjects {
    const NAME: &'static str = "RankObjects";
    const IS_READ_ONLY: bool = true;
    type Layer = AdminLayer;
    type Request = RankRequest;
    type Reply = RankedObjects;

    async fn run(
        cluster: &AdminLayer,
        _: &Caller,
        request: RankRequest,
    ) -> Result<RankedObjects, Refusal> {
        let (watched, filter) = (cluster.watched(), &request.filter);
        let samples = samples(cluster, &watched.shards, &filter.shards);
        let sampled = samples.len() as u64;
        let samples = Vec::from_iter(samples.into_values().chain([&watched.exchanges]));
        let (after, mut places) = (parse(&filter.after)?, Vec::new());
        let groups = request.sources.as_ref().map(|_| Resource::Groups);
        for resource in filter.resources().into_iter().chain(groups) {
            places.extend(match resource {
                Resource::Topics => request.first(&samples, resource, None, TOPIC_PARTS_MAX),
                _ => request.first(&samples, resource, after.as_ref(), filter.count as usize),
            });
        }
        Ok(RankedObjects { places, sampled })
    }
}

impl RankRequest {
    fn first(
        &self,
        samples: &[&WatchedShard],
        resource: Resource,
        after: Option<&ListPlace>,
        count: usize,
    ) -> Vec<String> {
        let (order, after) = (self.order(), after.map(|it| (it.0, &it.1)));
        let mut best = BinaryHeap::<ListPlace<&WatchedName>>::new();
        for (namespace, part) in samples.iter().flat_map(|it| &it.namespaces) {
            let names = self.filter.sight.names(resource, namespace);
            let objects = match resource {
                _ if names.is_empty() => continue,
                Resource::Queues if self.filter.with_dead_letters => &part.dead_letters,
                Resource::Queues => &part.queues,
                Resource::Topics => &part.topics,
                Resource::Groups => &part.groups,
            };
            for object in objects {
                let place = (Reverse(figure(order, object)), &object.name);
                if place.0.0 > 0
                    && (best.len() < count || best.peek().is_some_and(|last| place < *last))
                    && after.is_none_or(|after| place > after)
                    && names.has(object.name.name())
                    && self.fits(object)
                {
                    best.push(place);
                    if best.len() > count {
                        best.pop();
                    }
                }
            }
        }
        best.into_iter().map(token).collect()
    }

    /// The place of a group would tell a figure of its topics, so these have to be visible.
    fn fits(&self, object: &WatchedObject) -> bool {
        let covers = |sight: &Sight| object.sources().all(|it| sight.covers_text(it));
        self.filter.wants(object.verdict)
            && object.name.name().contains(&self.filter.name)
            && self.sources.as_ref().is_none_or(covers)
    }
}

impl Reporters<'_> {
    /// The names on a page, and the token of the next one. `sources` is set to list groups.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`; `SHARD_UNAVAILABLE` if a leader is silent, whose objects may be first.
    pub(super) async fn ranked(
        &self,
        filter: &ObjectFilter,
        order: i32,
        sources: Option<Sight>,
    ) -> Result<(Vec<WatchedName>, String), Refusal> {
        let (broker, level, field) = (self.cluster.broker(), RANKING_LEVEL, "order");
        ListOrder::try_from(order).map_err(|_| invalid(field, format!("{order} is not known")))?;
        let (after, mut asked) = (parse(&filter.after)?, Vec::new());
        self.cluster.has_level(level).await;
        check_level(broker.feature_level(), Needs { level, field })?;
        for node in &self.nodes {
            let (mut filter, sources) = (filter.clone(), sources.clone());
            filter.shards = self.shards_of(*node);
            if filter.topics || !filter.shards.is_empty() {
                let request = RankRequest {
                    filter,
                    order,
                    sources,
                };
                asked.push(self.ask::<RankObjects>(*node, request));
            }
        }
        let replies = join_all(asked).await;
        let (mut sums, mut sampled) = (BTreeMap::<WatchedName, u64>::new(), 0);
        for reply in replies.into_iter().flatten() {
            sampled += reply.sampled;
            for (figure, name) in reply.places.iter().filter_map(|it| parse(it).ok()?) {
                let sum = sums.entry(name).or_default();
                *sum = sum.saturating_add(figure.0);
            }
        }
        let view = broker.catalogue().borrow().clone();
        if sampled < u64::from(view.topology()?.data_shards()) {
            let text = "a shard has no figures to sort by; try again, or list by name";
            return Err(
                Refusal::new(ErrorCode::ShardUnavailable, text).retry_after_millis(RETRY_AFTER_MS)
            );
        }
        let mut places = Vec::from_iter(sums.into_iter().map(|(name, sum)| (Reverse(sum), name)));
        places.retain(|it| Some(it) > after.as_ref());
        places.sort_unstable();
        let has_more = places.len() >= filter.count as usize;
        places.truncate(filter.count as usize - 1);
        let next = places
            .last()
            .filter(|_| has_more)
            .map(|it| token((it.0, &it.1)));
        Ok((
            places.into_iter().map(|it| it.1).collect(),
            next.unwrap_or_default(),
        ))
    }
}

impl AdminLayer {
    /// A page of a sorted list of groups, for a caller that was admitted.
    pub(crate) async fn ranked_groups(
        &self,
        caller: &Caller,
        list: &v1::ListGroupsRequest,
    ) -> Result<v1::ListGroupsResponse, Refusal> {
        let (vitals, namespace) = (self.vitals().await, list.namespace.as_str());
        let sight = self
            .overview_sight(&hurried(caller), namespace, &vitals)
            .await?;
        let filter = ObjectFilter {
            sight: sight.narrowed(namespace),
            after: list.page_token.clone(),
            count: PAGE_SIZE.check(list.page_size)? + 1,
            ..ObjectFilter::default()
        };
        let (reporters, mut asked, mut groups) = (
            Reporters::new(self),
            Vec::new(),
            Vec::<v1::GroupSummary>::new(),
        );
        let (names, next_page_token) = reporters.ranked(&filter, list.order, Some(sight)).await?;
        for name in names {
            if let WatchedName::Group(group) = name {
                asked.push(async move {
                    self.describe_group(caller, &group)
                        .await
                        .map(|it| it.summary)
                });
            }
        }
        for described in join_all(asked).await {
            match described {
                Err(refusal) if refusal.code == ErrorCode::NoSuchGroup => {}
                summary => groups.extend(summary?),
            }
        }
        for activity in groups.iter_mut().filter_map(|it| it.activity.as_mut()) {
            (activity.counters, activity.history) = (None, None);
        }
        groups.retain(|it| {
            list.topic.is_empty() || it.topics.iter().any(|it| it.address == list.topic)
        });
        list.order().sort_groups(&mut groups);
        let namespace = Some(namespace).filter(|it| !it.is_empty());
        let filtered = self.filters_group_list(caller, namespace).await;
        Ok(v1::ListGroupsResponse {
            groups,
            next_page_token,
            filtered,
        })
    }
}

#[expect(clippy::cast_possible_truncation, reason = "the cast saturates")]
fn figure(order: ListOrder, object: &WatchedObject) -> u64 {
    match (order, &object.rates, &object.name) {
        (ListOrder::Backlog, ..) => object.lag.unwrap_or(object.ready),
        (ListOrder::Age, ..) => object.oldest.map_or(0, |it| !it.as_millis()),
        (ListOrder::Rate, Some(it), WatchedName::Group(_)) => (it.done * 1e3) as u64,
        (ListOrder::Rate, Some(it), WatchedName::Address(_)) => (it.received * 1e3) as u64,
        (ListOrder::Rate, None, _) | (ListOrder::Unspecified, ..) => 0,
    }
}

fn token((Reverse(figure), name): ListPlace<&WatchedName>) -> String {
    match name {
        WatchedName::Address(address) => format!("{figure}/{address}"),
        WatchedName::Group(it) => format!("{figure}/group/{}/{}", it.namespace(), it.name()),
    }
}

/// `None` for the first page.
fn parse(token: &str) -> Result<Option<ListPlace>, Refusal> {
    let place = token.split_once('/').and_then(|(figure, name)| {
        let name = match name
            .strip_prefix("group/")
            .and_then(|it| it.split_once('/'))
        {
            Some((namespace, name)) => WatchedName::Group(GroupName::new(namespace, name).ok()?),
            None => WatchedName::Address(argument::address(name).ok()?),
        };
        Some((Reverse(figure.parse::<u64>().ok()?), name))
    });
    match place {
        None if !token.is_empty() => Err(invalid(
            "page_token",
            "is none of ours; start again without it",
        )),
        place => Ok(place),
    }
}
