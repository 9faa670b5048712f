//! Reads message bodies without blocking the caller: from memory at once, and from the disk on the
//! host's blocking threads. If a read finds damage, the shard is quarantined.

mod packed;

use std::io;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use millrace_host::Host;
use millrace_storage::{Action, Limits, ReadError, Store, StoredRecord, Stretch};
use millrace_types::{ErrorCode, LogId, Offset, Refusal, ShardId, Wall};

use super::background::wall_ms;
use super::readers::Readers;
use crate::base::options::{ANSWER_BYTES_MAX, DISK_READ_WAIT_MAX, WRAPPING_BYTES_MAX};
use crate::base::refusals::quarantined;

/// A message far from the end of its log is old after this time. Its reader gives way to others.
const OLD_AFTER_MS: u64 = 60_000;

/// One result for each requested message.
pub(crate) type ReadResults = Vec<Result<StoredRecord, ReadError>>;

/// A replica that was opened.
#[derive(Clone)]
pub(crate) struct Hosted {
    /// The message bodies.
    pub(crate) store: Arc<Store>,
    /// Damage that the scrubber or a read has found since the replica was opened.
    pub(crate) damage: Damage,
}

/// The first reason why a replica does not serve; empty if it serves.
pub(crate) type Damage = Arc<OnceLock<String>>;

/// Reads the message bodies of one shard.
#[derive(Clone)]
pub(crate) struct Bodies {
    store: Arc<Store>,
    host: Arc<dyn Host>,
    readers: Arc<Readers>,
    damage: Damage,
}

/// True if a read from `from` on has passed no offset before its last record.
pub(crate) fn is_dense(from: Offset, found: &[StoredRecord]) -> bool {
    (found.last()).is_none_or(|last| from.until(last.offset) < found.len() as u64)
}

impl Bodies {
    /// Reads from this replica, with the node's limit of concurrent reads. Damage is reported to
    /// the slot of the shard.
    pub(crate) fn new(hosted: Hosted, host: Arc<dyn Host>, readers: Arc<Readers>) -> Self {
        let Hosted { store, damage } = hosted;
        Self {
            store,
            host,
            readers,
            damage,
        }
    }

    /// The shard of these bodies.
    pub(crate) fn shard(&self) -> ShardId {
        self.store.shard()
    }

    /// Whether a snapshot has replaced this store. Newer messages are in the new one.
    pub(crate) fn is_replaced(&self) -> bool {
        self.store.is_retired()
    }

    /// Reads the messages at these offsets, with one result for each. Stops at about `bytes_max`
    /// bytes or when one answer is full, but always reads the first message.
    pub(crate) async fn each(
        &self,
        log: LogId,
        offsets: Vec<Offset>,
        bytes_max: u64,
    ) -> ReadResults {
        if let Some(found) = self.each_resident(log, &offsets, bytes_max) {
            return found;
        }
        let found = self.on_disk(move |store| store.read_each(log, &offsets, bytes_max));
        self.fit_answer(found.await.unwrap_or_else(|error| vec![Err(error)]))
    }

    /// As `each`; `None` if that needs the disk.
    pub(crate) fn each_resident(
        &self,
        log: LogId,
        offsets: &[Offset],
        bytes_max: u64,
    ) -> Option<ReadResults> {
        if offsets.is_empty() {
            return Some(Vec::new());
        }
        let is_resident = self.store.are_resident(log, offsets);
        is_resident.then(|| self.fit_answer(self.store.read_each(log, offsets, bytes_max)))
    }

    /// Keeps the results that fit one answer, and notes damage among them.
    fn fit_answer(&self, mut found: ReadResults) -> ReadResults {
        let sizes = found.iter().map(|record| record.as_ref().map_or(0, bytes));
        found.truncate(fitting(sizes));
        let errors = found.iter().filter_map(|record| record.as_ref().err());
        errors.for_each(|error| self.note(error));
        found
    }

    /// Reads messages from `from` up to `end`, as many as fit one answer. Packed batches are
    /// unpacked.
    ///
    /// # Errors
    /// When the messages cannot be read.
    pub(crate) async fn range(
        &self,
        log: LogId,
        from: Offset,
        end: Offset,
        limits: Limits,
    ) -> Result<Vec<StoredRecord>, ReadError> {
        Ok(self.range_with_batches(log, from, end, limits).await?.0)
    }

    /// As `range`, with `Stretch::batches`.
    pub(crate) async fn range_with_batches(
        &self,
        log: LogId,
        from: Offset,
        end: Offset,
        limits: Limits,
    ) -> Result<(Vec<StoredRecord>, Vec<Bytes>), ReadError> {
        if from >= end {
            return Ok(Default::default());
        }
        let mut found = self.stretch(log, from, limits).await?;
        let batches = std::mem::take(&mut found.batches);
        let mut records = match found.packed.is_empty() {
            true => found.records,
            false => Box::pin(self.unpack(log, found, limits)).await?,
        };
        // The store may have messages that are not applied yet. Readers must not see them.
        records.retain(|record| record.offset < end);
        records.truncate(fitting(records.iter().map(bytes)));
        Ok((records, batches))
    }

