//! Reads one backup. Nothing is returned before its checksum has been verified.

use std::sync::Arc;

use bytes::Bytes;
use futures::lock::Mutex;
use futures::stream::BoxStream;
use millrace_host::Host;
use millrace_storage::{FrameChunk, ShardOutline};
use millrace_types::ShardId;

use crate::hosted::off_thread;
use crate::layout::{PackId, Part};
use crate::object::{ObjectFacts, fetch};
use crate::pack_list::PackList;
use crate::shard_index::ShardIndex;
use crate::{BackupError, BackupManifest, BackupName, Bucket, download};

/// A backup in a bucket whose manifest has been read; see [`choose`](crate::choose).
#[derive(Clone)]
pub struct Backup {
    pub(crate) host: Arc<dyn Host>,
    pub(crate) bucket: Arc<dyn Bucket>,
    name: BackupName,
    manifest: Arc<BackupManifest>,
    /// Read when it is first needed.
    pack_list: Arc<Mutex<Option<Arc<PackList>>>>,
}

impl Backup {
    pub(crate) fn new(
        host: &Arc<dyn Host>,
        bucket: &Arc<dyn Bucket>,
        name: BackupName,
        manifest: BackupManifest,
    ) -> Self {
        Self {
            host: Arc::clone(host),
            bucket: Arc::clone(bucket),
            name,
            manifest: Arc::new(manifest),
            pack_list: Arc::default(),
        }
    }

    /// `CLUSTER-ID/TIME`.
    #[must_use]
    pub const fn name(&self) -> &BackupName {
        &self.name
    }

    /// What the backup says about itself.
    #[must_use]
    pub fn manifest(&self) -> &BackupManifest {
        &self.manifest
    }

    /// Checks by listings that all objects exist and have their sizes. It reads no message.
    ///
    /// # Errors
    /// Names the first object that is missing or has another size; or the bucket has failed.
    pub async fn check_objects(&self) -> Result<(), BackupError> {
        let BackupName { cluster, time } = &self.name;
        let parts = cluster.list_parts(&*self.bucket, *time).await?;
        self.manifest.check_parts(&self.name, &parts)?;
        let list = self.pack_list().await?;
        list.check(&self.name, &cluster.list_packs(&*self.bucket).await?.sizes)
    }

    /// If the error is about a damaged pack, marks that in the bucket, so that no later backup
    /// builds on it.
    ///
    /// # Errors
    /// If the bucket cannot be written to.
    pub async fn mark_damage(&self, error: &BackupError) -> Result<(), BackupError> {
        if let BackupError::Damaged { key, .. } = error
            && let Some(pack) = key.rsplit('/').next().and_then(PackId::parse)
        {
            let key = self.name.cluster.damage_key(pack);
            self.bucket.put(&key, Vec::new()).await?;
        }
        Ok(())
    }

    /// The engine's snapshot of a shard.
    ///
    /// # Errors
    /// If the object is missing or damaged, or the bucket fails.
    pub async fn state(&self, shard: ShardId) -> Result<Bytes, BackupError> {
        let facts = &self.manifest.shard(shard)?.state;
        self.read(Part::State(shard), facts, |_, content| Ok(content))
            .await
    }

    /// The live offsets of a shard.
    ///
    /// # Errors
    /// As [`state`](Self::state).
    pub async fn outline(&self, shard: ShardId) -> Result<ShardOutline, BackupError> {
        Ok(self.index(shard).await?.outline)
    }

    /// The chunks with all live messages of a shard, in batches of a few MiB. They ascend by log
    /// and offset, do not overlap, and may have dead messages too. Some batches are read ahead.
    ///
    /// # Errors
    /// As [`state`](Self::state), also in the stream.
    pub async fn chunks(
        &self,
        shard: ShardId,
    ) -> Result<BoxStream<'static, Result<Vec<FrameChunk>, BackupError>>, BackupError> {
        Ok(download::chunks(self.clone(), self.index(shard).await?))
    }

    pub(crate) async fn index(&self, shard: ShardId) -> Result<ShardIndex, BackupError> {
        let facts = &self.manifest.shard(shard)?.outline;
        let list = self.pack_list().await?;
        let decode =
            move |key: &str, content: Bytes| ShardIndex::decode(key, &content, shard, &list);
        self.read(Part::Outline(shard), facts, decode).await
    }

    pub(crate) async fn pack_list(&self) -> Result<Arc<PackList>, BackupError> {
        // The lock is held while the list is read, so that shards in parallel read it once.
        let mut cached = self.pack_list.lock().await;
        if let Some(list) = &*cached {
            return Ok(Arc::clone(list));
        }
        let name = self.name.clone();
        let decode = move |_: &str, content: Bytes| PackList::decode(&name, &content);
        let list = self.read(Part::PackList, &self.manifest.packs, decode);
        let list = Arc::new(list.await?);
        *cached = Some(Arc::clone(&list));
        Ok(list)
    }

    async fn read<T: Send + 'static>(
        &self,
        part: Part,
        facts: &ObjectFacts,
        decode: impl FnOnce(&str, Bytes) -> Result<T, BackupError> + Send + 'static,
    ) -> Result<T, BackupError> {
        let (key, facts) = (self.name.key(part), facts.clone());
        let content = fetch(&*self.bucket, &key, facts.bytes).await?;
        let decoded = off_thread(&self.host, move || {
            facts.check(&key, &content)?;
            decode(&key, content)
        });
        decoded.await
    }
}

impl std::fmt::Debug for Backup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Backup({} in {})", self.name, self.bucket.url())
    }
}
