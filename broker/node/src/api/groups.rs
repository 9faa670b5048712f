//! The calls about consumer groups. Changes of cursors work at any node; the calls of members and
//! the views of groups need the leader of the group's shard.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use millrace_engine::catalogue::{ClusterLink, Handover, HandoverStage, LinkStage, Topology};
use millrace_engine::command::Command;
use millrace_engine::group::{
    CURSOR_TEXT_BYTES_MAX, Committer, CursorKey, Group, GroupChange, GroupCursor, GroupCursors,
    GroupFault, GroupName, GroupTable,
};
use millrace_engine::{Needs, Shard};
use millrace_proto::v1::LinkSpec;
use millrace_types::{Address, GROUPS_LEVEL, LogId, Offset, Refusal, ShardId};

use super::Broker;
use crate::base::refusals::{draining, not_yet};
use crate::base::reply::Reply;
use crate::model::facts::PartitionFacts;
use crate::model::groups::calls::{MemberCall, MemberReply};
use crate::model::groups::subscription::{asked_for, read_by, subscribed};
use crate::shards::calls::log_facts::LOGS_SLICE;
use crate::shards::worker::input::{GroupInput, Input};
use crate::view::catalogue_view::CatalogueView;

/// A cursor that a client sets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewCursor {
    /// Address of the topic.
    pub topic: Address,
    /// Number of the partition in its topic.
    pub partition: u32,
    /// The next message to read; `None` removes the cursor.
    pub offset: Option<Offset>,
    /// What the client stores with the offset.
    pub text: String,
}

/// A group as its coordinator knows it.
#[derive(Clone, Debug)]
pub struct GroupFacts {
    /// The group's namespace and name.
    pub name: GroupName,
    /// The stored state.
    pub group: Arc<Group>,
    /// True while a rebalance waits for joins.
    pub is_joining: bool,
}

impl GroupFacts {
    /// The topics that the members read.
    #[must_use]
    pub fn read_topics(&self) -> BTreeSet<Address> {
        let (classic, assigned) = (self.group.generation(), self.group.assignment());
        let ids = classic.members.keys().chain(assigned.members.keys());
        let topics = ids.flat_map(|id| read_by(&self.name, &self.group, id));
        topics.collect()
    }
}

/// Selects groups of one shard.
#[derive(Clone, Debug, Default)]
pub struct GroupSearch {
    /// Only groups of this namespace.
    pub namespace: Option<String>,
    /// Only groups with a cursor in this topic.
    pub topic: Option<Address>,
    /// Only groups with a later name.
    pub after: Option<GroupName>,
    /// Upper bound of the groups.
    pub groups_max: usize,
}

/// The present ends of partitions. One whose shard does not answer is missing.
#[derive(Debug, Default)]
pub struct PartitionEnds(BTreeMap<LogId, PartitionFacts>);

impl PartitionEnds {
    /// One past the last offset of the cursor's partition.
    #[must_use]
    pub fn end(&self, cursor: &GroupCursor) -> Option<Offset> {
        self.0.get(&cursor.log).map(|facts| facts.offsets.end)
    }

    /// The number of offsets that an open transaction hides in a partition.
    pub(super) fn unstable(&self, log: LogId) -> u64 {
        self.0.get(&log).map_or(0, |it| it.unstable)
    }

    /// The first offset that a partition keeps.
    pub(super) fn start(&self, log: LogId) -> Option<Offset> {
        self.0.get(&log).map(|facts| facts.offsets.start)
    }

    /// Number of kept messages from the cursor on. The offsets that a restore has skipped are so
    /// many that only a cursor before them is as far from the end.
    #[must_use]
    pub fn lag(&self, cursor: &GroupCursor) -> Option<u64> {
        let facts = self.0.get(&cursor.log)?;
        let from = cursor.offset.max(facts.offsets.start);
        let width = from.until(facts.offsets.end);
        let among_gaps = facts.milestones.messages_from(from);
        among_gaps
            .or(width.checked_sub(facts.skipped))
            .or(Some(width))
    }
}

/// Adds the keys under which these cursors are stored if they were carried over to a new copy.
fn with_discarded(view: &CatalogueView, mut keys: Vec<CursorKey>) -> Vec<CursorKey> {
    let discarded = Vec::from_iter(keys.iter().filter_map(|key| {
        let replaced = view.lookup(&key.topic)?.replaced;
        let log = replaced.get(key.partition as usize)?.log;
        Some(CursorKey { log, ..key.clone() })
    }));
    keys.extend(discarded);
    keys
}

