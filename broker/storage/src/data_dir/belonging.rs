//! Assigns a data directory to a cluster, and replicas of shards to the node.
//!
//! Promises: a cluster is founded or joined once; the id of a replica that was given up is never
//! used again; a request that is repeated succeeds again. The files of a replica that was given up
//! are removed before the next one begins.

use std::collections::BTreeMap;

use millrace_types::{FEATURE_LEVEL, Founding, NodeId, ReplicaId, SHARDS_MAX, ShardId};
use thiserror::Error;

use super::identity::{self, Belongs, Cluster, HeldReplica, HeldState, Identity};
use super::{DataDir, Expect, RESTORE_TEXT_BYTES_MAX};
use crate::error::{Action, DiskFailure, OpenError, failed};

/// Why a directory or a replica cannot be assigned. Nothing has changed, unless the disk failed.
#[derive(Debug, Error)]
pub enum BelongError {
    /// The node belongs to another cluster, or to this one by another founding record.
    #[error("node {node} belongs to cluster {found} already, with different founding data")]
    Already {
        /// The node that the directory belongs to.
        node: NodeId,
        /// Id of the cluster that it belongs to.
        found: String,
    },
    /// The founding record does not name the node.
    #[error("node {node} is not among the founders")]
    NotFounder {
        /// The node that the directory belongs to.
        node: NodeId,
    },
    /// The node is a founder of the cluster, so it cannot join it.
    #[error("node {node} is one of the founders: it does not join")]
    Founder {
        /// The node that the directory belongs to.
        node: NodeId,
    },
    /// The id or the number of shards is out of bounds.
    #[error("cluster id {id:?} with {shards} data shards is not valid")]
    NoCluster {
        /// Id of the cluster.
        id: String,
        /// Number of data shards.
        shards: u32,
    },
    /// The number of the shard is out of bounds, or the node belongs to no cluster.
    #[error("there is no shard {shard}")]
    NoShard {
        /// The shard that was asked for.
        shard: ShardId,
    },
    /// The node has another replica of the shard.
    #[error("the node already has replica {replica} of shard {shard}")]
    Held {
        /// The shard of the replica.
        shard: ShardId,
        /// The replica that the node has.
        replica: ReplicaId,
    },
    /// The id was used before, or is not valid.
    #[error("replica {replica} of shard {shard} was given up; its id is not used again")]
    Retired {
        /// The shard of the replica.
        shard: ShardId,
        /// The replica that was asked for.
        replica: ReplicaId,
    },
    /// The replica is not among the first members of the shard, or these are too many.
    #[error("shard {shard} does not begin with replica {replica}")]
    NotMember {
        /// The shard of the replica.
        shard: ShardId,
        /// The replica that was asked for.
        replica: ReplicaId,
    },
    /// The directory has a part of a backup.
    #[error(
        "the data directory has an unfinished restore from {from}: start with --restore-from to \
         finish it, or empty the directory"
    )]
    Restoring {
        /// The bucket and the choice of backup.
        from: String,
    },
    /// A text about a restore is too long to be recorded.
    #[error("the source of a restore has {bytes} bytes, more than {RESTORE_TEXT_BYTES_MAX}")]
    LongSource {
        /// Length of the text.
        bytes: usize,
    },
    /// The disk failed. It is unknown what is on it now.
    #[error(transparent)]
    Disk(#[from] DiskFailure),
}

impl DataDir {
    /// Founds a cluster, alone or with other nodes. Durable when it returns. Repeating it is no
    /// error.
    ///
    /// # Errors
    /// If the node is not in the founding record, belongs to a cluster by another record, or the
    /// disk fails.
    pub fn found(&self, founding: &Founding) -> Result<(), BelongError> {
        self.check_not_restoring()?;
        self.found_with(founding, &[])
    }

    /// Founds a cluster, with replicas of further shards.
    pub(super) fn found_with(
        &self,
        founding: &Founding,
        added: &[(ShardId, ReplicaId)],
    ) -> Result<(), BelongError> {
        let node = self.node();
        if !founding.is_founder(node) {
            return Err(BelongError::NotFounder { node });
        }
        let held = |shard| {
            let replica = founding.replica(shard, node)?;
            let state = HeldState::Founder;
            Some((shard, HeldReplica { replica, state }))
        };
        let shards = (0..=founding.shards()).map(ShardId::new);
        let added = added.iter().map(|&(shard, replica)| {
            let state = HeldState::Added;
            (shard, HeldReplica { replica, state })
        });
        self.belong(
            Cluster {
                id: founding.cluster_id().into(),
                shards: founding.shards(),
                founding: Some(founding.clone()),
            },
            shards.filter_map(held).chain(added).collect(),
        )
    }

