//! Reads a shard's snapshot of format version 1, written by brokers without replication. It differs
//! from the present one only in that it has no dedup ids.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;

use millrace_types::{LogId, LogIndex, SessionId, ShardId, Stamp};
use serde::Deserialize;

use super::super::Logs;
use super::FrozenShard;
use crate::queue::Arrivals;
use crate::{partition, queue};

#[derive(Deserialize)]
struct ShardV1 {
    id: ShardId,
    applied: LogIndex,
    stamp: Stamp,
    configured: u64,
    leaders: u64,
    detaching: Option<SessionId>,
    queues: BTreeMap<LogId, queue::QueueV1>,
    partitions: BTreeMap<LogId, partition::PartitionV1>,
    departed: BTreeMap<LogId, Arrivals>,
}

/// Reads a state and returns the bytes after it.
pub(super) fn frozen(bytes: &[u8]) -> crate::codec::Read<'_, FrozenShard> {
    let (old, left) = postcard::take_from_bytes::<ShardV1>(bytes)?;
    let now = FrozenShard {
        id: old.id,
        applied: old.applied,
        stamp: old.stamp,
        configured: old.configured,
        leaders: old.leaders,
        detaching: old.detaching,
        queues: logs(old.queues),
        partitions: logs(old.partitions),
        producers: Default::default(),
        departed: old.departed,
        deleted: Default::default(),
        groups: BTreeMap::new(),
        transactions: Default::default(),
        participations: Default::default(),
        has_long_transactions: false,
        imported_transactions: Default::default(),
        later_runs: Default::default(),
        semantics: crate::Semantics::Legacy,
        hold: crate::HoldStage::Never,
        guard: Default::default(),
        held: Default::default(),
        links: None,
        last_values: Default::default(),
        clients: Default::default(),
        client_limits: Default::default(),
        retained_backlogs: Default::default(),
        outbox: Default::default(),
        delays: Default::default(),
        commits: Default::default(),
        cuts: Default::default(),
        first_offset: Default::default(),
        balances: Default::default(),
        copies: Default::default(),
        session_copies: Default::default(),
    };
    Ok((now, left))
}

fn logs<A: Into<B>, B: Clone>(old: BTreeMap<LogId, A>) -> Logs<B> {
    let mut logs = Logs::new();
    for (log, one) in old {
        logs.insert(log, Arc::new(one.into()));
    }
    logs
}