impl Broker {
    /// The shards that have groups: those with which the cluster was founded.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` below feature level 4; `SHARD_UNAVAILABLE` while the level is unknown.
    pub async fn group_shards(&self) -> Result<Vec<ShardId>, Refusal> {
        Ok((1..=self.founded_shards().await?)
            .map(ShardId::new)
            .collect())
    }

    /// The shard whose leader coordinates a group.
    ///
    /// # Errors
    /// As `group_shards`.
    pub async fn group_shard(&self, name: &GroupName) -> Result<ShardId, Refusal> {
        Ok(name.shard(self.founded_shards().await?))
    }

    /// Passes a call to the coordinator on this node. A join or a sync waits for other members, for
    /// as long as the longest of their rebalance timeouts.
    ///
    /// # Errors
    /// A refusal with a [`GroupFault`]; `NOT_LEADER`, also when this node loses the lead during the
    /// wait; `DRAINING`; `OVERLOADED`; that of a handover for a topic that has stopped here.
    pub async fn member_call(
        &self,
        name: &GroupName,
        call: MemberCall,
    ) -> Result<MemberReply, Refusal> {
        let shard = self.group_shard(name).await?;
        let dismisses = |it: &Topology| it.handovers().any(dismisses_members);
        if self.core.view().topology().is_ok_and(dismisses) {
            Box::pin(self.dismiss_for_handover(shard, name, &call)).await?;
        }
        let takes_over = |it: &Topology| it.links().any(is_taking_over);
        if self.core.view().topology().is_ok_and(takes_over) {
            Box::pin(self.hold_for_promotion(shard, name, &call)).await?;
        }
        self.call_coordinator(shard, name, call).await
    }

    /// Lets the first member of a group wait for the end of a planned promotion. Its offsets could
    /// not be copied any more, and the source would stay stopped until the attempt is cancelled.
    async fn hold_for_promotion(
        &self,
        shard: ShardId,
        name: &GroupName,
        call: &MemberCall,
    ) -> Result<(), Refusal> {
        let (view, group, asked) = (self.core.view(), name.clone(), asked_for(name, call));
        let mut links = view.topology()?.links().filter(|it| is_taking_over(it));
        let Some(link) = links.find(|link| asked.iter().any(|it| link.matches(it))) else {
            return Ok(());
        };
        let text = format!("{name} takes members when link {} is promoted", link.name);
        let members = move |it: &Shard| it.groups().get(&group).map(|it| it.member_count());
        match self.core.ask(shard, members).await? {
            Some(1..) => Ok(()),
            _ => Err(not_yet(text)),
        }
    }

    /// Removes and refuses a member whose topic another cluster takes over. If it kept its
    /// partitions, it would read on at the other cluster, which knows no such member: its commit
    /// would fail there, and the group would get these records again.
    async fn dismiss_for_handover(
        &self,
        shard: ShardId,
        name: &GroupName,
        call: &MemberCall,
    ) -> Result<(), Refusal> {
        let Some(claim) = call.staying() else {
            return Ok(());
        };
        let (group, id) = (name.clone(), claim.member.clone());
        let find = move |it: &Shard| it.groups().get(&group).map(|it| read_by(&group, it, &id));
        let read = self.core.ask(shard, find).await?.unwrap_or_default();
        let view = self.core.view();
        let topology = view.topology()?;
        let refusal = |topic: &Address| {
            let handover = topology.handover(topic).filter(|it| dismisses_members(it));
            handover.map(|it| it.refusal(topic))
        };
        if read.iter().find_map(refusal).is_some() {
            self.call_coordinator(shard, name, MemberCall::Leave(claim.clone()))
                .await?;
            return Err(GroupFault::UnknownMember.refusal(name));
        }
        let refused = asked_for(name, call).iter().find_map(refusal);
        refused.map_or(Ok(()), Err)
    }

    async fn call_coordinator(
        &self,
        shard: ShardId,
        name: &GroupName,
        call: MemberCall,
    ) -> Result<MemberReply, Refusal> {
        if matches!(call, MemberCall::Beat(_)) {
            // A deposed leader must not confirm partitions that its successor has given away.
            self.core.ask_current(shard, |_| ()).await?;
        }
        let waits = matches!(call, MemberCall::Join(_) | MemberCall::Sync(_));
        let (reply, pending) = Reply::channel();
        self.tell_coordinator(shard, GroupInput::Call(name.clone(), call, reply))?;
        if !waits {
            return self.core.in_time(Duration::ZERO, pending.answer()).await;
        }
        tokio::select! {
            biased;
            answer = pending.answer() => answer,
            () = self.draining() => Err(draining().unknown()),
        }
    }

