//! Where queues and partitions live, how far partitions reach, and which queues are bound to them.
//! Readers and pumps look this up here instead of asking a shard. The workers keep it current for
//! the shards that they own; the state of the shards is authoritative.

use std::collections::BTreeMap;
use std::ops::Range;

use millrace_engine::Partition;
use millrace_types::{LogId, Offset, ShardId};
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

/// The range of a partition's offsets that are synced and applied. Compaction, restores and
/// aborted transactions may leave gaps in it, also at its end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Extent {
    /// Offset of the oldest message that was not trimmed.
    pub(crate) start: Offset,
    /// The last stable offset: no message below it belongs to an open transaction.
    pub(crate) end: Offset,
    /// Number of written offsets from `end` on. Only known with a replica on this node.
    #[serde(skip)]
    pub(crate) unstable: u64,
}

impl Extent {
    pub(crate) fn of(partition: &Partition) -> Self {
        let (start, end) = (partition.first(), partition.stable_end());
        let unstable = end.until(partition.end());
        Self {
            start,
            end,
            unstable,
        }
    }

    /// The extent with the undecided messages.
    pub(crate) fn written(self) -> Self {
        (self.start..self.end.plus(self.unstable)).into()
    }

    /// The offsets as a range.
    pub(crate) const fn range(self) -> Range<Offset> {
        self.start..self.end
    }
}

impl From<Range<Offset>> for Extent {
    fn from(Range { start, end }: Range<Offset>) -> Self {
        Self {
            start,
            end,
            unstable: 0,
        }
    }
}

/// All queues and partitions that are configured on this node.
#[derive(Debug, Default)]
pub(crate) struct Logs(RwLock<Maps>);

/// Whether a shard still records which dead letters have arrived in a removed queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Known {
    Yes,
    No,
}

/// A shard with queues that are bound to a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BoundShard {
    pub(crate) partition: LogId,
    pub(crate) shard: ShardId,
    /// The bound queue, if the shard has only one.
    pub(crate) only: Option<LogId>,
}

type QueueCursors = BTreeMap<LogId, Offset>;

#[derive(Debug, Default)]
struct Maps {
    shards: BTreeMap<LogId, ShardId>,
    /// Removed dead-letter queues for which a shard still records which dead letters have arrived.
    departed: BTreeMap<LogId, ShardId>,
    extents: BTreeMap<LogId, watch::Sender<Extent>>,
    /// By partition and shard: the queues of the shard that are bound to it, with their cursors.
    bound: BTreeMap<(LogId, ShardId), QueueCursors>,
    /// By queue: the partitions that it is bound to.
    bindings: BTreeMap<LogId, Vec<LogId>>,
    /// By shard: the topology revision that this node's replica has applied.
    configured: BTreeMap<ShardId, u64>,
}

impl Logs {
    /// Adds a partition, and returns the sender on which its extent is published.
    pub(crate) fn add_partition(
        &self,
        shard: ShardId,
        log: LogId,
        extent: Extent,
    ) -> watch::Sender<Extent> {
        let mut maps = self.write();
        maps.shards.insert(log, shard);
        maps.extents
            .entry(log)
            .or_insert_with(|| watch::Sender::new(extent))
            .clone()
    }

    /// Adds a queue, or replaces its bindings. `cursors` has all partitions that the queue is bound
    /// to.
    pub(crate) fn set_queue(&self, shard: ShardId, queue: LogId, cursors: Vec<(LogId, Offset)>) {
        let mut maps = self.write();
        maps.unbind(queue);
        maps.shards.insert(queue, shard);
        for (partition, cursor) in &cursors {
            maps.bound
                .entry((*partition, shard))
                .or_default()
                .insert(queue, *cursor);
        }
        if !cursors.is_empty() {
            let partitions = cursors
                .into_iter()
                .map(|(partition, _)| partition)
                .collect();
            maps.bindings.insert(queue, partitions);
        }
    }

    /// Sets the cursor of a queue in a partition.
    pub(crate) fn set_cursor(&self, queue: LogId, partition: LogId, cursor: Offset) {
        let mut maps = self.write();
        let shard = maps.shards.get(&queue).copied();
        let queues = shard.and_then(|shard| maps.bound.get_mut(&(partition, shard)));
        if let Some(known) = queues.and_then(|queues| queues.get_mut(&queue)) {
            *known = cursor;
        }
    }

    /// Sets the cursors of all queues of a shard in a partition.
    pub(crate) fn set_cursors(
        &self,
        partition: LogId,
        shard: ShardId,
        cursor_of: impl Fn(LogId) -> Option<Offset>,
    ) {
        let mut maps = self.write();
        let queues = maps.bound.get_mut(&(partition, shard));
        for (queue, known) in queues.into_iter().flatten() {
            *known = cursor_of(*queue).unwrap_or(*known);
        }
    }

