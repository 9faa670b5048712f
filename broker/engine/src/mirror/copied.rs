//! The state that a link copies beside its logs: dedup ids, the sequences of producers, last values
//! and client sessions. The receiver compares it with its own in passes, and each step of a pass
//! can be repeated.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use millrace_types::{Address, DedupKey, LogId, Offset};
use serde::{Deserialize, Serialize};

use super::{DelayedIds, LaneCopies, LaneStep, SourceMark};
use crate::chunks::Chunks;
use crate::client_sessions::CopiedSessions;
use crate::codec::fields::Needs;
use crate::dedup::CopiedId;
use crate::group::{GroupCursors, GroupName};
use crate::last_values::{CopiedValue, ExchangeLife};
use crate::producers::CopiedProducer;
use crate::transaction::Transaction;

/// Feature level from which on a link copies this state, policies and deletions.
pub const COPIES_LEVEL: u32 = 6;
/// For the commands and calls that do so.
pub const COPIES_NEEDS: Needs = Needs {
    level: COPIES_LEVEL,
    field: "copying sessions, ids, policies and deletions",
};
/// Stands for the epoch in the marks of sessions and groups whose link was deleted. No link has it.
pub const DELETED_EPOCH: u64 = 0;
/// In a list of versions: a value or session that is no copy of this source.
pub const VERSION_OWN: u64 = 0;
/// The same for a session whose client is connected, which a link leaves alone.
pub const VERSION_IN_USE: u64 = 1;

/// One step of a pass.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyChange {
    /// The link's epoch.
    pub epoch: u64,
    /// Never falls within an epoch.
    pub pass: u64,
    /// What is copied.
    pub step: CopyStep,
}

/// Variants keep their positions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyStep {
    /// Remembers ids and sequences, unless their messages have not arrived.
    Ids(Vec<IdPage>),
    /// Replaces and removes last values. Their records are the entry's data.
    Values {
        /// The exchange in this cluster.
        exchange: Arc<ExchangeLife>,
        /// Names the source and its history.
        origin: u64,
        /// Of subjects that belong to this shard.
        values: Vec<CopiedValue>,
    },
    /// Replaces and removes client sessions. New bodies are the entry's data.
    Sessions(CopiedSessions),
    /// Removes those of these cursors that are unchanged, and the group with its last one.
    RemoveCursors(GroupName, GroupCursors),
    /// Copies what waits at the source for a mirror of this shard. It belongs to no pass.
    Lane(LaneStep),
    /// Says that the link is about to be deleted. Its sessions then lose their wills, because their
    /// clients are still at the source. It belongs to no pass.
    Abandon,
    /// Takes over transactional ids of this shard. It belongs to no pass.
    Transactions(Vec<Transaction>),
    /// Remembers ids in the mirror of a delayed exchange. It belongs to no pass.
    DelayedIds(Address, DelayedIds),
}

/// The ids and sequences of a log that are still to be read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdCursor {
    /// The ids whose last message has one of these offsets.
    pub offsets: Range<Offset>,
    /// The ordered producers from this key on. A log tells of them only after it has stopped: with
    /// a sequence that is out of date, a producer could not go on.
    pub producers: Option<DedupKey>,
}

/// Ids and sequences of one log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdPage {
    /// The mirror's log.
    pub log: LogId,
    /// The source's log.
    pub source: SourceMark,
    /// The source knows no id of a message below this offset, for example after a purge.
    pub kept_from: Offset,
    pub(crate) ids: Vec<CopiedId>,
    pub(crate) producers: Vec<CopiedProducer>,
}

/// What a shard remembers of the passes of links.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ShardCopies {
    /// The latest pass, by epoch.
    pub(crate) passes: BTreeMap<u64, u64>,
    /// The groups whose cursors the link with an epoch has set.
    pub(crate) groups: Chunks<(u64, GroupName), ()>,
    /// The epochs of the links that are being deleted.
    pub(crate) abandoned: BTreeSet<u64>,
    pub(crate) lanes: LaneCopies,
}

/// A key and its version, which changes with all that is copied of it.
pub type Versioned = (String, u64);

/// A hash of a value that is neither `VERSION_OWN` nor `VERSION_IN_USE`.
#[must_use]
pub fn version_of(value: &impl Serialize) -> u64 {
    crate::codec::hash(value).max(VERSION_IN_USE + 1)
}

impl CopyChange {
    /// The sizes of the records in the entry's data.
    #[must_use]
    pub fn sizes(&self) -> Vec<u32> {
        match &self.step {
            CopyStep::Values { values, .. } => values.iter().filter_map(|it| it.size).collect(),
            CopyStep::Sessions(sessions) => sessions.bodies.iter().map(|it| it.1).collect(),
            CopyStep::Lane(step) => step.messages.iter().map(|it| it.1).collect(),
            CopyStep::Ids(_)
            | CopyStep::RemoveCursors(..)
            | CopyStep::Abandon
            | CopyStep::Transactions(_)
            | CopyStep::DelayedIds(..) => Vec::new(),
        }
    }
}

impl IdPage {
    /// True if it has neither ids nor sequences.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ids.is_empty() && self.producers.is_empty()
    }
}
