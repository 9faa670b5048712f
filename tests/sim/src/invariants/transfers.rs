//! Every message of a topic that matches a binding arrives in the bound queue, exactly once and in
//! order. A binding that starts later copies no older message.

use std::collections::{BTreeMap, BTreeSet};

use millrace_engine::catalogue::BindingStart;
use millrace_types::LogId;

use super::Invariant;
use crate::event::{Answer, Body, Event};
use crate::facts::{Batch, Facts, Log, wants};
use crate::message;
use crate::plan::{QueueShape, Shape, TopicShape};

/// A partition may exceed its limits by this factor before it deletes messages that a bound queue
/// has not received yet.
const LAG_FACTOR: u64 = 2;

/// Upper bound of the time by which the clocks of two brokers may differ, with their drift during a
/// run.
const CLOCKS_DIFFER_MS_MAX: u64 = 120_000;

#[derive(Default)]
pub(super) struct Transfers {
    /// Offsets at which each message of a topic was seen in each queue.
    places: BTreeMap<(LogId, u64), BTreeSet<u64>>,
    /// When each message of a topic was stored, as readers were told.
    stored_at: BTreeMap<(LogId, u64), u64>,
}

impl Invariant for Transfers {
    fn name(&self) -> &'static str {
        "transfers"
    }

    fn check(&mut self, facts: &Facts, event: &Event) -> Result<(), String> {
        match event {
            Event::Delivered(delivered) => {
                self.seen(facts, delivered.log, delivered.offset, &delivered.message)
            }
            Event::Peeked { log, messages, .. } => messages
                .iter()
                .try_for_each(|(offset, body)| self.seen(facts, *log, *offset, body)),
            Event::Read(read) => {
                for (_, stored_at, body) in &read.records {
                    if let Ok(found) = message::read(body) {
                        self.stored_at.insert((read.log, found.number), *stored_at);
                    }
                }
                Ok(())
            }
            Event::Drained => {
                self.in_order(facts)?;
                self.complete(facts)?;
                let mut copies = self.places.keys();
                copies.try_for_each(|(log, number)| self.is_in_time(facts, *log, *number))
            }
            _ => Ok(()),
        }
    }
}

impl Transfers {
    fn seen(&mut self, facts: &Facts, log: LogId, offset: u64, body: &Body) -> Result<(), String> {
        let Ok(found) = message::read(body) else {
            return Ok(());
        };
        let Some((_, batch)) = facts.messages.get(&found.number) else {
            return Ok(());
        };
        let home = facts.batches[*batch].log;
        if found.deaths > 0 || home == log {
            return Ok(());
        }
        let places = self.places.entry((log, found.number)).or_default();
        places.insert(offset);
        if places.len() > 1 && was_always_bound(facts, log, home) {
            return Err(format!(
                "message {} came into log {log} at {places:?}",
                found.number
            ));
        }
        Ok(())
    }

    fn in_order(&self, facts: &Facts) -> Result<(), String> {
        let mut lanes: BTreeMap<(LogId, LogId), BTreeMap<u64, u64>> = BTreeMap::new();
        let mut numbers: BTreeMap<LogId, BTreeMap<u64, u64>> = BTreeMap::new();
        for (home, stored) in &facts.stored {
            let turned = stored.iter().map(|(offset, number)| (*number, *offset));
            numbers.insert(*home, turned.collect());
        }
        for ((log, number), places) in &self.places {
            let Some((_, batch)) = facts.messages.get(number) else {
                continue;
            };
            let home = facts.batches[*batch].log;
            let origin = numbers.get(&home).and_then(|numbers| numbers.get(number));
            if let (Some(place), Some(origin)) = (places.first(), origin) {
                lanes
                    .entry((*log, home))
                    .or_default()
                    .insert(*place, *origin);
            }
        }
        for ((log, home), lane) in lanes {
            if !was_always_bound(facts, log, home) {
                continue;
            }
            let origins: Vec<u64> = lane.into_values().collect();
            if let Some(pair) = origins.windows(2).find(|pair| pair[0] >= pair[1]) {
                return Err(format!(
                    "log {log} has {} of log {home} before {}",
                    pair[0], pair[1]
                ));
            }
        }
        Ok(())
    }