    /// Joins a cluster that other nodes have founded. `metadata` is the node's first replica, that
    /// of the metadata shard. Durable when it returns. Repeating it is no error.
    ///
    /// # Errors
    /// If the node is one of the founders, belongs to a cluster in another way, or the disk fails.
    pub fn join(&self, cluster: Cluster, metadata: ReplicaId) -> Result<(), BelongError> {
        self.check_not_restoring()?;
        let node = self.node();
        if is_founder(&cluster, node) {
            return Err(BelongError::Founder { node });
        }
        let held = HeldReplica {
            replica: metadata,
            state: HeldState::Added,
        };
        self.belong(cluster, BTreeMap::from([(ShardId::METADATA, held)]))
    }

    /// Assigns a new, empty replica of a shard to the node, and removes the files of an earlier
    /// one. Durable when it returns. Repeating it is no error.
    ///
    /// # Errors
    /// If the node has another replica of the shard, if the id was used before or is older than the
    /// last one, or if the disk fails.
    pub fn hold(&self, shard: ShardId, replica: ReplicaId) -> Result<(), BelongError> {
        self.take(shard, replica, HeldState::Added)
    }

    /// Like `hold`, for a replica with which the shard begins. `members` are all of these replicas.
    ///
    /// # Errors
    /// As `hold`, and if the replica is not one of the members or these are too many.
    pub fn hold_first(
        &self,
        shard: ShardId,
        replica: ReplicaId,
        members: Vec<(ReplicaId, NodeId)>,
    ) -> Result<(), BelongError> {
        self.take(shard, replica, HeldState::Born(members))
    }

    fn take(
        &self,
        shard: ShardId,
        replica: ReplicaId,
        state: HeldState,
    ) -> Result<(), BelongError> {
        let mut identity = self.lock();
        let belongs = belongs(&identity, shard)?;
        if let Some(held) = belongs.replicas.get(&shard) {
            let was_used = || !is_later(&belongs.cluster, shard, (held.replica, replica));
            match (&held.state, held.replica == replica) {
                (HeldState::Retired, _) if was_used() => {
                    return Err(BelongError::Retired { shard, replica });
                }
                (HeldState::Retired, _) => {}
                (HeldState::Founder | HeldState::Added | HeldState::Born(_), true) => {
                    return Ok(());
                }
                (HeldState::Founder | HeldState::Added | HeldState::Born(_), false) => {
                    let replica = held.replica;
                    return Err(BelongError::Held { shard, replica });
                }
            }
        }
        if replica.get() == 0 {
            return Err(BelongError::Retired { shard, replica });
        }
        let next = with(&identity, shard, HeldReplica { replica, state });
        if !identity::makes_sense(&next) {
            return Err(BelongError::NotMember { shard, replica });
        }
        self.clear(shard)?;
        self.replace(&mut identity, next)
    }

    /// True if the replica could follow the one that was given up. An outdated catalogue may ask
    /// for a replica that the node had before.
    #[must_use]
    pub fn may_hold(&self, shard: ShardId, replica: ReplicaId) -> bool {
        let identity = self.lock();
        belongs(&identity, shard).is_ok_and(|belongs| {
            let former = belongs.replicas.get(&shard).map(|held| held.replica);
            former.is_none_or(|former| is_later(&belongs.cluster, shard, (former, replica)))
        })
    }

    /// Gives up this node's replica of a shard. Durable when it returns. `clear_retired` removes
    /// the files, or else the next replica of the shard. No error if there is no replica.
    ///
    /// # Errors
    /// If there is no such shard, or the disk fails.
    pub fn retire(&self, shard: ShardId) -> Result<(), BelongError> {
        let mut identity = self.lock();
        let held = belongs(&identity, shard)?.replicas.get(&shard).cloned();
        match held {
            None => Ok(()),
            Some(held) if held.state == HeldState::Retired => Ok(()),
            Some(HeldReplica { replica, .. }) => {
                let state = HeldState::Retired;
                let next = with(&identity, shard, HeldReplica { replica, state });
                self.replace(&mut identity, next)
            }
        }
    }

    /// Removes the files of a replica that was given up. Does nothing if the node has a newer one.
    ///
    /// # Errors
    /// If there is no such shard, or the disk fails.
    pub fn clear_retired(&self, shard: ShardId) -> Result<(), BelongError> {
        let identity = self.lock();
        let held = belongs(&identity, shard)?.replicas.get(&shard);
        match held {
            Some(held) if held.state == HeldState::Retired => Ok(self.clear(shard)?),
            Some(_) | None => Ok(()),
        }
    }

    /// Founds a cluster with this node alone.
    pub(super) fn found_alone(&self, expect: Expect<'_>) -> Result<(), OpenError> {
        let random = || {
            let bits = self.random();
            bits.map_err(failed(Action::Random, &self.path().join("identity")))
        };
        let cluster_id = match expect.cluster_id {
            Some(id) => id.into(),
            None => format!("{:016x}{:016x}", random()?, random()?),
        };
        let founding = Founding::alone(&cluster_id, expect.shards, self.node());
        let founding = founding.map_err(|source| OpenError::Founding { source })?;
        self.found(&founding).map_err(|error| match error {
            BelongError::Disk(failure) => failure.into(),
            source => OpenError::Belong { source },
        })
    }

