//! Keeps a batch of an idempotent producer from overtaking one that was refused. Pure.
//!
//! A partition takes any number from a producer that it does not know. So until it is known to know
//! the producer, a connection has one batch under way, and refuses the batches that directly follow
//! a refused one. Any other number passes: the producer may have gone on at another node meanwhile.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use millrace_records::ProducerSequence;

/// Upper bound for the pairs of producer and partition that a connection remembers.
const PAIRS_MAX: usize = 10_000;
/// Time for which a partition is trusted to remember a producer.
const KNOWN_FOR: Duration = Duration::from_secs(60);

/// A producer in a partition.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Pair {
    pub(super) topic: String,
    pub(super) index: i32,
    pub(super) producer: u64,
}

/// The verdict about a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    Send,
    /// An earlier batch has to be decided first.
    Wait,
    Refuse,
}

#[derive(Clone, Copy, Debug)]
enum Progress {
    /// One batch is under way, and the partition may not know the producer.
    Trying,
    /// The partition knew the producer at this time.
    Known(Instant),
    /// The batch before this place was refused.
    RefusedBefore(ProducerSequence),
}

/// The idempotent producers of one connection.
#[derive(Debug, Default)]
pub(super) struct ProducerOrders(HashMap<Pair, Progress>);

impl ProducerOrders {
    /// After `Send` and `Refuse`, the caller reports the outcome.
    pub(super) fn admit(
        &mut self,
        pair: &Pair,
        first: ProducerSequence,
        now: Instant,
    ) -> Admission {
        match self.0.get(pair) {
            Some(Progress::Trying) => return Admission::Wait,
            Some(Progress::RefusedBefore(next)) if *next == first => return Admission::Refuse,
            Some(Progress::Known(at)) if now < *at + KNOWN_FOR => return Admission::Send,
            _ => {}
        }
        if self.0.len() >= PAIRS_MAX {
            // Forgetting these costs only a wait.
            self.0.retain(|_, it| !matches!(it, Progress::Known(_)));
            if self.0.len() >= PAIRS_MAX / 2 {
                self.0.clear();
            }
        }
        self.0.insert(pair.clone(), Progress::Trying);
        Admission::Send
    }

    /// Records that the partition has checked a number of the producer.
    pub(super) fn known(&mut self, pair: &Pair, now: Instant) {
        if let Some(progress) = self.0.get_mut(pair) {
            *progress = Progress::Known(now);
        }
    }

    /// Records that the batch which ends before `next` may not be stored. A partition that knows
    /// the producer refuses the later ones by itself.
    pub(super) fn refused(&mut self, pair: &Pair, next: ProducerSequence) {
        if let Some(progress) = self.0.get_mut(pair)
            && !matches!(progress, Progress::Known(_))
        {
            *progress = Progress::RefusedBefore(next);
        }
    }

    /// As `refused`, for a batch that a quota has held back. The later ones must not reach even a
    /// partition that knows the producer, because they would use up the quota in vain.
    pub(super) fn held_back(&mut self, pair: &Pair, next: ProducerSequence) {
        if let Some(progress) = self.0.get_mut(pair) {
            *progress = Progress::RefusedBefore(next);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(sequence: u32) -> ProducerSequence {
        ProducerSequence {
            id: 1,
            epoch: 0,
            sequence,
        }
    }

    fn pair() -> Pair {
        Pair {
            topic: "a".into(),
            index: 0,
            producer: 1,
        }
    }

    #[test]
    fn batches_behind_a_refused_one_are_refused_until_it_returns() {
        let (mut orders, pair, now) = (ProducerOrders::default(), pair(), Instant::now());
        assert_eq!(orders.admit(&pair, at(0), now), Admission::Send);
        assert_eq!(orders.admit(&pair, at(5), now), Admission::Wait);
        orders.refused(&pair, at(5));
        assert_eq!(orders.admit(&pair, at(5), now), Admission::Refuse);
        orders.refused(&pair, at(9));
        assert_eq!(orders.admit(&pair, at(9), now), Admission::Refuse);
        orders.refused(&pair, at(12));

        assert_eq!(orders.admit(&pair, at(0), now), Admission::Send);
        orders.known(&pair, now);
        assert_eq!(orders.admit(&pair, at(5), now), Admission::Send);
        assert_eq!(orders.admit(&pair, at(9), now), Admission::Send);
    }

    #[test]
    fn a_producer_that_went_on_elsewhere_is_refused_once_at_most() {
        let (mut orders, pair, now) = (ProducerOrders::default(), pair(), Instant::now());
        orders.admit(&pair, at(0), now);
        orders.refused(&pair, at(5));
        assert_eq!(orders.admit(&pair, at(5), now), Admission::Refuse);
        orders.refused(&pair, at(9));
        assert_eq!(orders.admit(&pair, at(5), now), Admission::Send);
    }
}
