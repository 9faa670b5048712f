//! Decides whether a queue takes a batch, by the way on which the batch comes, and makes room for
//! it. Only a publish can be refused: messages that the broker moves have been acknowledged, and
//! wait at their source.

use alloc::format;
use alloc::vec::Vec;
use core::ops::Range;

use millrace_types::{Count, LogId, Offset, Refusal, Stamp, Wall};

use super::Queue;
use crate::command::{BatchHeader, dead_letter_lane, is_outbox_source, queue_of_source};
use crate::limits::{LEAVING_BYTES_MAX, LEAVING_MAX};
use crate::log::check_batch;
use crate::outcome::{DeathCause, MessageState, Room};
use crate::refusal::{self, Full};
use crate::rules::{Ordering, Overflow};
use crate::semantics::Semantics;

/// The way on which messages enter a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// A client publishes them to the queue.
    Publish,
    /// A binding copies them from a topic, or they come from the outbox of a shard.
    Copy,
    /// They died in another queue.
    DeadLetter,
    /// A person sends them from another queue.
    Redrive,
}

impl Way {
    /// The way of the messages of a `Command::AcceptDead`.
    #[must_use]
    pub fn of_source(source: LogId) -> Self {
        match queue_of_source(source) == source {
            true if is_outbox_source(source) && dead_letter_lane(source) != source => Self::Copy,
            true => Self::DeadLetter,
            false => Self::Redrive,
        }
    }

    /// Whether the messages wait at their source when the queue cannot take them.
    const fn waits(self) -> bool {
        match self {
            Self::Publish => false,
            Self::Copy | Self::DeadLetter | Self::Redrive => true,
        }
    }

    /// Whether the messages push older ones out of a full queue, if its overflow rule allows that.
    /// A redrive exists to save messages, so it must not cost others.
    const fn displaces(self) -> bool {
        match self {
            Self::Publish | Self::Copy | Self::DeadLetter => true,
            Self::Redrive => false,
        }
    }

    /// Whether a message's own due time and time to live count. They end with its first death.
    pub(super) const fn keeps_times(self) -> bool {
        match self {
            Self::Publish | Self::Copy => true,
            Self::DeadLetter | Self::Redrive => false,
        }
    }
}

/// The answer of a queue to a batch.
pub(super) enum Admission {
    Take,
    /// The batch stays at its source, and the queue reports when it may try again.
    Wait(Refusal),
    Refuse(Refusal),
}

/// A number of messages, and their bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Load {
    pub(super) messages: u64,
    pub(super) bytes: u64,
}

impl Load {
    const fn without(self, part: Self) -> Self {
        Self {
            messages: self.messages.saturating_sub(part.messages),
            bytes: self.bytes.saturating_sub(part.bytes),
        }
    }
}

impl Queue {
    pub(super) fn admit(&self, way: Way, batch: &BatchHeader) -> Admission {
        if let Err(refusal) = check_batch(batch) {
            return Admission::Refuse(refusal);
        }
        let not_now = |refusal| match way.waits() {
            true => Admission::Wait(refusal),
            false => Admission::Refuse(refusal),
        };
        if self.frozen {
            return not_now(refusal::orphaned(&self.address));
        }
        if let Some(link) = &self.link {
            let checked = match way.waits() {
                true => link.role.check_reachable(&self.address),
                false => link.role.check_writable(&self.address),
            };
            if let Err(refusal) = checked {
                return not_now(refusal);
            }
        }
        if self.paused().stops_publishing() {
            return not_now(refusal::paused(&self.address));
        }
        if self.spec.rules.ordering == Ordering::Key
            && let Err(refusal) = self.check_order(way, batch)
        {
            return Admission::Refuse(refusal);
        }
        match self.check_room(way, batch) {
            Ok(()) => Admission::Take,
            Err(refusal) => not_now(refusal),
        }
    }

