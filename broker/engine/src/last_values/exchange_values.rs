//! The last values of one exchange in one shard, and how far each source of values has come.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;

use millrace_types::{Elapsed, ErrorCode, LiveSource, Offset, Refusal, Wall};
use serde::{Deserialize, Serialize};

use super::{GUARD_MS, KeepValues, NewValue, SHARD_VALUES_MAX};
use crate::chunks::Chunks;

/// The numbers of a node are forgotten after this much shard time without a value from it. No
/// command is under way for so long. Those of an outbox are never forgotten.
const NODE_IDLE_MS: u64 = 3_600_000;
/// A value that has taken longer to reach its shard may have been overtaken. Clocks of nodes that
/// differ by less have no effect.
const LATE_MS: u64 = 1_000;
/// How long a value keeps out those of its client's earlier connections. The bound exists because
/// epochs begin again in a shard that is restored to the time before its first session.
const EPOCH_GUARD_MS: u64 = 3_600_000;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct ExchangeValues {
    pub(super) values: Chunks<Arc<str>, Value>,
    pub(super) passed: BTreeMap<LiveSource, Passed>,
    /// Number of the values without a body. Computed, not stored.
    #[serde(skip)]
    pub(super) deletions: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Value {
    /// `None` records a deletion for a while.
    pub(super) body: Option<Offset>,
    pub(super) expires: Option<Wall>,
    pub(super) publisher: u64,
    pub(super) epoch: Option<u64>,
    /// Not later than the leader's time of day when the value was stored.
    pub(super) published_at: Wall,
}

/// How far the values of a source have come.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Passed {
    pub(super) number: Option<u64>,
    /// The refused values of the last command, by number, so that a repetition has the same
    /// outcome.
    pub(super) faults: Vec<(u64, ValueFault)>,
    heard: Elapsed,
}

/// Why a value was not stored. Variants keep their positions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ValueFault {
    TooMany,
    TooLarge,
    ShardFull,
    Superseded,
}

impl ExchangeValues {
    /// The subject must have no value.
    pub(super) fn insert(&mut self, subject: Arc<str>, value: Value) {
        self.deletions += u64::from(value.body.is_none());
        self.values.insert(subject, value);
    }

    pub(super) fn remove(&mut self, subject: &Arc<str>) -> Option<Value> {
        let value = self.values.remove(subject)?;
        self.deletions -= u64::from(value.body.is_none());
        Some(value)
    }

    pub(super) fn count_deletions(&mut self) {
        self.deletions = self.values.values().filter(|it| it.body.is_none()).count() as u64;
    }

    /// Takes the record of a source, and forgets those of nodes that have long been silent.
    pub(super) fn take_passed(&mut self, source: LiveSource, now: Elapsed) -> Passed {
        let passed = self.passed.remove(&source).unwrap_or_default();
        self.passed.retain(|source, passed| {
            matches!(source, LiveSource::Outbox(_)) || now < passed.heard.plus_millis(NODE_IDLE_MS)
        });
        let heard = now;
        Passed { heard, ..passed }
    }
}

impl Value {
    /// True if the publisher of a new value has stored this one after it sent the new one.
    ///
    /// Epochs order the connections of a client. Dates cannot: a node that was frozen dates a
    /// message when it wakes up and reads it. Dates decide only where epochs do not, and wrong
    /// clocks can then cause a refusal for a limited time.
    pub(super) fn supersedes(&self, new: &NewValue, now: Wall) -> bool {
        if self.publisher != new.publisher {
            return false;
        }
        if let (Some(stored), Some(epoch)) = (self.epoch, new.epoch)
            && stored != epoch
        {
            return epoch < stored && now < self.published_at.plus_millis(EPOCH_GUARD_MS);
        }
        new.published_at < self.published_at
            && new.published_at.plus_millis(LATE_MS) < now
            && (self.published_at..self.published_at.plus_millis(GUARD_MS)).contains(&now)
    }
}

impl Passed {
    pub(super) fn fault(&self, number: u64) -> Option<ValueFault> {
        let at = self.faults.binary_search_by_key(&number, |it| it.0).ok()?;
        Some(self.faults.get(at)?.1)
    }
}

impl ValueFault {
    pub(super) fn refusal(self, keep: &KeepValues) -> Refusal {
        let address = &keep.exchange.address;
        let namespace = || format!("namespace {}", address.namespace());
        let (owner, limit, unit) = match self {
            Self::TooMany => (namespace(), keep.limit.count, "last values"),
            Self::TooLarge => (namespace(), keep.limit.bytes, "bytes of last values"),
            Self::ShardFull => ("the cluster".into(), SHARD_VALUES_MAX, "last values"),
            Self::Superseded => {
                let text = "the message was delayed, and its publisher has stored a newer value";
                let refusal = Refusal::new(ErrorCode::RevisionConflict, text);
                return refusal.with("address", address.to_string());
            }
        };
        let text = format!("{owner} has reached its limit of {limit} {unit} in one shard");
        Refusal::new(ErrorCode::LimitReached, text)
            .with("address", address.to_string())
            .with("limit", limit.to_string())
    }
}
