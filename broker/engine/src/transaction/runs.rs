//! The offsets that open transactions have written, packed into a few bytes for each run of
//! neighbouring messages.
//!
//! A partition knows only the first run of a transaction, which holds its last stable offset. The
//! later runs are here, and only an abort reads them.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use millrace_types::{LogId, Offset, Refusal};
use serde::{Deserialize, Serialize};

use super::fault::LimitUse;
use super::{NAMESPACE_RUN_BYTES_MAX, Ticket, TransactionFault};
use crate::chunks::Chunks;
use crate::refusal::invalid;

/// A block with this many bytes is full. One more run still fits into 4 KiB.
const BLOCK_BYTES_MAX: usize = 4_064;
/// Bytes that a block counts besides its runs.
const BLOCK_OVERHEAD_BYTES: usize = 192;
/// A transaction with this many bytes of runs in one partition counts as long.
const LONG_BYTES_MIN: usize = 256;

/// Blocks by transaction, partition, and the offset of their first run.
pub(crate) type RunBlocks = Chunks<(Ticket, LogId, Offset), Arc<RunBlock>>;

/// Consecutive runs of one transaction in one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RunBlock {
    namespace: String,
    /// For each run but the last: its width and the distance to the next one, as varints.
    packed: Vec<u8>,
    last: Range<Offset>,
}

/// A block that has left the table.
pub(crate) struct TakenRuns {
    pub(crate) log: LogId,
    first: Offset,
    block: Arc<RunBlock>,
}

/// The later runs of all open transactions of a shard.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct LaterRuns {
    blocks: RunBlocks,
    /// By the namespace of the topic. Computed, not stored.
    bytes: BTreeMap<String, usize>,
}

impl RunBlock {
    const fn bytes(&self) -> usize {
        BLOCK_OVERHEAD_BYTES + self.packed.len()
    }

    fn push(&mut self, offsets: &Range<Offset>) {
        let Range { start, end } = self.last;
        if end != offsets.start {
            let run = (start.until(end), end.until(offsets.start));
            let packed = core::mem::take(&mut self.packed);
            self.packed = postcard::serialize_with_flavor(&run, packed).expect("a vector grows");
            self.last.start = offsets.start;
        }
        self.last.end = offsets.end;
    }
}

impl TakenRuns {
    /// The runs in ascending order.
    pub(crate) fn unpack(&self) -> Vec<Range<Offset>> {
        let (mut runs, mut at, mut packed) = (Vec::new(), self.first, &self.block.packed[..]);
        while let Ok(((width, distance), rest)) = postcard::take_from_bytes::<(u64, u64)>(packed) {
            runs.push(at..at.plus(width));
            (at, packed) = (at.plus(width).plus(distance), rest);
        }
        runs.push(self.block.last.clone());
        runs.retain(|run| !run.is_empty());
        runs
    }
}

impl LaterRuns {
    /// Decides about a later batch of a transaction; `None` if `begin` was not called for it.
    ///
    /// Long transactions get three quarters of the limit, so that short ones go on. Their refusal
    /// is final, because their producers wait for the batch before they commit.
    pub(crate) fn check(&self, ticket: Ticket, log: LogId) -> Option<Result<(), Refusal>> {
        let first = self.blocks.from((ticket, log, Offset::new(0))).next();
        let (_, first) = first.filter(|(key, _)| (key.0, key.1) == (ticket, log))?;
        let used = LimitUse {
            of_namespace: self.bytes.get(&first.namespace).copied().unwrap_or(0),
            of_shard: self.bytes.values().sum(),
        };
        let unit = "bytes for undecided batches";
        let within = |limit| TransactionFault::check_limit(&first.namespace, used, limit, unit);
        if first.packed.len() < LONG_BYTES_MIN {
            return Some(within(NAMESPACE_RUN_BYTES_MAX));
        }
        let advice = "abort this one, and commit more often or send larger batches";
        let checked = within(NAMESPACE_RUN_BYTES_MAX / 4 * 3);
        Some(checked.map_err(|it| invalid(format!("{}: {advice}", it.message))))
    }

