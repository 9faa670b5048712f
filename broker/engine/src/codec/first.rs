//! Reads entries of format version 1, which has no dedup ids and only one class of shards. Queues
//! and topics declared in it get the default dedup window and the ordinary shard class; its
//! publishes have no dedup id. Only types whose shape has changed since are defined here. The
//! readers of version 1 snapshots use some of them too.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use millrace_types::{Address, DEDUP_MS_DEFAULT, LogId, Stamp};
use postcard::take_from_bytes as take;
use serde::Deserialize;

use crate::catalogue::{
    CatalogueCommand, CatalogueEntry, Declared, DeclaredBinding, DeclaredDeadLetter,
    DeclaredLimits, DeclaredQueue, DeclaredSpec, DeclaredTopic, DeletionPolicy, Removed,
    ShardClass,
};
use crate::command::{BatchHeader, Command, Entry};
use crate::spec::{BoundTopic, DeadLetters, PartitionSpec, QueueRules, QueueSpec};

/// Positions in their enums of the variants whose shape has changed.
const CONFIGURE_QUEUE: u32 = 1;
const CONFIGURE_PARTITION: u32 = 2;
const PUBLISH: u32 = 6;
const APPLY_TOPOLOGY: u32 = 0;

/// Reads an entry and returns the bytes after it.
pub(super) fn entry(bytes: &[u8]) -> super::Read<'_, Entry> {
    let (stamp, rest) = take::<Stamp>(bytes)?;
    let (kind, fields) = take::<u32>(rest)?;
    let (command, left) = match kind {
        CONFIGURE_QUEUE => convert::<ConfigureQueue, _>(fields)?,
        CONFIGURE_PARTITION => convert::<ConfigurePartition, _>(fields)?,
        PUBLISH => convert::<PublishV1, _>(fields)?,
        _ => take(rest)?,
    };
    Ok((Entry::new(stamp, command), left))
}

/// Reads an entry of the catalogue and returns the bytes after it.
pub(super) fn catalogue_entry(bytes: &[u8]) -> super::Read<'_, CatalogueEntry> {
    let (stamp, rest) = take::<Stamp>(bytes)?;
    let (kind, fields) = take::<u32>(rest)?;
    let (command, left) = match kind {
        APPLY_TOPOLOGY => convert::<ApplyTopology, _>(fields)?,
        _ => take(rest)?,
    };
    Ok((CatalogueEntry { stamp, command }, left))
}

