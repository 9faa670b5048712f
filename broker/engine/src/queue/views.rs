//! Queries of a queue, which change nothing.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use millrace_types::{Address, Elapsed, LogId, Offset, SessionId, Wall};

use super::outbox::Outbox;
use super::{Queue, ledger};
use crate::command::{LeaseId, Window};
use crate::outcome::{DeadLetter, Delivery, DueLease, MessageView, QueueStats, SessionView};
use crate::rules::Paused;
use crate::spec::QueueSpec;

impl Queue {
    /// Id of the queue's log, which lasts from the declaration of the queue to its removal.
    #[must_use]
    pub const fn log(&self) -> LogId {
        self.log
    }

    /// Address of the queue.
    #[must_use]
    pub const fn address(&self) -> &Address {
        &self.address
    }

    /// Topology revision that configured the queue last.
    #[must_use]
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// The declared settings.
    #[must_use]
    pub const fn spec(&self) -> &Arc<QueueSpec> {
        &self.spec
    }

    /// Whether the queue is an orphan: its resource was removed and its messages are kept.
    #[must_use]
    pub const fn is_frozen(&self) -> bool {
        self.frozen
    }

    /// What is paused, by the declaration or by a `Change::Pause`.
    #[must_use]
    pub fn paused(&self) -> Paused {
        self.paused.or(self.spec.rules.paused)
    }

    /// Number of messages that are known to wait for an earlier one with the same key.
    #[must_use]
    pub fn blocked(&self) -> u64 {
        self.ledger.blocked()
    }

    /// Number of messages that may have made their consumers vanish, and are delivered alone.
    #[must_use]
    pub fn suspects(&self) -> u64 {
        self.ledger.suspects()
    }

    /// Number of suspects that a consumer could get now if it takes them like any message.
    #[must_use]
    pub fn suspects_available(&self) -> u64 {
        let ready = self.ledger.suspects_ready();
        match ready > 0
            && self.semantics == crate::Semantics::Current
            && self.may_deliver_together()
        {
            true => ready,
            false => 0,
        }
    }

    /// The user who has opened a session; `None` if the session has ended or names no user.
    #[must_use]
    pub fn session_user(&self, session: SessionId) -> Option<&str> {
        self.sessions.get(session)?.user.as_deref()
    }

    /// The only session that gets messages; `None` if all do.
    #[must_use]
    pub const fn active_session(&self) -> Option<SessionId> {
        self.sessions.active()
    }

    /// Numbers of messages and consumers, for people and metrics.
    #[must_use]
    pub fn stats(&self) -> QueueStats {
        QueueStats {
            ready: self.ledger.ready(),
            in_flight: self.ledger.leased(),
            delayed: self.ledger.delayed(),
            dying: self.ledger.dying(),
            bytes: self.ledger.spans().bytes(),
            oldest: self.ledger.spans().oldest(),
            consumers: self.sessions.attached(),
            parked: self.ledger.parked(),
            overdue: self.ledger.overdue(),
            waiting_since: self.ledger.waiting_since(),
            removed: self.removed,
        }
    }

    /// Number of unsettled messages that were stored at `wall` or later, or a few seconds before.
    /// The work grows with the number of their spans, unless that is true of all messages.
    #[must_use]
    pub fn stored_since(&self, wall: Wall) -> u64 {
        let spans = self.ledger.spans();
        match spans.oldest().is_some_and(|oldest| oldest < wall) {
            true => spans.live_since(wall),
            false => self.ledger.unsettled(),
        }
    }

    /// Number of messages whose time to live ends by `wall`. Looks at all times of expiry.
    #[must_use]
    pub fn expiring_by(&self, wall: Wall) -> u64 {
        self.ledger.count_expired(wall)
    }

    /// True if the first unsettled message has a time to live.
    #[must_use]
    pub fn head_expires(&self) -> bool {
        self.ledger.expiry(self.head()).is_some()
    }

    /// How many messages have left the queue in each way.
    #[must_use]
    pub const fn exits(&self) -> &crate::ExitCounts {
        &self.removed
    }

    /// Offset of the first unsettled message; the end of the queue if there is none.
    #[must_use]
    pub fn head(&self) -> Offset {
        self.ledger.head()
    }

    /// One past the offset of the last message.
    #[must_use]
    pub const fn end(&self) -> Offset {
        self.ledger.end()
    }

    /// The next offset to read from a bound partition; `None` if the queue is not bound to it.
    #[must_use]
    pub fn cursor(&self, partition: LogId) -> Option<Offset> {
        self.cursors.get(&partition).copied()
    }

    /// New bindings: by partition, when the first message that the queue gets was stored at the
    /// earliest. A transfer that reaches this message ends the entry.
    #[must_use]
    pub const fn starts(&self) -> &BTreeMap<LogId, Wall> {
        &self.starts
    }

    /// Number of partitions that the queue is bound to.
    pub(crate) fn bound_len(&self) -> usize {
        self.cursors.len()
    }

    /// The next offset to read from each bound partition, in order of the partitions' log ids.
    pub fn cursors(&self) -> impl Iterator<Item = (LogId, Offset)> {
        let cursors = self.cursors.iter();
        cursors.map(|(partition, cursor)| (*partition, *cursor))
    }

    /// Up to `max` dead letters in the outbox, starting with a number.
    #[must_use]
    pub fn dead_letters(&self, from_number: u64, max: usize) -> Vec<DeadLetter> {
        self.letters(&self.outbox, from_number, max)
    }

