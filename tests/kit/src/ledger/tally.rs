//! The ledger for benchmarks: one bit for each acknowledgement and each arrival, set without a lock
//! or an allocation. The full ledger would slow down a million messages a second, and need
//! gigabytes for them. This form finds lost and repeated messages, and nothing else.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The messages of one publisher, which numbers them from 0.
#[derive(Debug)]
pub struct Tally {
    acknowledged: Bits,
    /// Arrivals in each audience. An audience is a group of consumers that share the messages.
    arrived: Vec<Bits>,
}

impl Tally {
    /// Creates a tally for about `messages_max` messages, each of which every audience must get.
    #[must_use]
    pub fn new(messages_max: u64, audiences: usize) -> Self {
        Self {
            acknowledged: Bits::new(messages_max),
            arrived: (0..audiences).map(|_| Bits::new(messages_max)).collect(),
        }
    }

    /// Whether a message with this number can be recorded. Others are ignored.
    #[inline]
    #[must_use]
    pub fn has_space_for(&self, number: u64) -> bool {
        self.acknowledged.word(number).is_some()
    }

    /// Records that the broker has acknowledged a message.
    #[inline]
    pub fn acknowledge(&self, number: u64) {
        self.acknowledged.set(number);
    }

    /// Records that an audience got a message. Returns true if it had got it before.
    #[inline]
    pub fn arrive(&self, audience: usize, number: u64) -> bool {
        self.arrived[audience].set(number)
    }

    /// Number of acknowledged messages that have not arrived, summed over all audiences.
    #[must_use]
    pub fn missing(&self) -> u64 {
        let audiences = self.arrived.iter();
        let words = audiences.flat_map(|arrived| self.acknowledged.0.iter().zip(&arrived.0));
        let missing = words.map(|(due, arrived)| due.load(Relaxed) & !arrived.load(Relaxed));
        missing.map(|word| u64::from(word.count_ones())).sum()
    }
}

#[derive(Debug)]
struct Bits(Vec<AtomicU64>);

impl Bits {
    fn new(count: u64) -> Self {
        Self((0..count / 64).map(|_| AtomicU64::new(0)).collect())
    }

    #[inline]
    fn word(&self, index: u64) -> Option<&AtomicU64> {
        self.0.get(usize::try_from(index / 64).ok()?)
    }

    /// Returns true if the bit was set before.
    #[inline]
    fn set(&self, index: u64) -> bool {
        let bit = 1 << (index % 64);
        let word = self.word(index);
        word.is_some_and(|word| word.fetch_or(bit, Relaxed) & bit != 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_missing_once_for_each_audience_that_lacks_it() {
        let tally = Tally::new(128, 2);
        assert!(tally.has_space_for(127) && !tally.has_space_for(128));
        tally.acknowledge(0);
        tally.acknowledge(127);
        assert_eq!(tally.missing(), 4);
        assert_eq!([tally.arrive(1, 127), tally.arrive(1, 127)], [false, true]);
        assert_eq!(tally.missing(), 3);
    }
}
