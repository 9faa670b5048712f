//! Uploads the objects of one backup but its manifest and marker.
//!
//! One pack is read from the shard while earlier ones are hashed and sent. Bodies are not copied,
//! except for small chunks.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::{Either, select, try_join};
use futures::stream::FuturesOrdered;
use futures::{FutureExt as _, StreamExt as _};
use millrace_host::Host;
use millrace_storage::{FrameChunk, LogRange};
use millrace_types::LogId;

use crate::hosted::off_thread;
use crate::layout::{PackId, Part};
use crate::object::{OBJECT_BYTES_MAX, ObjectFacts};
use crate::pack::{self, PACK_BYTES_MAX};
use crate::pack_list::PackEntry;
use crate::plan::ShardPlan;
use crate::shard_index::{ShardIndex, StoredChunk};
use crate::source::ShardSource;
use crate::{BackupError, BackupName, Bucket, Progress, ShardManifest, TakeOptions};

/// Packs in memory at a time, with the one that is being read.
const PACKS_IN_FLIGHT: usize = 4;
/// Ranges in one read, which may be a call to another node.
const RANGES_MAX: usize = 4096;

/// One attempt to write a backup.
pub(crate) struct Upload<'a> {
    pub(crate) host: &'a Arc<dyn Host>,
    pub(crate) bucket: &'a Arc<dyn Bucket>,
    pub(crate) progress: &'a Progress,
    pub(crate) options: &'a TakeOptions,
    pub(crate) name: BackupName,
    pub(crate) run: u64,
    pub(crate) started: Instant,
    /// Number of packs that were begun.
    pub(crate) packs: AtomicU32,
    /// Bytes that were let through by `pace`.
    pub(crate) paced: AtomicU64,
}

/// A pack in the bucket, with its chunks. Their `pack` is not set yet.
type SentPack = (PackEntry, Vec<(LogId, StoredChunk)>);

