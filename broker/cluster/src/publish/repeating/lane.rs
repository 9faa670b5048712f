//! The messages of a node's publishers that wait for one shard. Cuts them into batches, and decides
//! what the refusal of a full queue means for them. Pure.
//!
//! A round has at most one batch of several messages for a queue or partition, as its last one
//! there, and the next round begins when all of its batches are decided. So no message can be
//! stored before one that is sent again.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use millrace_engine::command::PUBLISH_PARTS_MAX;
use millrace_node::Capacity;
use millrace_types::{Address, BATCH_MESSAGES_MAX, LogId, Refusal};

use super::confirmation::Receipt;
use super::shortfall::Shortfall;
use crate::base::retry::is_missing;

/// A round takes no further batch, and a batch no further message, beyond this many bytes.
const ROUND_BYTES_MAX: usize = 4 << 20;
/// Upper bound of the batches in a round, which is that of one command.
const ROUND_BATCHES_MAX: usize = PUBLISH_PARTS_MAX;

/// A delayed exchange has no log. An id from this one on stands for it in lanes and rounds.
pub(super) const DELAY_LOGS: u64 = 1 << 63;

/// A queue, a partition or a delayed exchange.
#[derive(Clone, Debug)]
pub(super) struct TargetLog {
    pub(super) id: LogId,
    pub(super) address: Address,
    pub(super) partition: u32,
    pub(super) capacity: Capacity,
}

impl TargetLog {
    pub(super) fn of_delayed(exchange: &Address) -> Self {
        // The keys are random, so that no client can choose two names with the same id.
        static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        Self {
            id: LogId::new(DELAY_LOGS | HASHER.hash_one(exchange)),
            address: exchange.clone(),
            partition: 0,
            capacity: Capacity::default(),
        }
    }
}

/// An undecided copy of a message.
#[derive(Debug)]
pub(super) struct WaitingCopy {
    /// The encoded message, with its length before it.
    pub(super) record: Bytes,
    pub(super) dedup_id: Option<Arc<str>>,
    /// True if an exchange has chosen the target, so that it is no error if the target is gone.
    pub(super) is_routed: bool,
    pub(super) receipt: Arc<Receipt>,
}

impl WaitingCopy {
    pub(super) fn decide(self, target: &Address, result: Result<(), &Refusal>) {
        self.receipt.decide(match result {
            Ok(()) => Ok(1),
            Err(refusal) if self.is_routed && is_missing(refusal) => Ok(0),
            Err(refusal) => Err(Shortfall::of(target, refusal.clone())),
        });
    }
}

/// Messages that are stored together.
#[derive(Debug)]
pub(super) struct Gathered {
    pub(super) log: TargetLog,
    pub(super) messages: Vec<WaitingCopy>,
    /// Number of messages that waited behind these when they were gathered.
    behind: usize,
}

#[derive(Debug, Default)]
pub(super) struct ShardLane {
    backlogs: BTreeMap<LogId, Backlog>,
    /// The next round begins with this log, so that each gets its turn.
    next: LogId,
}

#[derive(Debug)]
struct Backlog {
    log: TargetLog,
    messages: VecDeque<WaitingCopy>,
    /// Upper bound of the next batch. It halves when the queue is full, and doubles otherwise.
    batch_max: usize,
}

impl ShardLane {
    pub(super) fn push(&mut self, log: TargetLog, message: WaitingCopy) {
        self.backlog(log).messages.push_back(message);
    }

    fn backlog(&mut self, log: TargetLog) -> &mut Backlog {
        let capacity = log.capacity;
        let backlog = self.backlogs.entry(log.id).or_insert_with(|| Backlog {
            log,
            messages: VecDeque::new(),
            batch_max: BATCH_MESSAGES_MAX as usize,
        });
        backlog.log.capacity = capacity;
        backlog
    }

    /// Takes the batches of the next round; none if no message waits.
    pub(super) fn gather(&mut self) -> Vec<Gathered> {
        let (mut round, mut bytes) = (Vec::new(), 0);
        let (later, earlier) = (
            self.backlogs.range(self.next..),
            self.backlogs.range(..self.next),
        );
        let ids = later.chain(earlier).map(|(id, _)| *id);
        for id in ids.take(ROUND_BATCHES_MAX).collect::<Vec<_>>() {
            let Some(backlog) = self.backlogs.get_mut(&id) else {
                continue;
            };
            while round.len() < ROUND_BATCHES_MAX
                && bytes < ROUND_BYTES_MAX
                && let Some(batch) = backlog.cut()
            {
                bytes += batch
                    .messages
                    .iter()
                    .map(|it| it.record.len())
                    .sum::<usize>();
                // A repeated message could overtake a later one, if the queue was full for it and
                // the reply was lost.
                let may_go_on = batch.messages.iter().all(|it| it.dedup_id.is_some())
                    && batch.log.capacity == Capacity::default();
                round.push(batch);
                self.next = LogId::new(id.get().saturating_add(1));
                if !may_go_on {
                    break;
                }
            }
            if backlog.messages.is_empty() {
                self.backlogs.remove(&id);
            }
        }
        round
    }

