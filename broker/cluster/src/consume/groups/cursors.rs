//! Sets, reads and removes the cursors of a group.

use std::collections::{BTreeMap, BTreeSet};

use millrace_access::Verb;
use millrace_engine::group::{Committer, Group, GroupCursor, GroupFault, GroupName};
use millrace_engine::transaction::Ticket;
use millrace_node::{CatalogueView, NewCursor};
use millrace_proto::v1;
use millrace_types::{Address, ErrorCode, Refusal, ShardId};
use prost::Message;

use super::{LOOKING, REMOVING, WireName};
use crate::base::caller::Caller;
use crate::base::{argument, wire};
use crate::consume::ConsumeLayer;
use crate::forward::operation::Operation;

/// For each topic, its cursors by partition, or the reason why the caller may not have them.
pub type FoundCursors = BTreeMap<Address, Result<BTreeMap<u32, v1::GroupCursor>, Refusal>>;

type CursorsByTopic = BTreeMap<Address, BTreeMap<u32, v1::GroupCursor>>;

/// Reads the cursors of a group in some topics. If none is named, it reads all, and the reply also
/// names the topics that members read.
pub(crate) struct FetchCursors;

/// Removes cursors, except in the topics that members read. The reply names these topics.
pub(crate) struct ForgetCursors;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct CursorsRequest {
    #[prost(message, required, tag = "1")]
    group: WireName,
    #[prost(message, repeated, tag = "2")]
    topics: Vec<v1::AssignedPartitions>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct CursorsReply {
    #[prost(message, repeated, tag = "1")]
    cursors: Vec<v1::GroupCursor>,
    #[prost(string, repeated, tag = "2")]
    read_topics: Vec<String>,
    /// Topic and partition of each cursor that an open transaction sets.
    #[prost(message, repeated, tag = "3")]
    pending: Vec<v1::GroupCursor>,
}

/// A cursor in the present life of its topic.
pub(crate) struct LiveCursor<'a> {
    pub(crate) topic: &'a Address,
    pub(crate) partition: u32,
    pub(crate) shard: ShardId,
    pub(crate) cursor: &'a GroupCursor,
}

impl LiveCursor<'_> {
    /// The cursor without end and lag.
    pub(crate) fn wire(&self) -> v1::GroupCursor {
        v1::GroupCursor {
            topic: self.topic.to_string(),
            partition: self.partition,
            offset: self.cursor.offset.get(),
            text: self.cursor.text.clone(),
            committed_at: Some(wire::timestamp(self.cursor.committed)),
            ..Default::default()
        }
    }
}

/// The cursors of a group whose logs a catalogue has.
pub(crate) fn live_cursors<'a>(group: &'a Group, view: &CatalogueView) -> Vec<LiveCursor<'a>> {
    let mut live = Vec::new();
    for (topic, cursors) in group.cursors() {
        let partitions = view.lookup(topic).map_or(&[][..], |it| it.partitions());
        live.extend(cursors.iter().filter_map(|(&partition, cursor)| {
            let (shard, log) = *partitions.get(partition as usize)?;
            (log == cursor.log).then_some(LiveCursor {
                topic,
                partition,
                shard,
                cursor,
            })
        }));
    }
    live
}

impl Operation for FetchCursors {
    const NAME: &'static str = "FetchCursors";
    const IS_READ_ONLY: bool = true;
    type Layer = ConsumeLayer;
    type Request = CursorsRequest;
    type Reply = CursorsReply;

    async fn run(
        cluster: &ConsumeLayer,
        _: &Caller,
        request: CursorsRequest,
    ) -> Result<CursorsReply, Refusal> {
        let mut reply = CursorsReply::default();
        let facts = match cluster.broker().group(&request.group.parse()?).await {
            Ok(facts) => facts,
            Err(refusal) if refusal.code != ErrorCode::NoSuchGroup => return Err(refusal),
            Err(_) => return Ok(reply),
        };
        if request.topics.is_empty() {
            reply.read_topics = facts.read_topics().iter().map(Address::to_string).collect();
        }
        let group = facts.group;
        let pending = |(topic, partition): (&Address, u32)| v1::GroupCursor {
            topic: topic.to_string(),
            partition,
            ..Default::default()
        };
        reply.pending = group.pending().map(pending).collect();
        if group.cursors().is_empty() {
            return Ok(reply);
        }
        let topics = request.topics.iter();
        let topics = topics.map(|it| argument::address(&it.topic));
        let topics = topics.collect::<Result<BTreeSet<_>, _>>()?;
        let view = cluster.broker().current_catalogue().await?;
        // The coordinator's own view may have been older.
        let group = view.carry_over(group);
        let live = live_cursors(&group, &view).into_iter();
        let wanted = live.filter(|it| topics.is_empty() || topics.contains(it.topic));
        reply.cursors = wanted.map(|it| it.wire()).collect();
        Ok(reply)
    }
}

