//! Order by key: a message is delivered once all earlier ones with its key are settled or dead. A
//! key is *busy* while one of its messages is touched.
//!
//! The start of the plain messages passes each message once. If the message has to wait, it becomes
//! *blocked*, and the next one is tried. So millions of waiting messages of one key do not hold up
//! other keys.
//!
//! A message with a due time of its own holds up nothing until it is due. Then it *joins* its key,
//! behind all messages that are due at that time.

use alloc::vec::Vec;

use millrace_types::Offset;

use super::Ledger;
use super::index::BusyKey;
use crate::limits::BLOCKED_RUNS_MAX;
use crate::marks::OrderKey;
use crate::queue::aside::Place;

/// Number of neighbours whose keys are compared in the time that it takes to block one run.
const NEIGHBOURS_PER_UNIT: u64 = 256;

impl Ledger {
    /// Whether no earlier message with the same key is leased or waits for delivery.
    pub(super) fn is_free(&self, offset: Offset) -> bool {
        let Some(key) = self.spans.key(offset) else {
            return true;
        };
        if millrace_types::mutant!(KeyIgnored) {
            return true;
        }
        let joined = self.first_joined(key);
        !self.index.busy.contains_key(&key)
            && self.search_blocked(key).is_none()
            && joined.is_none_or(|(place, _)| offset < place.before)
    }

    /// Blocks plain messages at the front that have to wait for others with their key. Each run of
    /// neighbours with one key costs one unit of `budget`, and a long run more.
    pub(crate) fn pass(&mut self, budget: &mut u32) {
        while *budget > 0 && self.is_behind() {
            let Some((key, count)) = self.spans.key_run(&self.first_plain_run()) else {
                return;
            };
            let cost = u32::try_from(1 + count / NEIGHBOURS_PER_UNIT).unwrap_or(u32::MAX);
            *budget = budget.saturating_sub(cost);
            self.block(key, self.next, count);
            self.next = self.next.plus(count);
            self.skip();
        }
    }

    /// Whether the first plain message has to wait for another with its key, so that `pass` can
    /// block it.
    pub(crate) fn is_behind(&self) -> bool {
        let runs = self.aside.as_ref().map_or(0, |aside| aside.blocked.runs());
        self.next < self.end && runs < BLOCKED_RUNS_MAX && !self.is_free(self.next)
    }

    /// Blocks `count` neighbours until all earlier messages with their key are settled or dead.
    pub(super) fn block(&mut self, key: OrderKey, first: Offset, count: u64) {
        let add = |ledger: &mut Self| {
            let aside = ledger.aside.get_or_insert_default();
            aside.blocked.add(key, first, count);
        };
        if let Some(busy) = self.index.busy.get_mut(&key) {
            busy.next = Some(busy.next.map_or(first, |next| next.min(first)));
            add(self);
        } else if self.search_blocked(key).is_some_and(|next| next < first) {
            add(self);
        } else {
            self.change_key(key, add);
        }
    }

    /// Removes a message from the blocked ones, and returns whether it was blocked.
    pub(super) fn unblock(&mut self, offset: Offset) -> bool {
        let (Some(key), Some(aside)) = (self.spans.key(offset), &mut self.aside) else {
            return false;
        };
        if !aside.blocked.take(key, offset) {
            return false;
        }
        match self.index.busy.get_mut(&key) {
            Some(busy) if busy.next == Some(offset) => busy.next = aside.blocked.first_in(key),
            Some(_) => {}
            None => {
                self.index.heads.remove(&offset);
                self.change_key(key, |_| {});
            }
        }
        true
    }

    /// Like `unblock`, for the oldest blocked message that is ready; false for any other. The
    /// caller leases the message, so no other one of its key becomes ready.
    pub(super) fn take_head(&mut self, offset: Offset) -> bool {
        if self.index.heads.first_key() != Some(offset) {
            return false;
        }
        let (Some(key), Some(aside)) = (self.spans.key(offset), &mut self.aside) else {
            return false;
        };
        self.index.heads.remove(&offset);
        aside.blocked.take(key, offset)
    }

    /// Puts a message that has become due behind those with its key. Later ones that are still in
    /// line do not count: they have no index by key, so it would wait for those of all keys.
    pub(super) fn join(&mut self, key: OrderKey, offset: Offset) {
        let in_line = self.aside.as_ref().and_then(|it| it.in_line.first());
        let (before, turn) = (
            in_line.map_or(self.end, |first| first.max(offset)),
            u64::MAX,
        );
        let last = self.index.joined.last_upto(&(key, Place { before, turn }));
        let last = last.filter(|((of, place), _)| (*of, place.before) == (key, before));
        let turn = last.map_or(0, |((_, place), _)| place.turn.saturating_add(1));
        let place = Place { before, turn };
        self.change_key(key, |ledger| {
            let aside = ledger.aside.get_or_insert_default();
            aside.joined.insert(offset, place);
            ledger.index.joined.insert((key, place), offset);
        });
    }

    /// Removes a message from those that have joined their keys, and returns whether it was one.
    pub(super) fn unjoin(&mut self, offset: Offset) -> bool {
        let place = self.aside.as_mut().and_then(|it| it.joined.remove(&offset));
        let Some((place, key)) = place.and_then(|place| Some((place, self.spans.key(offset)?)))
        else {
            return false;
        };
        self.change_key(key, |ledger| {
            ledger.index.joined.remove(&(key, place));
        });
        true
    }

