//! The data directory of one node.
//!
//! Knows to which node the files belong (its id is drawn at the first start), to which cluster
//! (founded or joined once, never changed), and which replica of each shard is on this node. A
//! change is durable before it takes effect. An exclusive lock is held as long as any clone exists,
//! and journal and stores hold clones.
//!
//! ```text
//! DIR/lock      DIR/identity  DIR/contents  DIR/incarnation  DIR/peers  DIR/outdated
//! DIR/reserve   DIR/restore
//! DIR/journal/  DIR/shards/ID/checkpoint-INDEX  DIR/shards/ID/segments/NUMBER.seg  DIR/aside/
//! ```

mod belonging;
mod identity;
mod outdated;
mod restoring;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use millrace_types::{NodeId, ReplicaId, SHARDS_MAX, ShardId};

use self::identity::{HeldReplica, HeldState, Identity};
use self::outdated::Outdated;
use self::restoring::RestoreFile;
use crate::disk::{Disk, Lock};
use crate::error::{Action, DiskFailure, OpenError, failed};
use crate::links::Links;
use crate::store::BlockCache;

pub use self::belonging::BelongError;
pub use self::identity::Cluster;
#[cfg(test)]
pub(crate) use self::identity::file_of;
pub use self::outdated::{Reached, RecoveryOrder};
pub use self::restoring::{RESTORE_TEXT_BYTES_MAX, RestoreRecord};

/// What the caller expects of a directory whose node founds its cluster alone.
#[derive(Clone, Copy, Debug)]
pub struct Expect<'a> {
    /// The cluster that the directory must belong to. `None` accepts any, and draws an id at the
    /// first start.
    pub cluster_id: Option<&'a str>,
    /// Number of data shards, without the metadata shard, if the directory founds a cluster.
    pub shards: u32,
}

/// Source of ids and nonces: unpredictable bits or, in a simulation, those of a seed.
pub type Random = Arc<dyn Fn() -> io::Result<u64> + Send + Sync>;

/// An open, locked data directory. Clones share it.
#[derive(Clone)]
pub struct DataDir(Arc<Inner>);

struct Inner {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    node: NodeId,
    /// The content of the identity file. Locked while the file is replaced.
    identity: Mutex<Identity>,
    /// Replicas that must not vote. Locked while the file is replaced, before `identity`.
    outdated: Mutex<Outdated>,
    /// The content of the file `restore`. Locked while the file is replaced, and alone.
    restore: Mutex<Option<RestoreFile>>,
    links: Links,
    random: Random,
    block_cache: Arc<BlockCache>,
    _lock: Lock,
}

