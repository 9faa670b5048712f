//! No acknowledged message is lost. At the end of a run, every message of a queue was delivered to
//! a client that ended it, and a topic still has all messages that its retention covers.

use super::Invariant;
use crate::event::{Answer, Event, Read};
use crate::facts::{Batch, Facts};

/// A node only follows a jump of its clock after the new time has lasted this long. Small jumps are
/// an exception.
const JUMP_TRIAL_MS: u64 = 600_000;
/// Upper bound for the sum of small jumps that a node follows at once.
const SMALL_JUMPS_MS: u64 = 3_000;

pub(super) struct Kept;

impl Invariant for Kept {
    fn name(&self) -> &'static str {
        "kept"
    }

    fn check(&mut self, facts: &Facts, event: &Event) -> Result<(), String> {
        match event {
            Event::Read(read) => trimmed(facts, read),
            Event::Drained => ended(facts),
            _ => Ok(()),
        }
    }
}

fn ended(facts: &Facts) -> Result<(), String> {
    for batch in &facts.batches {
        let is_topic = facts
            .logs
            .get(&batch.log)
            .is_some_and(|log| facts.topics(log.object, 0).next().is_some());
        let Answer::Done(offsets) = &batch.answer else {
            continue;
        };
        if is_topic || facts.may_be_missed(batch.log) {
            continue;
        }
        for (offset, number) in offsets.clone().zip(batch.messages.clone()) {
            if !facts.may_have_ended(batch.log, offset, number) {
                return Err(format!(
                    "message {number} was acknowledged at {offset} of log {} and is gone; nobody \
                     ended it",
                    batch.log
                ));
            }
        }
    }
    copies_ended(facts)
}

/// Messages that arrived through a binding or as dead letters must not be lost either.
fn copies_ended(facts: &Facts) -> Result<(), String> {
    for ((log, offset), seen) in &facts.seen {
        if !facts.may_be_missed(*log) && !facts.may_have_ended(*log, *offset, seen.number) {
            return Err(format!(
                "message {} was handed out from {offset} of log {log} and is gone; nobody ended it",
                seen.number
            ));
        }
    }
    Ok(())
}

/// Retention has deleted nothing that it had to keep.
fn trimmed(facts: &Facts, read: &Read) -> Result<(), String> {
    let Some(log) = facts.logs.get(&read.log) else {
        return Ok(());
    };
    let beginning = facts.beginning.map(|beginning| beginning.next);
    if beginning == Some(read.available.start) {
        // The reader is told of the offsets that a new beginning has skipped.
        return Ok(());
    }
    let end = facts.end_max(read.log).max(read.available.end);
    let mut allowed = 0;
    for topic in facts.topics(log.object, 0) {
        if let Some(max) = topic.messages_max {
            allowed = allowed.max(end.saturating_sub(max));
        }
        if let Some(max) = topic.age_ms_max {
            allowed = allowed.max(first_younger(facts, read, max, end));
        }
    }
    if read.available.start > allowed {
        return Err(format!(
            "log {} begins at {}, retention allows {allowed} at most (it ends at {end})",
            read.log, read.available.start
        ));
    }
    Ok(())
}

/// The first offset whose message is certainly younger than the given age.
fn first_younger(facts: &Facts, read: &Read, age_ms: u64, end: u64) -> u64 {
    let stored = facts.stored.get(&read.log).into_iter().flatten();
    let mut young = stored.filter(|(_, number)| {
        let batch = facts.messages.get(number);
        let batch = batch.map(|(_, batch)| &facts.batches[*batch]);
        batch.is_some_and(|batch| {
            // A node that has not followed a jump backwards is ahead of its machine's clock.
            !facts.may_be_as_old(batch, age_ms)
                || !facts.may_have_jumped() && facts.age_ms_max(batch) < age_ms
        })
    });
    young.next().map_or(end, |(offset, _)| *offset)
}

impl Facts {
    /// Whether the clock by which a node measures the age of messages may be far off.
    pub(super) const fn may_have_jumped(&self) -> bool {
        // After a restart, a node trusts its clock for new messages. If that clock is wrong, the
        // next process makes wrong decisions.
        self.is_cluster || self.stops > 1 || self.now_ms >= JUMP_TRIAL_MS
    }

    /// Upper bound for the age that a node may assume for the messages of a batch.
    fn age_ms_max(&self, batch: &Batch) -> u64 {
        let age_ms = self.now_ms.saturating_sub(batch.sent_ms);
        age_ms + age_ms * self.drift_percent / 100 + SMALL_JUMPS_MS
    }
}
