//! Fills an empty data directory from a backup, and founds a new cluster of one node in it.
//!
//! Promises: a backup that does not fit is refused before any of it is written. The directory
//! belongs to no cluster until every shard is complete and verified. A restore that was interrupted
//! keeps the shards that it had finished.

mod error;
mod forecast;
mod renewal;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::join;
use millrace_host::Host;
use millrace_replica::Members;
use millrace_storage::{
    BuildError, Covered, DataDir, FrameChunk, RestoreRecord, ShardBuilder, ShardOutline,
};
use millrace_types::{REPLICATION_DEFAULT, ShardId};

use self::renewal::Renewal;
use crate::Backup;
use crate::hosted::{off_thread, wall};

pub use error::RestoreError;
pub use forecast::{Expiring, RestoreForecast, catalogue_of, forecast};

/// The new cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreOptions {
    /// The bucket and the choice of backup, which the data directory remembers. Has no secret.
    pub source: String,
    /// Id of the new cluster; `None` derives one from the node's id.
    pub cluster_id: Option<String>,
    /// Address at which other nodes reach this one; empty if it accepts none.
    pub peer_address: String,
    /// Number of voters of a data shard, if there are enough nodes.
    pub replication: u32,
    /// Number of nodes with which the cluster begins. It takes no messages until each shard has as
    /// many voters as these nodes and its replication allow.
    pub nodes: u32,
    /// The cluster delivers nothing and lets nothing expire until it is resumed.
    pub is_held: bool,
    /// Disk space that has to be free after the restore.
    pub reserve_bytes: u64,
    /// The highest feature level that the node offers.
    pub feature_level_max: u32,
}

/// How far a restore has come, for another task to read.
#[derive(Debug, Default)]
pub struct RestoreProgress {
    bytes_done: AtomicU64,
    bytes: AtomicU64,
}

impl RestoreOptions {
    /// The options for a cluster of one node that is not held.
    #[must_use]
    pub fn alone(source: impl Into<String>) -> Self {
        Self {
            source: source.into(),
            cluster_id: None,
            peer_address: String::new(),
            replication: REPLICATION_DEFAULT,
            nodes: 1,
            is_held: false,
            reserve_bytes: 0,
            feature_level_max: u32::MAX,
        }
    }
}

impl RestoreProgress {
    /// Bytes of the backup that are on the disk.
    #[must_use]
    pub fn bytes_done(&self) -> u64 {
        self.bytes_done.load(Ordering::Relaxed).min(self.bytes())
    }

