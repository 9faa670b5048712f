//! Remembers which messages a consumer has lost, so that suspicion begins with the second loss. One
//! crash is rarely the fault of a message, and a program that collects a batch before it settles
//! would wait for ever behind a suspect, which is delivered alone.
//!
//! This is for shards below feature level 4; from that level on, the queue remembers. Only the
//! leader has this record, so after a change of leader a message is spared once more.

use std::collections::BTreeMap;

use millrace_engine::command::{Blame, LeaseId};
use millrace_types::{IN_FLIGHT_MAX, LogId, Offset};

/// A shard remembers at least this many messages, and at most twice as many: all that a queue can
/// have in flight, so that none of them is forgotten before its second loss.
const REMEMBERED_MIN: usize = IN_FLIGHT_MAX as usize;

/// For each message, the number of the delivery that was lost first.
type FirstLosses = BTreeMap<(LogId, Offset), u32>;

/// The messages that were lost most recently.
#[derive(Debug, Default)]
pub(super) struct Losses {
    newer: FirstLosses,
    older: FirstLosses,
}

impl Losses {
    /// Changes the verdict `Suspected` to `Spared` for messages that are lost for the first time.
    pub(super) fn spare_first(
        &mut self,
        queue: LogId,
        verdicts: impl IntoIterator<Item = (Blame, Vec<LeaseId>)>,
    ) -> Vec<(Blame, Vec<LeaseId>)> {
        let mut changed = Vec::new();
        for (blame, held) in verdicts {
            let is_spared = |held: &LeaseId| blame == Blame::Suspected && self.note(queue, *held);
            let (spared, others) = held.into_iter().partition(is_spared);
            changed.extend([(Blame::Spared, spared), (blame, others)]);
        }
        changed.retain(|(_, held): &(Blame, Vec<LeaseId>)| !held.is_empty());
        changed
    }

    /// Notes a loss, and returns true if it is the message's first. One delivery is judged twice if
    /// its client reconnects and vanishes again.
    fn note(&mut self, queue: LogId, held: LeaseId) -> bool {
        let message = (queue, held.offset);
        if let Some(first) = self.newer.get(&message).or(self.older.get(&message)) {
            return *first == held.acquired;
        }
        if self.newer.len() == REMEMBERED_MIN {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.insert(message, held.acquired);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUEUE: LogId = LogId::new(7);

    fn held(offset: usize, acquired: u32) -> LeaseId {
        let offset = Offset::new(offset as u64);
        LeaseId { offset, acquired }
    }

    #[test]
    fn a_message_is_suspected_when_a_second_delivery_is_lost() {
        let mut losses = Losses::default();
        let mut judge = |queue, blame, held| losses.spare_first(queue, [(blame, held)]);
        let first = vec![held(0, 3), held(1, 1)];
        for _reconnection in 0..2 {
            let verdicts = judge(QUEUE, Blame::Suspected, first.clone());
            assert_eq!(verdicts, [(Blame::Spared, first.clone())]);
        }
        assert_eq!(
            judge(QUEUE, Blame::Suspected, vec![held(1, 2), held(2, 2)]),
            [
                (Blame::Spared, vec![held(2, 2)]),
                (Blame::Suspected, vec![held(1, 2)])
            ]
        );
        let elsewhere = judge(LogId::new(8), Blame::Suspected, vec![held(0, 4)]);
        assert_eq!(elsewhere, [(Blame::Spared, vec![held(0, 4)])]);
        let failed = judge(QUEUE, Blame::Failed, vec![held(9, 1)]);
        assert_eq!(failed, [(Blame::Failed, vec![held(9, 1)])]);
    }

    #[test]
    fn the_newest_losses_are_remembered_in_bounded_memory() {
        let mut losses = Losses::default();
        let all = 2 * REMEMBERED_MIN + 1;
        assert!((0..all).all(|offset| losses.note(QUEUE, held(offset, 1))));
        assert_eq!(losses.newer.len() + losses.older.len(), REMEMBERED_MIN + 1);
        let mut newest = all - REMEMBERED_MIN..all;
        assert!(newest.all(|offset| !losses.note(QUEUE, held(offset, 2))));
    }
}
