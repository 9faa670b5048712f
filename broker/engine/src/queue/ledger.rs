//! The messages of a queue and their states. There are three kinds:
//!
//! - *Plain* messages were never delivered and are next in line. They are only a range of offsets,
//!   `next..end`, and cost nothing each.
//! - Messages that are *aside* were never delivered either, but have a priority, a time or a key of
//!   their own. The range of plain messages skips them.
//! - *Touched* messages were delivered and are not settled. Each has an entry.
//!
//! A message that is none of these is settled, so no set of settled offsets is needed.

mod alive;
mod entering;
mod exception;
mod followers;
mod groups;
mod index;
mod keys;
mod overdue;
mod purge;
mod ready;
mod returns;
#[cfg(test)]
mod tests;
mod times;
mod touched;
mod waiting;
mod work;

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use millrace_types::{Elapsed, JMS_LEVEL, Offset, RULES_LEVEL};
use serde::{Deserialize, Serialize};

use super::admission::Load;
use super::aside::{Aside, LAST, Rank};
use crate::chunks::Chunks;
use crate::codec::DecodeError;
use crate::codec::fields::numbered;
use crate::marks::OrderKey;
use crate::outcome::{MessageState, MessageView};
use crate::spans::Spans;
use index::{LedgerIndex, REQUEUED};

pub(super) use entering::Entering;
pub(crate) use exception::{DeliveryState, Exception, Lease, Sent};
pub(crate) use groups::GroupClaim;

/// All messages of a queue.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Ledger {
    /// Offset of the first plain message.
    next: Offset,
    /// One past the offset of the last message.
    end: Offset,
    exceptions: Chunks<Offset, Exception>,
    spans: Spans,
    /// `None` while all messages are plain or touched.
    #[serde(skip)]
    aside: Option<Box<Aside>>,
    #[serde(skip)]
    index: LedgerIndex,
    /// The notes of the last consumers of parked messages.
    #[serde(skip)]
    pub(super) parked_notes: Chunks<Offset, String>,
    /// The group of each message that has one.
    #[serde(skip)]
    groups: Chunks<Offset, OrderKey>,
}

numbered! { struct Ledger {
    1: exceptions,
    2: spans,
    3: aside,
    60: parked_notes since RULES_LEVEL,
    830: groups since JMS_LEVEL,
} }

impl Ledger {
    /// Gives the next message an offset of at least `first`. Those between count as settled.
    pub(super) fn skip_to(&mut self, first: Offset) {
        if first <= self.end {
            return;
        }
        if self.next == self.end {
            self.next = first;
        } else {
            let aside = self.aside.get_or_insert_default();
            aside.skipped.add((), self.end, self.end.until(first));
        }
        self.end = first;
    }

    /// Moves the start of the plain messages past offsets whose messages are not plain.
    fn skip(&mut self) {
        if let Some(aside) = &mut self.aside {
            let count = aside.skipped.take_run((), self.next);
            self.next = self.next.plus(count);
        }
    }

    /// The next message to deliver that is not a suspect: by priority, then in order of offset.
    pub(crate) fn front(&self) -> Option<Offset> {
        self.front_ranked().map(|(_, offset)| offset)
    }

    fn front_ranked(&self) -> Option<(Rank, Offset)> {
        let first = self.front_in_order();
        match self.index.requeued.first_key() {
            Some((behind, _, offset)) if first.is_none_or(|it| it.1 >= behind) => {
                Some((LAST, offset))
            }
            _ => first,
        }
    }

    fn front_in_order(&self) -> Option<(Rank, Offset)> {
        let returned = self.index.returned.first_key().filter(|it| it.0 < REQUEUED);
        match &self.aside {
            None => returned.or_else(|| Some((LAST, self.front_plain()?))),
            Some(aside) => {
                let head = self.index.heads.first_key();
                // An older head saves the searches for the key of the plain message.
                let older = head.filter(|head| *head < self.next);
                let next = older.or_else(|| self.front_plain()).or(head);
                let all = [returned, aside.waiting.first(), next.map(|it| (LAST, it))];
                let first = all.into_iter().flatten().min();
                match self.front_joined() {
                    Some((before, joined)) if first.is_none_or(|it| (LAST, before) <= it) => {
                        Some((LAST, joined))
                    }
                    _ => first,
                }
            }
        }
    }