fn convert<'a, A: Deserialize<'a> + Into<B>, B>(bytes: &'a [u8]) -> super::Read<'a, B> {
    let (value, left) = take::<A>(bytes)?;
    Ok((value.into(), left))
}

#[derive(Deserialize)]
struct ConfigureQueue {
    log: LogId,
    address: Address,
    revision: u64,
    spec: QueueSpecV1,
    dead_letters: DeadLetters,
}

/// `QueueSpec` in version 1.
#[derive(Deserialize)]
pub(crate) struct QueueSpecV1 {
    bindings: Vec<BoundTopic>,
    lease_ms: u64,
    in_flight_max: u32,
    deliveries_max: u32,
    backoff_initial_ms: u64,
    backoff_max_ms: u64,
    backoff_factor_milli: u32,
    messages_max: Option<u64>,
    bytes_max: Option<u64>,
    message_bytes_max: u32,
}

impl From<QueueSpecV1> for QueueSpec {
    fn from(old: QueueSpecV1) -> Self {
        Self {
            bindings: old.bindings,
            lease_ms: old.lease_ms,
            in_flight_max: old.in_flight_max,
            deliveries_max: old.deliveries_max,
            backoff_initial_ms: old.backoff_initial_ms,
            backoff_max_ms: old.backoff_max_ms,
            backoff_factor_milli: old.backoff_factor_milli,
            messages_max: old.messages_max,
            bytes_max: old.bytes_max,
            message_bytes_max: old.message_bytes_max,
            dedup_ms: DEDUP_MS_DEFAULT,
            rules: QueueRules::default(),
        }
    }
}

impl From<ConfigureQueue> for Command {
    fn from(old: ConfigureQueue) -> Self {
        Self::ConfigureQueue {
            log: old.log,
            address: old.address,
            revision: old.revision,
            spec: old.spec.into(),
            dead_letters: old.dead_letters,
            role: None,
        }
    }
}

#[derive(Deserialize)]
struct ConfigurePartition {
    log: LogId,
    address: Address,
    partition: u32,
    revision: u64,
    spec: PartitionSpecV1,
}

/// `PartitionSpec` in version 1.
#[derive(Deserialize)]
pub(crate) struct PartitionSpecV1 {
    age_ms_max: Option<u64>,
    bytes_max: Option<u64>,
    messages_max: Option<u64>,
    message_bytes_max: u32,
}

impl From<PartitionSpecV1> for PartitionSpec {
    fn from(old: PartitionSpecV1) -> Self {
        Self {
            age_ms_max: old.age_ms_max,
            bytes_max: old.bytes_max,
            messages_max: old.messages_max,
            message_bytes_max: old.message_bytes_max,
            dedup_ms: DEDUP_MS_DEFAULT,
            compaction: None,
            passes_transactions: None,
        }
    }
}

impl From<ConfigurePartition> for Command {
    fn from(old: ConfigurePartition) -> Self {
        Self::ConfigurePartition {
            log: old.log,
            address: old.address,
            partition: old.partition,
            revision: old.revision,
            spec: old.spec.into(),
            role: None,
        }
    }
}

#[derive(Deserialize)]
struct PublishV1 {
    log: LogId,
    batch: BatchHeader,
}

impl From<PublishV1> for Command {
    fn from(PublishV1 { log, batch }: PublishV1) -> Self {
        let dedup = None;
        Self::Publish { log, batch, dedup }
    }
}

#[derive(Deserialize)]
struct ApplyTopology {
    base_revision: u64,
    upserts: Vec<DeclaredV1>,
    removals: Vec<Removed>,
}

#[derive(Deserialize)]
struct DeclaredV1 {
    address: Address,
    uid: String,
    generation: i64,
    wire: Bytes,
    spec: ObjectSpec,
}

/// `DeclaredSpec` in version 1.
#[derive(Deserialize)]
#[expect(clippy::large_enum_variant, reason = "most objects are queues")]
pub(crate) enum ObjectSpec {
    Queue(ObjectQueue),
    Topic(ObjectTopic),
}

#[derive(Deserialize)]
pub(crate) struct ObjectQueue {
    bindings: Vec<DeclaredBinding>,
    lease_ms: u64,
    in_flight_max: u32,
    deliveries_max: u32,
    backoff_initial_ms: u64,
    backoff_max_ms: u64,
    backoff_factor_milli: u32,
    limits: DeclaredLimits,
    dead_letter: DeclaredDeadLetter,
    deletion: DeletionPolicy,
}

#[derive(Deserialize)]
pub(crate) struct ObjectTopic {
    partitions: u32,
    partition: PartitionSpecV1,
    deletion: DeletionPolicy,
}

impl From<ApplyTopology> for CatalogueCommand {
    fn from(old: ApplyTopology) -> Self {
        Self::ApplyTopology {
            base_revision: old.base_revision,
            upserts: old.upserts.into_iter().map(DeclaredV1::into).collect(),
            removals: old.removals,
        }
    }
}

impl From<DeclaredV1> for Declared {
    fn from(old: DeclaredV1) -> Self {
        Self {
            address: old.address,
            uid: old.uid,
            generation: old.generation,
            wire: old.wire,
            spec: old.spec.into(),
        }
    }
}

impl From<ObjectSpec> for DeclaredSpec {
    fn from(old: ObjectSpec) -> Self {
        match old {
            ObjectSpec::Queue(queue) => Self::Queue(queue.into()),
            ObjectSpec::Topic(topic) => Self::Topic(DeclaredTopic {
                partitions: topic.partitions,
                partition: topic.partition.into(),
                class: ShardClass::default(),
                deletion: topic.deletion,
                partitioner: Default::default(),
                subscriber_namespaces: Vec::new(),
                bindings: Vec::new(),
            }),
        }
    }
}

impl From<ObjectQueue> for DeclaredQueue {
    fn from(old: ObjectQueue) -> Self {
        Self {
            bindings: old.bindings,
            lease_ms: old.lease_ms,
            in_flight_max: old.in_flight_max,
            deliveries_max: old.deliveries_max,
            backoff_initial_ms: old.backoff_initial_ms,
            backoff_max_ms: old.backoff_max_ms,
            backoff_factor_milli: old.backoff_factor_milli,
            limits: old.limits,
            dedup_ms: DEDUP_MS_DEFAULT,
            dead_letter: old.dead_letter,
            class: ShardClass::default(),
            deletion: old.deletion,
            rules: QueueRules::default(),
        }
    }
}