    /// Checks the copies of a commit, which accepts these messages before the copies enter.
    pub(crate) fn check_demand(
        &self,
        copies: &BatchHeader,
        accepted: &[Offset],
    ) -> Result<(), Refusal> {
        if self.frozen {
            return Err(refusal::orphaned(&self.address));
        }
        self.check_writable()?;
        if self.paused().stops_publishing() {
            return Err(refusal::paused(&self.address));
        }
        if self.displaces() {
            return self.check_leaving();
        }
        if let Some(Full { unit, limit, .. }) = self.excess(&Load::default(), copies) {
            let (address, count, bytes) = (&self.address, copies.count, copies.bytes);
            let text = format!(
                "{address} holds at most {limit} {unit}, so a commit of {count} messages and \
                 {bytes} bytes never fits; commit less at a time, or raise the limit"
            );
            let refusal = refusal::invalid(text).with("address", format!("{address}"));
            return Err(refusal.with("limit", format!("{limit} {unit}")));
        }
        let mut load = self.counted_load();
        if !self.spec.rules.excludes_in_flight {
            for offset in accepted {
                if let Some((_, lease)) = self.lease_of(*offset) {
                    let overhead = self.ledger.spans().overhead_of(*offset);
                    let (messages, bytes) = (1, lease.weight.saturating_sub(overhead));
                    load = load.without(Load { messages, bytes });
                }
            }
        }
        self.check_fits(&load, copies)
    }

    /// The bytes that leave the queue when these messages, which are in flight, are accepted.
    #[must_use]
    pub fn leased_bytes(&self, offsets: &[Offset]) -> u64 {
        let leases = offsets.iter().filter_map(|it| self.lease_of(*it));
        leases.map(|(_, lease)| lease.weight).sum()
    }

    /// Refuses a batch that would break the order of a key.
    fn check_order(&self, way: Way, batch: &BatchHeader) -> Result<(), Refusal> {
        if !batch.marks.has_keys() {
            return Err(refusal::without_keys(&self.address));
        }
        if way != Way::Publish || self.semantics == Semantics::Legacy {
            return Ok(());
        }
        if batch.marks.has_priorities() {
            return Err(refusal::priority_in_order(&self.address));
        }
        match self.refused.code_for(batch) {
            Some(code) => Err(refusal::behind_refused(&self.address, code)),
            None => Ok(()),
        }
    }

    fn check_room(&self, way: Way, batch: &BatchHeader) -> Result<(), Refusal> {
        if self.fits(&self.load(), batch) {
            return Ok(());
        }
        // A message that is larger than the limit would hold up all behind it for ever.
        let is_alone = (way.waits() || self.spec.rules.takes_oversized()) && batch.count == 1;
        if self.semantics == Semantics::Legacy {
            return self.legacy_check_room(batch, is_alone);
        }
        self.check_leaving()?;
        let fixed = self.fixed_load(way);
        match is_alone && self.takes_one_more(way, &fixed) {
            true => Ok(()),
            false => self.check_fits(&fixed, batch),
        }
    }

    /// Whether a single message that the broker moves may enter beside a load, whatever its size.
    /// Otherwise smaller publishes would take each bit of room before a large message fits.
    fn takes_one_more(&self, way: Way, fixed: &Load) -> bool {
        if fixed.messages == 0 || self.displaces() {
            return fixed.messages == 0;
        }
        // Two full queues that send each other letters would wait for each other for ever.
        let is_jammed = way != Way::Copy && fixed.messages == self.ledger.leaving().messages;
        let factor = if is_jammed { 2 } else { 1 };
        let is_below = |used, max: Option<u64>| max.is_none_or(|max| used / factor < max);
        is_below(fixed.messages, self.spec.messages_max)
            && is_below(fixed.bytes, self.spec.bytes_max)
    }

    /// Refuses if too many messages wait to leave a queue in which they do not count.
    fn check_leaving(&self) -> Result<(), Refusal> {
        let Load { messages, bytes } = self.ledger.leaving();
        let refuse = |actual, limit, unit| {
            Err(refusal::too_many_leaving(
                &self.address,
                actual,
                limit,
                unit,
            ))
        };
        match self.displaces() {
            true if messages >= LEAVING_MAX => refuse(messages, LEAVING_MAX, "messages"),
            true if bytes >= LEAVING_BYTES_MAX => refuse(bytes, LEAVING_BYTES_MAX, "bytes"),
            _ => Ok(()),
        }
    }

