//! Compacts partitions: reads them on the leader, decides which messages go, and proposes that in
//! bounded steps. A pass that is interrupted has done no harm, and the next one starts again.
//!
//! Messages are removed in the order of their offsets, so a tombstone never goes before an older
//! message of its key.

mod keys;
mod pages;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use millrace_engine::command::{Command, CompactionAction, CompactionStep, PassEnd, Superseded};
use millrace_engine::{CompactionWork, Pass, SUPERSEDED_MAX, Uncounted};
use millrace_storage::records::framed_bytes;
use millrace_storage::{Store, StoredRecord};
use millrace_types::{ErrorCode, Offset, Refusal};

use super::Pumps;
use crate::node::Node;
use keys::KeyTable;
use pages::Pages;

/// Upper bound of the passes that run on a node at a time. With two, one large partition does not
/// hold up all others.
pub(super) const PASSES_MAX: usize = 2;
/// A pass waits while this many ranges of removed messages wait for a checkpoint. They take about
/// 60 bytes of memory each, on every replica.
pub(crate) const THINNED_RANGES_MAX: usize = 100_000;
/// The table of one pass takes at most this part of the memory for message bodies, in addition.
const TABLE_MEMORY_PARTS: u64 = 16;
/// Upper bound of the messages that one step covers, because it joins their spans.
const SCANNED_MAX: usize = 16_384;
/// Interval at which a pass that waits for a checkpoint looks again.
const CHECKPOINT_LOOK: Duration = Duration::from_millis(100);

/// The work on one partition.
struct Compactor<'a> {
    node: &'a Node,
    store: &'a Store,
    work: &'a CompactionWork,
    /// The number of the next step.
    number: u64,
}

/// Does the work of one shard in a task, one partition after the other.
pub(crate) fn start(node: &Arc<Node>, store: Arc<Store>, due: Arc<Vec<CompactionWork>>) {
    let owned = Arc::clone(node);
    Pumps::errand(node, async move {
        let (node, store) = (&*owned, &*store);
        for work in due.iter() {
            let _permit = node.pumps.passes.acquire().await;
            let mut compactor = Compactor {
                node,
                store,
                work,
                number: work.steps,
            };
            // Damage is reported where it is found, and all other reasons pass.
            if let Err(refusal) = compactor.run().await {
                tracing::debug!(log = %work.log, %refusal, "compaction is interrupted");
            }
        }
    });
}

fn record_bytes(record: &StoredRecord) -> u64 {
    framed_bytes(record.message.len()) as u64
}

impl<'a> Compactor<'a> {
    async fn run(&mut self) -> Result<(), Refusal> {
        match (&self.work.pass, &self.work.uncounted) {
            (Some(pass), _) => self.pass(pass).await,
            (None, Some(uncounted)) => self.recount(uncounted).await,
            (None, None) => Ok(()),
        }
    }

    async fn pass(&mut self, pass: &Pass) -> Result<(), Refusal> {
        let memory = self.node.options.memory_bytes_max / TABLE_MEMORY_PARTS;
        let secret = self.node.host.random().map_err(|error| {
            Refusal::new(ErrorCode::Internal, format!("no random bits: {error}"))
        })?;
        let mut table = KeyTable::new(memory, secret);
        let mut end = self.index(pass, &mut table).await?;
        if pass.has_expired || end.clean > pass.dirty.start {
            self.remove(pass, &table, &mut end).await?;
        }
        self.propose(CompactionAction::Finish(end)).await?;
        self.node.figures.compaction_passes.add(1);
        Ok(())
    }

    /// Fills the table with as many dirty messages as fit and are old enough.
    async fn index(&self, pass: &Pass, table: &mut KeyTable) -> Result<PassEnd, Refusal> {
        let mut end = PassEnd {
            clean: pass.dirty.end,
            expired: pass.expired,
            ..PassEnd::default()
        };
        let mut pages = self.pages(pass.dirty.clone())?;
        while let Some(page) = pages.next().await? {
            for record in page {
                end.dirty_since = record.stored_at;
                if record.stored_at > pass.stored_until || !table.add(&record) {
                    end.clean = record.offset;
                    return Ok(end);
                }
            }
        }
        Ok(end)
    }

    /// Removes the messages that the table supersedes, and expired tombstones.
    async fn remove(
        &mut self,
        pass: &Pass,
        table: &KeyTable,
        end: &mut PassEnd,
    ) -> Result<(), Refusal> {
        let offsets = self.work.offsets.clone();
        let mut pages = self.pages(offsets.start..end.clean)?;
        let (mut messages, mut from, mut read) = (Vec::new(), offsets.start, 0);
        while let Some(page) = pages.next().await? {
            for record in page {
                let (offset, verdict) = (record.offset, table.judge(&record));
                let is_newest = offset.plus(1) >= offsets.end;
                let has_expired = verdict.is_tombstone && offset < pass.expired && !is_newest;
                if verdict.is_superseded || has_expired {
                    let bytes = record_bytes(&record);
                    messages.push(Superseded { offset, bytes });
                } else {
                    end.oldest = end.oldest.or(Some(record.stored_at));
                    end.has_tombstones |= verdict.is_tombstone && offset >= pass.dirty.start;
                }
                read += 1;
                if messages.len() == SUPERSEDED_MAX || read == SCANNED_MAX {
                    let step = std::mem::take(&mut messages);
                    self.propose_removal(from..offset.plus(1), step).await?;
                    (from, read) = (offset.plus(1), 0);
                }
            }
        }
        self.propose_removal(from..end.clean, messages).await
    }

    async fn recount(&mut self, uncounted: &Uncounted) -> Result<(), Refusal> {
        let first = self.work.offsets.start;
        let (mut messages, mut bytes) = (0, 0);
        let mut pages = self.pages(first..uncounted.end)?;
        while let Some(page) = pages.next().await? {
            messages += page.len() as u64;
            bytes += page.iter().map(record_bytes).sum::<u64>();
        }
        let action = CompactionAction::Recount {
            first,
            surplus_messages: uncounted.messages.saturating_sub(messages),
            surplus_bytes: uncounted.bytes.saturating_sub(bytes),
        };
        self.propose(action).await
    }

    fn pages(&self, offsets: Range<Offset>) -> Result<Pages<'a>, Refusal> {
        Pages::new(self.node, self.store.shard(), self.work.log, offsets)
    }

    async fn propose_removal(
        &mut self,
        scanned: Range<Offset>,
        messages: Vec<Superseded>,
    ) -> Result<(), Refusal> {
        while self.store.thinned_ranges() >= THINNED_RANGES_MAX && !self.store.is_retired() {
            self.node.check_leads(self.store.shard())?;
            self.node.host.sleep(CHECKPOINT_LOOK).await;
        }
        let count = messages.len() as u64;
        let action = CompactionAction::Remove { scanned, messages };
        self.propose(action).await?;
        self.node.figures.compacted_messages.add(count);
        Ok(())
    }

    async fn propose(&mut self, action: CompactionAction) -> Result<(), Refusal> {
        let step = CompactionStep {
            revision: self.work.revision,
            number: self.number,
            action,
        };
        let command = Command::Compact {
            partition: self.work.log,
            step: Some(Box::new(step)),
        };
        let pending = self.node.start(self.store.shard(), command, Bytes::new());
        pending.answer().await?;
        self.number += 1;
        Ok(())
    }
}