    /// Bytes of the backup that a restore downloads; 0 until one has begun.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    fn begin(&self, backup: &Backup, complete: &BTreeSet<ShardId>) {
        let (mut done, mut all) = (0_u64, 0_u64);
        for shard in &backup.manifest().shards {
            let bytes = shard.chunk_bytes.saturating_add(shard.state.bytes);
            all = all.saturating_add(bytes);
            if complete.contains(&shard.shard) {
                done = done.saturating_add(bytes);
            }
        }
        self.bytes_done.store(done, Ordering::Relaxed);
        self.bytes.store(all, Ordering::Relaxed);
    }

    fn advance(&self, bytes: usize) {
        self.bytes_done.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

/// Restores a backup into a directory that belongs to no cluster. Afterwards the directory is the
/// only node of a new cluster, which other nodes can join. May be called again after a failure or
/// a crash. A call that is cancelled may go on writing for a moment.
///
/// # Errors
/// See [`RestoreError`]. The directory belongs to no cluster then, unless it did before.
pub async fn restore_into(
    host: &Arc<dyn Host>,
    dir: &DataDir,
    backup: &Backup,
    options: &RestoreOptions,
    progress: &RestoreProgress,
) -> Result<(), RestoreError> {
    if let Some(cluster) = dir.cluster() {
        return Err(RestoreError::Occupied(cluster.id));
    }
    backup.check_objects().await?;
    let catalogue = catalogue_of(host, backup).await?;
    let renewal = Renewal::new(backup, &catalogue, (dir.node(), wall(host)), options)?;
    let renewal = Arc::new(renewal);
    drop(catalogue);

    let recipe = format!("{} {options:?}", backup.name());
    let recipe = Arc::new(crate::object::sha256_hex(recipe.as_bytes()));
    let (complete, free) = on_disk(host, (dir, &recipe), |dir, recipe| {
        Ok((dir.resume_restore(recipe)?, dir.free_bytes()?))
    })
    .await?;
    let shards = backup.manifest().shards.iter().map(|it| it.shard);
    let missing: Vec<ShardId> = shards.filter(|it| !complete.contains(it)).collect();
    let mut needed = options.reserve_bytes;
    for shard in &missing {
        let outline = backup.outline(*shard).await?;
        needed = needed.saturating_add(forecast::disk_bytes(backup, &outline));
    }
    RestoreError::check_room(needed, free)?;

    let record = RestoreRecord {
        source: options.source.clone(),
        cluster_id: renewal.founding.cluster_id().to_owned(),
    };
    let begin = |dir: &DataDir, recipe: &String| Ok(dir.begin_restore(record, recipe)?);
    on_disk(host, (dir, &recipe), begin).await?;
    progress.begin(backup, &complete);
    for shard in missing {
        build(host, (dir, &renewal), (backup, shard), progress).await?;
    }
    on_disk(host, (dir, &renewal), |dir, renewal| {
        Ok(dir.finish_restore(&renewal.founding, &renewal.added_replicas())?)
    })
    .await
}

/// Downloads one shard, and writes it. No write is under way when this returns.
async fn build(
    host: &Arc<dyn Host>,
    (dir, renewal): (&DataDir, &Arc<Renewal>),
    (backup, shard): (&Backup, ShardId),
    progress: &RestoreProgress,
) -> Result<(), RestoreError> {
    let (state, outline) = (backup.state(shard).await?, backup.outline(shard).await?);
    let state_bytes = state.len();
    let begin = move |dir: &DataDir, renewal: &Renewal| begin(dir, renewal, &state, outline);
    let (mut builder, covered, state) = on_disk(host, (dir, renewal), begin).await?;
    let failed = |error| RestoreError::of_shard(shard, error);
    let mut batches = backup.chunks(shard).await?;
    let mut next = batches.next().await;
    while let Some(batch) = next.transpose()? {
        let bytes = batch.iter().map(|chunk| chunk.bytes.len()).sum();
        let writing = off_thread(host, move || Ok(add(builder, &batch)));
        // The download goes on while the disk writes.
        let written;
        (written, next) = join(writing, batches.next()).await;
        builder = written?.map_err(failed)?;
        progress.advance(bytes);
    }
    let finished = off_thread(host, move || Ok(builder.finish(covered, state))).await?;
    finished.map_err(failed)?;
    progress.advance(state_bytes);
    Ok(())
}

/// Returns the builder of a shard, with the position and the state for its checkpoint.
fn begin(
    dir: &DataDir,
    renewal: &Renewal,
    state: &[u8],
    mut outline: ShardOutline,
) -> Result<(ShardBuilder, Covered, Bytes), RestoreError> {
    let shard = outline.shard;
    let state = renewal.renew(state, &mut outline)?;
    let members = Members::sole_encoded(renewal.replica(shard), dir.node());
    let covered = Covered {
        index: outline.index,
        term: outline.term,
        members: members.ok_or_else(|| RestoreError::invalid(shard, "it has no replica"))?,
    };
    let builder = ShardBuilder::new(dir, outline);
    let builder = builder.map_err(|error| RestoreError::of_shard(shard, error))?;
    Ok((builder, covered, state))
}

fn add(mut builder: ShardBuilder, chunks: &[FrameChunk]) -> Result<ShardBuilder, BuildError> {
    chunks.iter().try_for_each(|chunk| builder.add(chunk))?;
    Ok(builder)
}

/// Runs a job that blocks on the data directory.
async fn on_disk<Shared: Send + Sync + 'static, T: Send + 'static>(
    host: &Arc<dyn Host>,
    (dir, shared): (&DataDir, &Arc<Shared>),
    job: impl FnOnce(&DataDir, &Shared) -> Result<T, RestoreError> + Send + 'static,
) -> Result<T, RestoreError> {
    let (dir, shared) = (dir.clone(), Arc::clone(shared));
    off_thread(host, move || Ok(job(&dir, &shared))).await?
}
