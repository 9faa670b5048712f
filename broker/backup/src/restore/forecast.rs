//! Says what a restore would bring, and what time would remove at once. Reads the states and the
//! outlines of a backup, but no messages, and writes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use millrace_engine::{Catalogue, Shard};
use millrace_host::Host;
use millrace_storage::ShardOutline;
use millrace_types::{Address, ShardId, Wall};

use super::RestoreError;
use crate::Backup;
use crate::hosted::{off_thread, wall};

/// What a restore of a backup would bring.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoreForecast {
    /// Number of queues, without implicit dead-letter queues and those of connections.
    pub queues: u64,
    /// Number of topics and exchanges.
    pub topics: u64,
    /// Estimate of the disk space that it takes.
    pub disk_bytes: u64,
    /// The queues and topics that would lose messages at once, in order of their addresses.
    pub expiring: Vec<Expiring>,
}

/// Messages of one queue or topic whose time has passed since the backup was made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expiring {
    /// The queue or topic.
    pub address: Address,
    /// Number of these messages.
    pub messages: u64,
}

/// Says what a restore at this time would bring.
///
/// # Errors
/// If an object of the backup is missing, or a state is damaged.
pub async fn forecast(
    host: &Arc<dyn Host>,
    backup: &Backup,
) -> Result<RestoreForecast, RestoreError> {
    backup.check_objects().await?;
    let (catalogue, now) = (catalogue_of(host, backup).await?, wall(host));
    let mut forecast = RestoreForecast::default();
    let mut orphans = BTreeSet::new();
    for (address, object) in catalogue.topology().iter() {
        match address.is_queue() {
            true => forecast.queues += 1,
            false => forecast.topics += 1,
        }
        if object.expires_at.is_some_and(|at| at <= now) {
            orphans.extend(address.dead_letter());
            orphans.insert(address.clone());
        }
    }
    forecast.queues -= catalogue.topology().owned().count() as u64;
    let orphans = Arc::new(orphans);
    let mut expiring: BTreeMap<Address, u64> = BTreeMap::new();
    for shard in backup.manifest().shards.iter().map(|it| it.shard) {
        let bytes = disk_bytes(backup, &backup.outline(shard).await?);
        forecast.disk_bytes = forecast.disk_bytes.saturating_add(bytes);
        if shard == ShardId::METADATA {
            continue;
        }
        let (state, orphans) = (backup.state(shard).await?, Arc::clone(&orphans));
        let count = move || Ok(Shard::restore(&state).map(|it| expired(&it, &orphans, now)));
        let counted = off_thread(host, count).await?;
        for it in counted.map_err(|error| RestoreError::invalid(shard, error))? {
            let sum = expiring.entry(it.address).or_default();
            *sum = sum.saturating_add(it.messages);
        }
    }
    let expiring = expiring.into_iter();
    let expiring = expiring.map(|(address, messages)| Expiring { address, messages });
    forecast.expiring = expiring.collect();
    Ok(forecast)
}

/// The catalogue of a backup, as it was at its moment.
///
/// # Errors
/// If it is missing or damaged.
pub async fn catalogue_of(
    host: &Arc<dyn Host>,
    backup: &Backup,
) -> Result<Catalogue, RestoreError> {
    let state = backup.state(ShardId::METADATA).await?;
    let decoded = off_thread(host, move || Ok(Catalogue::restore(&state))).await?;
    decoded.map_err(|error| RestoreError::invalid(ShardId::METADATA, error))
}

/// Estimate of the disk space that a shard takes: its live messages and its state.
pub(super) fn disk_bytes(backup: &Backup, outline: &ShardOutline) -> u64 {
    let shard = backup.manifest().shard(outline.shard);
    let state_bytes = shard.map_or(0, |it| it.state.bytes);
    outline.bytes().saturating_add(state_bytes)
}

/// The logs of a shard that lose messages by `now`. `orphans` lose all.
fn expired(shard: &Shard, orphans: &BTreeSet<Address>, now: Wall) -> Vec<Expiring> {
    let queues = shard
        .queues()
        .map(|queue| match orphans.contains(queue.address()) {
            true => (queue.address(), queue.messages()),
            false => (queue.address(), queue.expiring_by(now)),
        });
    let partitions = shard.partitions().map(|partition| {
        let kept_from = match orphans.contains(partition.topic()) {
            true => Some(partition.end()),
            false => partition.trim_point(now),
        };
        let messages = kept_from.map_or(0, |end| partition.count(partition.first()..end));
        (partition.topic(), messages)
    });
    let losing = queues.chain(partitions).filter(|(_, count)| *count > 0);
    let named = |(address, messages): (&Address, u64)| Expiring {
        address: address.clone(),
        messages,
    };
    losing.map(named).collect()
}