impl Operation for ForgetCursors {
    const NAME: &'static str = "ForgetCursors";
    const IS_READ_ONLY: bool = false;
    type Layer = ConsumeLayer;
    type Request = CursorsRequest;
    type Reply = CursorsReply;

    async fn run(
        cluster: &ConsumeLayer,
        _: &Caller,
        request: CursorsRequest,
    ) -> Result<CursorsReply, Refusal> {
        let (group, mut partitions) = (request.group.parse()?, Vec::new());
        for wanted in request.topics {
            let topic = argument::address(&wanted.topic)?;
            partitions.extend(wanted.partitions.iter().map(|it| (topic.clone(), *it)));
        }
        let read = cluster.broker().forget_cursors(&group, &partitions).await?;
        Ok(CursorsReply {
            read_topics: read.iter().map(Address::to_string).collect(),
            ..CursorsReply::default()
        })
    }
}

impl ConsumeLayer {
    /// Sets cursors, and returns one result for each. Those that succeed are stored together. `by`
    /// is `None` for a client that is no member; the group must not have any then.
    ///
    /// # Errors
    /// If no cursor is set, or that is unknown: a refusal with a `GroupFault`, `FORBIDDEN`,
    /// `NOT_LEADER`, `SHARD_UNAVAILABLE`.
    #[crate::boxed]
    pub async fn commit_cursors(
        &self,
        caller: &Caller,
        group: &GroupName,
        by: Option<Committer>,
        cursors: Vec<NewCursor>,
    ) -> Result<Vec<Result<(), Refusal>>, Refusal> {
        self.set_cursors(caller, group, None, by, cursors).await
    }

    /// Sets cursors at once, or in the transaction of a ticket.
    pub(crate) async fn set_cursors(
        &self,
        caller: &Caller,
        group: &GroupName,
        ticket: Option<Ticket>,
        by: Option<Committer>,
        mut cursors: Vec<NewCursor>,
    ) -> Result<Vec<Result<(), Refusal>>, Refusal> {
        self.admit_at_group(caller, &[Verb::Consume], group).await?;
        let topics: BTreeSet<&Address> = cursors.iter().map(|it| &it.topic).collect();
        let mut rights = BTreeMap::new();
        for topic in topics {
            rights.insert(topic.clone(), self.admit_cursors(caller, topic).await?);
        }
        let mut results: Vec<_> = cursors.iter().map(|it| rights[&it.topic].clone()).collect();
        cursors.retain(|it| rights[&it.topic].is_ok());
        let broker = self.broker();
        let stored = match ticket {
            Some(ticket) => broker.stage_cursors(group, ticket, by, cursors).await,
            None => broker.commit_cursors(group, by, cursors).await,
        };
        let stored = stored.map_err(|refusal| self.hinted(refusal))?;
        for (result, stored) in results.iter_mut().filter(|it| it.is_ok()).zip(stored) {
            *result = stored;
        }
        Ok(results)
    }

    /// The cursors of a group, with all that were acknowledged before. Each of `topics` has an
    /// entry; `None` asks for all topics that have cursors and that the caller may read.
    ///
    /// # Errors
    /// If the cursors cannot be read now. A group that does not exist has none.
    #[crate::boxed]
    pub async fn fetch_cursors(
        &self,
        caller: &Caller,
        group: &GroupName,
        topics: Option<BTreeSet<Address>>,
    ) -> Result<FoundCursors, Refusal> {
        let found = self.fetch_cursors_with_pending(caller, group, topics);
        Ok(found.await?.0)
    }

