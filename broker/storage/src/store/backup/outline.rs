//! Which messages a shard has at a cut. Backups store these types with postcard, so their fields
//! and the order of these never change.

use std::ops::Range;

use millrace_types::{LogId, LogIndex, Offset, ShardId, Term};
use serde::{Deserialize, Serialize};

use super::LiveOffsets;

/// The messages that a shard has after one entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardOutline {
    /// The shard. The checksums of its frames depend on it.
    pub shard: ShardId,
    /// Index of the last entry that is included.
    pub index: LogIndex,
    /// Term of that entry.
    pub term: Term,
    /// The logs that have messages, in ascending order.
    pub logs: Vec<LogOutline>,
}

/// The messages of one log. `live` is the same on all replicas; the other figures may differ.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogOutline {
    /// The queue or partition, or the log of held bodies.
    pub log: LogId,
    /// One past the last offset ever stored.
    pub end: Offset,
    /// Exactly the offsets that are alive.
    pub live: LiveOffsets,
    /// Estimate of the size of their frames.
    pub bytes: u64,
    /// The log is compacted, so a checkpoint need not list its gaps.
    pub is_thinned: bool,
}

/// Offsets of a log, which need not all be alive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogRange {
    /// The log to read.
    pub log: LogId,
    /// The part to read. It may have offsets without messages.
    pub offsets: Range<Offset>,
}

impl ShardOutline {
    /// The outline of a log; `None` if it has no messages.
    #[must_use]
    pub fn log(&self, log: LogId) -> Option<&LogOutline> {
        self.position(log).map(|at| &self.logs[at])
    }

    /// Number of messages in all logs.
    #[must_use]
    pub fn messages(&self) -> u64 {
        let each = self.logs.iter().map(|log| log.live.messages());
        each.fold(0, u64::saturating_add)
    }

    /// Estimate of the size of all frames.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        let each = self.logs.iter().map(|log| log.bytes);
        each.fold(0, u64::saturating_add)
    }

    /// True if the logs ascend, and each has messages and none behind its end. Check it after
    /// decoding.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        let is_sound = |log: &LogOutline| log.live.messages() > 0 && log.live.span().end <= log.end;
        self.logs.is_sorted_by(|one, other| one.log < other.log) && self.logs.iter().all(is_sound)
    }

    pub(super) fn position(&self, log: LogId) -> Option<usize> {
        self.logs.binary_search_by_key(&log, |it| it.log).ok()
    }
}

impl LogOutline {
    /// True if a chunk that serves for `range` in the backup with the outline `base` serves for it
    /// in this one, too. That is so unless a recovery has brought messages back since.
    #[must_use]
    pub fn may_reuse(&self, base: &Self, range: Range<Offset>) -> bool {
        let mut before = base.live.within(range.clone()).peekable();
        self.live.within(range).all(|now| {
            while before.next_if(|it| it.end <= now.start).is_some() {}
            let around = before.peek();
            around.is_some_and(|it| it.start <= now.start && now.end <= it.end)
        })
    }

    /// Estimate of the size of the live messages in `range`.
    #[must_use]
    pub fn bytes_within(&self, range: Range<Offset>) -> u64 {
        share(self.bytes, self.live.count(range), self.live.messages())
    }

    /// The ranges to read so that, together with `kept`, all live offsets are covered. `kept` has
    /// to ascend by start. Each result begins with a live offset.
    #[must_use]
    pub fn uncovered(&self, kept: impl IntoIterator<Item = Range<Offset>>) -> Vec<LogRange> {
        let (Range { mut start, end }, log) = (self.live.span(), self.log);
        let mut found = Vec::new();
        for kept in kept.into_iter().chain(std::iter::once(end..end)) {
            let until = kept.start.min(end);
            if let Some(first) = self.live.within(start..until).next() {
                let offsets = first.start..until;
                found.push(LogRange { log, offsets });
            }
            start = start.max(kept.end);
        }
        found
    }
}

/// The part of `bytes` that `some` of `all` messages take, rounded up.
pub(super) fn share(bytes: u64, some: u64, all: u64) -> u64 {
    let share = (u128::from(bytes) * u128::from(some)).div_ceil(u128::from(all.max(1)));
    u64::try_from(share).unwrap_or(u64::MAX)
}
