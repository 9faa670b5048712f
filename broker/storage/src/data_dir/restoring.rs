//! Fills a data directory from a backup. The file `DIR/restore` says where its data is from.
//!
//! The directory belongs to no cluster until all shards are complete. One write of the identity
//! then assigns the cluster and all replicas. Before that write, the directory can neither found
//! nor join a cluster, so a part of a backup is never served.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::{MutexGuard, PoisonError};

use millrace_types::{Founding, ReplicaId, ShardId};
use serde::{Deserialize, Serialize};

use super::{BelongError, DataDir, outdated};
use crate::checkpoint::Checkpoint;
use crate::disk::Disk;
use crate::envelope::{self, Kind};
use crate::error::{Action, DiskFailure, OpenError, failed};

const RESTORE: Kind = Kind {
    magic: *b"MRRESTOR",
    version: 1,
    // Three texts within their bounds.
    payload_bytes_max: 16 << 10,
};

/// Upper bound of each text of a [`RestoreRecord`], in bytes: a long path, and a backup's name.
pub const RESTORE_TEXT_BYTES_MAX: usize = 4_608;

/// The restore that a directory's data comes from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreRecord {
    /// The bucket and the choice of backup, as the node was given them. Has no secret.
    pub source: String,
    /// Id of the new cluster.
    pub cluster_id: String,
}

/// Payload of the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RestoreFile {
    record: RestoreRecord,
    content: RestoreContent,
}

/// What the shards of a directory without a cluster are. Variants keep their positions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum RestoreContent {
    /// There are none: the node joins a cluster that another node has restored.
    Nothing,
    /// Each shard with a checkpoint is complete, and was built by this recipe.
    Building(String),
    /// They are being removed.
    Leftovers,
}

impl RestoreFile {
    pub(super) fn read(disk: &dyn Disk, directory: &Path) -> Result<Option<Self>, OpenError> {
        outdated::read_one(disk, &directory.join("restore"), RESTORE)
    }

    pub(super) fn has_shards(&self) -> bool {
        self.content != RestoreContent::Nothing
    }
}

impl DataDir {
    /// The source from which this directory's cluster was restored; `None` if it was not.
    #[must_use]
    pub fn restored_from(&self) -> Option<String> {
        let record = self.restore().clone()?.record;
        (self.cluster()?.id == record.cluster_id).then_some(record.source)
    }

    /// The source of a restore that was begun in this directory, and not finished.
    #[must_use]
    pub fn unfinished_restore(&self) -> Option<String> {
        let file = self.restore().clone()?;
        (file.has_shards() && self.cluster().is_none()).then_some(file.record.source)
    }

    /// Returns the shards that an earlier attempt has completed by the same recipe, and removes all
    /// other files of that attempt. Writes nothing if there was none. `recipe` has to name all that
    /// the content of a shard depends on.
    ///
    /// # Errors
    /// If the directory belongs to a cluster, or the disk fails.
    pub fn resume_restore(&self, recipe: &str) -> Result<BTreeSet<ShardId>, BelongError> {
        self.check_unassigned()?;
        let content = self.restore().as_ref().map(|file| file.content.clone());
        if content != Some(RestoreContent::Building(recipe.into())) {
            self.abandon_restore()?;
            return Ok(BTreeSet::new());
        }
        let mut complete = BTreeSet::new();
        for shard in self.begun_shards()? {
            match Checkpoint::load(self, shard) {
                Ok(Some(_)) => complete.extend([shard]),
                Ok(None) => self.clear(shard)?,
                // Nothing of an attempt with a damaged checkpoint is trusted.
                Err(_) => {
                    self.abandon_restore()?;
                    return Ok(BTreeSet::new());
                }
            }
        }
        Ok(complete)
    }

    /// Marks the directory as being restored, after `resume_restore` with the same recipe. Shards
    /// may be built from now on. Durable when it returns.
    ///
    /// # Errors
    /// If the directory belongs to a cluster, a text is too long, or the disk fails.
    pub fn begin_restore(&self, record: RestoreRecord, recipe: &str) -> Result<(), BelongError> {
        self.check_unassigned()?;
        self.write_restore(record, RestoreContent::Building(recipe.into()))
    }

    /// Founds the new cluster with the shards that were built. `added` has the replicas of those
    /// that the founding record does not count. Durable when it returns.
    ///
    /// # Errors
    /// As `found`.
    pub fn finish_restore(
        &self,
        founding: &Founding,
        added: &[(ShardId, ReplicaId)],
    ) -> Result<(), BelongError> {
        self.check_unassigned()?;
        self.found_with(founding, added)
    }

    /// Records that the cluster which this node is about to join was restored. Removes what an own
    /// restore has left. Durable when it returns.
    ///
    /// # Errors
    /// If the directory belongs to a cluster, a text is too long, or the disk fails.
    pub fn adopt_restore(&self, record: RestoreRecord) -> Result<(), BelongError> {
        self.check_unassigned()?;
        self.abandon_restore()?;
        self.write_restore(record, RestoreContent::Nothing)
    }

    /// Removes the shards of an unfinished restore. The directory stays marked, so that it does not
    /// pass for a new one.
    fn abandon_restore(&self) -> Result<(), BelongError> {
        let Some(file) = self.restore().clone().filter(RestoreFile::has_shards) else {
            return Ok(());
        };
        // A crash may leave a checkpoint without its segments, which must not count as complete.
        self.write_restore(file.record, RestoreContent::Leftovers)?;
        let (disk, shards) = (self.disk(), self.path().join("shards"));
        let remove = |path: &Path| match disk.remove_dir(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(failed(Action::Remove, path)),
        };
        for shard in self.begun_shards()? {
            self.clear(shard)?;
            remove(&self.shard_path(shard).join("segments"))?;
            remove(&self.shard_path(shard))?;
        }
        remove(&shards)?;
        let synced = disk.sync_dir(self.path());
        Ok(synced.map_err(failed(Action::Sync, self.path()))?)
    }

