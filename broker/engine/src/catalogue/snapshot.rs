//! Encodes and restores the state of the catalogue. A golden file fixes format version 2: the shape
//! of `FrozenCatalogue` and of anything in it stays. What is added to them is a numbered field.

mod first;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use millrace_types::{BACKUP_LEVEL, DELETED_OUTBOX_LEVEL, LogId, LogIndex, SHARDS_MAX, ShardId};
use serde::{Deserialize, Serialize};

use super::backups::BackupRecords;
use super::declared::DeclaredSpec;
use super::index::TopologyIndex;
use super::placed::{Placed, Placement};
use super::roster::Roster;
use super::topology::Topology;
use super::{Address, Catalogue};
use crate::codec::fields::numbered;
use crate::codec::{self, DecodeError};
use crate::pool::Pool;
use crate::queue::OutboxTarget;

/// Format version of the catalogue's snapshot.
const VERSION: u8 = 2;

/// The state of the catalogue at one moment. It is cheap to make and can be encoded later.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FrozenCatalogue {
    applied: LogIndex,
    last_log: LogId,
    topology: Topology,
    removed: BTreeMap<(ShardId, LogId), u64>,
    roster: Arc<Roster>,
    #[serde(skip)]
    backups: Arc<BackupRecords>,
    #[serde(skip)]
    outboxes: BTreeMap<LogId, OutboxTarget>,
}

numbered! { struct FrozenCatalogue {
    1: topology,
    2: roster,
    260: backups since BACKUP_LEVEL,
    860: outboxes since DELETED_OUTBOX_LEVEL,
} }

impl FrozenCatalogue {
    pub(super) fn of(catalogue: &Catalogue) -> Self {
        Self {
            applied: catalogue.applied,
            last_log: catalogue.last_log,
            topology: catalogue.topology.clone(),
            removed: catalogue.removed.clone(),
            roster: Arc::clone(&catalogue.roster),
            backups: Arc::clone(&catalogue.backups),
            outboxes: catalogue.outboxes.clone(),
        }
    }

    /// Encodes the whole state; equal states have equal bytes. The time that it takes grows with
    /// the number of objects.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        codec::encode_state(VERSION, self)
    }
}

pub(super) fn checksum(catalogue: &Catalogue) -> u64 {
    codec::checksum(VERSION, &FrozenCatalogue::of(catalogue))
}

pub(super) fn decode(bytes: &[u8]) -> Result<Catalogue, DecodeError> {
    let FrozenCatalogue {
        applied,
        last_log,
        mut topology,
        removed,
        roster,
        backups,
        outboxes,
    } = codec::decode_state(VERSION, bytes, first::frozen)?;
    if topology.data_shards > SHARDS_MAX {
        return Err(DecodeError::Inconsistent("there are too many data shards"));
    }
    let mut specs = Pool::new();
    let share = |placed: &mut Placed| placed.spec = specs.share(&placed.spec);
    topology.objects.for_each_mut(share);
    let mut seen = BTreeSet::new();
    let mut last: Option<&Address> = None;
    for placed in topology.objects.iter() {
        check(placed)?;
        if last.is_some_and(|last| *last >= *placed.address) {
            return Err(DecodeError::Inconsistent("objects are not in order"));
        }
        last = Some(&placed.address);
        if !placed.lanes().all(|lane| seen.insert(lane.log)) {
            return Err(DecodeError::Inconsistent("a log has two owners"));
        }
    }
    if !removed.keys().all(|(_, log)| seen.insert(*log)) {
        return Err(DecodeError::Inconsistent("a removed log has an owner"));
    }
    if seen.last().is_some_and(|log| *log > last_log) {
        return Err(DecodeError::Inconsistent("a log id was never assigned"));
    }
    roster.check().map_err(DecodeError::Inconsistent)?;
    topology.index_exchanges();
    topology.index_waiting();
    let index = TopologyIndex::of(&topology);
    Ok(Catalogue {
        applied,
        last_log,
        topology,
        roster,
        backups,
        removed,
        outboxes,
        index,
        specs,
    })
}

fn check(placed: &Placed) -> Result<(), DecodeError> {
    let fits = matches!(
        (&*placed.address, &*placed.spec, &placed.placement),
        (
            Address::Queue { .. },
            DeclaredSpec::Queue(_),
            Placement::Queue { .. }
        ) | (
            Address::Topic { .. },
            DeclaredSpec::Topic(_) | DeclaredSpec::Exchange(_),
            Placement::Topic { .. }
        )
    );
    if !fits {
        let message = "an object is of another kind than its address";
        return Err(DecodeError::Inconsistent(message));
    }
    if !placed.bindings.is_empty() && !placed.address.is_queue() {
        return Err(DecodeError::Inconsistent("a topic has bindings"));
    }
    Ok(())
}
