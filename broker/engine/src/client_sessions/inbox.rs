//! The messages with QoS 1 or 2 that a session has not acknowledged.
//!
//! A message first waits. While the client is connected, the oldest ones enter the *window* and get
//! a number, from which their packet id follows. Only these may be sent, so sending writes nothing.
//! Only waiting messages are dropped or expire: no packet id is left open at the client, and none
//! is used twice at a time.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;

use millrace_types::{Elapsed, Offset, Qos, Wall};
use serde::{Deserialize, Serialize};

use super::Work;
use super::limits::{INBOX_PACKET_IDS, SWEEP_MS_MIN, WINDOW_BYTES_MAX};
use crate::codec::DecodeError;

/// The packet id of the message with an inbox number: 1 to `INBOX_PACKET_IDS`.
#[must_use]
pub const fn packet_id(number: u64) -> u16 {
    (number % INBOX_PACKET_IDS) as u16 + 1
}

/// A message in the window of an inbox.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InboxEntry {
    /// Grows in the order of delivery, with gaps; see [`packet_id`].
    pub number: u64,
    /// Its offset among the shard's held bodies. The body is gone if `is_received`.
    pub body: Offset,
    /// Size of the body; 0 if `is_received`.
    pub bytes: u32,
    /// The QoS to send it with.
    pub qos: Qos,
    /// The retain flag to send.
    pub retain: bool,
    /// The ids of the subscriptions that it has matched, in ascending order.
    pub subscription_ids: Vec<u32>,
    /// True if an earlier connection may have sent it.
    pub is_repeat: bool,
    /// True if the client has it, and only its release is left to send.
    pub is_received: bool,
}

/// One session's reference to a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct InboxReference {
    pub(super) body: Offset,
    pub(super) bytes: u32,
    pub(super) qos: Qos,
    pub(super) retain: bool,
    /// Time 0 stands for never; an `Option` would take a quarter more memory.
    pub(super) expires: Wall,
    pub(super) subscription_ids: Option<Arc<Vec<u32>>>,
}