    /// The next message that has joined its key and may be delivered, after the offset that it
    /// stands before. Plain messages and those in line are not indexed by key, so the message waits
    /// until none of them is before it.
    pub(super) fn front_joined(&self) -> Option<(Offset, Offset)> {
        let (place, offset) = self.index.joined_heads.first_key()?;
        let in_line = self.aside.as_ref()?.in_line.first();
        let passed = in_line.map_or(self.next, |first| first.min(self.next));
        (place.before <= passed).then_some((place.before, offset))
    }

    /// Number of blocked and joined messages that are first in a key that is not busy.
    pub(super) fn heads(&self) -> u64 {
        (self.index.heads.len() + self.index.joined_heads.len()) as u64
    }

    /// Blocks a touched message behind earlier ones with its key, as if it had never been
    /// delivered. Returns whether the message has a key.
    pub(crate) fn line_up(&mut self, offset: Offset) -> bool {
        let Some(key) = self.spans.key(offset) else {
            return false;
        };
        self.remove(offset);
        self.block(key, offset, 1);
        true
    }

    /// Notes that later messages with the same key have to wait for this one.
    pub(super) fn occupy(&mut self, offset: Offset) {
        if let Some(key) = self.spans.key(offset) {
            self.occupy_key(key);
        }
    }

    fn occupy_key(&mut self, key: OrderKey) {
        if let Some(busy) = self.index.busy.get_mut(&key) {
            busy.holders = busy.holders.saturating_add(1);
            return;
        }
        let next = self.search_blocked(key);
        self.clear_head(key, next);
        self.index.busy.insert(key, BusyKey { holders: 1, next });
    }

    /// Notes that later messages with the same key no longer have to wait for this one.
    pub(super) fn vacate(&mut self, offset: Offset, acquired: u32) {
        let Some(key) = self.spans.key(offset) else {
            return;
        };
        match self.index.busy.remove(&key) {
            Some(BusyKey { holders: 1, next }) => self.set_head(key, next),
            Some(BusyKey { holders, next }) => {
                let holders = holders - 1;
                self.index.busy.insert(key, BusyKey { holders, next });
            }
            None => {}
        }
        // An overdue message that was never delivered has no followers, and is none.
        if acquired > 0 {
            self.move_up(key, offset);
        }
    }

    /// Changes the waiting messages of a key, and sets which of them is ready afterwards. Of a busy
    /// key, only the joined messages may change.
    fn change_key(&mut self, key: OrderKey, change: impl FnOnce(&mut Self)) {
        if self.index.busy.contains_key(&key) {
            return change(self);
        }
        self.clear_head(key, self.search_blocked(key));
        change(self);
        self.set_head(key, self.search_blocked(key));
    }

    /// Undoes `set_head`.
    fn clear_head(&mut self, key: OrderKey, blocked: Option<Offset>) {
        if let Some(head) = blocked {
            self.index.heads.remove(&head);
        }
        if let Some(head) = self.first_joined(key) {
            self.index.joined_heads.remove(&head);
        }
    }

    /// Makes the first waiting message of a key ready. The key is not busy, and `blocked` is its
    /// first blocked message.
    fn set_head(&mut self, key: OrderKey, blocked: Option<Offset>) {
        let joined = self.first_joined(key);
        match joined.filter(|(place, _)| blocked.is_none_or(|it| place.before <= it)) {
            Some(head) => self.index.joined_heads.add(head),
            None => blocked.is_some_and(|head| self.index.heads.add(head)),
        };
    }

    pub(super) fn first_joined(&self, key: OrderKey) -> Option<(Place, Offset)> {
        if self.index.joined.is_empty() {
            return None;
        }
        let ((of, place), offset) = self.index.joined.from((key, Place::default())).next()?;
        (*of == key).then_some((*place, *offset))
    }

    pub(super) fn first_blocked(&self, key: OrderKey) -> Option<Offset> {
        let busy = self.index.busy.get(&key);
        busy.map_or_else(|| self.search_blocked(key), |busy| busy.next)
    }

    fn search_blocked(&self, key: OrderKey) -> Option<Offset> {
        self.aside.as_ref()?.blocked.first_in(key)
    }

    /// Computes which keys are busy and which blocked messages are ready, after the entries of
    /// touched messages were read.
    pub(super) fn restore_keys(&mut self) {
        if !self.spans.has_keys() {
            return;
        }
        let touched = self.exceptions.iter();
        let holding = touched.filter(|(_, exception)| exception.holds_key());
        let held = holding.filter_map(|(offset, _)| self.spans.key(*offset));
        for key in held.collect::<Vec<_>>() {
            self.occupy_key(key);
        }
        let Some(aside) = &self.aside else {
            return;
        };
        let mut keys: Vec<OrderKey> = aside.blocked.firsts().map(|(key, _)| key).collect();
        keys.dedup();
        for (offset, place) in aside.joined.iter() {
            if let Some(key) = self.spans.key(*offset) {
                self.index.joined.insert((key, *place), *offset);
                keys.push(key);
            }
        }
        for key in keys {
            if !self.index.busy.contains_key(&key) {
                self.set_head(key, self.search_blocked(key));
            }
        }
    }
}