    /// Refuses a batch that exceeds a limit together with a load.
    pub(super) fn check_fits(&self, load: &Load, batch: &BatchHeader) -> Result<(), Refusal> {
        match self.excess(load, batch) {
            Some(full) => Err(refusal::queue_full(&full)),
            None => Ok(()),
        }
    }

    fn fits(&self, load: &Load, batch: &BatchHeader) -> bool {
        self.excess(load, batch).is_none()
    }

    /// The first limit that a batch exceeds together with a load.
    fn excess<'a>(&'a self, load: &Load, batch: &'a BatchHeader) -> Option<Full<'a>> {
        let over = |unit, max: Option<u64>, actual: u64, more: u64| {
            let limit = max.filter(|limit| actual.saturating_add(more) > *limit)?;
            Some(Full {
                address: &self.address,
                unit,
                limit,
                actual,
                batch,
            })
        };
        let (count, bytes) = (batch.count.into(), batch.counted_bytes());
        over("messages", self.spec.messages_max, load.messages, count)
            .or_else(|| over("bytes", self.spec.bytes_max, load.bytes, bytes))
    }

    /// Whether the queue ends old messages for new ones when it is full.
    pub(super) fn displaces(&self) -> bool {
        self.spec.rules.overflow != Overflow::Reject
    }

    /// All messages that the queue holds.
    pub(super) fn load(&self) -> Load {
        Load {
            messages: self.ledger.unsettled(),
            bytes: self.ledger.spans().bytes(),
        }
    }

    /// The messages that count against the limits. In a queue that displaces, those that are
    /// leaving count apart: otherwise a new dead letter would make no room. So do those that wait
    /// for a missing exchange.
    pub(super) fn counted_load(&self) -> Load {
        let (messages, bytes) = (0, self.ledger.spans().overhead());
        let mut staying = self.load().without(Load { messages, bytes });
        if self.displaces() || self.spec.rules.sheds_dead {
            let bytes = self.ledger.leaving_overhead();
            staying = staying.without(self.ledger.leaving().without(Load { messages, bytes }));
        }
        match self.spec.rules.excludes_in_flight {
            true => staying.without(self.ledger.in_flight()),
            false => staying,
        }
    }

    /// The part of the counted load that messages on this way cannot displace.
    fn fixed_load(&self, way: Way) -> Load {
        match self.displaces() && way.displaces() {
            true if self.spec.rules.excludes_in_flight => Load::default(),
            true => self.ledger.in_flight(),
            false => self.counted_load(),
        }
    }

    /// Notes that messages were delivered, which makes room if those in flight do not count.
    pub(super) fn note_delivered(&mut self) {
        if self.spec.rules.excludes_in_flight {
            self.notes().reopened = true;
        }
    }

    /// Displaces the oldest messages until an admitted batch fits.
    pub(super) fn make_room(&mut self, way: Way, batch: &BatchHeader, stamp: Stamp) {
        if !self.displaces() || self.spec.rules.displaces_newest {
            return;
        }
        if self.semantics == Semantics::Legacy {
            return self.legacy_make_room(batch, stamp);
        }
        let living = (way == Way::Copy).then(|| self.without_expired(batch, stamp.wall));
        let batch = living.as_ref().unwrap_or(batch);
        while batch.count > 0
            && !self.fits(&self.counted_load(), batch)
            && let Some(oldest) = self.ledger.next_to_displace()
        {
            self.end_unheld(oldest, DeathCause::Displaced, stamp);
        }
    }

