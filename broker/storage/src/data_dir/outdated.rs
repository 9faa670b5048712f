//! The file `DIR/outdated` lists replicas whose disk has lost data that they had synced. They never
//! vote again, not even after a restart. Their files are kept until the shard has a new replica
//! instead, because they may be the best remaining copy.
//!
//! The file `DIR/recover` has an administrator's order to continue some shards from these replicas
//! all the same.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use bytes::Bytes;
use millrace_types::{LogIndex, ReplicaId, ShardId, Term, Wall};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::DataDir;
use crate::disk::Disk;
use crate::envelope::{self, Kind};
use crate::error::{Action, Corruption, DiskFailure, OpenError, failed};

const OUTDATED: Kind = Kind {
    magic: *b"MROUTDAT",
    version: 1,
    // A few numbers for each of at most 257 shards.
    payload_bytes_max: 16 << 10,
};

const ORDER: Kind = Kind {
    magic: *b"MRRECOVR",
    version: 1,
    // A number for each shard.
    payload_bytes_max: 1 << 10,
};

/// The last entry of a replica. Of two replicas, the one with the greater value has more of the
/// log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Reached {
    /// Term of the last entry.
    pub term: Term,
    /// Index of the last entry.
    pub last: LogIndex,
    /// Time of the last command that was applied; 0 if it is not known.
    pub at: Wall,
}

/// An order to continue shards from their replicas on this disk, without their other members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryOrder {
    /// The shards to continue.
    pub shards: Vec<ShardId>,
    /// When the order was given.
    pub at: Wall,
}

/// The content of both files.
#[derive(Debug, Default)]
pub(super) struct Outdated {
    replicas: Replicas,
    /// The order that the process found when it started.
    order: Option<RecoveryOrder>,
}

/// The outdated replica of each shard, if it has one.
type Replicas = BTreeMap<ShardId, (ReplicaId, Reached)>;

/// Reads both files. A directory without them has no outdated replicas, and there is no order.
pub(super) fn read(disk: &dyn Disk, directory: &Path) -> Result<Outdated, OpenError> {
    let replicas: Option<Replicas> = read_one(disk, &directory.join("outdated"), OUTDATED)?;
    let replicas = replicas.unwrap_or_default();
    let order = read_one(disk, &directory.join("recover"), ORDER)?;
    Ok(Outdated { replicas, order })
}

pub(super) fn read_one<T: DeserializeOwned>(
    disk: &dyn Disk,
    path: &Path,
    kind: Kind,
) -> Result<Option<T>, OpenError> {
    let Some((_, payload)) = envelope::read(disk, path, kind)? else {
        return Ok(None);
    };
    let content = postcard::from_bytes(&payload);
    content.map(Some).map_err(|_| OpenError::Corrupt {
        path: path.into(),
        at: envelope::HEADER_BYTES as u64,
        kind: Corruption::Content,
    })
}

pub(super) fn encode(content: &impl Serialize) -> Vec<Bytes> {
    let payload = postcard::to_vec(content).expect("plain data of bounded size encodes");
    vec![Bytes::from(payload)]
}

impl DataDir {
    /// Takes the votes from this node's replicas of some shards. `shards` also has their last
    /// entries. Durable when it returns.
    ///
    /// # Errors
    /// If the disk fails. It is unknown then whether the replicas may vote after a restart.
    pub fn disown(&self, shards: &[(ShardId, Reached)]) -> Result<(), DiskFailure> {
        let mut outdated = self.outdated();
        let mut next = outdated.replicas.clone();
        for (shard, reached) in shards.iter().copied() {
            let Some(replica) = self.replica(shard) else {
                continue;
            };
            // A replica that has lost its vote before does not run, so its last entry is the same.
            if next.get(&shard).is_none_or(|(known, _)| *known != replica) {
                next.insert(shard, (replica, reached));
            }
        }
        if next == outdated.replicas {
            return Ok(());
        }
        self.write_outdated(&next)?;
        outdated.replicas = next;
        Ok(())
    }

    fn write_outdated(&self, replicas: &Replicas) -> Result<(), DiskFailure> {
        let path = self.path().join("outdated");
        envelope::replace(&**self.disk(), &path, OUTDATED, encode(replicas))
    }

    /// Lets the next start accept the journal although some of its files are missing. Only for a
    /// node whose replicas were disowned. Durable when it returns.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn accept_contents(&self) -> Result<(), DiskFailure> {
        crate::journal::inventory::clear(self)
    }

    /// Lets disowned replicas vote again after the next start, as the only members of their shards.
    /// Durable when it returns.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn order_recovery(&self, order: &RecoveryOrder) -> Result<(), DiskFailure> {
        let path = self.path().join("recover");
        envelope::replace(&**self.disk(), &path, ORDER, encode(order))
    }

    /// The order that the process found when it started; `None` once it was carried out.
    #[must_use]
    pub fn recovery_order(&self) -> Option<RecoveryOrder> {
        self.outdated().order.clone()
    }

    /// Records that the order was carried out, so its replicas are no longer disowned. Durable when
    /// it returns.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn end_recovery(&self) -> Result<(), DiskFailure> {
        let mut outdated = self.outdated();
        let Some(order) = outdated.order.clone() else {
            return Ok(());
        };
        let mut next = outdated.replicas.clone();
        next.retain(|shard, _| !order.shards.contains(shard));
        self.write_outdated(&next)?;
        outdated.replicas = next;
        // Remove the order last, so that it is repeated after a crash in between.
        self.remove_durably("recover")?;
        outdated.order = None;
        Ok(())
    }

    fn remove_durably(&self, name: &str) -> Result<(), DiskFailure> {
        let path = self.path().join(name);
        match self.disk().remove(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            removed => removed.map_err(failed(Action::Remove, &path))?,
        }
        let synced = self.disk().sync_dir(self.path());
        synced.map_err(failed(Action::Sync, self.path()))
    }

    /// Last entry of this node's replica of a shard when it was disowned; `None` if it may vote.
    #[must_use]
    pub fn outdated_at(&self, shard: ShardId) -> Option<Reached> {
        let (replica, reached) = self.outdated().replicas.get(&shard).copied()?;
        (self.replica(shard) == Some(replica)).then_some(reached)
    }

    /// Whether this node's replica of a shard was disowned.
    #[must_use]
    pub fn is_outdated(&self, shard: ShardId) -> bool {
        self.outdated_at(shard).is_some()
    }

    /// Whether the process may open this node's replica of a shard with its vote.
    #[must_use]
    pub fn may_vote(&self, shard: ShardId) -> bool {
        let order = self.recovery_order();
        let is_ordered = order.is_some_and(|order| order.shards.contains(&shard));
        is_ordered || !self.is_outdated(shard)
    }
}