    /// The oldest message that is ready for delivery and not a suspect, whatever its priority.
    pub(crate) fn oldest(&self) -> Option<Offset> {
        let highest = self.index.returned.first_key().map_or(LAST, |it| it.0);
        let returned = (highest..=REQUEUED).filter_map(|rank| {
            let from = self.index.returned.from((rank, Offset::default()));
            let first = from.map(|((at, offset), ())| (*at, *offset)).next();
            first
                .filter(|(at, _)| *at == rank)
                .map(|(_, offset)| offset)
        });
        let others = [
            self.front_plain(),
            self.aside.as_ref().and_then(|aside| aside.oldest_waiting()),
            self.index.heads.first_key(),
            self.front_joined().map(|(_, offset)| offset),
        ];
        returned.chain(others.into_iter().flatten()).min()
    }

    /// The oldest message that is neither in flight nor leaving; those that are not due come last.
    pub(crate) fn next_to_displace(&self) -> Option<Offset> {
        let (index, aside) = (&self.index, self.aside.as_ref());
        // Only a queue that had order by key before has blocked messages. They have no index by
        // age, so any key's first one stands for them.
        let due = [
            self.oldest(),
            (self.next < self.end).then_some(self.next),
            index.backoff.first_key(),
            index.suspects.first_key(),
            index.parked.first_key(),
            aside.and_then(|aside| aside.blocked.first().map(|(_, first)| first)),
            aside.and_then(|aside| aside.joined.first_key()),
        ];
        let oldest = due.into_iter().flatten().min();
        oldest.or_else(|| self.first_delayed())
    }

    /// The first message that is not due yet.
    pub(crate) fn first_delayed(&self) -> Option<Offset> {
        self.aside.as_ref().and_then(|aside| aside.delayed.first())
    }

    /// The next plain message, unless it has to wait for another one with its key.
    fn front_plain(&self) -> Option<Offset> {
        (self.next < self.end && self.is_free(self.next)).then_some(self.next)
    }

    /// The next suspect to deliver.
    pub(crate) fn front_suspect(&self) -> Option<Offset> {
        self.index.suspects.first_key()
    }

    /// Removes a message from the set or index that holds it, so that it can get another state or
    /// be removed. `None` if a consumer holds the message, or if it is dead or settled.
    pub(crate) fn pull(&mut self, offset: Offset) -> Option<Exception> {
        if let Some(exception) = self.exceptions.get(&offset).copied() {
            let waits = matches!(
                exception.state,
                DeliveryState::Returned | DeliveryState::Delayed { .. }
            );
            return waits.then(|| {
                self.remove(offset);
                exception
            });
        }
        self.pull_untouched(offset).map(Exception::new)
    }

    /// Removes a message that was never delivered from the set that holds it, and returns its
    /// priority.
    fn pull_untouched(&mut self, offset: Offset) -> Option<u8> {
        if self.aside.is_some()
            && let Some(priority) = self.pull_aside(offset)
        {
            return Some(priority);
        }
        let aside = self.aside.as_ref();
        let is_skipped = aside.is_some_and(|aside| aside.skipped.contains((), offset));
        if offset < self.next || offset >= self.end || is_skipped {
            return None;
        }
        if offset == self.next {
            self.next = self.next.plus(1);
            self.skip();
        } else {
            let aside = self.aside.get_or_insert_default();
            aside.skipped.add((), offset, 1);
        }
        Some(0)
    }

    /// Removes a message for good: a touched one, or one that `pull` has returned.
    pub(crate) fn discard(&mut self, offset: Offset) {
        self.remove(offset);
        self.groups.remove(&offset);
        self.spans.settle(offset);
        self.cancel_expiry(offset);
        if let Some(aside) = &mut self.aside {
            aside.ripened.take(offset);
        }
    }