    /// Reads messages and packed batches as they are stored, also those that are not applied yet.
    pub(crate) async fn stretch(
        &self,
        log: LogId,
        from: Offset,
        limits: Limits,
    ) -> Result<Stretch, ReadError> {
        let found = if self.store.begins_resident(log, from) {
            self.store.read_stretch(log, from, limits)
        } else {
            let size = |it: &Stretch| {
                let packed = it.packed.iter().map(|batch| batch.bytes.len() as u64);
                it.records.iter().map(bytes).chain(packed).sum::<u64>()
            };
            let read = move |store: &Store| store.read_stretch(log, from, limits);
            self.in_order(log, from, read, size).await
        };
        found.inspect_err(|error| self.note(error))
    }

    /// The offset of the first message of a partition that was stored at `wall` or later.
    ///
    /// # Errors
    /// When the messages cannot be read.
    pub(crate) async fn offset_at(
        &self,
        log: LogId,
        wall: Wall,
    ) -> Result<Option<Offset>, ReadError> {
        let found = self.on_disk(move |store| store.offset_at(log, wall)).await;
        found.flatten().inspect_err(|error| self.note(error))
    }

    /// Runs a read from the disk that begins at `from`. If the messages there are old, it gives way
    /// to publishers and to other readers.
    async fn in_order<T: Send + 'static>(
        &self,
        log: LogId,
        from: Offset,
        read: impl FnOnce(&Store) -> Result<T, ReadError> + Send + 'static,
        size: fn(&T) -> u64,
    ) -> Result<T, ReadError> {
        let (host, readers) = (&*self.host, &self.readers);
        let is_old = |at: Wall| wall_ms(host).saturating_sub(at.as_millis()) >= OLD_AFTER_MS;
        let mut place = None;
        if self.store.far_behind(log, from).is_some_and(is_old) {
            let free = self
                .host
                .within(DISK_READ_WAIT_MAX, readers.old_places.acquire());
            place = Some(Box::pin(free).await.ok_or_else(|| self.timed_out())?);
            readers.background.give_way(host).await;
        }
        let found = self.on_disk(read).await.flatten()?;
        if place.is_some() {
            readers.background.count(size(&found));
        }
        Ok(found)
    }

    fn timed_out(&self) -> ReadError {
        ReadError::Io {
            path: format!("shards/{}/segments", self.store.shard()).into(),
            action: Action::Read,
            source: io::ErrorKind::TimedOut.into(),
        }
    }

    /// Runs a read on a blocking thread, within the limit of concurrent reads. If the disk is too
    /// slow, the caller gets an error, but the read occupies its place until the disk answers.
    async fn on_disk<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Store) -> T + Send + 'static,
    ) -> Result<T, ReadError> {
        let reading = async {
            let permit = Arc::clone(&self.readers.places).acquire_owned().await;
            let store = Arc::clone(&self.store);
            let reading = millrace_host::blocking(&self.host, move || {
                let _permit = permit;
                read(&store)
            });
            reading.await
        };
        match self.host.within(DISK_READ_WAIT_MAX, reading).await {
            Some(Some(records)) => Ok(records),
            // Only a stopped host or a panic in the store leads here. The node cannot continue
            // then.
            Some(None) => {
                std::panic::resume_unwind(Box::new("a read of stored messages has ended"))
            }
            None => Err(self.timed_out()),
        }
    }

    /// Quarantines the shard if the error means damage. Keeps the first reason.
    fn note(&self, error: &ReadError) {
        let is_damage = matches!(error, ReadError::Corrupt { .. });
        if is_damage && self.damage.set(error.to_string()).is_ok() {
            let shard = self.store.shard();
            tracing::error!(%shard, %error, "shard quarantined: it does not serve, the others do");
        }
    }

    /// The refusal for a message that cannot be read.
    pub(crate) fn unreadable(&self, error: &ReadError) -> Refusal {
        let shard: ShardId = self.store.shard();
        let code = match error {
            ReadError::Corrupt { .. } => return quarantined(shard, &error.to_string()),
            // A later attempt may succeed.
            ReadError::Io { .. } => ErrorCode::ShardUnavailable,
            ReadError::Discarded { .. } | ReadError::Missing { .. } => ErrorCode::Internal,
        };
        Refusal::new(code, format!("a stored message cannot be read: {error}"))
    }
}

fn bytes(record: &StoredRecord) -> u64 {
    record.message.len() as u64
}

/// How many messages of these sizes fit one encoded answer. The first one always fits.
fn fitting(sizes: impl Iterator<Item = u64>) -> usize {
    let mut total = 0_u64;
    let fit = sizes.take_while(|bytes| {
        total = total.saturating_add(bytes + WRAPPING_BYTES_MAX);
        total <= ANSWER_BYTES_MAX
    });
    fit.count().max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_wraps_messages_counts_and_the_first_always_fits() {
        let each = 42_000;
        let fit = fitting(std::iter::repeat_n(each, 1_000)) as u64;
        assert!(fit * (each + WRAPPING_BYTES_MAX) <= ANSWER_BYTES_MAX);
        assert!((fit + 1) * (each + WRAPPING_BYTES_MAX) > ANSWER_BYTES_MAX);
        assert_eq!(fitting([ANSWER_BYTES_MAX, 1].into_iter()), 1);
        assert_eq!(fitting([1, ANSWER_BYTES_MAX].into_iter()), 1);
    }
}