    /// Sets cursors in one command, and returns one result for each. `by` is `None` for a client
    /// that is no member.
    ///
    /// # Errors
    /// If no cursor is set, or that is unknown: a refusal with a [`GroupFault`], `NOT_LEADER`,
    /// `SHARD_UNAVAILABLE`.
    pub async fn commit_cursors(
        &self,
        name: &GroupName,
        by: Option<Committer>,
        new: Vec<NewCursor>,
    ) -> Result<Vec<Result<(), Refusal>>, Refusal> {
        let commit = |cursors, removed| {
            Command::group(
                name.clone(),
                GroupChange::Commit {
                    by,
                    cursors,
                    removed,
                },
            )
        };
        self.order_cursors(name, new, commit).await
    }

    /// Checks cursors, and proposes a command with the valid ones: those to set, and those to
    /// remove.
    pub(super) async fn order_cursors(
        &self,
        name: &GroupName,
        new: Vec<NewCursor>,
        command: impl FnOnce(GroupCursors, Vec<CursorKey>) -> Command,
    ) -> Result<Vec<Result<(), Refusal>>, Refusal> {
        let mut view = self.core.view();
        let is_unknown = |it: &NewCursor| view.require_partition(&it.topic, it.partition).is_err();
        if new.iter().any(is_unknown) {
            view = self.core.current_view().await?;
        }
        let (mut cursors, mut removed) = (GroupCursors::new(), Vec::new());
        let add = |new: NewCursor| {
            let (_, log) = view.require_partition(&new.topic, new.partition)?;
            if new.text.len() > CURSOR_TEXT_BYTES_MAX {
                let text = format!("takes {CURSOR_TEXT_BYTES_MAX} bytes of text with a cursor");
                return Err(GroupFault::LongText.because(name, &text));
            }
            let (topic, partition) = (new.topic, new.partition);
            let Some(offset) = new.offset else {
                removed.push(CursorKey {
                    topic,
                    partition,
                    log,
                });
                return Ok(());
            };
            let cursor = GroupCursor {
                log,
                revision: view.revision(),
                offset,
                text: new.text,
                ..GroupCursor::default()
            };
            cursors.entry(topic).or_default().insert(partition, cursor);
            Ok(())
        };
        let results: Vec<_> = new.into_iter().map(add).collect();
        if results.iter().any(Result::is_ok) {
            let removed = with_discarded(&view, removed);
            self.order_for_group(name, command(cursors, removed))
                .await?;
        }
        Ok(results)
    }

    /// Gives a group a cursor in each partition of a topic, by partition number, unless it has one
    /// in that topic.
    ///
    /// # Errors
    /// `NO_SUCH_TOPIC`, `LIMIT_REACHED`, `NOT_LEADER`, `SHARD_UNAVAILABLE`.
    pub async fn start_cursors(
        &self,
        name: &GroupName,
        topic: &Address,
        offsets: &[Offset],
    ) -> Result<(), Refusal> {
        let view = self.core.view();
        let cursor = |(&(_, log), &offset): (&(ShardId, LogId), &Offset)| GroupCursor {
            log,
            revision: view.revision(),
            offset,
            ..GroupCursor::default()
        };
        let cursors = view.require_topic(topic)?.iter().zip(offsets).map(cursor);
        let cursors = [(topic.clone(), (0..).zip(cursors).collect())].into();
        self.change_group(name, GroupChange::Start(cursors)).await
    }

    /// Deletes a group with its cursors.
    ///
    /// # Errors
    /// `NO_SUCH_GROUP`; `IN_USE` if it has members; `NOT_LEADER`, `SHARD_UNAVAILABLE`.
    pub async fn delete_group(&self, name: &GroupName) -> Result<(), Refusal> {
        self.change_group(name, GroupChange::Delete).await
    }

    /// Removes cursors of a group, except in the topics that its members read, which are returned.
    ///
    /// # Errors
    /// As `group`; `IN_USE` if it is unknown what the members read.
    pub async fn forget_cursors(
        &self,
        name: &GroupName,
        partitions: &[(Address, u32)],
    ) -> Result<BTreeSet<Address>, Refusal> {
        let group = self.group(name).await?.group;
        let (generation, mut read) = (group.generation(), BTreeSet::new());
        let assigned = group.assignment().topics.values();
        read.extend(assigned.map(|topic| topic.address.clone()));
        for member in generation.members.values() {
            let topics = subscribed(name, generation, member);
            read.extend(topics.ok_or_else(|| GroupFault::HasMembers.refusal(name))?);
        }
        let key = |(topic, partition): &(Address, u32)| {
            let cursors = group.cursors().get(topic);
            let cursor = cursors.filter(|_| !read.contains(topic))?.get(partition)?;
            Some(CursorKey {
                topic: topic.clone(),
                partition: *partition,
                log: cursor.log,
            })
        };
        let keys = partitions.iter().filter_map(key).collect();
        let keys = with_discarded(&self.core.view(), keys);
        self.change_group(name, GroupChange::Forget(keys)).await?;
        Ok(read)
    }

