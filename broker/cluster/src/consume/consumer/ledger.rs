//! Everything that a session needs to continue at another leader: the client's credit, the tags
//! that the client holds, and undecided settlements. Pure.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use millrace_engine::command::Settle;
use millrace_node::{Credit, Delivered, SettleResults, SettleTag};
use millrace_types::Refusal;

/// Credit, held tags and undecided settlements of a session.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// Credit that is left.
    left: Balance,
    /// Part of the credit that was not sent on the current connection yet.
    untold: Balance,
    /// Whether credit with a limit in bytes was sent on the current connection.
    knows_limit: bool,
    /// Tags that were delivered and are not settled.
    held: BTreeSet<Bytes>,
    /// Tags of the messages that the client has begun to handle.
    begun: BTreeSet<Bytes>,
    settling: BTreeMap<u64, Settling>,
}

/// An amount of credit. `bytes` is `None` if the client has set no limit, and negative after a
/// message that was larger than the rest of the credit.
#[derive(Clone, Copy, Debug, Default)]
struct Balance {
    messages: u64,
    bytes: Option<i64>,
}

/// A settlement with the results that are known so far.
#[derive(Debug)]
struct Settling {
    undecided: BTreeMap<Bytes, SettleTag>,
    settled: u32,
    refused: Vec<(Bytes, Refusal)>,
}

impl Balance {
    fn add(&mut self, more: Credit) {
        self.messages = self.messages.saturating_add(more.messages);
        if more.bytes > 0 || self.bytes.is_some() {
            let bytes = i64::try_from(more.bytes).unwrap_or(i64::MAX);
            self.bytes = Some(self.bytes.unwrap_or(0).saturating_add(bytes));
        }
    }
}

impl Ledger {
    /// Adds credit that the client has given.
    pub(super) fn credit(&mut self, more: Credit) {
        self.left.add(more);
        self.untold.add(more);
    }

    /// Notes that a new connection has replaced the old one. No credit was sent on it yet.
    pub(super) fn reconnect(&mut self) {
        (self.untold, self.knows_limit) = (self.left, false);
    }

    /// Takes the credit that was not sent on the current connection yet. Returns nothing while no
    /// bytes are left, because the leader would take 0 bytes as no limit.
    pub(super) fn tell_credit(&mut self) -> Credit {
        let bytes = match self.untold.bytes {
            None => 0,
            Some(bytes) => match u64::try_from(bytes) {
                Ok(bytes) if bytes > 0 || self.knows_limit => bytes,
                _ => return Credit::default(),
            },
        };
        self.knows_limit |= bytes > 0;
        let messages = std::mem::take(&mut self.untold.messages);
        self.untold.bytes = self.untold.bytes.map(|_| 0);
        Credit { messages, bytes }
    }

    /// Voids the credit for messages.
    pub(super) const fn caught_up(&mut self) {
        self.left.messages = 0;
        self.untold.messages = 0;
    }

    pub(super) fn delivered(&mut self, delivered: &[Delivered]) {
        let bytes: usize = delivered.iter().map(|one| one.message.len()).sum();
        let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
        let messages = delivered.len() as u64;
        self.left.messages = self.left.messages.saturating_sub(messages);
        self.left.bytes = self.left.bytes.map(|left| left.saturating_sub(bytes));
        let tags = delivered.iter().map(|one| one.tag.clone());
        self.held.extend(tags);
    }

    /// Removes tags whose leases were lost, and returns those that must be reported to the client.
    /// Tags of undecided settlements are left out, because they get their own result.
    pub(super) fn lost(&mut self, tags: Vec<Bytes>) -> Vec<Bytes> {
        let settling = self.settling.values();
        let undecided: BTreeSet<&Bytes> = settling.flat_map(|it| it.undecided.keys()).collect();
        let mut lost = tags;
        lost.retain(|tag| {
            let is_lost = !undecided.contains(tag) && self.held.remove(tag);
            if is_lost {
                self.begun.remove(tag);
            }
            is_lost
        });
        lost
    }

    /// Removes tags that a commit has settled.
    pub(super) fn forget(&mut self, tags: &[Bytes]) {
        for tag in tags {
            self.held.remove(tag);
            self.begun.remove(tag);
        }
    }

    /// Tags that the client holds.
    pub(super) fn held(&self) -> Vec<Bytes> {
        self.held.iter().cloned().collect()
    }

    /// Notes that the client has begun to handle these messages.
    pub(super) fn begin(&mut self, tags: &[Bytes]) {
        let held = tags.iter().filter(|tag| self.held.contains(*tag));
        self.begun.extend(held.cloned());
    }

    /// Tags of the messages that the client has begun to handle.
    pub(super) fn begun(&self) -> Vec<Bytes> {
        self.begun.iter().cloned().collect()
    }

    pub(super) fn is_busy(&self) -> bool {
        !self.held.is_empty()
    }