    /// Notes that this node's replica of a shard has applied everything up to a topology revision.
    pub(crate) fn set_configured(&self, shard: ShardId, revision: u64) {
        self.write().configured.insert(shard, revision);
    }

    /// The topology revision that this node's replica of a shard has applied; 0 without a replica.
    pub(crate) fn configured(&self, shard: ShardId) -> u64 {
        self.read().configured.get(&shard).copied().unwrap_or(0)
    }

    /// Notes whether a shard still records which dead letters have arrived in a removed queue.
    pub(crate) fn set_departed(&self, shard: ShardId, queue: LogId, known: Known) {
        let mut maps = self.write();
        match known {
            Known::Yes => maps.departed.insert(queue, shard),
            Known::No => maps.departed.remove(&queue),
        };
    }

    /// The shard that records which dead letters have arrived in a queue, which may have been
    /// removed.
    pub(crate) fn arrivals(&self, queue: LogId) -> Option<ShardId> {
        let maps = self.read();
        let place = maps.shards.get(&queue).or(maps.departed.get(&queue));
        place.copied()
    }

    /// Removes a queue or partition. Readers that wait for its extent are woken when its shard
    /// drops the sender.
    pub(crate) fn remove(&self, log: LogId) {
        self.write().remove(log);
    }

    /// Forgets all logs of a shard, because this node has no replica of it any more. Readers that
    /// wait for an extent are woken as by `remove`.
    pub(crate) fn leave(&self, shard: ShardId) {
        let mut maps = self.write();
        let homes = maps.shards.iter();
        let ours = homes.filter_map(|(log, home)| (*home == shard).then_some(*log));
        for log in ours.collect::<Vec<_>>() {
            maps.remove(log);
        }
        maps.departed.retain(|_, home| *home != shard);
        maps.configured.remove(&shard);
    }

    /// The shard of a queue or partition that is configured on this node.
    pub(crate) fn shard(&self, log: LogId) -> Option<ShardId> {
        self.read().shards.get(&log).copied()
    }

    /// The extent of a partition, and a way to wait for more; `None` if it is not configured here.
    pub(crate) fn extent(&self, log: LogId) -> Option<watch::Receiver<Extent>> {
        self.read().extents.get(&log).map(watch::Sender::subscribe)
    }

    /// The shards with queues that are bound to a partition.
    pub(crate) fn bound_shards(&self, partition: LogId) -> Vec<BoundShard> {
        self.read().bound_to(partition).map(bound_shard).collect()
    }

    /// The shards with queues that are bound to a partition and have not reached `end`.
    pub(crate) fn lagging_shards(&self, partition: LogId, end: Offset) -> Vec<BoundShard> {
        let maps = self.read();
        let bound = maps.bound_to(partition);
        let lagging = bound.filter(|(_, queues)| queues.values().any(|cursor| *cursor < end));
        lagging.map(bound_shard).collect()
    }

    /// The shard of a queue, once for each bound partition whose end the queue has not reached.
    pub(crate) fn behind(&self, queue: LogId) -> Vec<BoundShard> {
        let maps = self.read();
        let behind = |partition: &LogId| {
            let key = (*partition, *maps.shards.get(&queue)?);
            let bound = maps.bound.get_key_value(&key)?;
            let end = maps.extents.get(partition)?.borrow().end;
            (*bound.1.get(&queue)? < end).then(|| bound_shard(bound))
        };
        let partitions = maps.bindings.get(&queue).into_iter().flatten();
        partitions.filter_map(behind).collect()
    }

    /// The cursors of a queue, without those that are known to be at the end of their partition.
    pub(crate) fn cursors_behind(&self, queue: LogId) -> BTreeMap<LogId, Offset> {
        let maps = self.read();
        let behind = |partition: &LogId| {
            let key = (*partition, *maps.shards.get(&queue)?);
            let cursor = *maps.bound.get(&key)?.get(&queue)?;
            let extent = maps.extents.get(partition).map(|it| it.borrow().written());
            (extent.is_none_or(|it| cursor < it.end)).then_some((*partition, cursor))
        };
        let partitions = maps.bindings.get(&queue).into_iter().flatten();
        partitions.filter_map(behind).collect()
    }

    /// The partitions with undecided messages. Looks at all.
    pub(crate) fn undecided(&self) -> Vec<(LogId, Extent)> {
        let maps = self.read();
        let extents = maps.extents.iter().map(|(log, it)| (*log, *it.borrow()));
        extents.filter(|(_, it)| it.unstable > 0).collect()
    }

    /// Number of queues that are bound to a partition.
    pub(crate) fn bound_len(&self, partition: LogId) -> usize {
        let maps = self.read();
        maps.bound_to(partition).map(|(_, it)| it.len()).sum()
    }

