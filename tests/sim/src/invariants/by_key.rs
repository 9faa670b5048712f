//! A queue that orders messages by key delivers a message only if no other one with its key is
//! certainly still leased. If the queue parks messages that have failed, later ones with their keys
//! wait until a person retries or removes them.

use super::Invariant;
use crate::event::{Delivered, Event};
use crate::facts::{Facts, Lease};
use crate::message;
use crate::plan::{End, Shape};

pub(super) struct ByKey;

impl Invariant for ByKey {
    fn name(&self) -> &'static str {
        "by-key"
    }

    fn check(&mut self, facts: &Facts, event: &Event) -> Result<(), String> {
        match event {
            Event::Delivered(delivered) => handed_out(facts, delivered),
            _ => Ok(()),
        }
    }
}

fn handed_out(facts: &Facts, delivered: &Delivered) -> Result<(), String> {
    let log = delivered.log;
    // The order is only checked if the queue has always had order by key: messages from before that
    // have no order among each other.
    let is_ordered = facts.logs.get(&log).is_some_and(|found| {
        !found.dead && facts.queues(found.object, 0).all(|queue| queue.by_key())
    });
    let Some(key) = message::key(&delivered.message).filter(|_| is_ordered) else {
        return Ok(());
    };
    let others = facts.leases.iter().filter_map(|lease| {
        let is_other = lease.log == log && lease.offset != delivered.offset;
        // One call with `FailurePolicy::Count` gets several messages of a key.
        let is_other = is_other && lease.counting_call != Some(delivered.call);
        match lease {
            _ if !is_other => None,
            _ if facts.runs(lease) => Some((lease, "leased")),
            _ if delivered.offset > lease.offset && delivered.acquired == 1 => {
                is_parked(facts, lease).then_some((lease, "parked"))
            }
            _ => None,
        }
    });
    for (lease, state) in others {
        let seen = facts.seen.get(&(log, lease.offset));
        let message = seen.and_then(|seen| facts.messages.get(&seen.number));
        if message.and_then(|(sent, _)| message::key(&sent.bytes)) == Some(key.clone()) {
            return Err(format!(
                "offset {} of log {log} was handed out while {} with the same key {key:?} was \
                 {state}",
                delivered.offset, lease.offset
            ));
        }
    }
    Ok(())
}

/// Whether a message was certainly parked when this lease ended, and still is.
fn is_parked(facts: &Facts, lease: &Lease) -> bool {
    let Some(log) = facts.logs.get(&lease.log) else {
        return false;
    };
    let mut shapes = facts.shapes(log.object, 0);
    let always = shapes.all(|shape| match shape {
        Some(Shape::Queue(queue)) => queue.parks(),
        _ => false,
    });
    let most = facts
        .queues(log.object, 0)
        .map(|queue| queue.deliveries_max);
    let has_failed = match lease.done {
        Some(End::Reject) => true,
        // After a counting call, a message is parked only when it would be delivered next.
        Some(End::Retry) if lease.counting_call.is_some() => false,
        Some(End::Retry) => most.max().is_some_and(|most| lease.attempts + 1 >= most),
        _ => false,
    };
    always && has_failed && facts.is_untouched(lease.log, lease.offset, lease.done_asked)
}
