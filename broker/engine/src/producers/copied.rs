//! The sequences of ordered producers on their way to the mirror of their log.

use alloc::vec::Vec;

use millrace_types::{DedupKey, Elapsed, LogId, Offset};
use serde::{Deserialize, Serialize};

use super::{OrderedProducer, OrderedProducers, ProducerKey, Remembered};
use crate::limits::ORDERED_BATCHES_MAX;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CopiedProducer {
    pub(crate) key: DedupKey,
    epoch: u32,
    batches: Vec<Remembered>,
}

impl OrderedProducers {
    /// The producers of a log, from a key on.
    pub(crate) fn export(&self, from: ProducerKey) -> impl Iterator<Item = CopiedProducer> {
        let own = self.known.from(from).take_while(move |it| it.0.0 == from.0);
        own.map(|((_, key), it)| CopiedProducer {
            key: *key,
            epoch: it.epoch,
            batches: it.batches.clone(),
        })
    }

    /// Remembers a producer, if all of its batches lie below the `end` of the log.
    pub(crate) fn import(&mut self, log: LogId, new: &CopiedProducer, end: Offset, now: Elapsed) {
        let has_arrived = |it: &Remembered| it.first.plus(it.count.into()) <= end;
        self.remove(&(log, new.key));
        if (1..=ORDERED_BATCHES_MAX).contains(&new.batches.len())
            && new.batches.iter().all(has_arrived)
        {
            self.insert((log, new.key), new.epoch, new.batches.clone(), now);
        }
    }

    /// Forgets the producers of a log, so that each may go on with any number.
    pub(crate) fn forget_log(&mut self, log: LogId) {
        let keys = self.export((log, DedupKey::new([0; 16]))).map(|it| it.key);
        for key in Vec::from_iter(keys) {
            self.remove(&(log, key));
        }
    }

    fn remove(&mut self, key: &ProducerKey) {
        if let Some(OrderedProducer { number, .. }) = self.known.remove(key) {
            self.order.remove(&number);
        }
    }
}
