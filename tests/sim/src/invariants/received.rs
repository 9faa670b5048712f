//! A batch that was acknowledged in the memory of a majority still exists at the end, unless a node
//! died before the batch was certainly on disk. Network faults, elections and moved replicas do not
//! lose it.

use millrace_types::LogId;

use super::Invariant;
use crate::event::{Answer, Event};
use crate::facts::Facts;
use crate::plan::Shape;

#[derive(Default)]
pub(super) struct Received {
    /// Batches that may not be on disk yet, each with the number of events before its
    /// acknowledgement.
    open: Vec<(usize, u64)>,
    /// Batches that are certainly on disk.
    synced: Vec<usize>,
    /// Number of events before the last death of a node, or the last loss of data.
    died: u64,
}

impl Invariant for Received {
    fn name(&self) -> &'static str {
        "received"
    }

    fn check(&mut self, facts: &Facts, event: &Event) -> Result<(), String> {
        match event {
            // A node that has died since may have been part of the majority.
            Event::Received { batch } if facts.batches[*batch].asked > self.died => {
                self.open.push((*batch, facts.events));
            }
            Event::Published {
                batch,
                answer: Answer::Done(_),
            } => self.synced(facts, *batch),
            Event::Stopped { .. } | Event::SilentFault { .. } => {
                self.died = facts.events;
                self.open.clear();
            }
            Event::Drained => return self.ended(facts),
            _ => {}
        }
        Ok(())
    }
}

impl Received {
    /// Marks the earlier batches of the same shard as synced: their entries come before this one in
    /// the log.
    fn synced(&mut self, facts: &Facts, batch: usize) {
        let batch = &facts.batches[batch];
        // For a batch that was sent several times, it is not known which attempt was stored.
        if batch.has_id {
            return;
        }
        let shard = |log: LogId| facts.logs.get(&log).map(|log| log.shard);
        let is_before = |(of, at): &mut (usize, u64)| {
            *at < batch.asked && shard(facts.batches[*of].log) == shard(batch.log)
        };
        let before = self.open.extract_if(.., is_before);
        self.synced.extend(before.map(|(batch, _)| batch));
    }

    fn ended(&self, facts: &Facts) -> Result<(), String> {
        let open = self.open.iter().map(|(batch, _)| batch);
        for batch in open.chain(&self.synced) {
            let batch = &facts.batches[*batch];
            if facts.may_be_missed(batch.log) || facts.may_have_lost_dead_letters(batch.log) {
                continue;
            }
            for number in batch.messages.clone() {
                if facts.may_have_vanished(batch.log, None, number)
                    || facts.may_letter_have_vanished(batch.log, number)
                {
                    continue;
                }
                if !is_there(facts, batch.log, number) {
                    return Err(format!(
                        "message {number} was acknowledged in the memory of a majority of log {} \
                         and is gone, though nobody died",
                        batch.log
                    ));
                }
            }
        }
        Ok(())
    }
}

/// Whether a message was seen anywhere, or may have been deleted by retention or compaction.
fn is_there(facts: &Facts, log: LogId, number: u64) -> bool {
    let object = facts.logs.get(&log).map(|log| log.object);
    let eras = object.and_then(|object| facts.eras.get(object));
    let shapes = eras
        .into_iter()
        .flatten()
        .filter_map(|era| era.shape.as_ref());
    let mut shapes = shapes.filter_map(|shape| match shape {
        Shape::Topic(topic) => Some(topic),
        Shape::Queue(_) => None,
    });
    let trims = shapes.any(|topic| topic.messages_max.is_some() || topic.age_ms_max.is_some());
    let mut stored = facts.stored.get(&log).into_iter().flatten();
    trims
        || facts.may_be_compacted_away(log, 0, number)
        || stored.any(|(_, held)| *held == number)
        || facts.seen.values().any(|seen| seen.number == number)
}
