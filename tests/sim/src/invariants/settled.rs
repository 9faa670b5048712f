//! A settled message stays settled: after its acceptance or rejection was confirmed, it is neither
//! delivered nor shown again. A lease ends only once.

use std::collections::BTreeMap;

use millrace_types::LogId;

use super::Invariant;
use crate::event::{Answer, Event};
use crate::facts::Facts;
use crate::plan::End;

#[derive(Default)]
pub(super) struct Settled {
    /// For each message, the number of deliveries at its end, the outcome, and the number of events
    /// before the confirmation.
    over: BTreeMap<(LogId, u64), (u32, End, u64)>,
    /// For each rejected message, the number of events before the request.
    rejected: BTreeMap<(LogId, u64), u64>,
}

impl Invariant for Settled {
    fn name(&self) -> &'static str {
        "settled"
    }

    fn check(&mut self, facts: &Facts, event: &Event) -> Result<(), String> {
        match event {
            Event::Delivered(delivered) => {
                let place = (delivered.log, delivered.offset);
                if let Some(since) = self.rejected.get(&place)
                    && facts.may_be_retried(place.0, place.1, *since)
                {
                    // The message was parked.
                    self.over.remove(&place);
                }
                match self.over.get(&place) {
                    Some((last, end, _)) if delivered.acquired > *last => Err(format!(
                        "offset {} of log {} was handed out as number {} after lease {last} had \
                         ended with {end:?}",
                        place.1, place.0, delivered.acquired
                    )),
                    _ => Ok(()),
                }
            }
            Event::Settled {
                lease,
                end,
                answer: Answer::Done(()),
                asked,
                ..
            } => self.done(facts, *lease, *end, *asked),
            Event::Peeked {
                log,
                asked_ms,
                messages,
            } => {
                messages
                    .iter()
                    .try_for_each(|(offset, _)| match self.over.get(&(*log, *offset)) {
                        Some((_, End::Accept, at)) if at < asked_ms => Err(format!(
                            "offset {offset} of log {log} is shown though it was accepted"
                        )),
                        _ => Ok(()),
                    })
            }
            _ => Ok(()),
        }
    }
}

impl Settled {
    fn done(&mut self, facts: &Facts, lease: usize, end: End, asked: u64) -> Result<(), String> {
        let lease = &facts.leases[lease];
        let place = (lease.log, lease.offset);
        // If both were requested at the same time, the extension may have been applied first.
        // So may the retry of a counting call, which is not final.
        let is_counted_retry = end == End::Retry && lease.counting_call.is_some();
        let after = (end != End::Extend && !is_counted_retry) || lease.done_at <= asked;
        // After a retry, a call with `FailurePolicy::Count` can still settle the message.
        let is_final = |before: &End| *before != End::Retry || lease.counting_call.is_none();
        if let Some(before) = lease.done.filter(is_final)
            && after
        {
            return Err(format!(
                "lease {} of offset {} of log {} ended with {before:?} and again with {end:?}",
                lease.acquired, lease.offset, lease.log
            ));
        }
        if let Some((last, before, _)) = self.over.get(&place)
            && *last < lease.acquired
            && after
        {
            return Err(format!(
                "offset {} of log {} ended with {before:?} of lease {last} and {end:?} of lease {}",
                lease.offset, lease.log, lease.acquired
            ));
        }
        if end == End::Reject {
            self.rejected.insert(place, asked);
        }
        if matches!(end, End::Accept | End::Reject) {
            self.over.insert(place, (lease.acquired, end, facts.now_ms));
        }
        Ok(())
    }
}