/// The size beyond which an inbox does not grow.
#[derive(Clone, Copy, Debug)]
pub(super) struct InboxCapacity {
    pub(super) messages: usize,
    pub(super) bytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Inbox {
    /// The number of the next message that enters the window.
    next: u64,
    window: VecDeque<WindowEntry>,
    waiting: VecDeque<InboxReference>,
    /// When to look for expired messages among the waiting ones.
    sweep_at: Option<Elapsed>,
    /// Number of messages that were dropped for lack of room.
    dropped: u64,
    /// Number of messages that have expired while they waited.
    expired: u64,
    /// Size of all messages. Computed, not stored.
    #[serde(skip)]
    bytes: u64,
    /// Size of the messages in the window. Computed, not stored.
    #[serde(skip)]
    window_bytes: u64,
    /// Messages that were acknowledged during the present change of the session.
    #[serde(skip)]
    pub(super) acknowledged: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct WindowEntry {
    number: u64,
    stage: Stage,
    message: InboxReference,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Stage {
    /// It has entered the window during the present connection.
    Fresh,
    /// An earlier connection may have sent it.
    Repeat,
    /// The client has it, and its body is released.
    Received,
}

impl InboxReference {
    fn expiry(&self) -> Option<Wall> {
        Some(self.expires).filter(|at| *at != Wall::default())
    }

    fn is_expired(&self, now: Wall) -> bool {
        self.expiry().is_some_and(|at| at < now)
    }
}

impl Inbox {
    pub(super) fn len(&self) -> usize {
        self.window.len() + self.waiting.len()
    }

    pub(super) fn window_len(&self) -> usize {
        self.window.len()
    }

    /// Number of the messages that the client has, and of which only the release is left to send.
    pub(super) fn received(&self) -> u64 {
        let received = self.window.iter().filter(|it| it.stage == Stage::Received);
        received.count() as u64
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) const fn dropped(&self) -> u64 {
        self.dropped
    }

    pub(super) const fn expired(&self) -> u64 {
        self.expired
    }

    pub(super) const fn sweep_at(&self) -> Option<Elapsed> {
        self.sweep_at
    }

    /// The messages of the window with this number or a higher one.
    pub(super) fn window_from(&self, number: u64) -> impl Iterator<Item = InboxEntry> {
        let first = self.window.partition_point(|it| it.number < number);
        self.window.range(first..).map(|it| InboxEntry {
            number: it.number,
            body: it.message.body,
            bytes: it.message.bytes,
            qos: it.message.qos,
            retain: it.message.retain,
            subscription_ids: (it.message.subscription_ids.as_deref())
                .cloned()
                .unwrap_or_default(),
            is_repeat: it.stage != Stage::Fresh,
            is_received: it.stage == Stage::Received,
        })
    }

    /// The body of each reference that the inbox holds.
    pub(super) fn bodies(&self) -> impl Iterator<Item = Offset> {
        let window = self.window.iter().filter(|it| it.stage != Stage::Received);
        let messages = window.map(|it| &it.message).chain(&self.waiting);
        messages.map(|message| message.body)
    }

    /// Adds a message, for which the oldest waiting ones make room. An inbox that is above its
    /// capacity keeps its size: a client loses no backlog by being away for a moment.
    pub(super) fn push(
        &mut self,
        message: InboxReference,
        capacity: InboxCapacity,
        work: &mut Work<'_>,
    ) {
        let messages_max = capacity.messages.max(self.len());
        let bytes_max = capacity.bytes.max(self.bytes);
        self.bytes += u64::from(message.bytes);
        while (self.len() >= messages_max || self.bytes > bytes_max)
            && let Some(oldest) = self.waiting.pop_front()
        {
            self.give_up(&oldest, work);
        }
        work.held.hold(message.body);
        self.plan_sweep(&message, work);
        self.waiting.push_back(message);
    }

    /// Moves waiting messages into a window of `messages_max`; true if there were any.
    pub(super) fn fill(&mut self, messages_max: usize, work: &mut Work<'_>) -> bool {
        let before = self.next;
        while self.window.len() < messages_max
            && (self.window.front()).is_none_or(|it| self.next - it.number < INBOX_PACKET_IDS)
            && let Some(message) = self.waiting.pop_front()
        {
            let window_bytes = self.window_bytes + u64::from(message.bytes);
            if message.is_expired(work.proven) {
                self.give_up(&message, work);
            } else if window_bytes > WINDOW_BYTES_MAX && self.window_bytes > 0 {
                self.waiting.push_front(message);
                break;
            } else {
                self.window.push_back(WindowEntry {
                    number: self.next,
                    stage: Stage::Fresh,
                    message,
                });
                (self.next, self.window_bytes) = (self.next + 1, window_bytes);
            }
        }
        self.tidy();
        self.next > before
    }

    /// Removes a message from the window, if it is there.
    pub(super) fn acknowledge(&mut self, number: u64, work: &mut Work<'_>) {
        let found = self.window.binary_search_by_key(&number, |it| it.number);
        let removed = found.ok().and_then(|at| self.window.remove(at));
        self.acknowledged += u32::from(removed.is_some());
        if let Some(removed) = removed.filter(|it| it.stage != Stage::Received) {
            self.window_bytes -= u64::from(removed.message.bytes);
            self.release(&removed.message, work);
        }
    }

    /// Releases the body of a message with QoS 2 and keeps its number; false if there is none.
    pub(super) fn mark_received(&mut self, number: u64, work: &mut Work<'_>) -> bool {
        let found = self.window.binary_search_by_key(&number, |it| it.number);
        let found = found.ok().and_then(|at| self.window.get_mut(at));
        let Some(entry) = found.filter(|it| it.message.qos == Qos::ExactlyOnce) else {
            return false;
        };
        if core::mem::replace(&mut entry.stage, Stage::Received) != Stage::Received {
            let bytes = u64::from(core::mem::take(&mut entry.message.bytes));
            self.window_bytes -= bytes;
            self.bytes -= bytes;
            work.release(entry.message.body);
        }
        true
    }

    /// The connection has ended. Messages that were never sent wait again; the others are repeats.
    pub(super) fn close_window(&mut self, sent_end: Option<u64>, work: &mut Work<'_>) {
        work.spend(self.window.len());
        let is_unsent = |it: &WindowEntry| {
            it.stage == Stage::Fresh && sent_end.is_some_and(|end| it.number >= end)
        };
        while self.window.back().is_some_and(is_unsent)
            && let Some(WindowEntry { message, .. }) = self.window.pop_back()
        {
            self.window_bytes -= u64::from(message.bytes);
            self.plan_sweep(&message, work);
            self.waiting.push_front(message);
        }
        for entry in self.window.iter_mut().filter(|it| it.stage == Stage::Fresh) {
            entry.stage = Stage::Repeat;
        }
        self.window.shrink_to_fit();
        self.waiting.shrink_to_fit();
    }

    /// Moves a planned sweep forward, because time has passed that its plan does not know of.
    pub(super) fn sweep_soon(&mut self, now: Elapsed) {
        self.sweep_at = self.sweep_at.map(|_| now);
    }

    /// Drops the waiting messages that have expired.
    pub(super) fn sweep(&mut self, work: &mut Work<'_>) {
        self.sweep_at = None;
        // To look at a message costs far less than to release it.
        work.spend(self.waiting.len() / 16);
        for message in core::mem::take(&mut self.waiting) {
            if message.is_expired(work.proven) {
                self.give_up(&message, work);
            } else {
                self.plan_sweep(&message, work);
                self.waiting.push_back(message);
            }
        }
    }

    /// Checks a decoded inbox, and computes the fields that are not stored.
    pub(super) fn thaw(&mut self) -> Result<(), DecodeError> {
        let numbers = self.window.iter().map(|it| it.number).chain([self.next]);
        if !numbers.is_sorted_by(|a, b| a < b) || self.next > u64::MAX / 2 {
            return Err(DecodeError::Inconsistent("inbox numbers are not in order"));
        }
        let size = |message: &InboxReference| u64::from(message.bytes);
        self.window_bytes = self.window.iter().map(|it| size(&it.message)).sum();
        self.bytes = self.window_bytes + self.waiting.iter().map(size).sum::<u64>();
        Ok(())
    }

    /// A few values of which one changes with the messages, because later ones have later bodies.
    pub(super) fn outline(&self) -> impl Serialize {
        let last = self
            .waiting
            .back()
            .or(self.window.back().map(|it| &it.message));
        let lengths = (self.window.len(), self.waiting.len(), self.received());
        (self.next, lengths, last.map(|it| it.body))
    }

    /// Makes the inbox of another cluster a copy, which has lost nothing and lets nothing expire.
    /// `local` gives the offset and size of a body here; a message without one is left out.
    pub(super) fn adopt(
        &mut self,
        mut local: impl FnMut(Offset) -> Option<(Offset, u32)>,
    ) -> Result<(), DecodeError> {
        let mut keeps = |it: &mut InboxReference| {
            let found = local(it.body);
            (it.body, it.bytes) = found.unwrap_or_default();
            found.is_some()
        };
        self.window.retain_mut(|it| {
            if it.stage == Stage::Received {
                (it.message.body, it.message.bytes) = Default::default();
                return true;
            }
            it.stage = Stage::Repeat;
            keeps(&mut it.message)
        });
        self.waiting.retain_mut(keeps);
        (self.sweep_at, self.dropped, self.expired) = (None, 0, 0);
        self.thaw()
    }

    /// Lets the messages of a former copy expire again.
    pub(super) fn resume_sweeps(&mut self, now: Elapsed) {
        let expires = self.waiting.iter().any(|it| it.expiry().is_some());
        self.sweep_at = expires.then_some(now);
    }

    /// Releases a message that was never sent, and counts it as expired or as dropped.
    fn give_up(&mut self, message: &InboxReference, work: &mut Work<'_>) {
        let (own, all) = match message.is_expired(work.proven) {
            true => (&mut self.expired, &mut work.counts.dropped_expired),
            false => (&mut self.dropped, &mut work.counts.dropped_full),
        };
        (*own, *all) = (own.saturating_add(1), *all + 1);
        self.release(message, work);
    }

    fn release(&mut self, message: &InboxReference, work: &mut Work<'_>) {
        self.bytes -= u64::from(message.bytes);
        work.release(message.body);
    }

    fn plan_sweep(&mut self, message: &InboxReference, work: &Work<'_>) {
        if let Some(expires) = message.expiry() {
            let left_ms = expires.plus_millis(1).millis_since(work.proven);
            let at = work.stamp.elapsed.plus_millis(left_ms.max(SWEEP_MS_MIN));
            self.sweep_at = Some(self.sweep_at.map_or(at, |planned| planned.min(at)));
        }
    }

    /// Gives back the memory of a burst, but not what single messages need again and again.
    fn tidy(&mut self) {
        const KEPT: usize = 4;
        if self.waiting.is_empty() {
            self.sweep_at = None;
            self.waiting.shrink_to(KEPT);
        }
        if self.window.is_empty() {
            self.window.shrink_to(KEPT);
        }
    }
}