    /// Number of the queues in one shard that are bound to a partition.
    pub(crate) fn bound_len_of(&self, partition: LogId, shard: ShardId) -> usize {
        let maps = self.read();
        maps.bound.get(&(partition, shard)).map_or(0, BTreeMap::len)
    }

    /// The queues in one shard that are bound to a partition, with their cursors.
    pub(crate) fn cursors_of(&self, partition: LogId, shard: ShardId) -> Vec<(LogId, Offset)> {
        let maps = self.read();
        let queues = maps.bound.get(&(partition, shard)).into_iter().flatten();
        queues.map(|(queue, cursor)| (*queue, *cursor)).collect()
    }

    /// The lowest cursor of the queues that are bound to a partition.
    pub(crate) fn lowest_cursor(&self, partition: LogId) -> Option<Offset> {
        let maps = self.read();
        let cursors = maps.bound_to(partition).flat_map(|(_, it)| it.values());
        cursors.copied().min()
    }

    /// The lowest cursor of the queues in one shard that are bound to a partition.
    pub(crate) fn lowest_cursor_of(&self, partition: LogId, shard: ShardId) -> Option<Offset> {
        let maps = self.read();
        maps.bound.get(&(partition, shard))?.values().copied().min()
    }

    fn read(&self) -> RwLockReadGuard<'_, Maps> {
        self.0.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, Maps> {
        self.0.write()
    }
}

impl Maps {
    fn remove(&mut self, log: LogId) {
        self.unbind(log);
        self.shards.remove(&log);
        self.extents.remove(&log);
    }

    fn unbind(&mut self, queue: LogId) {
        let Some(&shard) = self.shards.get(&queue) else {
            return;
        };
        for partition in self.bindings.remove(&queue).unwrap_or_default() {
            if let Some(queues) = self.bound.get_mut(&(partition, shard)) {
                queues.remove(&queue);
                if queues.is_empty() {
                    self.bound.remove(&(partition, shard));
                }
            }
        }
    }

    fn bound_to(
        &self,
        partition: LogId,
    ) -> impl Iterator<Item = (&(LogId, ShardId), &QueueCursors)> {
        let from = self.bound.range((partition, ShardId::METADATA)..);
        from.take_while(move |((of, _), _)| *of == partition)
    }
}

fn bound_shard((&(partition, shard), queues): (&(LogId, ShardId), &QueueCursors)) -> BoundShard {
    let only = queues.keys().next().copied().filter(|_| queues.len() == 1);
    BoundShard {
        partition,
        shard,
        only,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: ShardId = ShardId::new(1);
    const OTHER: ShardId = ShardId::new(2);

    fn log(id: u64) -> LogId {
        LogId::new(id)
    }

    fn at(offset: u64) -> Offset {
        Offset::new(offset)
    }

    #[test]
    fn the_lowest_cursor_is_the_slowest_bound_queues() {
        let logs = Logs::default();
        logs.set_queue(SHARD, log(1), vec![(log(9), at(5))]);
        logs.set_queue(SHARD, log(2), vec![(log(9), at(3)), (log(8), at(0))]);
        assert_eq!(logs.lowest_cursor(log(9)), Some(at(3)));
        logs.set_cursor(log(2), log(9), at(7));
        assert_eq!(logs.lowest_cursor(log(9)), Some(at(5)));
        logs.set_queue(SHARD, log(1), Vec::new());
        assert_eq!(logs.lowest_cursor(log(9)), Some(at(7)));
        logs.remove(log(2));
        assert_eq!(logs.lowest_cursor(log(9)), None);
        assert!(logs.bound_shards(log(8)).is_empty());
        assert_eq!(logs.shard(log(1)), Some(SHARD));
    }

    #[test]
    fn nothing_is_known_of_a_shard_without_a_replica_here() {
        let logs = Logs::default();
        logs.add_partition(SHARD, log(9), (at(0)..at(7)).into());
        logs.set_queue(OTHER, log(1), vec![(log(9), at(3))]);
        logs.set_configured(OTHER, 4);

        logs.leave(OTHER);

        assert_eq!(logs.lowest_cursor(log(9)), None);
        assert_eq!(logs.shard(log(1)), None);
        assert_eq!(logs.configured(OTHER), 0);
        assert_eq!(logs.shard(log(9)), Some(SHARD));
    }

    #[tokio::test]
    async fn a_reader_learns_of_growth_and_of_removal() {
        let logs = Logs::default();
        let sender = logs.add_partition(SHARD, log(9), Extent::default());
        let mut extent = logs.extent(log(9)).unwrap();
        sender.send_replace((at(0)..at(4)).into());
        extent.wait_for(|extent| extent.end > at(3)).await.unwrap();
        logs.remove(log(9));
        drop(sender);
        assert!(extent.wait_for(|extent| extent.end > at(9)).await.is_err());
        assert!(logs.extent(log(9)).is_none());
    }
}
