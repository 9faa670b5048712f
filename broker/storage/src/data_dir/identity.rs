//! The file `DIR/identity`: the node, its cluster and its replicas. Replaced as a whole.
//!
//! Decides whether the content is accepted: even with a valid checksum, it may be anything. Version
//! 1 only had nodes that had founded a cluster alone, with random replica ids, and is read as such.
//! Later versions have the content of version 2. Each keeps programs out that lack a feature level.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use millrace_types::{
    CLUSTER_ID_BYTES_MAX, FEATURE_LEVEL, Founding, NodeId, ReplicaId, SHARDS_MAX, ShardId,
};
use serde::{Deserialize, Serialize};

use crate::disk::Disk;
use crate::envelope::{self, Kind};
use crate::error::{Corruption, DiskFailure, OpenError};

const IDENTITY: Kind = Kind {
    magic: *b"MRIDENT\0",
    version: version_at(FEATURE_LEVEL),
    // A cluster id, the addresses of some founders, and for each of at most 257 shards two numbers
    // and two more for each of five members.
    payload_bytes_max: 64 << 10,
};

/// The latest version that programs of a feature level read.
pub(super) const fn version_at(feature_level: u32) -> u32 {
    match feature_level {
        0..=3 => 2,
        _ => feature_level - 1,
    }
}

/// Upper bound of the members with which a shard begins.
const BORN_MEMBERS_MAX: usize = 5;

/// Payload of the file, from version 2 on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Identity {
    pub(super) node: NodeId,
    /// `None` until the node has founded or joined a cluster.
    pub(super) belongs: Option<Belongs>,
    /// The version with which the file is written.
    #[serde(skip)]
    pub(super) version: u32,
}

impl Identity {
    fn kind(&self) -> Kind {
        Kind {
            version: self.version,
            ..IDENTITY
        }
    }
}

/// The cluster of a node, and the node's replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Belongs {
    pub(super) cluster: Cluster,
    pub(super) replicas: BTreeMap<ShardId, HeldReplica>,
}

/// The cluster that a data directory belongs to. Never changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// Id of the cluster.
    pub id: String,
    /// Number of data shards at the founding, without the metadata shard.
    pub shards: u32,
    /// The founding record. A node that joins later receives it from a node of the cluster.
    pub founding: Option<Founding>,
}

/// The last replica of a shard on this node, even if it was given up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct HeldReplica {
    pub(super) replica: ReplicaId,
    pub(super) state: HeldState,
}

/// How the node got the replica, or that it gave it up. The order of the variants is part of the
/// format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum HeldState {
    /// The shard began with this replica when the cluster was founded.
    Founder,
    /// The replica was added later, without data.
    Added,
    /// The replica was given up. Its id is not used again.
    Retired,
    /// The shard was added after the founding, and began with these members. The replica is one of
    /// them.
    Born(Vec<(ReplicaId, NodeId)>),
}

/// Payload of version 1.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct IdentityV1 {
    cluster_id: String,
    node: NodeId,
    /// By shard, the metadata shard first.
    replicas: Vec<ReplicaId>,
}

/// Reads the file; `None` if it does not exist.
pub(super) fn read(disk: &dyn Disk, path: &Path) -> Result<Option<Identity>, OpenError> {
    let Some((version, payload)) = envelope::read(disk, path, IDENTITY)? else {
        return Ok(None);
    };
    let identity = if version == 1 {
        postcard::from_bytes(&payload).ok().and_then(from_v1)
    } else {
        postcard::from_bytes(&payload).ok()
    };
    let identity = identity.filter(makes_sense).map(|identity| Identity {
        version: version.max(version_at(1)),
        ..identity
    });
    identity.map(Some).ok_or_else(|| OpenError::Corrupt {
        path: path.into(),
        at: 24,
        kind: Corruption::Content,
    })
}

/// Replaces the file. Durable when it returns.
pub(super) fn write(disk: &dyn Disk, path: &Path, identity: &Identity) -> Result<(), DiskFailure> {
    envelope::replace(disk, path, identity.kind(), vec![encode(identity)])
}

fn encode(identity: &Identity) -> Bytes {
    let payload = postcard::to_vec(identity).expect("plain data of bounded size encodes");
    payload.into()
}

fn from_v1(v1: IdentityV1) -> Option<Identity> {
    let shards = u32::try_from(v1.replicas.len().checked_sub(1)?).ok()?;
    let founding = Founding::alone(&v1.cluster_id, shards, v1.node).ok()?;
    let held = |replica| HeldReplica {
        replica,
        state: HeldState::Founder,
    };
    let replicas = (0..).map(ShardId::new).zip(v1.replicas);
    let cluster = Cluster {
        id: v1.cluster_id,
        shards,
        founding: Some(founding),
    };
    Some(Identity {
        node: v1.node,
        belongs: Some(Belongs {
            cluster,
            replicas: replicas.map(|(shard, id)| (shard, held(id))).collect(),
        }),
        version: version_at(1),
    })
}

pub(super) fn makes_sense(identity: &Identity) -> bool {
    let Some(Belongs { cluster, replicas }) = &identity.belongs else {
        return true;
    };
    let node = identity.node;
    let founding = cluster.founding.as_ref();
    let is_its = founding.is_none_or(|founding| {
        (founding.cluster_id(), founding.shards()) == (&*cluster.id, cluster.shards)
    });
    let founds = founding.is_some_and(|founding| founding.is_founder(node));
    let has_replica = |(shard, held): (&ShardId, &HeldReplica)| {
        let fits = match &held.state {
            HeldState::Founder => founds && shard.get() <= cluster.shards,
            HeldState::Born(members) => {
                members.len() <= BORN_MEMBERS_MAX && members.contains(&(held.replica, node))
            }
            HeldState::Added | HeldState::Retired => true,
        };
        fits && shard.get() <= SHARDS_MAX && held.replica.get() != 0
    };
    (1..=CLUSTER_ID_BYTES_MAX).contains(&cluster.id.len())
        && (1..=SHARDS_MAX).contains(&cluster.shards)
        && is_its
        && replicas.iter().all(has_replica)
}

/// The bytes of an identity file.
#[cfg(test)]
pub(crate) fn file_of(dir: &super::DataDir) -> Vec<u8> {
    let identity = dir.identity();
    let payload = encode(&identity);
    [
        envelope::header(identity.kind(), std::slice::from_ref(&payload)),
        payload,
    ]
    .concat()
}

/// An identity file with any payload.
#[cfg(test)]
pub(crate) fn file_with(version: u32, payload: &[u8]) -> Vec<u8> {
    let payload = Bytes::copy_from_slice(payload);
    let kind = Kind {
        version,
        ..IDENTITY
    };
    [
        envelope::header(kind, std::slice::from_ref(&payload)),
        payload,
    ]
    .concat()
}
