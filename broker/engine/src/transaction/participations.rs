//! What one shard holds for transactions that it has not finished, and which ones it has finished.
//!
//! A write that arrives after the shard has forgotten the finish opens the transaction here again.
//! The coordinator no longer knows it, so that write is aborted.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use millrace_types::{DedupKey, LogId, Offset, Refusal, ShardId, mutant};
use serde::{Deserialize, Serialize};

use super::fault::LimitUse;
use super::{NAMESPACE_OPEN_RANGES_MAX, Ticket, TransactionFault};
use crate::chunks::Chunks;
use crate::group::{GroupCursors, GroupName};

/// A shard remembers the last finish of at least this many transactional ids, and at most twice as
/// many.
const FINISHED_MIN: usize = 4_096;

/// The undecided writes of one transaction in one shard.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Participation {
    /// By namespace: the partition and the first offset of each run of messages.
    pub(crate) ranges: BTreeMap<String, Vec<(LogId, Offset)>>,
    pub(crate) cursors: BTreeMap<GroupName, GroupCursors>,
}

/// The stored part of `Participations`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct StoredParticipations {
    open: Chunks<Ticket, Arc<Participation>>,
    /// The highest finished serial by coordinator and key. A full table replaces `finished_before`.
    finished: Chunks<(ShardId, DedupKey), u64>,
    finished_before: Chunks<(ShardId, DedupKey), u64>,
}

/// The transactions in which a shard takes part.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Participations {
    stored: StoredParticipations,
    /// Number of runs of undecided messages, by namespace.
    ranges: BTreeMap<String, usize>,
}

impl Participations {
    /// The transactions that have written to the shard and are not finished in it.
    pub fn tickets(&self) -> impl Iterator<Item = Ticket> {
        self.stored.open.keys().copied()
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = (Ticket, &Participation)> {
        self.stored.open.iter().map(|(ticket, it)| (*ticket, &**it))
    }

    /// Refuses a write if the shard has finished its transaction, or a later one of the same id.
    pub(crate) fn check(&self, ticket: Ticket) -> Result<(), Refusal> {
        if self.last_finished(ticket) >= Some(ticket.serial) && !mutant!(WriteAfterAbort) {
            let text = format!("{ticket} has ended, and takes no more writes");
            return Err(TransactionFault::Ended.refusal(&text));
        }
        Ok(())
    }

    /// Refuses unless a namespace may have one more run of undecided messages.
    pub(crate) fn check_range(&self, namespace: &str) -> Result<(), Refusal> {
        let used = LimitUse {
            of_namespace: self.ranges.get(namespace).unwrap_or(&0) + 1,
            of_shard: self.ranges.values().sum::<usize>() + 1,
        };
        let unit = "undecided batches";
        TransactionFault::check_limit(namespace, used, NAMESPACE_OPEN_RANGES_MAX, unit)
    }

    /// The writes of a transaction that has passed `check`.
    pub(crate) fn join(&mut self, ticket: Ticket) -> &mut Participation {
        let open = &mut self.stored.open;
        if !open.contains_key(&ticket) {
            open.insert(ticket, Arc::default());
        }
        Arc::make_mut(open.get_mut(&ticket).expect("it was inserted"))
    }

    pub(crate) fn add_range(&mut self, ticket: Ticket, namespace: &str, log: LogId, first: Offset) {
        let ranges = self.join(ticket).ranges.entry(namespace.into());
        ranges.or_default().push((log, first));
        *self.ranges.entry(namespace.into()).or_default() += 1;
    }

    /// Refuses further writes of a transaction.
    pub(crate) fn close(&mut self, ticket: Ticket) {
        let serial = self.last_finished(ticket).unwrap_or(0).max(ticket.serial);
        let stored = &mut self.stored;
        if stored.finished.len() >= FINISHED_MIN {
            stored.finished_before = core::mem::take(&mut stored.finished);
        }
        stored
            .finished
            .insert((ticket.coordinator, ticket.key), serial);
    }

    /// Removes the writes of a transaction that is closed, and returns them.
    pub(crate) fn finish(&mut self, ticket: Ticket) -> Participation {
        let ended = Arc::unwrap_or_clone(self.stored.open.remove(&ticket).unwrap_or_default());
        for (namespace, ranges) in &ended.ranges {
            match self.ranges.get_mut(namespace) {
                Some(count) if *count > ranges.len() => *count -= ranges.len(),
                _ => {
                    self.ranges.remove(namespace);
                }
            }
        }
        ended
    }

    pub(crate) fn freeze(&self) -> StoredParticipations {
        self.stored.clone()
    }

    pub(crate) fn thaw(stored: StoredParticipations) -> Self {
        let mut ranges: BTreeMap<String, usize> = BTreeMap::new();
        for (namespace, some) in stored.open.values().flat_map(|it| &it.ranges) {
            *ranges.entry(namespace.clone()).or_default() += some.len();
        }
        Self { stored, ranges }
    }

    fn last_finished(&self, ticket: Ticket) -> Option<u64> {
        let key = (ticket.coordinator, ticket.key);
        let recent = self.stored.finished.get(&key);
        recent
            .or_else(|| self.stored.finished_before.get(&key))
            .copied()
    }
}