    pub(super) fn letters(&self, outbox: &Outbox, from_number: u64, max: usize) -> Vec<DeadLetter> {
        let dead = outbox.iter_from(from_number).take(max);
        dead.map(|(number, dead)| {
            let exception = self.ledger.exception(dead.offset);
            DeadLetter {
                number,
                offset: dead.offset,
                attempts: exception.map_or(0, |e| e.attempts),
                acquired: exception.map_or(0, |e| e.acquired),
                first_delivered: exception.and_then(ledger::Exception::first_delivered),
                cause: dead.cause(),
                note: dead.note.clone(),
                died_at: dead.died_at,
            }
        })
        .collect()
    }

    /// Number of the first dead letter in the outbox. `dead_letters` returns all of them from here.
    #[must_use]
    pub const fn first_dead_letter(&self) -> u64 {
        self.outbox.first()
    }

    /// The queue to which the dead letters in the outbox may have been sent. This is the
    /// dead-letter queue, or an earlier one that has to recall them first.
    #[must_use]
    pub const fn dead_letter_target(&self) -> Option<LogId> {
        self.outbox.target()
    }

    /// Whether the dead letters in the outbox have to be recalled from their target, because
    /// another queue is the dead-letter queue now.
    #[must_use]
    pub fn recalls_dead_letters(&self) -> bool {
        self.outbox.target() != self.dead_letters.target()
    }

    /// The number that the next dead letter gets.
    #[must_use]
    pub fn next_dead_letter(&self) -> u64 {
        self.outbox.end()
    }

    /// One past the number of the last dead letter of `source` that has arrived here.
    #[must_use]
    pub fn arrived(&self, source: LogId) -> u64 {
        self.arrivals.arrived(source)
    }

    /// Whether any queue has sent dead letters here.
    #[must_use]
    pub fn has_sources(&self) -> bool {
        self.arrivals.len() > 0
    }

    /// Up to `max` queues that have sent dead letters here, in order of log id, starting after one.
    #[must_use]
    pub fn sources(&self, after: Option<LogId>, max: usize) -> Vec<LogId> {
        self.arrivals.sources(after, max)
    }

    /// The state of a message; `None` if it is settled or does not exist.
    #[must_use]
    pub fn state_of(&self, offset: Offset) -> Option<MessageView> {
        self.ledger.view(offset)
    }

    /// Unsettled messages in order of offset, starting with `from`.
    pub fn unsettled(&self, from: Offset) -> impl Iterator<Item = MessageView> {
        self.ledger.views(from)
    }

    /// Like `unsettled`, but passes over messages that have never been delivered at no cost.
    pub fn touched(&self) -> impl Iterator<Item = MessageView> {
        self.ledger.touched().filter_map(|it| self.ledger.view(it))
    }

    /// All leases with their owners, in order of offset.
    pub fn lease_holders(&self) -> impl Iterator<Item = (SessionId, LeaseId)> {
        self.ledger.leases().map(|(offset, exception, lease)| {
            let acquired = exception.acquired;
            (lease.owner, LeaseId { offset, acquired })
        })
    }

    /// Leases that end after `after` and not later than `upto`.
    pub(crate) fn due(&self, after: Elapsed, upto: Elapsed) -> impl Iterator<Item = DueLease> {
        let due = self.ledger.due_between(after, upto);
        // The leases of an orphan do not end.
        let due = due.filter(|_| !self.frozen);
        due.map(|(offset, exception, lease)| DueLease {
            queue: self.log,
            owner: lease.owner,
            epoch: self.sessions.get(lease.owner).map(|session| session.epoch),
            held: LeaseId {
                offset,
                acquired: exception.acquired,
            },
            since: Elapsed::from_millis(lease.deadline.as_millis().saturating_sub(lease.lease_ms)),
            is_sent: lease.sent == ledger::Sent::Yes,
            blame: exception.blame,
        })
    }

    /// Upper bound of what a session has in flight; `None` if the session has ended.
    #[must_use]
    pub fn session_window(&self, session: SessionId) -> Option<Window> {
        self.sessions.get(session).map(|session| session.window)
    }

    /// Number of leases that a session holds; `None` if the session has ended.
    #[must_use]
    pub fn session_holds(&self, session: SessionId) -> Option<usize> {
        self.sessions
            .get(session)
            .map(|session| session.leases.len())
    }

    /// The leases of a session, with the time left of each; empty if the session has ended.
    #[must_use]
    pub fn session_leases(&self, session: SessionId, now: Elapsed) -> Vec<Delivery> {
        let offsets = self
            .sessions
            .get(session)
            .map(|session| session.leases.keys());
        let lease = |offset: &Offset| {
            let exception = self.ledger.exception(*offset)?;
            let ledger::DeliveryState::Leased(lease) = exception.state else {
                return None;
            };
            Some(Delivery {
                offset: *offset,
                acquired: exception.acquired,
                attempts: exception.attempts,
                expires: self.expiry_of(*offset, exception),
                lease_ms: lease.deadline.millis_since(now),
                is_last_attempt: self.is_last_attempt(exception),
                may_be_seen: exception.may_be_seen,
                first_delivered: exception.first_delivered(),
            })
        };
        offsets.into_iter().flatten().filter_map(lease).collect()
    }

    /// When a leased message expires; time 0 if it has expired under its lease.
    pub(super) fn expiry_of(&self, offset: Offset, exception: &ledger::Exception) -> Option<Wall> {
        let expired = exception.is_expired.then(Wall::default);
        expired.or_else(|| self.ledger.expiry(offset))
    }

    pub(crate) fn sessions_len(&self) -> usize {
        self.sessions.len()
    }

    /// All sessions, in order of id.
    pub fn sessions(&self) -> impl Iterator<Item = SessionView> {
        self.sessions.views()
    }
}