    /// Records a settlement of the client.
    pub(super) fn settle(&mut self, sequence: u64, tags: &[SettleTag]) {
        let undecided = tags.iter().map(|it| (it.tag.clone(), it.clone()));
        let settling = Settling {
            undecided: undecided.collect(),
            settled: 0,
            refused: Vec::new(),
        };
        self.settling.insert(sequence, settling);
    }

    /// Numbers of the undecided settlements.
    pub(super) fn unsettled(&self) -> Vec<u64> {
        self.settling.keys().copied().collect()
    }

    /// Tags of a settlement that have no result yet.
    pub(super) fn undecided(&self, sequence: u64) -> Vec<SettleTag> {
        let settling = self.settling.get(&sequence);
        let undecided = settling.into_iter().flat_map(|it| it.undecided.values());
        undecided.cloned().collect()
    }

    /// Records results of some tags. Returns the results of the whole settlement once all are
    /// known.
    pub(super) fn decided(
        &mut self,
        sequence: u64,
        decided: impl IntoIterator<Item = (Bytes, Result<(), Refusal>)>,
    ) -> Option<SettleResults> {
        let settling = self.settling.get_mut(&sequence)?;
        for (tag, result) in decided {
            let Some(SettleTag { settle, .. }) = settling.undecided.remove(&tag) else {
                continue;
            };
            if settle != Settle::Extend || result.is_err() {
                self.held.remove(&tag);
                self.begun.remove(&tag);
            }
            match result {
                Ok(()) => settling.settled += 1,
                Err(refusal) => settling.refused.push((tag, refusal)),
            }
        }
        if !settling.undecided.is_empty() {
            return None;
        }
        let settling = self.settling.remove(&sequence)?;
        Some(SettleResults {
            sequence,
            settled: settling.settled,
            refused: settling.refused,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use millrace_types::{ErrorCode, Offset, Wall};

    use super::*;

    fn credit(messages: u64, bytes: u64) -> Credit {
        Credit { messages, bytes }
    }

    fn delivery(tag: &'static str, bytes: usize) -> Delivered {
        Delivered {
            time_left: None,
            tag: Bytes::from_static(tag.as_bytes()),
            offset: Offset::new(0),
            attempts: 0,
            acquired: 1,
            lease: Duration::ZERO,
            stored_at: Wall::default(),
            message: vec![0; bytes].into(),
            first_delivered_at: None,
            is_last_attempt: false,
            may_be_seen: false,
        }
    }

    fn accept(tag: &'static str) -> SettleTag {
        SettleTag {
            tag: Bytes::from_static(tag.as_bytes()),
            settle: Settle::Accept,
            lease: None,
        }
    }

    #[test]
    fn another_connection_is_told_what_is_left_of_the_credit() {
        let mut ledger = Ledger::default();
        ledger.credit(credit(10, 100));
        assert_eq!(ledger.tell_credit(), credit(10, 100));
        ledger.delivered(&[delivery("a", 60)]);
        ledger.credit(credit(1, 0));
        assert_eq!(ledger.tell_credit(), credit(1, 0));
        ledger.reconnect();
        assert_eq!(ledger.tell_credit(), credit(10, 40));
        assert_eq!(ledger.tell_credit(), credit(0, 0));
    }

    #[test]
    fn bytes_that_are_used_up_are_not_taken_for_no_limit() {
        let mut ledger = Ledger::default();
        ledger.credit(credit(10, 100));
        ledger.tell_credit();
        ledger.delivered(&[delivery("a", 130)]);
        ledger.reconnect();
        assert_eq!(ledger.tell_credit(), credit(0, 0));
        ledger.credit(credit(0, 20));
        assert_eq!(ledger.tell_credit(), credit(0, 0));
        ledger.credit(credit(0, 20));
        assert_eq!(ledger.tell_credit(), credit(9, 10));
    }

    #[test]
    fn without_a_limit_of_bytes_there_is_none_at_another_node() {
        let mut ledger = Ledger::default();
        ledger.credit(credit(10, 0));
        ledger.delivered(&[delivery("a", 130)]);
        ledger.reconnect();
        assert_eq!(ledger.tell_credit(), credit(9, 0));
    }

    #[test]
    fn a_settlement_is_answered_once_all_of_it_is_decided() {
        let mut ledger = Ledger::default();
        ledger.delivered(&[delivery("a", 1), delivery("b", 1), delivery("c", 1)]);
        ledger.settle(7, &[accept("a"), accept("b")]);
        assert!(ledger.decided(7, [("a".into(), Ok(()))]).is_none());
        assert_eq!(ledger.undecided(7).len(), 1);
        // The lost lease of `b` is not reported: the settlement may have ended it, and has a result
        // of its own.
        assert_eq!(ledger.lost(vec!["b".into(), "c".into()]), ["c"]);
        let stale = Refusal::new(ErrorCode::StaleDelivery, "over").unknown();
        let results = ledger.decided(7, [("b".into(), Err(stale))]).unwrap();
        assert_eq!((results.settled, results.refused.len()), (1, 1));
        assert!(!ledger.is_busy() && ledger.unsettled().is_empty());
    }
}