    /// Checks that a message in a queue is not older than the start of its binding.
    fn is_in_time(&self, facts: &Facts, log: LogId, number: u64) -> Result<(), String> {
        let (Some(queue), Some((_, batch))) = (facts.logs.get(&log), facts.messages.get(&number))
        else {
            return Ok(());
        };
        let batch = &facts.batches[*batch];
        let Some(home) = facts.logs.get(&batch.log) else {
            return Ok(());
        };
        let slack_ms = clocks_differ_ms(facts);
        let is_early = match start(facts, queue.object, home.object) {
            BindingStart::Earliest => false,
            BindingStart::At(start) => {
                let stored_at = self.stored_at.get(&(batch.log, number));
                stored_at.is_some_and(|stored_at| stored_at + slack_ms < start.as_millis())
            }
            BindingStart::Now => {
                let mut eras = facts.eras[queue.object].iter();
                let first = eras.find(|era| binds(era.shape.as_ref(), home.object));
                let is_done = matches!(batch.answer, Answer::Done(_));
                is_done && first.is_some_and(|era| batch.answered_ms + slack_ms < era.since_ms)
            }
        };
        match is_early {
            true => Err(format!(
                "message {number} of log {} came into log {log}, and is older than the start of \
                 its binding",
                batch.log
            )),
            false => Ok(()),
        }
    }

    fn complete(&self, facts: &Facts) -> Result<(), String> {
        for batch in &facts.batches {
            let Answer::Done(offsets) = &batch.answer else {
                continue;
            };
            let home = facts.logs.get(&batch.log);
            let Some(home) = home.filter(|log| !facts.is_missable(log)) else {
                continue;
            };
            for queue in 0..facts.eras.len() {
                let missable =
                    |log: &Log| facts.is_missable(log) && may_hold(facts, queue, log.object);
                let vanishes = |number| {
                    let mut logs = facts.logs.iter().filter(|(_, log)| log.object == queue);
                    logs.any(|(log, _)| {
                        facts.may_have_vanished(*log, None, number)
                            || facts.may_letter_have_vanished(*log, number)
                    })
                };
                let buried =
                    facts.damage.has_any_said() && facts.may_have_lost_any_dead_letter(queue);
                if buried || facts.logs.values().any(missable) {
                    continue;
                }
                let numbers = batch.messages.clone().zip(offsets.clone());
                for (number, offset) in numbers {
                    let due = is_due(facts, batch, home.object, queue, number);
                    if due
                        && !self.came(facts, queue, number)
                        && !may_miss(facts, batch, queue, offset)
                        && !may_be_overtaken(facts, batch, queue, (offset, number))
                        && !vanishes(number)
                    {
                        return Err(format!(
                            "message {number} at {offset} of log {} never came to object {queue}",
                            batch.log
                        ));
                    }
                }
            }
        }
        Ok(())
    }

    fn came(&self, facts: &Facts, queue: usize, number: u64) -> bool {
        let mut logs = facts.logs.iter();
        logs.any(|(id, log)| {
            let here = log.object == queue && !log.dead;
            here && (self.places.contains_key(&(*id, number)) || died_unseen(facts, log, number))
        })
    }
}

/// Whether a message was seen that died in a queue. After several deaths, a message does not name
/// that queue any more, so it also counts.
fn died_unseen(facts: &Facts, queue: &Log, number: u64) -> bool {
    let address = queue.address.to_string();
    facts.seen.values().any(|seen| {
        let died = match &seen.death {
            Some((died_in, _, count)) => *died_in == address || *count >= 2,
            None => seen.deaths > 0,
        };
        seen.number == number && died
    })
}

/// Whether messages of a queue may be in this object: in the queue itself, or where its dead
/// letters go. A message can die before a client has seen it.
fn may_hold(facts: &Facts, queue: usize, object: usize) -> bool {
    let mut shapes = facts.queues(queue, 0);
    object == queue || shapes.any(|shape| shape.dead_letter == Some(object))
}