    /// The shards that have a directory.
    fn begun_shards(&self) -> Result<Vec<ShardId>, DiskFailure> {
        let path = self.path().join("shards");
        let names = match self.disk().list(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            listed => listed.map_err(failed(Action::List, &path))?,
        };
        let numbers = names.iter().filter_map(|name| name.parse().ok());
        Ok(numbers.map(ShardId::new).collect())
    }

    fn check_unassigned(&self) -> Result<(), BelongError> {
        self.cluster().map_or(Ok(()), |cluster| {
            let (node, found) = (self.node(), cluster.id);
            Err(BelongError::Already { node, found })
        })
    }

    fn write_restore(
        &self,
        record: RestoreRecord,
        content: RestoreContent,
    ) -> Result<(), BelongError> {
        let recipe = match &content {
            RestoreContent::Building(recipe) => recipe.len(),
            RestoreContent::Nothing | RestoreContent::Leftovers => 0,
        };
        let bytes = recipe.max(record.source.len()).max(record.cluster_id.len());
        if bytes > RESTORE_TEXT_BYTES_MAX {
            return Err(BelongError::LongSource { bytes });
        }
        let (file, path) = (RestoreFile { record, content }, self.path().join("restore"));
        let mut known = self.restore();
        envelope::replace(&**self.disk(), &path, RESTORE, outdated::encode(&file))?;
        *known = Some(file);
        Ok(())
    }

    fn restore(&self) -> MutexGuard<'_, Option<RestoreFile>> {
        // A panic leaves it intact, because it is only replaced as a whole.
        let restore = self.0.restore.lock();
        restore.unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::disk::{Crash, MemoryDisk, OpenMode};
    use crate::testing::{data_path, random};
    use crate::{Cluster, Expect};

    const ADDED: (ShardId, ReplicaId) = (ShardId::new(3), ReplicaId::new(3));

    fn open(disk: &MemoryDisk) -> DataDir {
        DataDir::open(Arc::new(disk.clone()), &data_path(), random()).unwrap()
    }

    fn record() -> RestoreRecord {
        RestoreRecord {
            source: "s3://b".into(),
            cluster_id: "new".into(),
        }
    }

    /// A disk with one segment of a restore, after a crash.
    fn begun() -> MemoryDisk {
        let disk = MemoryDisk::new();
        let dir = open(&disk);
        dir.begin_restore(record(), "recipe").unwrap();
        let segments = dir.shard_path(ShardId::new(1)).join("segments");
        disk.create_dir_all(&segments).unwrap();
        let segment = disk.open(&segments.join("0.seg"), OpenMode::CreateNew);
        drop((segment.unwrap(), dir));
        disk.sync_dir(&segments).unwrap();
        disk.crash(Crash::DropAll);
        disk
    }

    #[test]
    fn an_unfinished_restore_founds_no_cluster_and_joins_none() {
        let disk = begun();
        let expect = Expect {
            cluster_id: None,
            shards: 2,
        };

        let alone = DataDir::open_alone(Arc::new(disk.clone()), &data_path(), expect, random());

        let Some(OpenError::Belong { source }) = alone.err() else {
            panic!("a cluster was founded");
        };
        assert!(
            source.to_string().contains("restore from s3://b"),
            "{source}"
        );
        let dir = open(&disk);
        let cluster = Cluster {
            id: "other".into(),
            shards: 2,
            founding: None,
        };
        let joined = dir.join(cluster, ReplicaId::new(7));
        assert!(matches!(joined, Err(BelongError::Restoring { .. })));
        assert_eq!((dir.cluster(), dir.restored_from()), (None, None));
    }

    #[test]
    fn a_finished_restore_has_all_replicas_and_is_not_begun_again() {
        let disk = begun();
        let dir = open(&disk);
        let founding = Founding::alone("new", 2, dir.node()).unwrap();

        dir.finish_restore(&founding, &[ADDED]).unwrap();
        drop(dir);
        disk.crash(Crash::DropAll);

        let dir = open(&disk);
        assert_eq!(dir.restored_from().as_deref(), Some("s3://b"));
        assert_eq!(dir.unfinished_restore(), None);
        assert_eq!(
            (dir.data_shards(), dir.replica(ADDED.0)),
            (2, Some(ADDED.1))
        );
        let again = dir.resume_restore("other");
        assert!(matches!(again, Err(BelongError::Already { .. })));
        assert_eq!(dir.begun_shards().unwrap(), [ShardId::new(1)]);
    }

    #[test]
    fn a_node_that_joins_instead_keeps_nothing_of_its_own_attempt() {
        let disk = begun();

        open(&disk).adopt_restore(record()).unwrap();
        disk.crash(Crash::DropAll);

        let dir = open(&disk);
        assert_eq!(dir.begun_shards().unwrap(), []);
        let cluster = Cluster {
            id: "new".into(),
            shards: 2,
            founding: None,
        };
        dir.join(cluster, ReplicaId::new(7)).unwrap();
        assert_eq!(dir.restored_from().as_deref(), Some("s3://b"));
    }
}