    fn check_not_restoring(&self) -> Result<(), BelongError> {
        let unfinished = self.unfinished_restore();
        unfinished.map_or(Ok(()), |from| Err(BelongError::Restoring { from }))
    }

    fn belong(
        &self,
        cluster: Cluster,
        replicas: BTreeMap<ShardId, HeldReplica>,
    ) -> Result<(), BelongError> {
        let mut identity = self.lock();
        let node = self.node();
        let asked = Belongs { cluster, replicas };
        if let Some(known) = &identity.belongs {
            let found = known.cluster.id.clone();
            let same = is_same(known, &asked, node);
            return same
                .then_some(())
                .ok_or(BelongError::Already { node, found });
        }
        let (id, shards) = (asked.cluster.id.clone(), asked.cluster.shards);
        let belongs = Some(asked);
        let next = Identity {
            belongs,
            ..*identity
        };
        if !identity::makes_sense(&next) {
            return Err(BelongError::NoCluster { id, shards });
        }
        self.replace(&mut identity, next)
    }

    /// Makes programs without `feature_level` refuse this directory. They would take what that
    /// level writes for damage. Durable when it returns, and for good.
    ///
    /// # Errors
    /// If a disk operation fails.
    pub fn bar_older_versions(&self, feature_level: u32) -> Result<(), BelongError> {
        // This program has to read the file again, also if its cluster is ahead of it.
        let version = identity::version_at(feature_level.min(FEATURE_LEVEL));
        let mut identity = self.lock();
        if identity.version >= version {
            return Ok(());
        }
        let mut next = identity.clone();
        next.version = version;
        self.replace(&mut identity, next)
    }

    fn replace(&self, identity: &mut Identity, next: Identity) -> Result<(), BelongError> {
        identity::write(&**self.disk(), &self.path().join("identity"), &next)?;
        *identity = next;
        Ok(())
    }

    /// Removes the files of a shard.
    pub(super) fn clear(&self, shard: ShardId) -> Result<(), DiskFailure> {
        let _names = self.links().lock_names();
        let directory = self.shard_path(shard);
        for directory in [directory.join("segments"), directory] {
            let Some(names) = self.names(&directory)? else {
                continue;
            };
            for name in names.iter().filter(|name| *name != "segments") {
                let path = directory.join(name);
                let removed = self.disk().remove(&path);
                removed.map_err(failed(Action::Remove, &path))?;
                self.links().removed(self, &path);
            }
            let synced = self.disk().sync_dir(&directory);
            synced.map_err(failed(Action::Sync, &directory))?;
        }
        self.links().release(self, shard);
        Ok(())
    }
}

/// A copy of the identity in which this is the last replica of the shard.
fn with(identity: &Identity, shard: ShardId, held: HeldReplica) -> Identity {
    let mut next = identity.clone();
    if let Some(belongs) = &mut next.belongs {
        belongs.replicas.insert(shard, held);
    }
    next
}

fn belongs(identity: &Identity, shard: ShardId) -> Result<&Belongs, BelongError> {
    let belongs = identity.belongs.as_ref();
    let belongs = belongs.filter(|_| shard.get() <= SHARDS_MAX);
    belongs.ok_or(BelongError::NoShard { shard })
}

/// True if `next` was created after `former`. Ids are given in ascending order, except those of the
/// first members, which the founding record gives. An outdated catalogue may ask for an earlier
/// replica.
fn is_later(cluster: &Cluster, shard: ShardId, (former, next): (ReplicaId, ReplicaId)) -> bool {
    let founding = cluster.founding.as_ref();
    let first = founding.map(|founding| founding.members(shard));
    let is_first = |id| first.iter().flatten().any(|(first, _)| *first == id);
    former != next && !is_first(next) && (is_first(former) || next > former)
}

fn is_founder(cluster: &Cluster, node: NodeId) -> bool {
    let founding = cluster.founding.as_ref();
    founding.is_some_and(|founding| founding.is_founder(node))
}

/// True if the node already belongs to the cluster as asked. Compares how it began, not what has
/// changed since.
fn is_same(known: &Belongs, asked: &Belongs, node: NodeId) -> bool {
    let (ours, theirs) = (&known.cluster, &asked.cluster);
    if is_founder(ours, node) || is_founder(theirs, node) {
        let foundings = ours.founding.as_ref().zip(theirs.founding.as_ref());
        return foundings.is_some_and(|(ours, theirs)| ours.is_same(theirs));
    }
    let metadata = |all: &Belongs| all.replicas.get(&ShardId::METADATA).map(|it| it.replica);
    (&ours.id, ours.shards) == (&theirs.id, theirs.shards) && metadata(known) == metadata(asked)
}