    /// Adds a block that has one run. It is empty behind the first run of a transaction.
    pub(crate) fn begin(
        &mut self,
        ticket: Ticket,
        log: LogId,
        namespace: &str,
        last: Range<Offset>,
    ) {
        let (key, packed) = ((ticket, log, last.start), Vec::new());
        *self.bytes.entry(namespace.into()).or_default() += BLOCK_OVERHEAD_BYTES;
        let block = RunBlock {
            namespace: namespace.into(),
            packed,
            last,
        };
        self.blocks.insert(key, Arc::new(block));
    }

    /// Adds a batch. Returns false, and adds nothing, if `begin` was not called for it.
    pub(crate) fn push(&mut self, ticket: Ticket, log: LogId, offsets: &Range<Offset>) -> bool {
        let latest = self.blocks.last_upto_mut(&(ticket, log, offsets.start));
        let Some((_, block)) = latest.filter(|(key, _)| (key.0, key.1) == (ticket, log)) else {
            return false;
        };
        if block.packed.len() >= BLOCK_BYTES_MAX {
            let namespace = block.namespace.clone();
            self.begin(ticket, log, &namespace, offsets.clone());
            return true;
        }
        let (before, block) = (block.bytes(), Arc::make_mut(block));
        block.push(offsets);
        if let Some(bytes) = self.bytes.get_mut(&block.namespace) {
            *bytes += block.bytes() - before;
        }
        true
    }

    /// Removes the first block of a transaction.
    pub(crate) fn take(&mut self, ticket: Ticket) -> Option<TakenRuns> {
        let lowest = (ticket, LogId::new(0), Offset::new(0));
        let (&key, _) = self.blocks.from(lowest).next()?;
        let (_, log, first) = Some(key).filter(|key| key.0 == ticket)?;
        let block = self.blocks.remove(&key)?;
        match self.bytes.get_mut(&block.namespace) {
            Some(bytes) if *bytes > block.bytes() => *bytes -= block.bytes(),
            _ => {
                self.bytes.remove(&block.namespace);
            }
        }
        Some(TakenRuns { log, first, block })
    }

    pub(crate) fn freeze(&self) -> RunBlocks {
        self.blocks.clone()
    }

    pub(crate) fn thaw(blocks: RunBlocks) -> Self {
        let mut bytes: BTreeMap<String, usize> = BTreeMap::new();
        for block in blocks.values() {
            *bytes.entry(block.namespace.clone()).or_default() += block.bytes();
        }
        Self { blocks, bytes }
    }
}

#[cfg(test)]
mod tests {
    use millrace_types::{DedupKey, ErrorCode, ShardId};

    use super::*;

    #[test]
    fn the_limit_ends_long_transactions_and_spares_short_ones_and_other_namespaces() {
        let (mut runs, log) = (LaterRuns::default(), LogId::new(1));
        let [long, short, other] = [1, 2, 3].map(|serial| Ticket {
            coordinator: ShardId::new(1),
            key: DedupKey::new([0; 16]),
            serial,
        });
        let run = |at| Offset::new(at)..Offset::new(at + 1);
        for (ticket, namespace, count) in [(long, "a", 200), (short, "a", 9), (other, "b", 200)] {
            runs.begin(ticket, log, namespace, run(0));
            assert!((1..count).all(|at| runs.push(ticket, log, &run(2 * at))));
        }
        let mut codes = |used| {
            runs.bytes.insert("a".into(), used);
            [long, short, other].map(|it| runs.check(it, log)?.err().map(|it| it.code))
        };
        let (ends, waits) = (ErrorCode::InvalidArgument, ErrorCode::LimitReached);
        assert_eq!(codes(48 << 20), [None; 3]);
        assert_eq!(codes(49 << 20), [Some(ends), None, None]);
        assert_eq!(codes(65 << 20), [Some(ends), Some(waits), None]);
    }
}
