//! The ids of topics. A topic that is deleted and created again gets another one. A link's copy and
//! a restored topic keep the id of their ancestor, since franz-go stops at a change of the id.

use std::collections::BTreeMap;

use millrace_cluster::{Cluster, Layout};
use millrace_types::{Address, LogId};
use uuid::Uuid;

const FNV_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0100_0000_01b3;

/// The id of a topic of the cluster with this id.
pub(crate) fn of(cluster_id: &str, topic: &Layout) -> Uuid {
    match (&topic.ancestor, topic.partitions.first()) {
        (Some(ancestor), _) => joined(&ancestor.cluster, ancestor.log),
        (None, Some((_, first))) => joined(cluster_id, *first),
        (None, None) => Uuid::nil(),
    }
}

/// The id of the topic whose partition 0 has the log `first`. The topic may be gone.
pub(crate) fn of_log(
    here: &Cluster,
    cluster_id: &str,
    topic: Option<&Address>,
    first: LogId,
) -> Uuid {
    match topic.and_then(|it| here.ancestor(it, first)) {
        Some(ancestor) => joined(&ancestor.cluster, ancestor.log),
        None => joined(cluster_id, first),
    }
}

/// The log of partition 0 in the cluster that gave the id.
pub(crate) fn first_log(id: Uuid) -> LogId {
    LogId::new(id.as_u64_pair().1)
}

/// A function that finds the log of partition 0 in this cluster for each of these ids.
pub(crate) fn own_logs<I>(here: &Cluster, ids: I) -> impl Fn(Uuid) -> LogId + use<I>
where
    I: Iterator<Item = Uuid>,
{
    let copies = here.descendants(&ids.map(first_log).collect()).into_iter();
    let copies = copies.map(|(ancestor, own)| (joined(&ancestor.cluster, ancestor.log), own));
    let copies: BTreeMap<Uuid, LogId> = copies.collect();
    move |id| copies.get(&id).copied().unwrap_or_else(|| first_log(id))
}

fn joined(cluster_id: &str, first: LogId) -> Uuid {
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME);
    let hash = cluster_id.bytes().fold(FNV_BASIS, step);
    // Kafka reserves ids whose upper half is 0, and avoids those whose base64 begins with a dash.
    Uuid::from_u64_pair((hash >> 1) | 1, first.get())
}
