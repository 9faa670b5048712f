//! One session: its connection or absence, its will, and what it keeps for its client.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use millrace_types::{Elapsed, Offset, SessionLimits, SubjectFilter, SubjectSubscription, Wall};
use serde::{Deserialize, Serialize};

use super::inbox::{Inbox, InboxCapacity};
use super::limits::{
    AWAITED_MS, DRAIN_GRACE_MS, WINDOW_FACTOR, WINDOW_MESSAGES_MAX, WINDOW_MESSAGES_MIN,
    subscription_memory_bytes, while_connected,
};
use super::{ClientHost, Farewell, InboxEntry, Work};

/// The session of a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredSession {
    pub(super) number: u64,
    /// The key of its exchange in the table.
    pub(super) exchange: u64,
    pub(super) client_id: Arc<str>,
    pub(super) user: String,
    pub(super) expiry_ms: u64,
    /// When the client has connected or left.
    pub(super) since: Wall,
    pub(super) presence: Presence,
    pub(super) will: Option<Will>,
    /// In the order of their filters.
    pub(super) subscriptions: Vec<SubjectSubscription>,
    pub(super) shared: BTreeMap<String, SubjectSubscription>,
    /// The ids of the client's messages with QoS 2 that it has not released.
    pub(super) packet_ids: BTreeSet<u16>,
    pub(super) inbox: Inbox,
    /// Estimate of the memory of all subscriptions. Computed, not stored.
    #[serde(skip)]
    pub(super) subscription_bytes: u64,
}

/// The connection of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientLink {
    /// No other connection in the shard has it, and later ones have higher ones.
    pub epoch: u64,
    /// The node that has the connection.
    pub host: ClientHost,
    /// Number of messages that the client takes without acknowledging one.
    pub receive_max: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Presence {
    Connected(ClientLink),
    /// The session's expiry and the will's delay count from this time. After a drain it lies in the
    /// future.
    Absent(Elapsed),
    /// As `Absent`, after `Farewell::Restart` or a promotion.
    Awaited(Elapsed),
}

