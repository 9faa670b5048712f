//! Which dead letters have arrived in a queue, by the queue in which they died (their source). Each
//! source numbers its dead letters, so two numbers for each source are enough.

use alloc::vec::Vec;

use millrace_types::LogId;
use serde::{Deserialize, Serialize};

use crate::chunks::Chunks;
use crate::limits::SOURCES_MAX;

/// The dead letters of one source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Arrival {
    /// One past the number of the last dead letter that has arrived.
    arrived: u64,
    /// Lower numbers are refused, because they have arrived or were recalled.
    next: u64,
}

/// The dead letters of all sources.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Arrivals(Chunks<LogId, Arrival>);

/// Why a queue does not accept dead letters of a source.
pub(crate) enum ArrivalRefusal {
    /// Some of these dead letters have arrived or were recalled. The value is one past the last
    /// number that has arrived.
    Before(u64),
    /// The source is new, and the queue already has the maximum number of sources.
    TooMany,
}

impl Arrivals {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// One past the number of the last dead letter of a source that has arrived.
    pub(crate) fn arrived(&self, source: LogId) -> u64 {
        self.0.get(&source).map_or(0, |arrival| arrival.arrived)
    }

    /// Checks whether dead letters starting with `number` can be accepted.
    pub(crate) fn check(&self, source: LogId, number: u64) -> Result<(), ArrivalRefusal> {
        match self.0.get(&source) {
            Some(arrival) if number < arrival.next => Err(ArrivalRefusal::Before(arrival.arrived)),
            None if self.0.len() >= SOURCES_MAX => Err(ArrivalRefusal::TooMany),
            _ => Ok(()),
        }
    }

    /// Records that the dead letters below `end` have arrived.
    pub(crate) fn take(&mut self, source: LogId, end: u64) {
        let (arrived, next) = (end, end);
        self.0.insert(source, Arrival { arrived, next });
    }

    /// Refuses all dead letters below `number` from now on. Returns one past the last number that
    /// has arrived.
    pub(crate) fn recall(&mut self, source: LogId, number: u64) -> u64 {
        if self.0.len() >= SOURCES_MAX && !self.0.contains_key(&source) {
            // No dead letter of this source has arrived, and none is accepted while there are too
            // many sources.
            return 0;
        }
        let mut arrival = self.0.get(&source).copied().unwrap_or_default();
        arrival.next = arrival.next.max(number);
        self.0.insert(source, arrival);
        arrival.arrived
    }

    pub(crate) fn forget(&mut self, source: LogId) {
        self.0.remove(&source);
    }

    /// Up to `max` sources in order of log id, starting after one.
    pub(crate) fn sources(&self, after: Option<LogId>, max: usize) -> Vec<LogId> {
        let sources = self.0.after(after).take(max);
        sources.map(|(source, _)| *source).collect()
    }
}
