//! Batches that a client sends through one node to a queue or partition are stored in the order in
//! which they were sent. A batch that is sent after the acknowledgement of another one is stored
//! behind it. A single call delivers new messages by priority, then in the order of their offsets.

use std::collections::BTreeMap;

use millrace_types::{LogId, PRIORITY_MAX};

use super::Invariant;
use crate::event::{Answer, Delivered, Event};
use crate::facts::{Batch, Facts};
use crate::message;

/// A log, and the node through which batches were sent to it.
type Sender = (LogId, usize);

#[derive(Default)]
pub(super) struct BatchOrder {
    /// First offset of each batch, by the order in which they were sent.
    sent: BTreeMap<Sender, BTreeMap<u64, u64>>,
    /// For each log, the highest first offset of an acknowledged batch after a number of events.
    acknowledged: BTreeMap<LogId, Vec<(u64, u64)>>,
    /// Number of the last call, and the rank and offset of the last message that it delivered.
    call: Option<(u64, (u32, u64))>,
}

impl Invariant for BatchOrder {
    fn name(&self) -> &'static str {
        "order"
    }

    fn check(&mut self, facts: &Facts, event: &Event) -> Result<(), String> {
        match event {
            Event::Published {
                batch,
                answer: Answer::Done(offsets),
            } => self.published(facts, &facts.batches[*batch], offsets.start),
            Event::Delivered(delivered) => self.delivered(facts, delivered),
            _ => Ok(()),
        }
    }
}

impl BatchOrder {
    fn published(&mut self, facts: &Facts, batch: &Batch, first: u64) -> Result<(), String> {
        if batch.attempts > 1 {
            // With several attempts, any of them may have been stored.
            return Ok(());
        }
        let (log, order) = (batch.log, batch.order);
        let sent = self.sent.entry((log, batch.node)).or_default();
        sent.insert(order, first);
        let before = sent.range(..order).next_back();
        let after = sent.range(order + 1..).next();
        let wrong =
            before.is_some_and(|(_, at)| *at >= first) || after.is_some_and(|(_, at)| *at <= first);
        if wrong {
            return Err(format!(
                "batch {order} is at {first} of log {log}, between {before:?} and {after:?}"
            ));
        }
        let acknowledged = self.acknowledged.entry(log).or_default();
        let known = acknowledged.partition_point(|(told, _)| *told < batch.asked);
        let known = known.checked_sub(1).map(|last| acknowledged[last].1);
        let last = acknowledged
            .last()
            .map_or(first, |(_, last)| first.max(*last));
        acknowledged.push((facts.events, last));
        match known {
            Some(known) if known >= first => Err(format!(
                "batch {order} is at {first} of log {log}; {known} was acknowledged before it was \
                 sent"
            )),
            _ => Ok(()),
        }
    }

    fn delivered(&mut self, facts: &Facts, delivered: &Delivered) -> Result<(), String> {
        if delivered.acquired != 1 || delivered.session.is_some() {
            return Ok(());
        }
        // A counting call gets the messages of each key together, and a message with a due time
        // joins the end of its key.
        if (delivered.counts || facts.asking.times) && facts.has_had_keys(delivered.log) {
            return Ok(());
        }
        let Some(rank) = rank(facts, delivered) else {
            return Ok(());
        };
        let (call, place) = (delivered.call, (rank, delivered.offset));
        match self.call.replace((call, place)) {
            Some((last, before)) if last == call && before >= place => Err(format!(
                "one call was handed {} of log {} after {}",
                place.1, delivered.log, before.1
            )),
            _ => Ok(()),
        }
    }
}

/// Messages with a lower rank are delivered first; `None` if the order is not known.
fn rank(facts: &Facts, delivered: &Delivered) -> Option<u32> {
    let found = message::read(&delivered.message).ok()?;
    let (message, _) = facts.messages.get(&found.number)?;
    let log = facts.logs.get(&delivered.log)?;
    let mut queues = facts.queues(log.object, 0).filter(|_| !log.dead);
    let is_by_priority = queues.all(|queue| !queue.by_key() && queue.rules.oldest_percent == 0);
    match message.asked.priority {
        None if is_by_priority => Some(PRIORITY_MAX.into()),
        Some(priority) if is_by_priority => Some(u32::from(PRIORITY_MAX).saturating_sub(priority)),
        // Queues with another order ignore priorities, but their order may have changed.
        _ => (!facts.asking.priorities).then_some(PRIORITY_MAX.into()),
    }
}