    /// A group that this node coordinates, with everything that was acknowledged before.
    ///
    /// # Errors
    /// `NO_SUCH_GROUP`, `NOT_LEADER`, `SHARD_UNAVAILABLE`.
    pub async fn group(&self, name: &GroupName) -> Result<GroupFacts, Refusal> {
        let (shard, wanted) = (self.group_shard(name).await?, name.clone());
        let find = move |shard: &Shard| {
            let found = shard.groups().get(&wanted).cloned();
            Vec::from_iter(found.map(|group| (wanted, group)))
        };
        let found = self.groups_by(shard, find).await?.pop();
        found.ok_or_else(|| GroupTable::missing(name))
    }

    /// Groups of a shard that this node leads, in order of their names.
    ///
    /// # Errors
    /// `NOT_LEADER`, `SHARD_UNAVAILABLE`.
    pub async fn groups(
        &self,
        shard: ShardId,
        search: GroupSearch,
    ) -> Result<Vec<GroupFacts>, Refusal> {
        let find = move |shard: &Shard| {
            let (namespace, topic) = (search.namespace.as_deref(), search.topic.as_ref());
            let groups = shard.groups().after(namespace, search.after.as_ref());
            groups
                .filter(|(_, it)| topic.is_none_or(|topic| it.cursors().contains_key(topic)))
                .take(search.groups_max)
                .map(|(name, group)| (name.clone(), Arc::clone(group)))
                .collect()
        };
        self.groups_by(shard, find).await
    }

    /// Asks the shards of some partitions for their ends.
    pub async fn partition_ends(&self, partitions: BTreeSet<(ShardId, LogId)>) -> PartitionEnds {
        let partitions = Vec::from_iter(partitions);
        let mut asked = Vec::new();
        for of_shard in partitions.chunk_by(|a, b| a.0 == b.0) {
            for slice in of_shard.chunks(LOGS_SLICE) {
                let logs = slice.iter().map(|(_, log)| *log).collect();
                asked.push(self.core.log_facts(slice[0].0, logs));
            }
        }
        let facts = join_all(asked).await.into_iter().flatten().flatten();
        let facts = facts.filter_map(|(log, facts)| Some((log, facts.partition()?)));
        PartitionEnds(facts.collect())
    }

    async fn founded_shards(&self) -> Result<u32, Refusal> {
        if !self.core.has_level(GROUPS_LEVEL) {
            let (level, field) = (GROUPS_LEVEL, "a consumer group");
            self.core.await_level(Some(Needs { level, field })).await?;
        }
        Ok(self.core.disk.data_dir.data_shards())
    }

    async fn groups_by(
        &self,
        shard: ShardId,
        find: impl FnOnce(&Shard) -> Vec<(GroupName, Arc<Group>)> + Send + 'static,
    ) -> Result<Vec<GroupFacts>, Refusal> {
        let found = self.core.ask_current(shard, find).await?;
        let (reply, pending) = Reply::channel();
        self.tell_coordinator(shard, GroupInput::Joining(reply))?;
        let joining = self.core.soon(shard, pending.answer()).await?;
        let view = self.core.view();
        let facts = |(name, group)| GroupFacts {
            is_joining: joining.contains(&name),
            name,
            group: view.carry_over(group),
        };
        Ok(found.into_iter().map(facts).collect())
    }

    pub(crate) async fn change_group(
        &self,
        name: &GroupName,
        change: GroupChange,
    ) -> Result<(), Refusal> {
        let command = Command::group(name.clone(), change);
        self.order_for_group(name, command).await
    }

    async fn order_for_group(&self, name: &GroupName, command: Command) -> Result<(), Refusal> {
        let shard = self.group_shard(name).await?;
        let order = || self.core.order(shard, command.clone(), Bytes::new());
        let ordered = self.core.awaiting_leader(order);
        self.core.in_time(Duration::ZERO, ordered).await.map(drop)
    }

    fn tell_coordinator(&self, shard: ShardId, input: GroupInput) -> Result<(), Refusal> {
        let inbox = &self.core.slots.serving(shard)?.inbox;
        inbox.send(Input::Group(shard, Box::new(input)));
        Ok(())
    }
}

/// Consumers leave Kafka before its topics do, so its links are left out.
fn is_taking_over(link: &ClusterLink) -> bool {
    link.stage == LinkStage::Promoting && !LinkSpec::is_kafka_source(&link.address)
}

fn dismisses_members(handover: &Handover) -> bool {
    (HandoverStage::Dismissing..HandoverStage::Ended).contains(&handover.stage)
}
