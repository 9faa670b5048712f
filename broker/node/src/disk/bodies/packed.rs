//! Reads packed batches: as they are stored, or as messages.

use millrace_records::{BatchError, KafkaBatch, PackedMessages};
use millrace_storage::{Corruption, Limits, PackedBatch, ReadError, Store, StoredRecord, Stretch};
use millrace_types::{LogId, Offset};

use super::Bodies;
use crate::base::options::ANSWER_BYTES_MAX;
use crate::disk::readers::INLINE_BYTES_MAX;
use crate::disk::unpacked::BatchKey;

/// Messages in the order of their offsets, within the limits of a read.
struct Gathered {
    records: Vec<StoredRecord>,
    bytes: u64,
    limits: Limits,
    /// True once a message did not fit. No later one may follow.
    is_full: bool,
}

impl Bodies {
    /// As `Store::read_packed`, for batches below `end`.
    ///
    /// # Errors
    /// When the batches cannot be read.
    pub(crate) async fn packed(
        &self,
        log: LogId,
        from: Offset,
        end: Offset,
        limits: Limits,
    ) -> Result<Vec<PackedBatch>, ReadError> {
        let found = if self.store.begins_resident(log, from) {
            self.store.read_packed(log, from, limits)
        } else {
            let size =
                |it: &Vec<PackedBatch>| it.iter().map(|it| it.bytes.len() as u64).sum::<u64>();
            let read = move |store: &Store| store.read_packed(log, from, limits);
            self.in_order(log, from, read, size).await
        };
        let mut batches = found.inspect_err(|error| self.note(error))?;
        batches.retain(|batch| batch.offsets.end <= end);
        Ok(batches)
    }

    /// The first messages of a stretch, at least one.
    pub(super) async fn unpack(
        &self,
        log: LogId,
        stretch: Stretch,
        mut limits: Limits,
    ) -> Result<Vec<StoredRecord>, ReadError> {
        limits.bytes_max = limits.bytes_max.min(ANSWER_BYTES_MAX);
        let mut all = Gathered {
            records: Vec::new(),
            bytes: 0,
            limits,
            is_full: false,
        };
        let mut singles = stretch.records.into_iter().peekable();
        for packed in stretch.packed {
            while let Some(record) = singles.next_if(|it| it.offset < packed.offsets.start) {
                all.add(record);
            }
            if all.is_full {
                break;
            }
            all = self.add_batch(all, log, packed).await?;
        }
        singles.for_each(|record| all.add(record));
        Ok(all.records)
    }

    async fn add_batch(
        &self,
        all: Gathered,
        log: LogId,
        packed: PackedBatch,
    ) -> Result<Gathered, ReadError> {
        let first = packed.offsets.start;
        let damaged = |cause| self.damaged(log, first, &cause);
        let batch = KafkaBatch::stored(packed.bytes.clone()).map_err(damaged)?;
        let checksum = batch.checksum();
        let key = BatchKey {
            log,
            first,
            checksum,
        };
        let records = self.readers.records(&self.host, &self.store, (key, &batch));
        let records = records.await.map_err(damaged)?;
        let is_small = records.len() <= INLINE_BYTES_MAX;
        let messages = batch.messages(records);
        let all = match is_small {
            true => all.with(&packed, messages),
            false => self.on_disk(move |_| all.with(&packed, messages)).await?,
        };
        all.map_err(damaged)
    }

    /// A batch is checked before it is stored, so one that cannot be unpacked is damaged.
    fn damaged(&self, log: LogId, first: Offset, cause: &BatchError) -> ReadError {
        tracing::error!(%log, %first, %cause, "a packed batch cannot be read");
        let error = ReadError::Corrupt {
            path: format!("shards/{}/segments", self.shard()).into(),
            at: 0,
            kind: Corruption::Content,
        };
        self.note(&error);
        error
    }
}

impl Gathered {
    fn add(&mut self, record: StoredRecord) {
        self.bytes += record.message.len() as u64;
        self.is_full |= self.bytes > self.limits.bytes_max && !self.records.is_empty();
        if !self.is_full {
            self.records.push(record);
            self.is_full = self.records.len() >= self.limits.messages_max;
        }
    }

    fn with(
        mut self,
        packed: &PackedBatch,
        mut messages: PackedMessages,
    ) -> Result<Self, BatchError> {
        let live = packed.live.iter();
        for offset in live.flat_map(|it| it.start.get()..it.end.get()) {
            if self.is_full {
                break;
            }
            self.add(StoredRecord {
                offset: Offset::new(offset),
                stored_at: packed.stored_at,
                message: messages.at(offset - packed.offsets.start.get())?,
            });
        }
        Ok(self)
    }
}