    /// Removes the plain messages at the front, up to `end` or the next message that is not plain.
    pub(crate) fn discard_plain(&mut self, end: Offset) -> Range<Offset> {
        let run = self.first_plain_run();
        let range = run.start..run.end.min(end).max(run.start);
        self.next = range.end;
        self.skip();
        self.forget_groups(&range);
        self.spans.settle_all(&range);
        if let Some(aside) = &mut self.aside {
            aside.expiries.clear(&range);
        }
        range
    }

    /// The plain messages at the front, up to the next message that is not plain.
    fn first_plain_run(&self) -> Range<Offset> {
        let skipped = self.aside.as_ref().and_then(|aside| aside.skipped.first());
        self.next..skipped.map_or(self.end, |(_, skipped)| skipped)
    }

    /// The entry of a message that was delivered and is not settled.
    pub(crate) fn exception(&self, offset: Offset) -> Option<&Exception> {
        self.exceptions.get(&offset)
    }

    /// The message whose lease or delay ended first, if one has ended.
    pub(crate) fn due(&self, now: Elapsed) -> Option<Offset> {
        self.index
            .timers
            .first_key()
            .filter(|(at, _)| *at <= now)
            .map(|(_, offset)| offset)
    }

    /// Leases that end after `after` and not later than `upto`, in the order in which they end.
    pub(crate) fn due_between(
        &self,
        after: Elapsed,
        upto: Elapsed,
    ) -> impl Iterator<Item = (Offset, &Exception, Lease)> {
        let timers = self
            .index
            .timers
            .after(Some((after, Offset::new(u64::MAX))));
        let due = timers.map(|(key, ())| *key);
        due.take_while(move |(at, _)| *at <= upto)
            .filter_map(|(_, offset)| {
                let exception = self.exceptions.get(&offset)?;
                match exception.state {
                    DeliveryState::Leased(lease) => Some((offset, exception, lease)),
                    DeliveryState::Returned
                    | DeliveryState::Delayed { .. }
                    | DeliveryState::Dying => None,
                }
            })
    }

    pub(crate) fn next_deadline(&self) -> Option<Elapsed> {
        self.index.timers.first_key().map(|(at, _)| at)
    }

    /// All leases, in order of offset.
    pub(crate) fn leases(&self) -> impl Iterator<Item = (Offset, &Exception, Lease)> {
        self.exceptions
            .iter()
            .filter_map(|(offset, exception)| match exception.state {
                DeliveryState::Leased(lease) => Some((*offset, exception, lease)),
                DeliveryState::Returned | DeliveryState::Delayed { .. } | DeliveryState::Dying => {
                    None
                }
            })
    }

    /// The messages that were delivered or delayed, in order of offset.
    pub(crate) fn touched(&self) -> impl Iterator<Item = Offset> {
        self.exceptions.iter().map(|(offset, _)| *offset)
    }

    /// The first unsettled offset; all messages below it are settled.
    pub(crate) fn head(&self) -> Offset {
        if self.aside.is_some() {
            let first = self.views(Offset::default()).next();
            return first.map_or(self.end, |view| view.offset);
        }
        self.exceptions
            .first_key()
            .map_or(self.next, |first| first.min(self.next))
    }

    pub(crate) const fn end(&self) -> Offset {
        self.end
    }

    /// Offset of the first plain message; the end if there is none.
    pub(crate) const fn next(&self) -> Offset {
        self.next
    }

    /// Whether all messages are plain or touched, and none has an order key.
    pub(crate) const fn is_simple(&self) -> bool {
        self.aside.is_none() && !self.spans.has_keys()
    }

    /// Up to `max` touched messages and as many that are aside, all below `end`, which no consumer
    /// holds.
    pub(crate) fn unheld(&self, end: Offset, max: usize) -> Vec<Offset> {
        let waits = |exception: &Exception| {
            matches!(
                exception.state,
                DeliveryState::Returned | DeliveryState::Delayed { .. }
            )
        };
        let touched = self.exceptions.iter();
        let touched = touched.filter(|(_, exception)| waits(exception));
        let touched = touched.map(|(offset, _)| *offset);
        let below = |offset: &Offset| *offset < end;
        let mut found: Vec<Offset> = touched.filter(below).take(max).collect();
        if let Some(aside) = &self.aside {
            found.extend(aside.offsets().filter(below).take(max));
        }
        found
    }

