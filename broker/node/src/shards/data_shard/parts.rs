//! Treats each batch of a `Command::PublishMany` like a publish of its own: before it is proposed,
//! and when it is answered.

use std::time::Instant;

use millrace_engine::command::{Command, PublishPart};
use millrace_engine::outcome::Outcome;
use millrace_types::{LogId, Refusal, Stamp};

use super::DataShard;
use crate::base::pipeline::Pipeline;
use crate::shards::worker::input::{Caller, Proposal, Publishing};

impl DataShard {
    /// Marks each part, and takes out those that have to be refused.
    #[inline(never)]
    pub(super) fn mark_parts(&mut self, proposal: &mut Proposal, stamp: Stamp, now: Instant) {
        let (Command::PublishMany { parts }, Caller::Publishers(publishers)) =
            (&mut proposal.command, &mut proposal.caller)
        else {
            return;
        };
        let all = std::mem::take(parts).into_iter();
        for (part, publishing) in all.zip(std::mem::take(publishers)) {
            let first_byte = part.first_byte;
            let mut one = Proposal {
                shard: self.id,
                body: proposal.body.slice(part.bytes()),
                command: single(part),
                caller: Caller::Publisher(publishing),
            };
            let marked = match one.caller.is_overtaking() {
                true => Err(Pipeline::overtaking(self.id)),
                false => self.mark(&mut one, stamp, now),
            };
            if let Err(refusal) = marked {
                one.caller.refuse(refusal);
            } else if let (Command::Publish { log, batch, dedup }, Caller::Publisher(publishing)) =
                (one.command, one.caller)
            {
                parts.push(PublishPart {
                    log,
                    batch,
                    dedup,
                    first_byte,
                });
                publishers.push(publishing);
            }
        }
    }

    #[inline(never)]
    pub(super) fn note_parts(&mut self, parts: &[PublishPart], outcome: &Outcome) {
        if let Outcome::Several(outcomes) = outcome {
            for (part, outcome) in parts.iter().zip(outcomes) {
                self.note(&single(part.clone()), outcome);
            }
        }
    }

    /// Notes for each publisher which of its messages a full queue has turned into dead letters.
    pub(super) fn note_overflow(&self, command: &Command, outcome: &Outcome, caller: &mut Caller) {
        let note = |log: LogId, outcome: &Outcome, publishing: &mut Publishing| {
            if let (Outcome::Appended(offsets), Some(queue)) = (outcome, self.shard().queue(log)) {
                publishing.overflowed = queue.overflowed(offsets);
            }
        };
        match (caller, command, outcome) {
            (Caller::Publisher(one), Command::Publish { log, .. }, _) => note(*log, outcome, one),
            (Caller::Publishers(all), Command::PublishMany { parts }, Outcome::Several(each)) => {
                for ((one, part), outcome) in all.iter_mut().zip(parts.iter()).zip(each) {
                    note(part.log, outcome, one);
                }
            }
            _ => {}
        }
    }

    #[inline(never)]
    pub(super) fn answer_parts(
        &self,
        publishers: Vec<Publishing>,
        answer: Result<Outcome, Refusal>,
        now: Instant,
    ) {
        let outcomes = match answer {
            Ok(Outcome::Several(outcomes)) => outcomes,
            // A reply that is dropped says that the outcome is unknown.
            Ok(_) => return,
            Err(refusal) => return Caller::Publishers(publishers).refuse(refusal),
        };
        for (publishing, outcome) in publishers.into_iter().zip(outcomes) {
            let answer = match outcome {
                Outcome::Refused(refusal) => Err(refusal),
                outcome => Ok(outcome),
            };
            if let (Err(refusal), Some(pipeline)) = (&answer, &publishing.pipeline) {
                pipeline.declined(refusal, now);
            }
            publishing.decided(answer, self.log.voters());
        }
    }
}

fn single(part: PublishPart) -> Command {
    Command::Publish {
        log: part.log,
        batch: part.batch,
        dedup: part.dedup,
    }
}
