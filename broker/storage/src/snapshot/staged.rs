//! A snapshot that was received and is durable, but not in force.
//!
//! `promote` puts all of it in force, or nothing. If a crash interrupts it after the journal has
//! recorded the installation, `complete_install` does the rest.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use millrace_types::ShardId;

use super::layout;
use crate::checkpoint::{self, Checkpoint, Covered, Manifest};
use crate::data_dir::DataDir;
use crate::error::{Action, Corruption, DiskFailure, OpenError, failed};
use crate::journal::Installed;
use crate::store::{Store, files};

/// A received state that is not in force yet.
pub struct Staged {
    /// The store that is replaced.
    old: Arc<Store>,
    store: Arc<Store>,
    covered: Covered,
    snapshot: Bytes,
    path: PathBuf,
}

impl Staged {
    /// Makes a snapshot durable. Its segments are synced already, but their names are not.
    pub(super) fn write(
        old: &Arc<Store>,
        covered: Covered,
        manifest: Manifest,
        snapshot: Bytes,
    ) -> Result<Self, OpenError> {
        let (dir, shard) = (&old.dir, old.shard);
        let directory = files::directory(dir, shard);
        let synced = dir.disk().sync_dir(&directory);
        synced.map_err(failed(Action::Sync, &directory))?;
        let path = layout::ready(dir, shard, covered.index);
        let (of, state) = (covered.clone(), snapshot.clone());
        let mut file = checkpoint::write(&path, shard, of, manifest.clone(), state);
        while !file.step(&**dir.disk())? {}
        Ok(Self {
            old: Arc::clone(old),
            store: old.open_successor(&manifest)?,
            covered,
            snapshot,
            path,
        })
    }

    /// How far the snapshot reaches.
    #[must_use]
    pub const fn covered(&self) -> &Covered {
        &self.covered
    }

    /// The encoded state of the engine.
    #[must_use]
    pub const fn snapshot(&self) -> &Bytes {
        &self.snapshot
    }

    /// The store with the bodies of the snapshot.
    #[must_use]
    pub const fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// Puts the snapshot in force. Durable when it returns: the next start uses it. The replaced
    /// store can be read until `Store::remove`. Blocks on the disk.
    ///
    /// # Errors
    /// If the disk fails. It is unknown then which of the two states is in force.
    pub fn promote(&self) -> Result<(), DiskFailure> {
        let (dir, shard) = (&self.store.dir, self.store.shard);
        let target = checkpoint::path(dir, shard, self.covered.index);
        rename(dir, shard, &self.path, &target)?;
        self.old.hand_over(&self.store);
        checkpoint::remove_older(dir, shard, self.covered.index)?;
        layout::clean(dir, shard)
    }

    /// Removes the snapshot. Blocks on the disk.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn discard(self) -> Result<(), DiskFailure> {
        self.old.remove_import()
    }
}

/// Puts a snapshot in force that was installed according to the journal, if a crash came before
/// `promote` had done so. Must be called before the checkpoint of the shard is loaded.
///
/// # Errors
/// If the snapshot is missing or damaged, although it was durable, or if a disk operation fails.
pub fn complete_install(
    dir: &DataDir,
    shard: ShardId,
    installed: Installed,
) -> Result<(), OpenError> {
    let Installed { index, term, .. } = installed;
    let directory = dir.shard_path(shard);
    let created = dir.disk().create_dir_all(&directory);
    created.map_err(failed(Action::Create, &directory))?;
    if checkpoint::newest_index(dir, shard)?.is_some_and(|newest| newest >= index) {
        return Ok(());
    }
    let path = layout::ready(dir, shard, index);
    let found = Checkpoint::read(dir, shard, &path)?;
    let corrupt = |kind| OpenError::Corrupt {
        path: path.clone(),
        at: 0,
        kind,
    };
    let found = found.ok_or_else(|| corrupt(Corruption::Missing))?;
    if (found.covered.index, found.covered.term) != (index, term) {
        return Err(corrupt(Corruption::Content));
    }
    let target = checkpoint::path(dir, shard, index);
    rename(dir, shard, &path, &target)?;
    tracing::info!(%shard, %index, "finished the installation of a snapshot after a crash");
    Ok(())
}

fn rename(dir: &DataDir, shard: ShardId, from: &Path, to: &Path) -> Result<(), DiskFailure> {
    let (disk, directory) = (dir.disk(), dir.shard_path(shard));
    disk.rename(from, to)
        .map_err(failed(Action::Rename, from))?;
    let synced = disk.sync_dir(&directory);
    synced.map_err(failed(Action::Sync, &directory))
}