    /// Number of messages that `oldest` and `first_delayed` can find.
    pub(crate) fn legacy_displaceable(&self) -> u64 {
        let delayed = self.aside.as_ref().map_or(0, |aside| aside.delayed.len());
        self.ready_together().saturating_add(delayed)
    }

    /// Number of messages that are ready for delivery, suspects included.
    pub(crate) fn ready(&self) -> u64 {
        let suspects = self.index.suspects.len() as u64;
        self.ready_together().saturating_add(suspects)
    }

    /// Number of messages that are ready for delivery and may be delivered together with others.
    /// Plain messages count also if they will have to wait for others with their key.
    pub(crate) fn ready_together(&self) -> u64 {
        let returned = self.index.returned.len() as u64;
        let waiting = self.aside.as_ref().map_or(0, |aside| aside.waiting.len());
        let heads = self.heads();
        self.plain().saturating_add(returned + waiting + heads)
    }

    /// Number of plain messages.
    fn plain(&self) -> u64 {
        let skipped = self.aside.as_ref().map_or(0, |aside| aside.skipped.len());
        self.next.until(self.end).saturating_sub(skipped)
    }

    /// Number of messages that are known to wait for another one with their key.
    pub(crate) fn blocked(&self) -> u64 {
        let keyed = |aside: &Aside| aside.blocked.len() + aside.joined.len() as u64;
        let blocked = self.aside.as_deref().map_or(0, keyed);
        blocked.saturating_sub(self.heads()) + self.index.followers_waiting
    }

    /// Number of suspects in any state.
    pub(crate) const fn suspects(&self) -> u64 {
        self.index.suspects_all
    }

    /// Number of suspects that are leased.
    pub(crate) const fn suspects_leased(&self) -> u64 {
        self.index.suspects_leased
    }

    pub(crate) const fn leased(&self) -> u64 {
        self.index.leased
    }

    /// The messages in flight, as limits count them.
    pub(super) const fn in_flight(&self) -> Load {
        Load {
            messages: self.index.leased,
            bytes: (self.index.leased_bytes).saturating_sub(self.index.leased_overhead),
        }
    }

    /// The part of the bytes of `leaving` that no limit counts.
    pub(super) const fn leaving_overhead(&self) -> u64 {
        self.index.dying_overhead
    }

    /// The messages that are on their way to other queues.
    pub(super) const fn leaving(&self) -> Load {
        Load {
            messages: self.index.dying,
            bytes: self.index.dying_bytes,
        }
    }

    /// Number of messages that were delivered before and wait for a time.
    pub(crate) fn in_backoff(&self) -> u64 {
        self.index.backoff.len() as u64
    }

    pub(crate) fn delayed(&self) -> u64 {
        let aside = self.aside.as_ref().map_or(0, |aside| aside.delayed.len());
        let waiting = self.in_backoff().saturating_add(aside);
        waiting.saturating_add(self.parked())
    }

    /// Number of messages that have failed and wait for a person.
    pub(crate) fn parked(&self) -> u64 {
        self.index.parked.len() as u64
    }

    /// Up to `max` parked messages, in order of offset, starting with `from`.
    pub(crate) fn parked_from(&self, from: Offset, max: usize) -> Vec<Offset> {
        let parked = self.index.parked.from(from);
        parked.map(|(offset, ())| *offset).take(max).collect()
    }

    pub(crate) const fn dying(&self) -> u64 {
        self.index.dying
    }

    pub(crate) fn unsettled(&self) -> u64 {
        let touched = self.exceptions.len() as u64;
        let aside = self.aside.as_ref().map_or(0, |aside| aside.len());
        self.plain().saturating_add(touched + aside)
    }

    pub(crate) const fn spans(&self) -> &Spans {
        &self.spans
    }

    /// The state of a message; `None` if it is settled or does not exist.
    pub(crate) fn view(&self, offset: Offset) -> Option<MessageView> {
        if let Some(exception) = self.exceptions.get(&offset) {
            return Some(view(offset, exception));
        }
        let state = self.untouched(offset)?;
        Some(MessageView {
            offset,
            state,
            attempts: 0,
            acquired: 0,
        })
    }