impl Presence {
    const fn absent_from(self) -> Option<Elapsed> {
        match self {
            Self::Connected(_) => None,
            Self::Absent(from) | Self::Awaited(from) => Some(from),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Will {
    pub(super) body: Offset,
    pub(super) bytes: u32,
    pub(super) delay_ms: u64,
}

impl StoredSession {
    /// The epoch of its first connection.
    #[must_use]
    pub const fn number(&self) -> u64 {
        self.number
    }

    /// Unique among the sessions of its exchange.
    #[must_use]
    pub fn client_id(&self) -> &str {
        &self.client_id
    }

    /// The user that it belongs to; empty if none.
    #[must_use]
    pub fn user(&self) -> &str {
        &self.user
    }

    /// How long it outlasts its connection.
    #[must_use]
    pub const fn expiry_ms(&self) -> u64 {
        self.expiry_ms
    }

    /// True if it stores subscriptions: it outlasts its connection, or has outlasted one.
    #[must_use]
    pub fn is_lasting(&self) -> bool {
        self.expiry_ms > 0 || self.link().is_some_and(|link| link.epoch != self.number)
    }

    /// Its connection; `None` while the client is absent.
    #[must_use]
    pub const fn link(&self) -> Option<ClientLink> {
        match self.presence {
            Presence::Connected(link) => Some(link),
            Presence::Absent(_) | Presence::Awaited(_) => None,
        }
    }

    /// The time of day at which the client has connected, or left if it is absent.
    #[must_use]
    pub const fn since(&self) -> Wall {
        self.since
    }

    /// The shard time at which it ends; `None` while the client is connected.
    #[must_use]
    pub const fn ends(&self) -> Option<Elapsed> {
        match self.presence.absent_from() {
            Some(from) => Some(from.plus_millis(self.expiry_ms)),
            None => None,
        }
    }

    /// The held body of the will that has not been sent.
    #[must_use]
    pub fn will_body(&self) -> Option<Offset> {
        self.will.map(|will| will.body)
    }

    /// The delay of that will.
    #[must_use]
    pub fn will_delay_ms(&self) -> Option<u64> {
        self.will.map(|will| will.delay_ms)
    }

    /// The shard time at which the will is sent; `None` while the client is connected.
    #[must_use]
    pub fn will_due(&self) -> Option<Elapsed> {
        let from = self.presence.absent_from()?;
        Some(from.plus_millis(self.will?.delay_ms.min(self.expiry_ms)))
    }

    /// Its subscriptions in the order of their filters, without the shared ones.
    #[must_use]
    pub fn subscriptions(&self) -> &[SubjectSubscription] {
        &self.subscriptions
    }

    /// True if one of them has this filter.
    #[must_use]
    pub fn has_subscription(&self, filter: &SubjectFilter) -> bool {
        self.find(filter).is_ok()
    }

    /// Its shared subscriptions, by the text that the client has written.
    #[must_use]
    pub const fn shared(&self) -> &BTreeMap<String, SubjectSubscription> {
        &self.shared
    }

    /// The messages that may be sent, from an inbox number on.
    pub fn window_from(&self, number: u64) -> impl Iterator<Item = InboxEntry> {
        self.inbox.window_from(number)
    }

    /// The held body of the oldest message that the client has not received.
    #[must_use]
    pub fn oldest_body(&self) -> Option<Offset> {
        self.inbox.bodies().next()
    }

    /// Number of messages that may be sent or have been.
    #[must_use]
    pub fn window_len(&self) -> usize {
        self.inbox.window_len()
    }

    /// Number of messages in the inbox, those of the window included.
    #[must_use]
    pub fn inbox_len(&self) -> usize {
        self.inbox.len()
    }

    /// Size of the messages in the inbox.
    #[must_use]
    pub const fn inbox_bytes(&self) -> u64 {
        self.inbox.bytes()
    }

    /// Number of messages that the inbox has dropped for lack of room.
    #[must_use]
    pub const fn dropped(&self) -> u64 {
        self.inbox.dropped()
    }

    /// Number of messages that have expired while they waited in the inbox.
    #[must_use]
    pub const fn expired(&self) -> u64 {
        self.inbox.expired()
    }

    /// The ids of the client's messages with QoS 2 that it has not released.
    #[must_use]
    pub const fn packet_ids(&self) -> &BTreeSet<u16> {
        &self.packet_ids
    }

    pub(super) fn refuses(&self, user: &str) -> bool {
        !self.user.is_empty() && !user.is_empty() && self.user != user
    }

    pub(super) fn subscriptions_len(&self) -> usize {
        self.subscriptions.len() + self.shared.len()
    }

    pub(super) fn weigh_subscriptions(&mut self) {
        let all = self.subscriptions.iter().chain(self.shared.values());
        self.subscription_bytes = all.map(|it| subscription_memory_bytes(&it.filter)).sum();
    }

    /// The index of the subscription with a filter; as an error, where it would be inserted.
    pub(super) fn find(&self, filter: &SubjectFilter) -> Result<usize, usize> {
        (self.subscriptions).binary_search_by(|it| it.filter.cmp(filter))
    }

    pub(super) fn deadline(&self) -> Option<Elapsed> {
        let all = [self.ends(), self.will_due(), self.inbox.sweep_at()];
        all.into_iter().flatten().min()
    }

    pub(super) fn capacity(&self, limits: SessionLimits, work: &Work<'_>) -> InboxCapacity {
        let is_over = |at: Elapsed| !work.is_on_hold && work.stamp.elapsed >= at;
        let limits = match self.presence {
            Presence::Absent(_) => limits,
            Presence::Awaited(from) if is_over(from.plus_millis(AWAITED_MS)) => limits,
            Presence::Connected(_) | Presence::Awaited(_) => while_connected(limits),
        };
        InboxCapacity {
            messages: limits.inbox_messages as usize,
            bytes: limits.inbox_bytes,
        }
    }

    /// Fills the window if the client is connected, and notes the news.
    pub(super) fn fill_window(&mut self, work: &mut Work<'_>) {
        let Some(link) = self.link().filter(|_| !work.is_on_hold) else {
            return;
        };
        let wanted = WINDOW_FACTOR * usize::from(link.receive_max);
        let messages_max = wanted.clamp(WINDOW_MESSAGES_MIN, WINDOW_MESSAGES_MAX);
        if self.inbox.fill(messages_max, work) {
            work.news.grown.push((link.host.node, link.epoch));
        }
    }

    /// Ends the connection. The caller then does what is due at once.
    pub(super) fn leave(&mut self, farewell: Farewell, sent_end: Option<u64>, work: &mut Work<'_>) {
        let grace_ms = match farewell {
            Farewell::Drain | Farewell::Restart if self.will.is_some() => DRAIN_GRACE_MS,
            _ => 0,
        };
        if farewell == Farewell::Normal {
            self.cancel_will(work);
        }
        let from = work.stamp.elapsed.plus_millis(grace_ms);
        self.presence = match farewell {
            Farewell::Restart => Presence::Awaited(from),
            _ => Presence::Absent(from),
        };
        self.since = work.stamp.wall;
        self.inbox.close_window(sent_end, work);
    }

    /// True while a will is held back because of a drain.
    pub(super) fn is_in_grace(&self, now: Elapsed) -> bool {
        self.presence.absent_from().is_some_and(|from| now < from)
    }

    pub(super) fn cancel_will(&mut self, work: &mut Work<'_>) {
        if let Some(will) = self.will.take() {
            work.release(will.body);
        }
    }
}