    /// Handles a batch for which its queue had no room. Several messages are tried again in smaller
    /// batches. A single one is refused, together with those behind it that did not fit either.
    pub(super) fn full(&mut self, batch: Gathered, refusal: &Refusal) {
        let Gathered {
            log,
            mut messages,
            behind,
        } = batch;
        let counts_bytes = log.capacity.bytes.is_some();
        let backlog = self.backlog(log);
        backlog.batch_max = (messages.len() / 2).max(1);
        if messages.len() > 1 {
            for message in messages.into_iter().rev() {
                backlog.messages.push_front(message);
            }
            return;
        }
        let size = messages.first().map_or(0, |it| it.record.len());
        // A message with a dedup id may be stored already, and then needs no room.
        let is_no_smaller =
            |it: &&WaitingCopy| it.dedup_id.is_none() && (!counts_bytes || it.record.len() >= size);
        let others = backlog.messages.iter().take(behind);
        let others = others.take_while(is_no_smaller).count();
        messages.extend(backlog.messages.drain(..others));
        for message in messages {
            message.decide(&backlog.log.address, Err(refusal));
        }
        self.backlogs.retain(|_, it| !it.messages.is_empty());
    }

    /// Refuses all messages that wait.
    pub(super) fn refuse(&mut self, refusal: &Refusal) {
        for backlog in std::mem::take(&mut self.backlogs).into_values() {
            for message in backlog.messages {
                message.decide(&backlog.log.address, Err(refusal));
            }
        }
    }
}

impl Backlog {
    /// Takes the first messages. One with a dedup id is alone in its batch.
    fn cut(&mut self) -> Option<Gathered> {
        let below = |limit: Option<u64>, own: usize| {
            let limit = limit.and_then(|limit| usize::try_from(limit).ok());
            limit.map_or(own, |limit| limit.min(own))
        };
        let count_max = below(self.log.capacity.messages, self.batch_max);
        let bytes_max = below(self.log.capacity.bytes, ROUND_BYTES_MAX);
        let mut bytes = 0;
        let fitting = self.messages.iter().take(count_max).take_while(|it| {
            bytes += it.record.len();
            it.dedup_id.is_none() && bytes <= bytes_max
        });
        let count = fitting.count().max(1).min(self.messages.len());
        self.batch_max = (2 * self.batch_max).min(BATCH_MESSAGES_MAX as usize);
        (count > 0).then(|| Gathered {
            log: self.log.clone(),
            messages: self.messages.drain(..count).collect(),
            behind: self.messages.len(),
        })
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use millrace_types::ErrorCode;

    use super::*;
    use crate::publish::repeating::Confirmation;

    fn push(
        lane: &mut ShardLane,
        (id, capacity): (u64, Capacity),
        bytes: usize,
        dedup: bool,
    ) -> Confirmation {
        let log = TargetLog {
            id: LogId::new(id),
            address: "queue/a/b".parse().unwrap(),
            partition: 0,
            capacity,
        };
        let mut confirmation = Confirmation::default();
        let receipt = Receipt::new(1, None, confirmation.expect_stored(), None);
        let message = WaitingCopy {
            record: vec![0; bytes].into(),
            dedup_id: dedup.then(|| "id".into()),
            is_routed: false,
            receipt,
        };
        lane.push(log, message);
        confirmation
    }

    fn shape(round: &[Gathered]) -> Vec<(u64, usize)> {
        let shape = round.iter().map(|it| (it.log.id.get(), it.messages.len()));
        shape.collect()
    }

    #[test]
    fn a_batch_of_several_messages_is_the_last_of_its_log_in_a_round() {
        let mut lane = ShardLane::default();
        for dedup in [true, true, false, false, true] {
            push(&mut lane, (1, Capacity::default()), 10, dedup);
        }
        push(&mut lane, (2, Capacity::default()), 10, false);

        assert_eq!(shape(&lane.gather()), [(1, 1), (1, 1), (1, 2), (2, 1)]);
        assert_eq!(shape(&lane.gather()), [(1, 1)]);
        assert!(lane.gather().is_empty());
    }

    #[test]
    fn a_log_with_large_messages_leaves_the_next_round_to_others() {
        let mut lane = ShardLane::default();
        for id in [1, 1, 2] {
            push(&mut lane, (id, Capacity::default()), ROUND_BYTES_MAX, false);
        }

        let rounds = [(); 3].map(|()| shape(&lane.gather()));

        assert_eq!(rounds, [[(1, 1)], [(2, 1)], [(1, 1)]]);
    }

    #[test]
    fn a_queue_that_is_full_for_one_message_still_gets_a_smaller_one() {
        let capacity = Capacity {
            bytes: Some(100),
            ..Capacity::default()
        };
        let (mut lane, log) = (ShardLane::default(), (1, capacity));
        let mut sent = [60, 70, 5].map(|bytes| push(&mut lane, log, bytes, false));

        let first = lane.gather().remove(0);
        lane.full(first, &Refusal::new(ErrorCode::QueueFull, "full"));

        let is_refused = sent.each_mut().map(|it| it.now_or_never().is_some());
        assert_eq!(is_refused, [true, true, false]);
        assert_eq!(shape(&lane.gather()), [(1, 1)]);
    }
}
