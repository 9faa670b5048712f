//! Stores the messages that one publisher sends to the queues in this node's memory. The node
//! remembers the results of each publisher's last round, so a round can be repeated.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use millrace_types::{Address, Refusal};
use parking_lot::Mutex;
use prost::{Enumeration, Message};

use crate::base::caller::Caller;
use crate::catalogue::CatalogueLayer;
use crate::forward::operation::Operation;

/// The results of a round are kept for longer than its publisher repeats it.
const KEPT: Duration = Duration::from_secs(330);
/// Upper bound for the publishers that are remembered. Beyond it, the older half is forgotten.
const PUBLISHERS_MAX: usize = 1 << 17;

/// What has happened to a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub(crate) enum Placement {
    NoQueue = 0,
    Stored = 1,
    /// The queue in the catalogue has to take the message.
    Elsewhere = 2,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct MemoryRound {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) publisher: Vec<u8>,
    /// Grows with each round of the publisher.
    #[prost(uint64, tag = "2")]
    pub(crate) number: u64,
    #[prost(message, repeated, tag = "3")]
    pub(crate) letters: Vec<MemoryLetter>,
}

/// A message that has passed all checks.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct MemoryLetter {
    #[prost(string, tag = "1")]
    pub(crate) address: String,
    /// A `millrace.v1.Message`.
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) encoded: Bytes,
    #[prost(uint64, optional, tag = "3")]
    pub(crate) ttl_ms: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct RoundPlacements {
    /// A [`Placement`] for each message of the round.
    #[prost(int32, repeated, tag = "1")]
    placements: Vec<i32>,
}

/// The last round of each publisher.
#[derive(Debug, Default)]
pub(crate) struct LastRounds(Mutex<RoundGenerations>);

#[derive(Debug, Default)]
struct RoundGenerations {
    newer: HashMap<Vec<u8>, (u64, RoundPlacements)>,
    older: HashMap<Vec<u8>, (u64, RoundPlacements)>,
    /// When `newer` was begun.
    since: Option<Instant>,
}

impl RoundPlacements {
    pub(crate) fn placement(&self, at: usize) -> Option<Placement> {
        Placement::try_from(*self.placements.get(at)?).ok()
    }
}

impl LastRounds {
    /// Places the messages of a round, unless that was done before.
    fn once(
        &self,
        round: MemoryRound,
        place: impl Fn(&MemoryLetter) -> Placement,
    ) -> RoundPlacements {
        let rounds = &mut *self.0.lock();
        let known = rounds.newer.get(&round.publisher);
        let known = known.or_else(|| rounds.older.get(&round.publisher));
        // No call waits for the results of a round before the last one.
        if let Some((_, results)) = known.filter(|(number, _)| *number >= round.number) {
            return results.clone();
        }
        let is_old = rounds.since.is_none_or(|since| since.elapsed() >= KEPT);
        if is_old || rounds.newer.len() >= PUBLISHERS_MAX / 2 {
            rounds.older = std::mem::take(&mut rounds.newer);
            rounds.since = Some(Instant::now());
        }
        let placements = round.letters.iter().map(|it| place(it).into()).collect();
        let results = RoundPlacements { placements };
        let last = (round.number, results.clone());
        rounds.newer.insert(round.publisher, last);
        results
    }
}

impl CatalogueLayer {
    /// Stores a message in a queue of this node.
    pub(crate) fn place(&self, address: &Address, letter: &MemoryLetter) -> Placement {
        let queues = self.memory_queues();
        let Some(queue) = queues.table.find(address) else {
            return match self.is_in_catalogue(address) {
                true => Placement::Elsewhere,
                false => Placement::NoQueue,
            };
        };
        // The copy keeps the rest of its round from staying in memory.
        let message = Bytes::copy_from_slice(&letter.encoded);
        match queue.change(|state| state.publish(message, letter.ttl_ms, |it| queues.lend(it))) {
            true => Placement::Stored,
            false => Placement::Elsewhere,
        }
    }
}

/// Stores a round at the node that the names of its queues contain.
pub(crate) struct PublishToMemory;

impl Operation for PublishToMemory {
    const NAME: &'static str = "PublishToMemory";
    const IS_READ_ONLY: bool = false;
    type Layer = CatalogueLayer;
    type Request = MemoryRound;
    type Reply = RoundPlacements;

    async fn run(
        cluster: &CatalogueLayer,
        _: &Caller,
        round: MemoryRound,
    ) -> Result<RoundPlacements, Refusal> {
        let place = |letter: &MemoryLetter| match letter.address.parse::<Address>() {
            Ok(address) => cluster.place(&address, letter),
            Err(_) => Placement::NoQueue,
        };
        Ok(cluster.memory_queues().rounds.once(round, place))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn a_round_that_is_repeated_or_late_stores_nothing() {
        let (rounds, placed) = (LastRounds::default(), Cell::new(0));
        let send = |publisher: u8, number| {
            let round = MemoryRound {
                publisher: vec![publisher],
                number,
                letters: vec![MemoryLetter::default()],
            };
            let results = rounds.once(round, |_| {
                placed.set(placed.get() + 1);
                Placement::Stored
            });
            assert_eq!(results.placement(0), Some(Placement::Stored));
            placed.get()
        };
        let counts = [send(1, 1), send(1, 1), send(2, 1), send(1, 2), send(1, 1)];
        assert_eq!(counts, [1, 1, 2, 3, 3]);
    }
}