    /// As `fetch_cursors`. Also returns the partitions of those topics whose cursors an open
    /// transaction sets.
    ///
    /// # Errors
    /// As `fetch_cursors`.
    #[crate::boxed]
    pub async fn fetch_cursors_with_pending(
        &self,
        caller: &Caller,
        group: &GroupName,
        topics: Option<BTreeSet<Address>>,
    ) -> Result<(FoundCursors, BTreeSet<(Address, u32)>), Refusal> {
        let admitted = &self.admit_at_group(caller, &LOOKING, group).await?;
        let reply = self.ask_cursors(admitted, group, topics.as_ref()).await?;
        let (mut by_topic, mut staged) = (per_topic(reply.cursors)?, per_topic(reply.pending)?);
        let mut pending = BTreeSet::new();
        let (is_named, mut found) = (topics.is_some(), FoundCursors::new());
        for topic in topics.unwrap_or_else(|| by_topic.keys().cloned().collect()) {
            let right = self.admit_cursors(caller, &topic).await?;
            if let Some(staged) = staged.remove(&topic).filter(|_| right.is_ok()) {
                pending.extend(staged.into_keys().map(|it| (topic.clone(), it)));
            }
            if is_named || right.is_ok() {
                let cursors = by_topic.remove(&topic).unwrap_or_default();
                found.insert(topic, right.map(|()| cursors));
            }
        }
        Ok((found, pending))
    }

    /// Removes the cursors in some partitions, and returns one result for each topic. The cursors
    /// in a topic that members read stay.
    ///
    /// # Errors
    /// `NO_SUCH_GROUP`; `IN_USE` if it is unknown what the members read; `FORBIDDEN`.
    #[crate::boxed]
    pub async fn forget_cursors(
        &self,
        caller: &Caller,
        group: &GroupName,
        partitions: BTreeMap<Address, Vec<u32>>,
    ) -> Result<BTreeMap<Address, Result<(), Refusal>>, Refusal> {
        let caller = &caller.doing("delete committed offsets");
        let admitted = &self.admit_at_group(caller, &REMOVING, group).await?;
        let (mut results, mut topics) = (BTreeMap::new(), Vec::new());
        for (topic, partitions) in partitions {
            let right = self.admit_cursors(caller, &topic).await?;
            if right.is_ok() {
                let topic = topic.to_string();
                topics.push(v1::AssignedPartitions { topic, partitions });
            }
            results.insert(topic, right);
        }
        let request = CursorsRequest {
            group: WireName::of(group),
            topics,
        };
        let reply = self.at_coordinator::<ForgetCursors>(admitted, group, request);
        let read: BTreeSet<String> = reply.await?.read_topics.into_iter().collect();
        for (topic, result) in &mut results {
            if result.is_ok() && read.contains(&topic.to_string()) {
                *result = Err(GroupFault::Subscribed.refusal(group));
            }
        }
        Ok(results)
    }

    /// The cursors of a group by topic and partition, for a caller that was admitted.
    pub(crate) async fn cursors_of(
        &self,
        caller: &Caller,
        group: &GroupName,
        topics: Option<&BTreeSet<Address>>,
    ) -> Result<CursorsByTopic, Refusal> {
        per_topic(self.ask_cursors(caller, group, topics).await?.cursors)
    }

    /// The topics that a group's members read. Without members, those in which it has cursors.
    #[crate::boxed]
    pub(crate) async fn topics_of_group(
        &self,
        caller: &Caller,
        group: &GroupName,
    ) -> Result<Vec<Address>, Refusal> {
        let reply = self.ask_cursors(caller, group, None).await?;
        if reply.read_topics.is_empty() {
            return Ok(per_topic(reply.cursors)?.into_keys().collect());
        }
        let topics = reply.read_topics.iter();
        topics.map(|it| argument::address(it)).collect()
    }

    async fn ask_cursors(
        &self,
        caller: &Caller,
        group: &GroupName,
        topics: Option<&BTreeSet<Address>>,
    ) -> Result<CursorsReply, Refusal> {
        let whole = |topic: &Address| v1::AssignedPartitions {
            topic: topic.to_string(),
            partitions: Vec::new(),
        };
        let request = CursorsRequest {
            group: WireName::of(group),
            topics: topics.into_iter().flatten().map(whole).collect(),
        };
        let reply = self.at_coordinator::<FetchCursors>(caller, group, request);
        reply.await
    }
}

fn per_topic(cursors: Vec<v1::GroupCursor>) -> Result<CursorsByTopic, Refusal> {
    let mut by_topic = CursorsByTopic::new();
    for cursor in cursors {
        let cursors = by_topic.entry(argument::address(&cursor.topic)?);
        cursors.or_default().insert(cursor.partition, cursor);
    }
    Ok(by_topic)
}