impl DataDir {
    /// Opens a directory. At the first start it is created and the node's id drawn.
    ///
    /// # Errors
    /// If the directory is in use, damaged or of a later format version, or if a disk operation
    /// fails.
    pub fn open(disk: Arc<dyn Disk>, path: &Path, random: Random) -> Result<Self, OpenError> {
        disk.create_dir_all(path)
            .map_err(failed(Action::Create, path))?;
        let lock_path = path.join("lock");
        let lock = disk.lock(&lock_path).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => OpenError::Locked { path: path.into() },
            _ => failed(Action::Lock, &lock_path)(error).into(),
        })?;
        let restore = RestoreFile::read(&*disk, path)?;
        let identity = match identity::read(&*disk, &path.join("identity"))? {
            Some(identity) => {
                if identity.belongs.is_none()
                    && !restore.as_ref().is_some_and(RestoreFile::has_shards)
                {
                    check_empty(&*disk, path)?;
                }
                // The process that wrote the file may have been killed before its name was durable.
                disk.sync_dir(path).map_err(failed(Action::Sync, path))?;
                identity
            }
            None => mint(&*disk, path, &random)?,
        };
        let outdated = outdated::read(&*disk, path)?;
        Ok(Self(Arc::new(Inner {
            outdated: Mutex::new(outdated),
            restore: Mutex::new(restore),
            disk,
            path: path.into(),
            node: identity.node,
            identity: Mutex::new(identity),
            links: Links::default(),
            random,
            block_cache: Arc::default(),
            _lock: lock,
        })))
    }

    /// Opens a directory. If it belongs to no cluster, the node founds one alone.
    ///
    /// # Errors
    /// As `open`, and if the directory belongs to another cluster, or the number of shards is
    /// out of bounds.
    pub fn open_alone(
        disk: Arc<dyn Disk>,
        path: &Path,
        expect: Expect<'_>,
        random: Random,
    ) -> Result<Self, OpenError> {
        if !(1..=SHARDS_MAX).contains(&expect.shards) {
            let (shards, shards_max) = (expect.shards, SHARDS_MAX);
            return Err(OpenError::ShardsOutOfRange { shards, shards_max });
        }
        let dir = Self::open(disk, path, random)?;
        if dir.cluster().is_none() {
            dir.found_alone(expect)?;
        }
        dir.check(expect)?;
        Ok(dir)
    }

    /// Checks that the directory belongs to the expected cluster. One without a cluster passes,
    /// too.
    ///
    /// # Errors
    /// If it belongs to another cluster.
    pub fn check(&self, expect: Expect<'_>) -> Result<(), OpenError> {
        let Some(cluster) = self.cluster() else {
            return Ok(());
        };
        if let Some(expected) = expect.cluster_id
            && expected != cluster.id
        {
            return Err(OpenError::AnotherCluster {
                path: self.path().into(),
                expected: expected.into(),
                found: cluster.id,
            });
        }
        Ok(())
    }

    /// The cluster that the directory belongs to; `None` until the node has founded or joined one.
    #[must_use]
    pub fn cluster(&self) -> Option<Cluster> {
        let identity = self.lock();
        identity.belongs.as_ref().map(|all| all.cluster.clone())
    }

    /// The cache that all stores in this directory share.
    #[must_use]
    pub fn block_cache(&self) -> &Arc<BlockCache> {
        &self.0.block_cache
    }

    /// The node that the directory belongs to.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.0.node
    }

    /// Number of data shards with which the cluster was founded, without the metadata shard. 0 if
    /// there is no cluster yet.
    #[must_use]
    pub fn data_shards(&self) -> u32 {
        let identity = self.lock();
        identity
            .belongs
            .as_ref()
            .map_or(0, |all| all.cluster.shards)
    }

    /// Every possible shard, the metadata shard first. Only the catalogue knows which shards were
    /// added after the founding.
    pub fn shards() -> impl Iterator<Item = ShardId> {
        (0..=SHARDS_MAX).map(ShardId::new)
    }

    /// The replica of a shard on this node; `None` if there is none.
    #[must_use]
    pub fn replica(&self, shard: ShardId) -> Option<ReplicaId> {
        self.of_held(shard, |held| {
            (held.state != HeldState::Retired).then_some(held.replica)
        })
    }

    /// The last replica of a shard on this node, if it was given up and there is no newer one.
    #[must_use]
    pub fn retired(&self, shard: ShardId) -> Option<ReplicaId> {
        self.of_held(shard, |held| {
            (held.state == HeldState::Retired).then_some(held.replica)
        })
    }

    /// The first members of a shard with which the cluster was founded, if this node's replica is
    /// one of them. Replicas that were added later learn the members from a leader.
    #[must_use]
    pub fn founding_members(&self, shard: ShardId) -> Option<Vec<(ReplicaId, NodeId)>> {
        let founder = self.of_held(shard, |held| {
            (held.state == HeldState::Founder).then_some(held.replica)
        })?;
        let founding = self.cluster()?.founding?;
        Some(match founding.founders() {
            [_] => vec![(founder, self.node())],
            _ => founding.members(shard),
        })
    }

    /// The first members of a shard that was added after the founding, if this node's replica is
    /// one of them.
    #[must_use]
    pub fn born_members(&self, shard: ShardId) -> Option<Vec<(ReplicaId, NodeId)>> {
        self.of_held(shard, |held| match &held.state {
            HeldState::Born(members) => Some(members.clone()),
            HeldState::Founder | HeldState::Added | HeldState::Retired => None,
        })
    }

    /// Path of the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0.path
    }

    /// The disk that the directory is on.
    #[must_use]
    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.0.disk
    }

    /// Bytes that can still be written.
    ///
    /// # Errors
    /// If the system does not tell them.
    pub fn free_bytes(&self) -> Result<u64, DiskFailure> {
        self.0
            .disk
            .free_bytes(&self.0.path)
            .map_err(failed(Action::Read, &self.0.path))
    }

    /// Size of the file system that the directory is on, free or not.
    ///
    /// # Errors
    /// If the system does not tell it.
    pub fn capacity_bytes(&self) -> Result<u64, DiskFailure> {
        let capacity = self.0.disk.capacity_bytes(&self.0.path);
        capacity.map_err(failed(Action::Read, &self.0.path))
    }

    /// Checks that there is enough room for a first start. A directory that was used before passes
    /// in any case: its node can start on a full disk and make room there.
    ///
    /// # Errors
    /// If less than `free_min` bytes are free, or the system does not tell the free room.
    pub fn check_first_room(&self, free_min: u64) -> Result<(), OpenError> {
        let names = self.0.disk.list(&self.0.path);
        let names = names.map_err(failed(Action::List, &self.0.path))?;
        if names.iter().any(|name| name == "journal") {
            return Ok(());
        }
        let free = self.free_bytes()?;
        if free < free_min {
            let path = self.0.path.clone();
            return Err(OpenError::TooSmall {
                path,
                free,
                free_min,
            });
        }
        Ok(())
    }

    /// True if a node has run here at this feature level, which has to be 4 or higher.
    #[must_use]
    pub fn has_run_at(&self, feature_level: u32) -> bool {
        self.lock().version >= identity::version_at(feature_level)
    }

    pub(crate) fn random(&self) -> io::Result<u64> {
        (self.0.random)()
    }

    pub(crate) fn links(&self) -> &Links {
        &self.0.links
    }

    /// The sorted names in a directory; `None` if it does not exist.
    pub(crate) fn names(&self, directory: &Path) -> Result<Option<Vec<String>>, DiskFailure> {
        match self.disk().list(directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            names => names.map(Some).map_err(failed(Action::List, directory)),
        }
    }

    pub(crate) fn journal_path(&self) -> PathBuf {
        self.0.path.join("journal")
    }

    /// The directory with the checkpoint and the segments of a shard.
    #[must_use]
    pub fn shard_path(&self, shard: ShardId) -> PathBuf {
        self.0.path.join("shards").join(shard.to_string())
    }

    /// Path of the list of the journal's files.
    pub(crate) fn contents_path(&self) -> PathBuf {
        self.0.path.join("contents")
    }

    /// Path of the file that keeps room for a checkpoint.
    pub(crate) fn reserve_path(&self) -> PathBuf {
        self.0.path.join("reserve")
    }

    pub(crate) fn aside_path(&self) -> PathBuf {
        self.0.path.join("aside")
    }

    /// Returns what `say` reads from the record of the last replica of a shard on this node,
    /// whether that replica was given up or not.
    fn of_held<T>(&self, shard: ShardId, say: impl FnOnce(&HeldReplica) -> Option<T>) -> Option<T> {
        let identity = self.lock();
        say(identity.belongs.as_ref()?.replicas.get(&shard)?)
    }

    fn lock(&self) -> MutexGuard<'_, Identity> {
        // A panic leaves it intact, because it is only replaced as a whole.
        let identity = self.0.identity.lock();
        identity.unwrap_or_else(PoisonError::into_inner)
    }

    fn outdated(&self) -> MutexGuard<'_, Outdated> {
        let outdated = self.0.outdated.lock();
        outdated.unwrap_or_else(PoisonError::into_inner)
    }

    #[cfg(test)]
    fn identity(&self) -> Identity {
        self.lock().clone()
    }
}

fn mint(disk: &dyn Disk, path: &Path, random: &Random) -> Result<Identity, OpenError> {
    let identity_path = &path.join("identity");
    check_empty(disk, path)?;
    let number = random().map_err(failed(Action::Random, identity_path))?;
    let identity = Identity {
        // 0 is not a valid id.
        node: NodeId::new(number.max(1)),
        belongs: None,
        version: identity::version_at(1),
    };
    identity::write(disk, identity_path, &identity)?;
    Ok(identity)
}

/// Fails if a directory without an identity, or without a cluster, holds data.
fn check_empty(disk: &dyn Disk, path: &Path) -> Result<(), OpenError> {
    let names = disk.list(path).map_err(failed(Action::List, path))?;
    let is_data = |name: &String| name == "journal" || name == "shards";
    if names.iter().any(is_data) {
        return Err(OpenError::IdentityMissing { path: path.into() });
    }
    Ok(())
}

#[cfg(test)]
mod tests;
