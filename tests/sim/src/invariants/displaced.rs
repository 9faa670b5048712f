//! `DropOldest` is no excuse for a loss. A queue counts each message that it drops, and drops only
//! what is beyond its limit.

use std::collections::BTreeMap;

use millrace_engine::{Exit, ExitCounts};
use millrace_types::LogId;

use super::Invariant;
use crate::event::{Answer, Event};
use crate::facts::Facts;

pub(super) struct Displaced;

impl Invariant for Displaced {
    fn name(&self) -> &'static str {
        "displaced"
    }

    fn check(&mut self, facts: &Facts, event: &Event) -> Result<(), String> {
        if !matches!(event, Event::Drained) {
            return Ok(());
        }
        let mut queues = facts.exits.iter();
        queues.try_for_each(|(log, exits)| match facts.may_be_missed(*log) {
            true => Ok(()),
            false => judge(facts, *log, exits),
        })
    }
}

fn judge(facts: &Facts, log: LogId, exits: &ExitCounts) -> Result<(), String> {
    let displaced = exits.by(Exit::Displaced);
    // The queue is empty now, so all that came has left.
    let came: u64 = Exit::ALL.into_iter().map(|exit| exits.by(exit)).sum();
    let limit = facts.drops_beyond(log);
    let allowed = limit.map_or(0, |limit| came.saturating_sub(limit));
    if displaced > allowed {
        return Err(format!(
            "log {log} has displaced {displaced} of {came} messages, with a limit of {limit:?}"
        ));
    }
    if limit.is_none() {
        return Ok(());
    }
    let known = known(facts, log).into_iter();
    let gone = known.filter(|(at, number)| !facts.may_have_ended_otherwise(log, *at, *number));
    match gone.count() as u64 {
        gone if gone > displaced => Err(format!(
            "{gone} messages of log {log} are gone, and it has displaced only {displaced}"
        )),
        _ => Ok(()),
    }
}

/// The numbers of the messages that were certainly in a queue, by their offsets.
fn known(facts: &Facts, log: LogId) -> BTreeMap<u64, u64> {
    let seen = facts.seen.range((log, 0)..=(log, u64::MAX));
    let mut known: BTreeMap<u64, u64> = seen.map(|((_, at), seen)| (*at, seen.number)).collect();
    for batch in facts.batches.iter().filter(|batch| batch.log == log) {
        if let Answer::Done(offsets) = &batch.answer {
            known.extend(offsets.clone().zip(batch.messages.clone()));
        }
    }
    known
}
