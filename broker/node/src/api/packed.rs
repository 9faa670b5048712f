//! Packed batches: checks one that arrives unchecked, and hands stored ones out as they are.

use std::ops::Range;

use millrace_records::{BatchError, KafkaBatch, PackableBatch, unpacked_bytes_max};
use millrace_storage::{Limits, PackedBatch};
use millrace_types::{Address, BATCH_MESSAGES_MAX, Offset, Refusal};

use super::Broker;
use crate::model::requests::Isolation;
use crate::shards::placement::load::work_of_read;

/// A batch may unpack to one part in this many of the memory for message bodies. A front of a node
/// with the same memory allows a little less.
const UNPACKING_PARTS: u64 = 8;
/// Upper bound of the batches in one answer.
const BATCHES_MAX: usize = BATCH_MESSAGES_MAX as usize;

/// The packed batches of a partition from an offset on.
#[derive(Clone, Debug)]
pub struct PackedAnswer {
    /// They follow each other without a gap, and the first has the offset that was asked for.
    pub batches: Vec<PackedBatch>,
    /// True if one answer cannot have more batches.
    pub is_full: bool,
    /// Offsets that the partition holds.
    pub available: Range<Offset>,
}

impl Broker {
    /// [`KafkaBatch::check`] within the memory of this node.
    ///
    /// # Errors
    /// As that check.
    pub async fn check_packed(
        &self,
        batch: &KafkaBatch,
    ) -> Result<Option<PackableBatch>, BatchError> {
        let core = &self.core;
        let limit = unpacked_bytes_max(core.options.memory_bytes_max / UNPACKING_PARTS);
        let readers = &core.disk.readers;
        let checking = readers.unpacking(&core.host, (batch, limit), KafkaBatch::check);
        checking.await
    }

    /// Reads packed batches from this node's replica, up to the first message that is stored in
    /// another way. The last batch may exceed `bytes_max`. `None` if the replica does not have the
    /// offset, unless it leads and the partition ends there.
    ///
    /// # Errors
    /// As `read`.
    pub async fn read_packed(
        &self,
        address: &Address,
        partition: u32,
        from: Offset,
        bytes_max: u64,
    ) -> Result<Option<PackedAnswer>, Refusal> {
        self.read_packed_isolated(address, partition, from, bytes_max, Isolation::Committed)
            .await
    }

    /// As `read_packed`, with a choice of how far the reader sees.
    ///
    /// # Errors
    /// As `read`.
    pub async fn read_packed_isolated(
        &self,
        address: &Address,
        partition: u32,
        from: Offset,
        bytes_max: u64,
        isolation: Isolation,
    ) -> Result<Option<PackedAnswer>, Refusal> {
        let Some(available) = self.held_isolated(address, partition, isolation) else {
            return Ok(None);
        };
        let has_offset = available.contains(&from);
        if !(has_offset || (from == available.end && self.leads(address, partition)?)) {
            return Ok(None);
        }
        let (shard, log) = self.partition(address, partition)?;
        let (bodies, mut batches) = (self.bodies(shard)?, Vec::new());
        if has_offset {
            let limits = Limits {
                messages_max: BATCHES_MAX,
                bytes_max,
            };
            let found = bodies.packed(log, from, available.end, limits).await;
            batches = found.map_err(|error| bodies.unreadable(&error))?;
            let sizes = batches.iter().map(|batch| batch.bytes.len());
            self.core.add_work(shard, work_of_read(sizes));
        }
        Ok(Some(PackedAnswer {
            is_full: batches.len() == BATCHES_MAX,
            batches,
            available,
        }))
    }
}
