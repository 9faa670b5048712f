//! The number of attempts never decreases. It counts every failure that a client was told of, and
//! neither released messages nor deliveries that no client has seen.

use super::Invariant;
use crate::event::{Delivered, Event};
use crate::facts::Facts;
use crate::plan::End;

pub(super) struct Attempts;

impl Invariant for Attempts {
    fn name(&self) -> &'static str {
        "attempts"
    }

    fn check(&mut self, facts: &Facts, event: &Event) -> Result<(), String> {
        match event {
            Event::Delivered(delivered) => judge(facts, delivered),
            _ => Ok(()),
        }
    }
}

fn judge(facts: &Facts, delivered: &Delivered) -> Result<(), String> {
    let Delivered {
        log,
        offset,
        acquired,
        attempts,
        ..
    } = *delivered;
    let (mut failed, mut released, mut kept) = (0, 0, 0);
    let seen = facts.seen.get(&(log, offset));
    let leases = seen.map(|seen| seen.leases.as_slice()).unwrap_or_default();
    // A parked message that is retried has no failed attempts any more.
    let starts_anew = facts.may_be_retried(log, offset, 0);
    for lease in leases.iter().map(|at| &facts.leases[*at]) {
        let down = (lease.acquired < acquired && lease.attempts > attempts)
            || (lease.acquired > acquired && lease.attempts < attempts);
        if down && !starts_anew {
            return Err(format!(
                "offset {offset} of log {log} had failed {} times at hand-out {} and {attempts} \
                 times at {acquired}",
                lease.attempts, lease.acquired
            ));
        }
        if lease.acquired < acquired {
            // The late retry of a counting call adds no failure to a lease that was spared.
            let is_counted = lease.counting_call.is_none() || lease.ran_until_done;
            failed += u32::from(lease.done == Some(End::Retry) && is_counted && !starts_anew);
            released += u32::from(lease.done == Some(End::Release));
            kept += u32::from(lease.done != Some(End::Release));
        }
    }
    let most = acquired.saturating_sub(1 + released);
    let unseen = facts.unanswered.get(&log).copied().unwrap_or_default()
        + facts
            .unheard
            .get(&(log, offset))
            .copied()
            .unwrap_or_default();
    let most = most.min(kept + unseen);
    if acquired == 0 || attempts < failed || attempts > most {
        return Err(format!(
            "offset {offset} of log {log} at hand-out {acquired} has failed {attempts} times, not \
             {failed} to {most}"
        ));
    }
    Ok(())
}
