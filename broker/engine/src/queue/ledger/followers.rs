//! Several messages of one key in one call. All but the first are *followers*. A follower that
//! comes back keeps its entry, and is ready only when all messages before it have left the key.

use alloc::vec::Vec;

use millrace_types::Offset;

use super::{DeliveryState, Exception, Ledger};
use crate::marks::OrderKey;

/// Number of plain messages among which the next one of a key is looked for.
const LOOKED_AT_MAX: u64 = 128;

impl Ledger {
    /// The message that comes behind a leased one in the order of their key; `None` if there is
    /// none that could be delivered with it.
    pub(crate) fn next_of_key(&self, leased: Offset) -> Option<Offset> {
        let key = self.spans.key(leased)?;
        if let Some(follower) = self.followers_of(leased).first() {
            let exception = self.exceptions.get(follower)?;
            let waits = exception.state == DeliveryState::Returned && !exception.is_parked;
            return waits.then_some(*follower);
        }
        let waiting = self.first_blocked(key).or_else(|| self.first_plain_of(key));
        // A message that has joined the key is only ever the first one of a call.
        let joined = self.first_joined(key);
        waiting.filter(|offset| joined.is_none_or(|(place, _)| *offset < place.before))
    }

    fn first_plain_of(&self, key: OrderKey) -> Option<Offset> {
        let skipped = self.aside.as_ref().map(|aside| &aside.skipped);
        let count = self.next.until(self.end).min(LOOKED_AT_MAX);
        (0..count).map(|n| self.next.plus(n)).find(|offset| {
            let is_plain = skipped.is_none_or(|skipped| !skipped.contains((), *offset));
            is_plain && self.spans.key(*offset) == Some(key)
        })
    }

    /// Makes a message that was just leased the last follower of its key, unless it is a follower.
    pub(crate) fn follow(&mut self, offset: Offset) {
        let exception = self.exceptions.get(&offset).copied();
        let exception = exception.filter(|exception| exception.place == 0);
        let (Some(key), Some(exception)) = (self.spans.key(offset), exception) else {
            return;
        };
        let mut followers = self.index.followers.remove(&key).unwrap_or_default();
        let last = followers.last().and_then(|last| self.exceptions.get(last));
        let place = last.map_or(0, |last| last.place).saturating_add(1);
        followers.push(offset);
        self.index.followers.insert(key, followers);
        self.put(offset, Exception { place, ..exception });
    }

    /// The followers behind a message that holds its key, in order.
    pub(crate) fn followers_of(&self, offset: Offset) -> &[Offset] {
        let key = self.spans.key(offset);
        let followers = key.and_then(|key| self.index.followers.get(&key));
        let followers = followers.map_or(&[][..], Vec::as_slice);
        let own = followers.iter().position(|follower| *follower == offset);
        &followers[own.map_or(0, |own| own + 1)..]
    }

    /// Closes the gap that a message has left in its key. If it was the first, the next one stops
    /// being a follower.
    pub(super) fn move_up(&mut self, key: OrderKey, left: Offset) {
        let Some(mut followers) = self.index.followers.remove(&key) else {
            return;
        };
        let own = followers.iter().position(|follower| *follower == left);
        let moved = followers.remove(own.unwrap_or(0));
        if !followers.is_empty() {
            self.index.followers.insert(key, followers);
        }
        if let Some(exception) = self.exceptions.get(&moved).copied() {
            let place = 0;
            self.put(moved, Exception { place, ..exception });
        }
    }

    /// Computes the followers of each key, after the entries of touched messages were read.
    pub(super) fn restore_followers(&mut self) {
        let all = self.exceptions.iter();
        let all = all.filter(|(_, exception)| exception.place > 0 && exception.holds_key());
        let keyed = all.filter_map(|(at, it)| Some((self.spans.key(*at)?, it.place, *at)));
        let mut keyed: Vec<(OrderKey, u32, Offset)> = keyed.collect();
        keyed.sort_unstable();
        for run in keyed.chunk_by(|a, b| a.0 == b.0) {
            let offsets = run.iter().map(|(_, _, offset)| *offset);
            self.index.followers.insert(run[0].0, offsets.collect());
        }
    }
}
