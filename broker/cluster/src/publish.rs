//! Publishes messages, in two stages. Every publish passes `prepare`, which checks it and plans
//! its destinations. Then one of three senders dispatches it: a `call` waits for its results, a
//! `publisher` keeps the order of a stream, and a `repeating` publisher gathers single messages.

mod call;
mod dedup;
pub(crate) mod delay;
mod durability;
mod entries;
mod fanout;
pub(crate) mod last_values;
pub(crate) mod live;
mod packed;
mod partitioning;
mod plan;
mod prepare;
pub(crate) mod publisher;
pub(crate) mod repeating;
pub(crate) mod replies;
mod request;
pub(crate) mod routed_counts;
mod tally;

use millrace_node::{Acknowledged, Batch, Broker, Movable, PublishOptions};
use millrace_proto::v1;
use millrace_types::{Address, ErrorCode, Refusal, ShardId};
use smallvec::SmallVec;

use crate::base::amount::{Amount, OutgoingBatch};
use crate::base::caller::Caller;
use crate::catalogue::CatalogueLayer;
use crate::forward::layer::layer;

pub use durability::Acknowledge;
pub use entries::Entries;
pub use partitioning::Partitioning;

layer! {
    /// The layer of the cluster that publishes messages.
    PublishLayer(PublishParts) on CatalogueLayer {
        pub(crate) exchange_counts: routed_counts::ExchangeCounts,
        gathering: repeating::Gathering,
        live_batches: parking_lot::Mutex<live::batches::PassedBatches>,
        mailboxes: replies::Mailboxes,
    }
}

/// Result of one entry of a publish: a single message, or a batch that the client encoded.
pub type Published = Result<Acknowledged, Refusal>;

/// A request to publish messages to a queue or topic.
#[derive(Clone, Debug)]
pub struct Publish {
    /// The queue or topic.
    pub address: Address,
    /// The messages.
    pub entries: Entries,
    /// Which partitions of a topic the messages go to.
    pub partitioning: Partitioning,
    /// When the publish is acknowledged.
    pub acknowledge: Acknowledge,
}

impl Publish {
    /// Another node names the partition that it has chosen. If its client has named it, it also
    /// sets `ignore_keys`.
    fn note_sender(&mut self, caller: &Caller) {
        if let Partitioning::Unkeyed(partition) = self.partitioning
            && caller.is_of_node()
        {
            self.partitioning = Partitioning::Forwarded(partition);
        }
    }
}

/// Destination of the batches, with the options of the publish.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(crate) address: Address,
    pub(crate) options: PublishOptions,
    /// The requested acknowledgement in requests to other nodes, as a `v1::Acknowledge`.
    pub(crate) acknowledge: i32,
    /// Whether requests to other nodes have to say that keys do not choose the partition.
    pub(crate) ignore_keys: bool,
}

impl Target {
    /// The value of `ignore_keys` in a request to the leader of a partition.
    fn is_fixed(&self, partition: u32) -> bool {
        self.ignore_keys || self.options.movable == Movable::AllBut(partition)
    }
}

/// Indices of batches. Most publishes have one batch, for which this allocates nothing.
pub(crate) type BatchIndices = SmallVec<usize, 1>;

/// Indices of the batches, grouped and sorted by shard and partition.
pub(crate) type Groups = SmallVec<((ShardId, u32), BatchIndices), 1>;

/// Results of the batches, in the order of the batches; `None` if there is none yet.
pub(crate) type Answers = Vec<Option<Published>>;

/// Stores results by the indices of their batches. A batch without a result gets an unknown
/// outcome.
pub(crate) fn set(answers: &mut Answers, places: &[usize], found: Vec<Published>) {
    let mut found = found.into_iter();
    for at in places {
        if let Some(answer) = answers.get_mut(*at) {
            *answer = Some(found.next().unwrap_or_else(|| Err(unanswered())));
        }
    }
}

pub(crate) fn unanswered() -> Refusal {
    Refusal::new(ErrorCode::Internal, "there was no answer to a batch").unknown()
}

/// Chooses shard and partition of each batch, and refuses batches that have none.
pub(crate) fn aim(
    broker: &Broker,
    target: &Target,
    entries: &mut [OutgoingBatch],
    answers: &mut Answers,
) -> Groups {
    let mut groups = Groups::new();
    for (at, (entry, answer)) in entries.iter_mut().zip(answers).enumerate() {
        match broker.aim(&target.address, &mut entry.batch) {
            Ok(place) => match groups.binary_search_by_key(&place, |group| group.0) {
                Ok(known) => groups[known].1.push(at),
                Err(new) => groups.insert(new, (place, SmallVec::from([at]))),
            },
            Err(refusal) => *answer = Some(Err(refusal)),
        }
    }
    groups
}

/// Encodes a batch for another node.
pub(crate) fn wire_batch(entry: &OutgoingBatch) -> v1::RecordBatch {
    if let Some(wire) = &entry.wire {
        return wire.clone();
    }
    let Batch { count, records, .. } = &entry.batch;
    v1::RecordBatch {
        count: *count,
        crc32c: crc32c::crc32c(records),
        records: records.clone(),
        ..v1::RecordBatch::default()
    }
}