impl Upload<'_> {
    /// Uploads a shard. Returns its part of the manifest, and all packs that it needs.
    pub(crate) async fn shard(
        &self,
        source: Arc<dyn ShardSource>,
        mut plan: ShardPlan,
    ) -> Result<(ShardManifest, Vec<PackEntry>), BackupError> {
        let shard = source.outline().shard;
        let state = async {
            let state = source.state().await.map_err(BackupError::Cluster)?;
            self.part(Part::State(shard), state).await
        };
        let to_send = std::mem::take(&mut plan.to_send);
        let (state, sent) = try_join(state, self.send(&*source, to_send)).await?;
        let messages = source.outline().messages();

        let key = self.name.key(Part::Outline(shard));
        let indexed = off_thread(self.host, move || {
            let flawed = |flaw| BackupError::Internal(format!("{key} was not written: {flaw}"));
            let (index, packs) = index(&*source, plan, sent).map_err(flawed)?;
            Ok((index.encode(), index.chunk_bytes(), packs))
        });
        let (encoded, chunk_bytes, packs) = indexed.await?;
        let manifest = ShardManifest {
            shard,
            messages,
            chunk_bytes,
            state,
            outline: self.part(Part::Outline(shard), encoded.into()).await?,
        };
        Ok((manifest, packs))
    }

    /// Uploads an object of the backup's own directory.
    pub(crate) async fn part(
        &self,
        part: Part,
        content: Bytes,
    ) -> Result<ObjectFacts, BackupError> {
        let (key, bytes) = (self.name.key(part), content.len() as u64);
        if bytes > OBJECT_BYTES_MAX {
            return Err(too_large(key, bytes, OBJECT_BYTES_MAX));
        }
        self.progress.change(|now| now.bytes_total += bytes);
        let hashed = content.clone();
        let facts = off_thread(self.host, move || Ok(ObjectFacts::of(&hashed)));
        self.pace(bytes).await;
        self.bucket.put(&key, vec![content]).await?;
        self.progress.advance(bytes);
        facts.await
    }

    /// The keys of all packs that may have been written.
    pub(crate) fn pack_keys(&self) -> Vec<String> {
        let run = self.run;
        let ids = (0..self.packs.load(Ordering::Relaxed)).map(|number| PackId { run, number });
        ids.map(|id| self.name.cluster.pack_key(id)).collect()
    }

    async fn send(
        &self,
        source: &dyn ShardSource,
        mut ranges: VecDeque<LogRange>,
    ) -> Result<Vec<SentPack>, BackupError> {
        let mut sending = FuturesOrdered::new();
        let mut sent = Vec::new();
        while !ranges.is_empty() {
            if sending.len() == PACKS_IN_FLIGHT {
                sent.extend(sending.next().await.transpose()?);
            }
            let mut filling = self.fill(source, &mut ranges).boxed();
            let chunks = loop {
                match select(&mut filling, sending.next()).await {
                    Either::Left((chunks, _)) => break chunks?,
                    Either::Right((Some(pack), _)) => sent.push(pack?),
                    Either::Right((None, filling)) => break filling.await?,
                }
            };
            if !chunks.is_empty() {
                sending.push_back(self.send_pack(chunks).boxed());
            }
        }
        while let Some(pack) = sending.next().await {
            sent.push(pack?);
        }
        Ok(sent)
    }

    /// Reads the chunks for one pack.
    async fn fill(
        &self,
        source: &dyn ShardSource,
        ranges: &mut VecDeque<LogRange>,
    ) -> Result<Vec<FrameChunk>, BackupError> {
        let (mut chunks, mut bytes) = (Vec::new(), 0);
        while bytes < self.options.pack_bytes && !ranges.is_empty() {
            let asked = ranges.len().min(RANGES_MAX);
            let asked = &ranges.make_contiguous()[..asked];
            let read = source.read(asked, self.options.chunk_bytes).await;
            let mut read = read.map_err(BackupError::Cluster)?;
            read.advance(ranges);
            read.chunks.retain(|chunk| chunk.messages > 0);
            let more: u64 = read
                .chunks
                .iter()
                .map(|chunk| chunk.bytes.len() as u64)
                .sum();
            bytes += more;
            chunks.append(&mut read.chunks);
            self.pace(more).await;
        }
        Ok(chunks)
    }

    async fn send_pack(&self, chunks: Vec<FrameChunk>) -> Result<SentPack, BackupError> {
        let id = PackId {
            run: self.run,
            number: self.packs.fetch_add(1, Ordering::Relaxed),
        };
        let key = self.name.cluster.pack_key(id);
        let named = key.clone();
        let sealed = off_thread(self.host, move || {
            let Some(pack) = pack::seal(chunks.iter().map(|chunk| &chunk.bytes)) else {
                let bytes = chunks.iter().map(|chunk| chunk.bytes.len() as u64).sum();
                return Err(too_large(named, bytes, PACK_BYTES_MAX.into()));
            };
            let stored = chunks.iter().zip(&pack.extents).map(|(chunk, extent)| {
                let stored = StoredChunk {
                    first: chunk.first,
                    span: chunk.first.until(chunk.end),
                    messages: chunk.messages,
                    pack: 0,
                    extent: *extent,
                };
                (chunk.log, stored)
            });
            Ok((stored.collect::<Vec<_>>(), pack))
        });
        let (stored, pack) = sealed.await?;
        self.bucket.put(&key, pack.parts).await?;
        self.progress.advance(pack.bytes.into());
        let (bytes, digest) = (pack.bytes, pack.digest);
        Ok((PackEntry { id, bytes, digest }, stored))
    }

    /// Waits until so many bytes more are within the rate.
    async fn pace(&self, bytes: u64) {
        let all = self.paced.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let rate = u128::from(self.options.bytes_per_second_max);
        let Some(micros) = (u128::from(all) * 1_000_000).checked_div(rate) else {
            return;
        };
        let due = Duration::from_micros(micros.try_into().unwrap_or(u64::MAX));
        let passed = self.host.now().saturating_duration_since(self.started);
        if let Some(early) = due.checked_sub(passed) {
            self.host.sleep(early.min(self.options.timeout)).await;
        }
    }
}

/// Joins the chunks that stay with those that were sent, and checks the result as a reader would.
fn index(
    source: &dyn ShardSource,
    plan: ShardPlan,
    sent: Vec<SentPack>,
) -> Result<(ShardIndex, Vec<PackEntry>), &'static str> {
    let outline = source.outline().clone();
    let (mut packs, mut chunks) = (plan.packs, plan.chunks);
    for (entry, stored) in sent {
        for (log, chunk) in stored {
            let at = outline.logs.binary_search_by_key(&log, |log| log.log);
            let at = at.map_err(|_| "a chunk belongs to none of its logs")?;
            let pack = packs.len();
            chunks[at].push(StoredChunk { pack, ..chunk });
        }
        packs.push(entry);
    }
    for chunks in &mut chunks {
        chunks.sort_by_key(|chunk| chunk.first);
    }
    let index = ShardIndex {
        outline,
        packs: packs.iter().map(|pack| pack.id).collect(),
        chunks,
    };
    let pack_bytes: Vec<u32> = packs.iter().map(|pack| pack.bytes).collect();
    index.flaw(&pack_bytes).map_or(Ok((index, packs)), Err)
}

const fn too_large(key: String, bytes: u64, bytes_max: u64) -> BackupError {
    BackupError::TooLarge {
        key,
        bytes,
        bytes_max,
    }
}
