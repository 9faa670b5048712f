//! The counts of a queue's dead letters by cause. Open pages ask for them every few seconds, so the
//! leader keeps them, and adds only new letters for as long as that gives exactly what a new count
//! would.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use millrace_node::{LogContent, Peeked};
use millrace_proto::v1;
use millrace_types::{Address, LogId, Offset, Term};
use parking_lot::Mutex;
use prost::Message;

use crate::admin::redrive::is_movable;

/// A count ends when it has met this many causes, as it does if each note names its message.
const DISTINCT_MAX: usize = 5_000;
/// Upper bound for the causes in a reply.
const LISTED_MAX: usize = 50;
/// Upper bound for the queues whose counts a node keeps.
const KEPT_QUEUES_MAX: usize = 32;
/// Counts with more causes are not kept. With the longest notes, all kept ones take 8 MiB.
const KEPT_CAUSES_MAX: usize = 200;

/// One caller at a time counts a queue, and the others find its result.
type SharedTally = Arc<tokio::sync::Mutex<CauseTally>>;

/// The counts of the queues that were asked for last, the latest first.
#[derive(Debug, Default)]
pub(super) struct SharedTallies(Mutex<VecDeque<(Address, SharedTally)>>);

#[derive(Debug, Default)]
pub(super) struct CauseTally {
    /// The leader's term, the queue's log, and how many messages had left it when the count began.
    /// `None` if the counts cannot be used again.
    basis: Option<(Term, LogId, u64)>,
    /// By queue, reason and note. The counts lack their `cause`.
    causes: BTreeMap<(String, i32, String), v1::CauseCount>,
    scanned: u64,
    before: u64,
}

/// The field of a `millrace.v1.Message` that a count needs.
#[derive(Clone, PartialEq, Message)]
struct DeathField {
    #[prost(message, optional, tag = "20")]
    death: Option<v1::Death>,
}

impl SharedTallies {
    pub(super) fn of(&self, queue: &Address) -> SharedTally {
        let mut kept = self.0.lock();
        let known = kept.iter().position(|(address, _)| address == queue);
        let known = known.and_then(|at| kept.remove(at));
        let tally = known.map(|(_, tally)| tally).unwrap_or_default();
        kept.push_front((queue.clone(), Arc::clone(&tally)));
        kept.truncate(KEPT_QUEUES_MAX);
        tally
    }
}

impl CauseTally {
    pub(super) fn new(term: Option<Term>, content: LogContent, from: u64) -> Self {
        Self {
            basis: term.map(|term| (term, content.log, content.removed)),
            before: from,
            ..Self::default()
        }
    }

    /// The first offset that is not counted.
    pub(super) const fn before(&self) -> u64 {
        self.before
    }

    /// True if all counted letters are still in the queue, and a redrive would take them.
    pub(super) fn is_valid(&self, term: Option<Term>, content: LogContent) -> bool {
        let now = term.map(|term| (term, content.log, content.removed));
        self.basis.is_some() && self.basis == now && content.held == 0
    }

    pub(super) fn is_full(&self) -> bool {
        self.causes.len() >= DISTINCT_MAX
    }

    /// Adds the next letters, which are all below an offset.
    pub(super) fn count(&mut self, letters: Vec<Peeked>, before: Offset) {
        self.before = before.get();
        self.scanned += letters.len() as u64;
        for letter in letters {
            if !is_movable(letter.state) {
                self.basis = None;
            } else if let Ok(DeathField { death: Some(death) }) = DeathField::decode(letter.message)
            {
                let cause = (death.queue, death.reason, death.note);
                let count = self.causes.entry(cause).or_default();
                let (died, time) = (death.died_at, |at: &prost_types::Timestamp| {
                    (at.seconds, at.nanos)
                });
                count.letters += 1;
                count.first = count.first.into_iter().chain(died).min_by_key(time);
                count.last = count.last.into_iter().chain(died).max_by_key(time);
            }
        }
    }

    /// The most frequent causes. The reply lacks its `total`.
    pub(super) fn reply(&self) -> v1::CausesResponse {
        let mut all: Vec<_> = self.causes.iter().collect();
        all.sort_by_key(|(_, count)| Reverse(count.letters));
        let mut reply = v1::CausesResponse {
            others: self.scanned,
            scanned: self.scanned,
            before: self.before,
            ..v1::CausesResponse::default()
        };
        for (cause, count) in all.into_iter().take(LISTED_MAX) {
            let (queue, reason, note) = cause.clone();
            reply.others -= count.letters;
            reply.causes.push(v1::CauseCount {
                cause: Some(v1::Cause {
                    queue,
                    reason,
                    note,
                }),
                ..*count
            });
        }
        reply
    }

    pub(super) fn forget_if_large(&mut self) {
        if self.causes.len() > KEPT_CAUSES_MAX {
            *self = Self::default();
        }
    }
}
