//! Asks a shard about the work that waits in many queues, groups and partitions at once. The types
//! are Protobuf messages, because nodes send them to each other, so field numbers never change.

use std::collections::BTreeMap;

use millrace_engine::Shard;
use millrace_engine::group::GroupName;
use millrace_types::{LogId, Offset, Refusal, ShardId, Wall};
use prost::{Message, Oneof};

use super::Broker;

/// One question to a shard.
#[derive(Clone, PartialEq, Message)]
pub struct WorkProbe {
    /// `None` if a later version has sent a kind that this one does not know.
    #[prost(oneof = "WorkSubject", tags = "1, 2, 3")]
    pub subject: Option<WorkSubject>,
}

/// What a probe is about.
#[derive(Clone, PartialEq, Oneof)]
pub enum WorkSubject {
    /// The queue with this log id.
    #[prost(uint64, tag = "1")]
    Queue(u64),
    /// The cursors of a group, which need not exist.
    #[prost(message, tag = "2")]
    Group(GroupProbe),
    /// The messages behind a cursor.
    #[prost(message, tag = "3")]
    Partition(PartitionProbe),
}

/// Names a consumer group.
#[derive(Clone, PartialEq, Message)]
pub struct GroupProbe {
    /// The tenant that owns the group.
    #[prost(string, tag = "1")]
    pub namespace: String,
    /// Unique in the namespace.
    #[prost(string, tag = "2")]
    pub name: String,
    /// Addresses of the topics whose cursors are wanted.
    #[prost(string, repeated, tag = "3")]
    pub topics: Vec<String>,
}

/// A position in a partition.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct PartitionProbe {
    /// Id of the partition's log.
    #[prost(uint64, tag = "1")]
    pub log: u64,
    /// The first offset that counts.
    #[prost(uint64, tag = "2")]
    pub from: u64,
}

/// The reply to a probe.
#[derive(Clone, PartialEq, Message)]
pub struct WorkFound {
    /// False if the shard does not have the queue or partition, as just after its declaration.
    #[prost(bool, tag = "1")]
    pub is_known: bool,
    /// Of a queue or partition: the messages that are work for consumers.
    #[prost(uint64, tag = "2")]
    pub messages: u64,
    /// Of a queue: since when its oldest message is due, in milliseconds since 1970.
    #[prost(uint64, optional, tag = "3")]
    pub waiting_since_ms: Option<u64>,
    /// Of a queue: how many consumers can have a message at the same time.
    #[prost(uint32, tag = "4")]
    pub consumers_max: u32,
    /// Of a queue or group: the cursors behind which more work waits.
    #[prost(message, repeated, tag = "5")]
    pub cursors: Vec<WorkCursors>,
}

/// The cursors of a queue or group in one topic.
#[derive(Clone, PartialEq, Message)]
pub struct WorkCursors {
    /// Address of the topic.
    #[prost(string, tag = "1")]
    pub topic: String,
    /// By the log id of each partition, the next offset to read.
    #[prost(btree_map = "uint64, uint64", tag = "2")]
    pub offsets: BTreeMap<u64, u64>,
}

impl Broker {
    /// Answers each probe, with everything that was acknowledged before. The shard's worker does
    /// nothing else meanwhile, so a call should have a few hundred at most.
    ///
    /// # Errors
    /// `NOT_LEADER`, `SHARD_UNAVAILABLE`.
    #[crate::boxed]
    pub async fn probe_work(
        &self,
        shard: ShardId,
        probes: Vec<WorkProbe>,
    ) -> Result<Vec<WorkFound>, Refusal> {
        let now = self.wall();
        let question = move |shard: &Shard| -> Vec<WorkFound> {
            let found = |probe: WorkProbe| match probe.subject? {
                WorkSubject::Queue(log) => of_queue(shard, LogId::new(log), now),
                WorkSubject::Group(group) => of_group(shard, &group),
                WorkSubject::Partition(position) => of_partition(shard, position),
            };
            let found = probes.into_iter().map(found);
            found.map(Option::unwrap_or_default).collect()
        };
        self.core.ask_current(shard, question).await
    }
}

fn of_queue(shard: &Shard, log: LogId, now: Wall) -> Option<WorkFound> {
    let work = shard.queue_work(log, now)?;
    let cursors = work.uncopied.iter().map(|(topic, cursors)| WorkCursors {
        topic: topic.to_string(),
        offsets: cursors
            .iter()
            .map(|(log, at)| (log.get(), at.get()))
            .collect(),
    });
    Some(WorkFound {
        is_known: true,
        messages: work.messages,
        waiting_since_ms: work.waiting_since.map(Wall::as_millis),
        consumers_max: work.consumers_max,
        cursors: cursors.collect(),
    })
}

fn of_group(shard: &Shard, probe: &GroupProbe) -> Option<WorkFound> {
    let name = GroupName::new(&probe.namespace, &probe.name).ok()?;
    let group = shard.groups().get(&name);
    let in_topic = |topic: &String| {
        let address: millrace_types::Address = topic.parse().ok()?;
        let cursors = group?.cursors().get(&address)?.values();
        Some(WorkCursors {
            topic: topic.clone(),
            offsets: cursors.map(|it| (it.log.get(), it.offset.get())).collect(),
        })
    };
    Some(WorkFound {
        is_known: true,
        cursors: probe.topics.iter().filter_map(in_topic).collect(),
        ..WorkFound::default()
    })
}

fn of_partition(shard: &Shard, position: PartitionProbe) -> Option<WorkFound> {
    let partition = shard.partition(LogId::new(position.log))?;
    let (from, end) = (Offset::new(position.from), partition.stable_end());
    let from = from.max(partition.first()).min(end);
    Some(WorkFound {
        is_known: true,
        messages: partition.count(from..end),
        ..WorkFound::default()
    })
}
