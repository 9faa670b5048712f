//! Reads a catalogue's snapshot of format version 1, written by brokers without replication. It has
//! no nodes and replicas, as if the cluster were yet to be founded, only one shard class, and no
//! dedup windows.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use millrace_types::{Address, LogId, LogIndex, ShardId};
use serde::Deserialize;

use super::super::class::ShardClass;
use super::super::clients::Origin;
use super::super::objects::{self, Objects};
use super::super::placed::{Placed, PlacedState, Placement};
use super::super::roster::Roster;
use super::super::starts::Starts;
use super::super::topology::Topology;
use super::FrozenCatalogue;
use crate::codec::first;

#[derive(Deserialize)]
struct CatalogueV1 {
    applied: LogIndex,
    last_log: LogId,
    topology: FirstTopology,
    removed: BTreeMap<(ShardId, LogId), u64>,
}

#[derive(Deserialize)]
struct FirstTopology {
    revision: u64,
    data_shards: u32,
    #[serde(deserialize_with = "objects::listed::<FirstPlaced, _>")]
    objects: Objects,
    configured: BTreeMap<ShardId, u64>,
}

#[derive(Deserialize)]
struct FirstPlaced {
    address: Address,
    uid: String,
    generation: i64,
    spec: first::ObjectSpec,
    placement: Placement,
    state: PlacedState,
    wire: Bytes,
}

impl From<FirstPlaced> for Placed {
    fn from(old: FirstPlaced) -> Self {
        Self {
            address: Arc::new(old.address),
            uid: old.uid,
            generation: old.generation,
            spec: Arc::new(old.spec.into()),
            class: ShardClass::default(),
            placement: old.placement,
            state: old.state,
            wire: old.wire,
            origin: Origin::default(),
            bindings: Vec::new(),
            starts: Starts::default(),
            history: Default::default(),
            barred: Default::default(),
            born: 0,
            role: None,
            created_level: 0,
            former_layouts: Default::default(),
            aside: None,
            replaced: Default::default(),
            ancestor: None,
        }
    }
}

/// Reads a state and returns the bytes after it.
pub(super) fn frozen(bytes: &[u8]) -> crate::codec::Read<'_, FrozenCatalogue> {
    let (old, left) = postcard::take_from_bytes::<CatalogueV1>(bytes)?;
    let now = FrozenCatalogue {
        applied: old.applied,
        last_log: old.last_log,
        outboxes: BTreeMap::new(),
        backups: Default::default(),
        topology: Topology {
            revision: old.topology.revision,
            data_shards: old.topology.data_shards,
            objects: old.topology.objects,
            configured: old.topology.configured,
            resources: None,
            ..Topology::default()
        },
        removed: old.removed,
        roster: Arc::new(Roster::default()),
    };
    Ok((now, left))
}