    /// Displaces those messages of a batch that do not fit, if the rules say so. The batch has just
    /// entered at `first`.
    pub(super) fn displace_newest(&mut self, first: Offset, stamp: Stamp) {
        if !self.spec.rules.displaces_newest {
            return;
        }
        let size = |offset: Offset| {
            let spans = self.ledger.spans();
            let bytes = spans
                .weight(offset)
                .saturating_sub(spans.overhead_of(offset));
            (offset, bytes)
        };
        let entered = (first.get()..self.ledger.end().get()).map(Offset::new);
        let sizes: Vec<_> = entered.map(size).collect();
        let (messages, bytes) = (sizes.len() as u64, sizes.iter().map(|it| it.1).sum());
        let mut load = self.counted_load().without(Load { messages, bytes });
        for (offset, bytes) in sizes {
            let one = BatchHeader {
                count: 1,
                bytes,
                ..BatchHeader::default()
            };
            if self.fits(&load, &one) {
                (load.messages, load.bytes) = (load.messages + 1, load.bytes + bytes);
            } else {
                self.end_unheld(offset, DeathCause::Displaced, stamp);
            }
        }
    }

    /// The positions of the messages that have not fitted, in a batch that has just entered.
    #[must_use]
    pub fn overflowed(&self, batch: &Range<Offset>) -> Vec<Count> {
        if !self.spec.rules.displaces_newest {
            return Vec::new();
        }
        let is_dead = |offset: u64| {
            let view = self.ledger.view(Offset::new(offset));
            view.is_none_or(|it| it.state == MessageState::Dying)
        };
        let all = (batch.start.get()..batch.end.get()).zip(0..);
        all.filter(|it| is_dead(it.0)).map(|it| it.1).collect()
    }

    /// The size of a batch without the copies whose time ran out in their topic. These end as soon
    /// as they have entered, and must not cost other messages.
    fn without_expired(&self, batch: &BatchHeader, now: Wall) -> BatchHeader {
        let (mut count, mut bytes) = (batch.count, batch.counted_bytes());
        let average = batch.bytes / u64::from(count.max(1));
        for at in 0..batch.count {
            let stored = batch.details.first_stored(at).unwrap_or(now);
            let expires = self
                .spec
                .rules
                .mark(batch.marks.get(at), stored, now)
                .expires;
            if expires.is_some_and(|expires| expires < now) {
                let size = batch
                    .details
                    .sizes()
                    .and_then(|sizes| sizes.get(at as usize));
                let size = size.map_or(average, |size| u64::from(*size));
                let overhead = batch.overheads().get(at as usize).copied().unwrap_or(0);
                bytes = bytes.saturating_sub(size.saturating_sub(overhead.into()));
                count -= 1;
            }
        }
        BatchHeader {
            count,
            bytes,
            ..BatchHeader::default()
        }
    }

    /// How much the queue still accepts on a way.
    #[must_use]
    pub fn room(&self, way: Way) -> Room {
        if self.is_resting() || self.paused().stops_publishing() {
            return Room {
                messages: 0,
                bytes: 0,
                awaited: self.awaits_room(),
            };
        }
        let load = match self.semantics {
            Semantics::Legacy => return self.room_beside(&self.legacy_fixed_load()),
            Semantics::Current if self.check_leaving().is_err() => self.load(),
            Semantics::Current => self.fixed_load(way),
        };
        let room = self.room_beside(&load);
        // A single message may be taken although it does not fit, so a proposer has to try.
        Room {
            awaited: room.awaited && !self.takes_one_more(way, &load),
            ..room
        }
    }

    /// How much the queue accepts in addition to a load.
    pub(super) fn room_beside(&self, load: &Load) -> Room {
        let left = |max: Option<u64>, used| max.map_or(u64::MAX, |max| max.saturating_sub(used));
        Room {
            awaited: self.awaits_room(),
            messages: left(self.spec.messages_max, load.messages),
            bytes: left(self.spec.bytes_max, load.bytes),
        }
    }

    /// Whether the queue will report when it accepts messages again. An empty queue has no message
    /// whose settlement could cause the report, so a proposer has to try; the end of a pause is
    /// reported in any case.
    fn awaits_room(&self) -> bool {
        let is_paused = self.paused().stops_publishing();
        self.starved && (is_paused || self.ledger.unsettled() > 0)
    }
}
