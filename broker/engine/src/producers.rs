//! The ordered producers of a shard: for each queue or partition that one publishes to, its epoch
//! and its last batches.
//!
//! Promises: the messages of a known producer are stored in the order of their numbers, without a
//! gap, and once. A producer that is not known may begin with any number, because it may have been
//! forgotten. A full table refuses no producer. The entries of a removed log stay until they
//! expire; log ids are never used again.

mod copied;

use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::ops::Range;

use millrace_types::{
    Address, Count, DedupKey, Elapsed, ErrorCode, LogId, Offset, Refusal, mutant,
};
use serde::{Deserialize, Serialize};

use crate::chunks::Chunks;
use crate::codec::DecodeError;
use crate::command::{OrderedBatch, SEQUENCE_MAX};
use crate::limits::{ORDERED_BATCHES_MAX, ORDERED_IDLE_MS_MAX, ORDERED_PRODUCERS_MAX};
use crate::refusal;

pub(crate) use copied::CopiedProducer;

/// Expired producers leave the memory at multiples of this interval, so that they seldom wake their
/// shard.
const FORGET_EVERY_MS: u64 = 3_600_000;

type ProducerKey = (LogId, DedupKey);

/// All ordered producers of a shard.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct OrderedProducers {
    known: Chunks<ProducerKey, OrderedProducer>,
    /// The producers in the order of their last batches, the oldest first, with that time.
    order: Chunks<u64, (ProducerKey, Elapsed)>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct OrderedProducer {
    /// Key of its entry in `OrderedProducers::order`.
    number: u64,
    epoch: u32,
    /// The last batches of the epoch, the oldest first. There is at least one.
    batches: Vec<Remembered>,
}

/// A stored batch, with the parts that continued it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Remembered {
    sequence: u32,
    /// Messages of the first part.
    head: Count,
    /// Messages of all parts.
    count: Count,
    first: Offset,
}

/// A publish of an ordered producer, which may be a retry.
#[derive(Clone, Copy)]
pub(crate) struct OrderedAttempt {
    pub(crate) log: LogId,
    pub(crate) batch: OrderedBatch,
    pub(crate) count: Count,
    pub(crate) now: Elapsed,
}

