//! Reads the chunks of a shard in the order of their logs and offsets.
//!
//! The chunks are taken in batches. A pack has its chunks in the same order, so what a batch needs
//! of a pack lies together, and one ranged request reads it.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use millrace_storage::FrameChunk;
use millrace_types::LogId;

use crate::hosted::off_thread;
use crate::layout::PackId;
use crate::pack::chunk_digest;
use crate::shard_index::{ShardIndex, StoredChunk};
use crate::{Backup, BackupError};

/// A batch ends when it has this size.
const BATCH_BYTES: u64 = 8 << 20;
/// Batches that are read at a time.
const BATCHES_IN_FLIGHT: usize = 4;
/// Requests of one batch at a time. It needs several if its chunks are from several backups.
const REQUESTS_IN_FLIGHT: usize = 8;
/// Dead bytes between two chunks that are read rather than making another request.
const GAP_BYTES_MAX: u64 = 256 << 10;
/// Dead bytes that a batch reads in all, which bounds its memory.
const BATCH_GAP_BYTES_MAX: u64 = 2 * BATCH_BYTES;

type Batch = Vec<(LogId, StoredChunk)>;

/// A range of a pack, and the chunks in it.
struct RangedRead {
    pack: usize,
    range: Range<u64>,
    chunks: Batch,
}

pub(crate) fn chunks(
    backup: Backup,
    index: ShardIndex,
) -> BoxStream<'static, Result<Vec<FrameChunk>, BackupError>> {
    let packs: Arc<[PackId]> = index.packs.into();
    let logs = index.outline.logs.into_iter().zip(index.chunks);
    let mut all = logs.flat_map(|(log, chunks)| {
        let log = log.log;
        chunks.into_iter().map(move |chunk| (log, chunk))
    });
    let batches = std::iter::from_fn(move || {
        let (mut batch, mut bytes) = (Batch::new(), 0);
        while bytes < BATCH_BYTES
            && let Some((log, chunk)) = all.next()
        {
            bytes += u64::from(chunk.extent.bytes) + size_of::<FrameChunk>() as u64;
            batch.push((log, chunk));
        }
        (!batch.is_empty()).then_some(batch)
    });
    let reads = batches.map(move |batch| read_batch(backup.clone(), Arc::clone(&packs), batch));
    stream::iter(reads).buffered(BATCHES_IN_FLIGHT).boxed()
}

async fn read_batch(
    backup: Backup,
    packs: Arc<[PackId]>,
    batch: Batch,
) -> Result<Vec<FrameChunk>, BackupError> {
    let mut reads = Vec::new();
    for read in merge(batch) {
        let key = backup.name().cluster.pack_key(packs[read.pack]);
        reads.push(read_range(backup.clone(), key, read).boxed());
    }
    let reads = stream::iter(reads).buffer_unordered(REQUESTS_IN_FLIGHT);
    let mut chunks: Vec<FrameChunk> = reads.try_concat().await?;
    chunks.sort_by_key(|chunk| (chunk.log, chunk.first));
    Ok(chunks)
}

fn merge(mut batch: Batch) -> Vec<RangedRead> {
    batch.sort_by_key(|(_, chunk)| (chunk.pack, chunk.extent.at));
    let mut reads = Vec::<RangedRead>::new();
    let mut gaps_left = BATCH_GAP_BYTES_MAX;
    for (log, chunk) in batch {
        let range = u64::from(chunk.extent.at)..chunk.extent.end();
        if let Some(last) = reads.last_mut()
            && last.pack == chunk.pack
            && let Some(gap) = range.start.checked_sub(last.range.end)
            && gap <= GAP_BYTES_MAX.min(gaps_left.max(chunk.extent.bytes.into()))
        {
            gaps_left = gaps_left.saturating_sub(gap);
            last.range.end = range.end;
            last.chunks.push((log, chunk));
        } else {
            reads.push(RangedRead {
                pack: chunk.pack,
                range,
                chunks: vec![(log, chunk)],
            });
        }
    }
    reads
}

async fn read_range(
    backup: Backup,
    key: String,
    read: RangedRead,
) -> Result<Vec<FrameChunk>, BackupError> {
    let content = backup.bucket.get(&key, Some(read.range.clone())).await?;
    off_thread(&backup.host, move || read.split(&key, &content)).await
}

impl RangedRead {
    fn split(&self, key: &str, content: &Bytes) -> Result<Vec<FrameChunk>, BackupError> {
        let Range { start, end } = self.range;
        if content.len() as u64 != end - start {
            let cause = format!("it ends before byte {end}");
            return Err(BackupError::damaged(key, cause));
        }
        let start = usize::try_from(start).expect("a chunk begins below 4 GiB");
        let chunks = self.chunks.iter().map(|(log, chunk)| {
            let at = chunk.extent.at as usize - start;
            let bytes = content.slice(at..at + chunk.extent.bytes as usize);
            if chunk_digest(&bytes) != chunk.extent.digest {
                return Err(BackupError::altered(key));
            }
            Ok(chunk.with_bytes(*log, bytes))
        });
        chunks.collect()
    }
}