/// Whether a queue has had a matching binding at all times since the message was sent.
fn is_due(facts: &Facts, batch: &Batch, topic: usize, queue: usize, number: u64) -> bool {
    let Some((message, _)) = facts.messages.get(&number) else {
        return false;
    };
    let matches = |shape: &QueueShape| {
        let mut bindings = shape.bindings.iter();
        bindings.any(|bound| bound.topic == topic && wants(bound, message))
    };
    let mut shapes = facts.queues(queue, batch.sent_ms).peekable();
    if shapes.peek().is_none() || !shapes.all(matches) {
        return false;
    }
    // The message must also have been sent after the start of the binding, for certain.
    let slack_ms = clocks_differ_ms(facts);
    match start(facts, queue, topic) {
        BindingStart::Earliest => true,
        BindingStart::At(start) => batch.sent_wall >= start.as_millis() + slack_ms,
        BindingStart::Now => {
            let mut shapes = facts.shapes(queue, batch.sent_ms.saturating_sub(slack_ms));
            shapes.all(|shape| matches!(shape, Some(Shape::Queue(it)) if matches(it)))
        }
    }
}

/// The start of a queue's bindings to a topic. It is the same for all of them.
fn start(facts: &Facts, queue: usize, topic: usize) -> BindingStart {
    let bindings = facts.queues(queue, 0).flat_map(|shape| &shape.bindings);
    let mut bindings = bindings.filter(|bound| bound.topic == topic);
    bindings
        .next()
        .map_or_else(BindingStart::default, |bound| bound.start)
}

fn binds(shape: Option<&Shape>, topic: usize) -> bool {
    let Some(Shape::Queue(queue)) = shape else {
        return false;
    };
    queue.bindings.iter().any(|bound| bound.topic == topic)
}

/// Upper bound of the time by which the clocks of two brokers may differ. It is at least a
/// millisecond, because brokers round.
const fn clocks_differ_ms(facts: &Facts) -> u64 {
    match facts.is_cluster {
        true => facts.jumped_ms + CLOCKS_DIFFER_MS_MAX,
        false => facts.jumped_ms + 1,
    }
}

/// Whether the queue has always kept its cursor for a partition.
fn was_always_bound(facts: &Facts, queue: LogId, partition: LogId) -> bool {
    let (Some(queue), Some(topic)) = (facts.logs.get(&queue), facts.logs.get(&partition)) else {
        return false;
    };
    facts.queues(queue.object, 0).all(|shape| {
        let mut bindings = shape.bindings.iter();
        bindings.any(|bound| bound.topic == topic.object)
    })
}

/// Whether compaction may have removed a message before the binding copied it.
fn may_be_overtaken(
    facts: &Facts,
    batch: &Batch,
    queue: usize,
    (offset, number): (u64, u64),
) -> bool {
    let mut shapes = facts.shapes(queue, batch.sent_ms);
    let mut lags = facts.compactions(batch.log).filter_map(|it| it.lag_ms_max);
    let has_not_waited = shapes.any(|shape| shape.is_none())
        || lags.any(|lag_ms| facts.may_be_as_old(batch, lag_ms * LAG_FACTOR));
    has_not_waited && facts.may_be_compacted_away(batch.log, offset, number)
}

/// Whether retention may have deleted a message before the binding copied it.
fn may_miss(facts: &Facts, batch: &Batch, queue: usize, offset: u64) -> bool {
    let Some(home) = facts.logs.get(&batch.log) else {
        return true;
    };
    let end = facts.end_max(batch.log);
    // A topic does not keep messages for a queue that was not declared when they arrived.
    let mut shapes = facts.shapes(queue, batch.sent_ms);
    let bounded = |topic: &TopicShape| topic.messages_max.is_some() || topic.age_ms_max.is_some();
    if shapes.any(|shape| shape.is_none()) && facts.topics(home.object, 0).any(bounded) {
        return true;
    }
    facts.topics(home.object, 0).any(|topic| {
        let crowded = topic
            .messages_max
            .is_some_and(|max| end > max * LAG_FACTOR && offset < end.saturating_sub(max));
        let old = topic
            .age_ms_max
            .is_some_and(|max| facts.wall_max_ms >= batch.sent_wall + max);
        crowded || old
    })
}