impl OrderedProducers {
    pub(crate) const fn new() -> Self {
        Self {
            known: Chunks::new(),
            order: Chunks::new(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.known.len()
    }

    /// The offsets of the batch if an earlier attempt stored it; `None` if it is to be stored.
    ///
    /// # Errors
    /// `STALE_PRODUCER`, `OUT_OF_SEQUENCE`; `INVALID_ARGUMENT` for a number that is too high.
    pub(crate) fn look(
        &self,
        address: &Address,
        attempt: &OrderedAttempt,
    ) -> Result<Option<Range<Offset>>, Refusal> {
        let batch = attempt.batch;
        if batch.sequence > SEQUENCE_MAX {
            let text = format!("an ordered producer counts up to {SEQUENCE_MAX}");
            return Err(refusal::invalid(text));
        }
        let expected = match self.find(attempt) {
            Some(known) if batch.epoch < known.epoch => {
                return Err(stale(address, batch, known.epoch));
            }
            Some(known) if batch.epoch == known.epoch => {
                let next = known.batches.last().map_or(0, Remembered::next);
                if batch.sequence == next {
                    return Ok(None);
                }
                if let Some(offsets) = known.batches.iter().find_map(|it| it.offsets(attempt)) {
                    return Ok((!mutant!(NumberAcceptedTwice)).then_some(offsets));
                }
                Some(next)
            }
            _ if batch.continues => None,
            Some(_) if batch.sequence != 0 => Some(0),
            _ => return Ok(None),
        };
        Err(out_of_sequence(address, batch, expected))
    }

    /// Records a batch that `look` has allowed, and that is stored from the offset `first` on.
    pub(crate) fn note(&mut self, attempt: &OrderedAttempt, first: Offset) {
        let OrderedAttempt {
            log, batch, count, ..
        } = *attempt;
        let key = (log, batch.producer);
        let goes_on = self.find(attempt).is_some_and(|it| it.epoch == batch.epoch);
        let old = self.known.remove(&key);
        if let Some(old) = &old {
            self.order.remove(&old.number);
        }
        let old = old.filter(|_| goes_on);
        let mut batches = old.map_or_else(Vec::new, |old| old.batches);
        if let Some(last) = batches.last_mut().filter(|_| batch.continues) {
            last.count = last.count.saturating_add(count);
        } else {
            if batches.len() >= ORDERED_BATCHES_MAX {
                batches.remove(0);
            }
            batches.reserve_exact(1);
            batches.push(Remembered {
                sequence: batch.sequence,
                head: count,
                count,
                first,
            });
        }
        self.insert(key, batch.epoch, batches, attempt.now);
    }

    /// Adds a producer that the table does not have.
    fn insert(&mut self, key: ProducerKey, epoch: u32, batches: Vec<Remembered>, now: Elapsed) {
        if self.len() >= ORDERED_PRODUCERS_MAX {
            self.forget_oldest();
        }
        let number = self.order.last_key();
        let number = number.map_or(0, |last| last.saturating_add(1));
        self.order.insert(number, (key, now));
        let producer = OrderedProducer {
            number,
            epoch,
            batches,
        };
        self.known.insert(key, producer);
    }

    /// Drops expired producers from memory, at most `budget` of them.
    pub(crate) fn forget(&mut self, now: Elapsed, budget: &mut u32) {
        while *budget > 0 && self.oldest().is_some_and(|at| is_over(at, now)) {
            *budget -= 1;
            self.forget_oldest();
        }
    }

    /// When `forget` next has something to drop, rounded up.
    pub(crate) fn next_deadline(&self) -> Option<Elapsed> {
        let over = self.oldest()?.plus_millis(ORDERED_IDLE_MS_MAX).as_millis();
        let intervals = over.div_ceil(FORGET_EVERY_MS);
        Some(Elapsed::from_millis(
            intervals.saturating_mul(FORGET_EVERY_MS),
        ))
    }

    /// Fails if a state that was read from disk contradicts itself.
    pub(crate) fn check(&self) -> Result<(), DecodeError> {
        let is_sound = |(key, producer): (&ProducerKey, &OrderedProducer)| {
            let placed = self.order.get(&producer.number);
            placed.is_some_and(|(placed, _)| placed == key)
                && (1..=ORDERED_BATCHES_MAX).contains(&producer.batches.len())
        };
        if self.known.len() == self.order.len()
            && self.known.iter().all(is_sound)
            && self.order.values().is_sorted_by_key(|(_, at)| at)
        {
            return Ok(());
        }
        let text = "ordered producers and their order differ";
        Err(DecodeError::Inconsistent(text))
    }

    /// The producer of an attempt, unless it has expired.
    fn find(&self, attempt: &OrderedAttempt) -> Option<&OrderedProducer> {
        let known = self.known.get(&(attempt.log, attempt.batch.producer))?;
        let (_, at) = self.order.get(&known.number)?;
        (!is_over(*at, attempt.now)).then_some(known)
    }

    /// When the producer that is idle longest stored its last batch.
    fn oldest(&self) -> Option<Elapsed> {
        self.order.first().map(|(_, (_, at))| *at)
    }

    fn forget_oldest(&mut self) {
        if let Some((&number, &(key, _))) = self.order.first() {
            self.order.remove(&number);
            self.known.remove(&key);
        }
    }
}

impl Remembered {
    /// The number of the message after this batch.
    const fn next(&self) -> u32 {
        self.sequence.wrapping_add(self.count) & SEQUENCE_MAX
    }

    /// The offsets of an attempt that repeats this batch, or one of its parts.
    fn offsets(&self, attempt: &OrderedAttempt) -> Option<Range<Offset>> {
        let before = attempt.batch.sequence.wrapping_sub(self.sequence) & SEQUENCE_MAX;
        let repeats = match attempt.batch.continues {
            true => before >= self.head && before.saturating_add(attempt.count) <= self.count,
            false => before == 0 && attempt.count == self.head,
        };
        let first = self.first.plus(before.into());
        repeats.then(|| first..first.plus(attempt.count.into()))
    }
}

fn is_over(last_batch: Elapsed, now: Elapsed) -> bool {
    last_batch.plus_millis(ORDERED_IDLE_MS_MAX) <= now
}

fn stale(address: &Address, batch: OrderedBatch, known: u32) -> Refusal {
    let epoch = batch.epoch;
    let text = format!("{address} knows this producer with epoch {known}, the batch has {epoch}");
    Refusal::new(ErrorCode::StaleProducer, text)
        .with("address", address.to_string())
        .with("limit", known.to_string())
        .with("actual", epoch.to_string())
}

/// `expected` is `None` if the batch continues one that is not there.
fn out_of_sequence(address: &Address, batch: OrderedBatch, expected: Option<u32>) -> Refusal {
    let sequence = batch.sequence;
    let refusal = |text| {
        Refusal::new(ErrorCode::OutOfSequence, text)
            .with("address", address.to_string())
            .with("actual", sequence.to_string())
    };
    match expected {
        Some(expected) => refusal(format!(
            "{address} expects number {expected} of this producer; the batch begins with \
             {sequence}, and is none of the last {ORDERED_BATCHES_MAX}"
        ))
        .with("expected", expected.to_string()),
        None => refusal(format!(
            "batch {sequence} of this producer continues one that {address} has not stored"
        )),
    }
}
