//! Reads a whole backup and checks it as a restore would, without a disk.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, stream};
use millrace_storage::{FrameChunk, ShardCheck};
use millrace_types::{LogId, ShardId};

use crate::hosted::off_thread;
use crate::layout::Part;
use crate::object::{check_size, fetch};
use crate::pack::{self, PackDigest};
use crate::pack_list::PackEntry;
use crate::shard_index::{ShardIndex, StoredChunk};
use crate::{Backup, BackupError, Progress, ProgressSnapshot, Stage};

/// Packs that are read at a time.
const PACKS_IN_FLIGHT: usize = 4;

/// What a sound backup has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Verified {
    /// Its objects, with the manifest.
    pub objects: u64,
    /// Their size, without the manifest.
    pub bytes: u64,
    /// Its live messages.
    pub messages: u64,
}

/// Verifies several backups of one bucket, and reads the packs that they share only once.
#[derive(Debug, Default)]
pub struct Verifier {
    /// The packs that were found sound, by key.
    sound: BTreeMap<String, PackDigest>,
}

/// Reads every byte of a backup. Checks all checksums, and that each live message is there.
///
/// # Errors
/// Names the first object that is missing, cut or altered; or the bucket has failed.
pub async fn verify(backup: &Backup, progress: &Progress) -> Result<Verified, BackupError> {
    Verifier::default().verify(backup, progress).await
}

impl Verifier {
    /// Like [`verify`], but skips the packs that an earlier call has found sound.
    ///
    /// # Errors
    /// As [`verify`].
    pub async fn verify(
        &mut self,
        backup: &Backup,
        progress: &Progress,
    ) -> Result<Verified, BackupError> {
        let manifest = backup.manifest();
        progress.change(|now| {
            *now = ProgressSnapshot {
                stage: Stage::Verifying,
                bytes_total: manifest.bytes,
                moment: Some(manifest.moment),
                ..ProgressSnapshot::default()
            };
        });
        backup.check_objects().await?;
        progress.advance(manifest.packs.bytes);
        for shard in &manifest.shards {
            backup.state(shard.shard).await?;
            progress.advance(shard.state.bytes + shard.outline.bytes);
            self.verify_packs(backup, shard.shard, progress).await?;
        }
        let packs = backup.pack_list().await?.packs.len();
        Ok(Verified {
            objects: (1 + manifest.parts().len() + packs) as u64,
            bytes: manifest.bytes,
            messages: manifest.messages(),
        })
    }

    async fn verify_packs(
        &mut self,
        backup: &Backup,
        shard: ShardId,
        progress: &Progress,
    ) -> Result<(), BackupError> {
        let (index, list) = (backup.index(shard).await?, backup.pack_list().await?);
        let outline_key = backup.name().key(Part::Outline(shard));
        let mut reads = Vec::new();
        for (id, chunks) in index.packs.iter().zip(by_pack(&index)) {
            let entry = *list.find(*id).expect("checked when the outline was read");
            let key = backup.name().cluster.pack_key(*id);
            if self.sound.get(&key) == Some(&entry.digest) {
                progress.advance(entry.bytes.into());
            } else {
                reads.push(read_pack(backup.clone(), key, entry, chunks).boxed());
            }
        }
        let is_whole = reads.len() == index.packs.len();
        let damaged = |error| BackupError::damaged(&outline_key, format!("{error}"));
        let mut check = ShardCheck::new(index.outline).map_err(damaged)?;
        let mut reads = stream::iter(reads).buffered(PACKS_IN_FLIGHT);
        while let Some(read) = reads.next().await {
            let (key, entry, chunks) = read?;
            let named = key.clone();
            let checked = off_thread(&backup.host, move || {
                let added = chunks.iter().try_for_each(|chunk| check.add(chunk));
                added.map_err(|error| BackupError::damaged(&named, error.to_string()))?;
                Ok(check)
            });
            check = checked.await?;
            self.sound.insert(key, entry.digest);
            progress.advance(entry.bytes.into());
        }
        if is_whole {
            check.finish().map_err(damaged)?;
        }
        Ok(())
    }
}

fn by_pack(index: &ShardIndex) -> Vec<Vec<(LogId, StoredChunk)>> {
    let mut packs = vec![Vec::new(); index.packs.len()];
    for (log, chunk) in index.all() {
        packs[chunk.pack].push((log, chunk));
    }
    packs
}

/// Reads and checks a whole pack, and returns the wanted chunks.
pub(crate) async fn read_pack(
    backup: Backup,
    key: String,
    entry: PackEntry,
    wanted: Vec<(LogId, StoredChunk)>,
) -> Result<(String, PackEntry, Vec<FrameChunk>), BackupError> {
    let content: Bytes = fetch(&*backup.bucket, &key, entry.bytes.into()).await?;
    let checked = off_thread(&backup.host, move || {
        check_size(&key, entry.bytes.into(), Some(content.len() as u64))?;
        let extents = pack::walk(&content, &entry.digest);
        let extents = extents.ok_or_else(|| BackupError::altered(&key))?;
        let mut chunks = Vec::with_capacity(wanted.len());
        for (log, chunk) in wanted {
            if extents.get(&chunk.extent.at) != Some(&chunk.extent) {
                let cause = "it lacks a chunk that the outline names";
                return Err(BackupError::damaged(&key, cause));
            }
            let at = chunk.extent.at as usize;
            chunks.push(chunk.with_bytes(log, content.slice(at..at + chunk.extent.bytes as usize)));
        }
        Ok((key, entry, chunks))
    });
    checked.await
}
