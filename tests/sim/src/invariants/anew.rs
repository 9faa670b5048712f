//! Whatever is published after a new beginning gets offsets that no message had, is read by readers
//! that go on after each answer, and reaches the consumers of its queue and of all bound queues.

use millrace_engine::catalogue::BindingStart;

use super::Invariant;
use crate::event::{Answer, Event};
use crate::facts::{Batch, Beginning, Facts, wants};
use crate::plan::{Bound, QueueShape, Shape};

pub(super) struct Anew;

impl Invariant for Anew {
    fn name(&self) -> &'static str {
        "new beginning"
    }

    // All disks may have come back from old copies. What was acknowledged after the new beginning
    // counts nevertheless.
    fn outlives_damage(&self) -> bool {
        true
    }

    fn check(&mut self, facts: &Facts, event: &Event) -> Result<(), String> {
        let Some(beginning) = facts.beginning else {
            return Ok(());
        };
        let is_kept = |batch: &&Batch| batch.asked > beginning.events || !facts.damage.may_lose();
        let batches = facts.batches.iter().filter(is_kept);
        match event {
            Event::ReadThrough { log, offsets } => {
                let mut batches = batches.filter(|batch| batch.log == *log);
                batches.try_for_each(|batch| is_read(facts, batch, offsets, beginning))
            }
            Event::Drained => batches
                .filter(|batch| batch.asked > beginning.events)
                .try_for_each(|batch| has_arrived(facts, batch)),
            _ => Ok(()),
        }
    }
}

/// Checks that a reader was given all messages of a batch.
fn is_read(
    facts: &Facts,
    batch: &Batch,
    offsets: &[u64],
    beginning: Beginning,
) -> Result<(), String> {
    let Answer::Done(stored) = &batch.answer else {
        return Ok(());
    };
    // An earlier attempt may have been stored before.
    let is_new = batch.asked > beginning.events && batch.attempts <= 1;
    // Log ids go on from the time in milliseconds. A topic that is declared later begins at 0.
    let has_lost_offsets = batch.log.get() < beginning.next / 1000;
    if is_new && has_lost_offsets && stored.start < beginning.next {
        return Err(format!(
            "after a new beginning, log {} goes on at {} and not at {}",
            batch.log, stored.start, beginning.next
        ));
    }
    // Retention has removed what comes before the first message.
    let first = offsets.first().copied().unwrap_or(u64::MAX);
    let kept = stored.clone().zip(batch.messages.clone());
    let kept = kept.filter(|(at, number)| !facts.may_be_compacted_away(batch.log, *at, *number));
    let mut kept = kept
        .map(|(offset, _)| offset)
        .filter(|offset| *offset >= first);
    match kept.find(|offset| offsets.binary_search(offset).is_err()) {
        Some(missing) => Err(format!(
            "a reader of log {} was never given the acknowledged offset {missing}",
            batch.log
        )),
        None => Ok(()),
    }
}

/// Checks that the messages of a batch were delivered from every queue that they belong to.
fn has_arrived(facts: &Facts, batch: &Batch) -> Result<(), String> {
    let (Answer::Done(_), Some(home)) = (&batch.answer, facts.logs.get(&batch.log)) else {
        return Ok(());
    };
    let mut topics = facts.topics(home.object, 0);
    if topics.any(|topic| topic.messages_max.is_some() || topic.age_ms_max.is_some())
        || facts
            .compactions(batch.log)
            .any(|it| it.lag_ms_max.is_some())
    {
        // Retention and compaction may remove messages before they are copied.
        return Ok(());
    }
    for (object, eras) in facts.eras.iter().enumerate() {
        let Some(Shape::Queue(queue)) = eras.last().and_then(|era| era.shape.as_ref()) else {
            continue;
        };
        for number in batch.messages.clone() {
            let is_due = object == home.object || copies(facts, queue, home.object, number);
            if is_due && !was_delivered(facts, object, number) {
                return Err(format!(
                    "message {number} was published to log {} after a new beginning, and never \
                     came to object {object}",
                    batch.log
                ));
            }
        }
    }
    Ok(())
}

fn copies(facts: &Facts, queue: &QueueShape, topic: usize, number: u64) -> bool {
    let message = facts.messages.get(&number);
    let mut bindings = queue.bindings.iter();
    message.is_some_and(|(message, _)| {
        let starts_at_once = |bound: &Bound| bound.start == BindingStart::Earliest;
        bindings.any(|bound| bound.topic == topic && wants(bound, message) && starts_at_once(bound))
    })
}

/// Whether a message was delivered from any log of an object, or may have vanished from it.
fn was_delivered(facts: &Facts, object: usize, number: u64) -> bool {
    let is_here = |log| facts.logs.get(&log).is_some_and(|log| log.object == object);
    let mut seen = facts.seen.iter();
    let mut logs = facts.logs.keys().copied().filter(|log| is_here(*log));
    seen.any(|((log, _), seen)| seen.number == number && is_here(*log))
        || logs.any(|log| {
            facts.may_have_vanished(log, None, number)
                || facts.may_letter_have_vanished(log, number)
        })
}
