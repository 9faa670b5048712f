//! The ordered producers, one for each partition of a topic. Their batches are ordinary ones for
//! all invariants, so a retry that is stored twice is noticed there.

use std::collections::BTreeMap;
use std::ops::Range;

use millrace_engine::command::{DedupId, OrderedBatch};
use millrace_node::{Acknowledge, Batch};
use millrace_types::{DedupKey, LogId};

use super::TOPIC;
use crate::client::Client;
use crate::event::Answer;

const PRODUCER: DedupKey = DedupKey::new([0xff; 16]);

#[derive(Default)]
pub(super) struct OrderedClients {
    /// Epoch and next number of each producer.
    next: BTreeMap<LogId, (u32, u32)>,
    /// The batches by their indexes, as they were first sent.
    sent: BTreeMap<usize, (LogId, OrderedBatch)>,
    acknowledged: Option<(usize, Batch)>,
    encoded: BTreeMap<usize, Batch>,
    /// The first offset of each acknowledged batch, by log, epoch and number.
    offsets: BTreeMap<(LogId, u32, u32), u64>,
}

impl Client {
    /// Makes a new batch one of an ordered producer, if its object has them in this plan.
    pub(in crate::client) fn number_batch(&self, to: usize, batch: usize) {
        let mut groups = self.state.groups();
        if !groups.is_used || to != TOPIC {
            return;
        }
        let (log, count) = self.state.watch.with(|state| {
            let batch = &mut state.facts.batches[batch];
            batch.has_id = true;
            (batch.log, batch.messages.end - batch.messages.start)
        });
        let (epoch, next) = groups.ordered.next.entry(log).or_default();
        let id = OrderedBatch {
            producer: PRODUCER,
            epoch: *epoch,
            sequence: *next,
            continues: false,
        };
        *next += u32::try_from(count).unwrap_or(0);
        groups.ordered.sent.insert(batch, (log, id));
    }

    /// Gives an encoded batch its number, if it has one.
    pub(in crate::client) fn numbered(&self, batch: usize, mut encoded: Batch) -> Batch {
        let ordered = &mut self.state.groups().ordered;
        if let (Some((_, id)), Some(dedup)) = (ordered.sent.get(&batch), &mut encoded.dedup) {
            dedup.id = DedupId::Ordered(*id);
            ordered.encoded.insert(batch, encoded.clone());
        }
        encoded
    }

    /// Checks that offsets follow numbers. After a refusal, the producer begins its next epoch.
    pub(in crate::client) fn note_ordered(&self, batch: usize, answer: &Answer<Range<u64>>) {
        let stored_in = self
            .state
            .watch
            .with(|state| state.facts.batches[batch].log);
        let mut groups = self.state.groups();
        let ordered = &mut groups.ordered;
        let Some(&(log, id)) = ordered.sent.get(&batch).filter(|it| it.0 == stored_in) else {
            return;
        };
        match answer {
            Answer::Done(offsets) => {
                let encoded = ordered.encoded.remove(&batch);
                ordered.acknowledged = encoded.map(|encoded| (batch, encoded));
                let place = (log, id.epoch, id.sequence);
                ordered.offsets.insert(place, offsets.start);
                let of_log = ordered
                    .offsets
                    .range((log, 0, 0)..=(log, u32::MAX, u32::MAX));
                let is_sorted = of_log.map(|(_, offset)| offset).is_sorted();
                drop(groups);
                if !is_sorted {
                    let what = format!("batch {batch} with {id:?} is out of order at {offsets:?}");
                    self.broken("ordered producers", what);
                }
            }
            Answer::Refused(_) if ordered.next[&log].0 == id.epoch => {
                ordered.next.insert(log, (id.epoch + 1, 0));
            }
            Answer::Refused(_) | Answer::Unknown => {}
        }
    }

    /// Sends a batch again whose acknowledgement a client may have missed.
    pub(super) fn repeat_ordered(&self) {
        let Some((batch, encoded)) = self.state.groups().ordered.acknowledged.clone() else {
            return;
        };
        let (log, first) = self.state.watch.with(|state| {
            let batch = &state.facts.batches[batch];
            match &batch.answer {
                Answer::Done(offsets) => (batch.log, Some(offsets.start)),
                _ => (batch.log, None),
            }
        });
        let address = self.address(TOPIC);
        let here = self.log(&address, encoded.partition.unwrap_or_default());
        if here != Some(log) || first.is_none() || self.is_damaged() {
            return;
        }
        let sent = self
            .broker
            .publish_as(&address, vec![encoded], Acknowledge::Synced);
        let client = self.clone();
        self.run(async move {
            for done in sent.await.into_iter().flatten() {
                let again = done.offsets().map(|offsets| offsets.start.get());
                client.note(format!("batch {batch} is acknowledged again at {again:?}"));
                if again != first {
                    let what = format!("batch {batch} is at {first:?}, and now at {again:?}");
                    client.broken("ordered producers", what);
                }
            }
        });
    }
}