    /// The state of a message that was never delivered.
    fn untouched(&self, offset: Offset) -> Option<MessageState> {
        if let Some(aside) = &self.aside {
            if aside.delayed.get(offset).is_some() {
                return Some(MessageState::Delayed);
            }
            if aside.ranks().any(|it| aside.waiting.contains(it, offset)) {
                return Some(MessageState::Ready);
            }
            if let Some(key) = self.spans.key(offset)
                && aside.blocked.contains(key, offset)
            {
                let is_ready = self.index.heads.contains_key(&offset);
                return Some(match is_ready {
                    true => MessageState::Ready,
                    false => MessageState::Blocked,
                });
            }
            if let Some(place) = aside.joined.get(&offset) {
                return Some(
                    match self.index.joined_heads.contains_key(&(*place, offset)) {
                        true => MessageState::Ready,
                        false => MessageState::Blocked,
                    },
                );
            }
            if aside.skipped.contains((), offset) {
                return None;
            }
        }
        (self.next <= offset && offset < self.end).then_some(MessageState::Ready)
    }

    /// Unsettled messages in order of offset, starting with `from`.
    pub(crate) fn views(&self, from: Offset) -> impl Iterator<Item = MessageView> {
        // With messages aside, the only order of offsets is that of the spans.
        let (mixed, simple) = match self.aside {
            Some(_) => (Some(self.spans.offsets(from)), None),
            None => {
                let touched = self.exceptions.from(from).map(|(offset, _)| *offset);
                let plain = from.max(self.next).get()..self.end.get();
                (None, Some(touched.chain(plain.map(Offset::new))))
            }
        };
        let offsets = mixed.into_iter().flatten();
        let offsets = offsets.chain(simple.into_iter().flatten());
        offsets.filter_map(|offset| self.view(offset))
    }

    /// A deliberate bug, with which tests check that they notice it: all leases are lost.
    pub(crate) fn forget_leases(&mut self) {
        let leases: Vec<_> = self.leases().map(|(at, e, _)| (at, *e)).collect();
        for (offset, exception) in leases {
            let state = DeliveryState::Returned;
            self.put(offset, Exception { state, ..exception });
        }
    }

    /// Checks a state read from disk and computes the index. Fails if the state contradicts itself.
    pub(crate) fn restore(&mut self) -> Result<(), DecodeError> {
        let wrong = DecodeError::Inconsistent;
        self.spans.restore();
        if let Some(aside) = &mut self.aside {
            aside.restore(self.end)?;
        }
        let skipped = |offset: &Offset| {
            let aside = self.aside.as_ref();
            aside.is_some_and(|aside| aside.skipped.contains((), *offset))
        };
        let are_skipped = {
            let mut among_plain = self.exceptions.from(self.next).map(|(offset, _)| offset);
            among_plain.all(skipped)
        };
        if self.next > self.end || !are_skipped {
            return Err(wrong("offsets of a queue are out of order"));
        }
        self.index = LedgerIndex::default();
        for (offset, exception) in self.exceptions.iter() {
            self.index.add(*offset, exception);
            if let Some(sum) = self.index.overhead_in(exception) {
                *sum += self.spans.overhead_of(*offset);
            }
        }
        self.restore_keys();
        self.restore_followers();
        self.restore_claims();
        self.spans.check(self.end, self.unsettled())?;
        let before = Offset::new(self.next.get().saturating_sub(1));
        if millrace_types::mutant!(SettledWrittenAsLive) && !self.exceptions.contains_key(&before) {
            self.next = before;
        }
        Ok(())
    }
}

fn view(offset: Offset, exception: &Exception) -> MessageView {
    MessageView {
        offset,
        state: match exception.state {
            DeliveryState::Returned if exception.is_parked => MessageState::Parked,
            DeliveryState::Returned if exception.place > 0 => MessageState::Blocked,
            DeliveryState::Returned => MessageState::Ready,
            DeliveryState::Delayed { .. } => MessageState::Delayed,
            DeliveryState::Leased(_) => MessageState::InFlight,
            DeliveryState::Dying => MessageState::Dying,
        },
        attempts: exception.attempts,
        acquired: exception.acquired,
    }
}
