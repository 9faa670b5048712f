//! Numbers the batches of a publisher, so that the server recognises one that is sent again. The
//! server has to remember only the batches without an outcome, because each batch names the lowest
//! number that can still be repeated.

use std::collections::BTreeSet;

use bytes::Bytes;
use millrace_proto::v1;

/// Length of a producer id. The bytes are random, so that no two publishers have the same id.
const ID_BYTES: usize = 16;

/// The numbering of one publisher.
#[derive(Debug)]
pub(super) struct Producer {
    /// `None` if the server shall not recognise repeated batches.
    id: Option<Bytes>,
    next: u64,
    undecided: BTreeSet<u64>,
}

impl Producer {
    /// Creates a producer with an id, so that repeated batches are recognised.
    pub(super) fn identified() -> Self {
        let mut id = [0; ID_BYTES];
        // Without random bytes no id is certain to be unique, so the publisher goes on without one.
        let id = getrandom::fill(&mut id).map(|()| Bytes::copy_from_slice(&id));
        Self {
            id: id.ok(),
            ..Self::anonymous()
        }
    }

    /// Creates a producer without an id: the server treats each batch as new.
    pub(super) const fn anonymous() -> Self {
        Self {
            id: None,
            next: 0,
            undecided: BTreeSet::new(),
        }
    }

    /// Returns the number for a new batch, which counts as repeatable from then on.
    pub(super) fn number(&mut self) -> u64 {
        let sequence = self.next;
        self.next += 1;
        self.undecided.insert(sequence);
        sequence
    }

    /// Notes that a batch will not be sent again.
    pub(super) fn decided(&mut self, sequence: u64) {
        self.undecided.remove(&sequence);
    }

    /// The producer fields to send with a batch; `None` without an id.
    pub(super) fn of(&self, sequence: u64) -> Option<v1::Producer> {
        Some(v1::Producer {
            id: self.id.clone()?,
            sequence,
            floor: self.undecided.first().copied().unwrap_or(sequence),
            order: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_floor_is_the_first_batch_that_may_be_sent_again() {
        let mut producer = Producer::identified();
        let numbers: Vec<u64> = (0..3).map(|_| producer.number()).collect();
        assert_eq!(numbers, [0, 1, 2]);
        producer.decided(1);
        assert_eq!(producer.of(2).unwrap().floor, 0);
        producer.decided(0);
        assert_eq!(producer.of(2).unwrap().floor, 2);
        assert_eq!(producer.of(2).unwrap().id.len(), ID_BYTES);
        assert_eq!(Producer::anonymous().of(0), None);
    }
}
