//! Delivery of messages. Sessions get messages in turn while their windows have room; a `Receive`
//! call gets those that it asks for.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use millrace_types::{
    Count, DELAY_MS_MAX, Elapsed, IN_FLIGHT_MAX, LEASE_MS_MIN, Offset, SessionId, Stamp,
    TEXT_BYTES_MAX,
};

use super::Queue;
use super::ledger::{DeliveryState, Lease, Sent};
use crate::command::{Blame, LEASE_UNTIMED, LeaseId, SentLeases, Window};
use crate::limits::{ACQUIRE_MESSAGES_MAX, DELIVERIES_MAX, SESSION_TTL_MS_MAX, SESSIONS_MAX};
use crate::outcome::{DeathCause, Delivery, Effect, Outcome};
use crate::refusal;
use crate::session::{Connection, Session};

/// Upper bounds of what a `Receive` call gets, as in `Command::Acquire`.
pub(crate) struct AcquireLimits {
    pub(crate) owner: SessionId,
    pub(crate) messages_max: Count,
    pub(crate) bytes_max: u64,
    pub(crate) lease_ms: Option<u64>,
}

/// A message, and the session that gets it.
pub(super) struct Taker {
    offset: Offset,
    session: SessionId,
    /// Length of the session's leases; `None` stands for the queue's own.
    lease_ms: Option<u64>,
    /// Estimated size of the message in bytes.
    pub(super) weight: u64,
}

impl Queue {
    /// Delivers ready messages to sessions with room, up to the limit of one operation.
    pub(super) fn deliver(&mut self, stamp: Stamp) -> BTreeMap<SessionId, Vec<Delivery>> {
        let (now, mut budget) = (stamp.elapsed, DELIVERIES_MAX);
        let mut handed: BTreeMap<SessionId, Vec<Delivery>> = BTreeMap::new();
        self.sessions.elect(self.spec.rules.single_consumer);
        self.deliver_suspects(&mut handed, now);
        for _ in 0..DELIVERIES_MAX {
            if !self.bring_forward(stamp, &mut budget) {
                break;
            }
            let Some(next) = self.next_taker() else {
                self.unfinished = self.is_behind() || self.is_sweeping();
                return handed;
            };
            let lease_ms = self.session_lease_ms(next.lease_ms);
            let delivery = self.hand_out(&next, lease_ms, Sent::No, now);
            self.sessions.charge(next.session, next.offset, next.weight);
            handed.entry(next.session).or_default().push(delivery);
            self.count_choice();
        }
        self.unfinished = self.has_more();
        handed
    }

    /// Whether the next entry can deliver or examine more messages, or continue a purge, even if
    /// its command does nothing.
    pub(super) fn has_more(&self) -> bool {
        self.next_taker().is_some() || self.is_behind() || self.is_sweeping()
    }

    /// Whether a purge or retry of many messages goes on with the next entry.
    const fn is_sweeping(&self) -> bool {
        self.purging.is_some() || self.retrying.is_some()
    }

    /// Whether messages that must wait for others with their key stand before messages that could
    /// be delivered.
    fn is_behind(&self) -> bool {
        self.ledger.is_behind() && self.may_deliver_together()
    }

    /// Sets up to about `budget` messages aside that cannot be delivered, because an earlier
    /// message with their key is not settled or because they have expired. Returns whether the next
    /// message may be delivered.
    fn bring_forward(&mut self, stamp: Stamp, budget: &mut u32) -> bool {
        let is_simple = self.ledger.is_simple() && self.purging.is_none();
        if is_simple || !self.may_deliver_together() {
            return true;
        }
        self.ledger.pass(budget);
        while let Some(next) = self.choose()
            && self.is_over(next, stamp)
        {
            if *budget == 0 {
                return false;
            }
            *budget -= 1;
            self.end_unheld(next, DeathCause::Expired, stamp);
            self.ledger.pass(budget);
        }
        true
    }

    /// The next message to deliver: the one with the highest priority, or, for `oldest_percent` of
    /// the deliveries, the oldest one.
    fn choose(&self) -> Option<Offset> {
        let percent = self.spec.rules.oldest_percent;
        if percent > 0 && self.oldest_credit.saturating_add(percent) >= 100 {
            return self.ledger.oldest();
        }
        self.ledger.front()
    }

    /// Counts the delivery of a message that `choose` has returned, towards the next turn of the
    /// oldest message.
    fn count_choice(&mut self) {
        let percent = self.spec.rules.oldest_percent;
        if percent > 0 {
            self.oldest_credit = self.oldest_credit.saturating_add(percent) % 100;
        }
    }

    /// The next message that is not a suspect, and the session that gets it.
    pub(super) fn next_taker(&self) -> Option<Taker> {
        if !self.sessions.has_open() {
            return None;
        }
        let offset = self.next_together()?;
        let weight = self.ledger.spans().weight(offset);
        let (session, lease_ms) = self.sessions.pick(weight)?;
        Some(Taker {
            offset,
            session,
            lease_ms,
            weight,
        })
    }

    /// The next message that is not a suspect, if it may be delivered now.
    fn next_together(&self) -> Option<Offset> {
        let offset = self.choose()?;
        self.may_deliver_together().then_some(offset)
    }

    pub(crate) fn acquire(&mut self, wish: &AcquireLimits, stamp: Stamp) -> Outcome {
        if self.frozen {
            return Outcome::Refused(refusal::orphaned(&self.address));
        }
        if self.spec.rules.single_consumer {
            return Outcome::Refused(refusal::needs_session(&self.address));
        }
        let (now, mut budget) = (stamp.elapsed, DELIVERIES_MAX);
        let lease_ms = self.lease_ms(wish.lease_ms);
        let (mut taken, mut bytes) = (Vec::new(), 0_u64);
        let messages_max = wish.messages_max.min(ACQUIRE_MESSAGES_MAX);
        if let Some(offset) = self.next_suspect().filter(|_| messages_max > 0) {
            let taker = self.taker(offset, wish.owner);
            let suspect = self.hand_out(&taker, lease_ms, Sent::Yes, now);
            return Outcome::Acquired(Vec::from([suspect]));
        }
        for _ in 0..messages_max {
            if !self.bring_forward(stamp, &mut budget) {
                break;
            }
            let Some(offset) = self.next_together() else {
                break;
            };
            let taker = self.taker(offset, wish.owner);
            bytes = bytes.saturating_add(taker.weight);
            if bytes > wish.bytes_max && !taken.is_empty() {
                break;
            }
            // These leases count as sent: the outcome is the answer to the call, and nothing could
            // report later whether the client got it.
            taken.push(self.hand_out(&taker, lease_ms, Sent::Yes, now));
            self.count_choice();
        }
        Outcome::Acquired(taken)
    }

    pub(super) fn taker(&self, offset: Offset, session: SessionId) -> Taker {
        Taker {
            offset,
            session,
            lease_ms: None,
            weight: self.ledger.spans().weight(offset),
        }
    }

    /// Leases the message to its taker for `lease_ms`.
    pub(super) fn hand_out(
        &mut self,
        taker: &Taker,
        lease_ms: u64,
        sent: Sent,
        now: Elapsed,
    ) -> Delivery {
        let lease = Lease {
            owner: taker.session,
            deadline: now.plus_millis(lease_ms),
            lease_ms,
            weight: taker.weight,
            sent,
        };
        let leased = self.ledger.lease(taker.offset, lease);
        Delivery {
            offset: taker.offset,
            acquired: leased.acquired,
            attempts: leased.attempts,
            lease_ms,
        }
    }

    /// The length of a session's leases.
    pub(super) fn session_lease_ms(&self, wanted: Option<u64>) -> u64 {
        match wanted {
            Some(LEASE_UNTIMED) => LEASE_UNTIMED,
            wanted => self.lease_ms(wanted),
        }
    }

    /// The requested length of a lease, or the queue's own, within the allowed range.
    pub(super) fn lease_ms(&self, wanted: Option<u64>) -> u64 {
        wanted
            .unwrap_or(self.spec.lease_ms)
            .clamp(LEASE_MS_MIN, DELAY_MS_MAX)
    }

    pub(crate) fn open_session(
        &mut self,
        id: SessionId,
        consumer: &str,
        window: Window,
        ttl_ms: u64,
        lease_ms: Option<u64>,
    ) -> Outcome {
        if self.frozen {
            return Outcome::Refused(refusal::orphaned(&self.address));
        }
        if self.sessions.len() >= SESSIONS_MAX {
            let limit = SESSIONS_MAX as u64;
            return Outcome::Refused(refusal::limit_reached(&self.address, "sessions", limit));
        }
        if consumer.len() > TEXT_BYTES_MAX {
            return Outcome::Refused(refusal::invalid(alloc::format!(
                "a consumer's name has at most {TEXT_BYTES_MAX} bytes, not {}",
                consumer.len()
            )));
        }
        let ttl_ms = ttl_ms.min(SESSION_TTL_MS_MAX);
        let session = Session::new(consumer.into(), window, ttl_ms, lease_ms);
        let epoch = session.epoch;
        self.sessions.insert(id, session);
        Outcome::Session {
            epoch,
            lost: Vec::new(),
        }
    }

    /// Attaches a new connection of a client. Messages that the client does not claim to hold are
    /// sent again under the same leases, which start anew.
    pub(crate) fn attach_session(
        &mut self,
        id: SessionId,
        window: Window,
        held: &[LeaseId],
        now: Elapsed,
    ) -> Outcome {
        if held.len() > IN_FLIGHT_MAX as usize {
            return Outcome::Refused(refusal::invalid(alloc::format!(
                "a session holds at most {IN_FLIGHT_MAX} leases, not {}",
                held.len()
            )));
        }
        let Some(session) = self.sessions.get(id) else {
            return Outcome::Refused(refusal::session_expired(id));
        };
        let leases: Vec<_> = session.leases.keys().copied().collect();
        let epoch = session.epoch.saturating_add(1);
        self.sessions.change(id, |session| {
            session.epoch = epoch;
            session.window = window;
            session.connection = Connection::Attached;
        });
        let mut claimed: BTreeSet<LeaseId> = held.iter().copied().collect();
        let mut again = Vec::new();
        for offset in leases {
            let Some(exception) = self.ledger.exception(offset).copied() else {
                continue;
            };
            let DeliveryState::Leased(lease) = exception.state else {
                continue;
            };
            let (acquired, attempts) = (exception.acquired, exception.attempts);
            if claimed.remove(&LeaseId { offset, acquired }) {
                // The leader decides anew what the end of this lease means.
                self.mark(offset, exception, lease, Sent::Yes, Blame::default());
                continue;
            }
            // A lease that an earlier connection has sent still counts as sent.
            self.extend(offset, exception, lease, now);
            again.push(Delivery {
                offset,
                acquired,
                attempts,
                lease_ms: lease.lease_ms,
            });
        }
        if !again.is_empty() {
            let queue = self.log;
            self.notes().redelivered.push(Effect::Deliver {
                session: id,
                queue,
                deliveries: again,
            });
        }
        Outcome::Session {
            epoch,
            lost: claimed.into_iter().collect(),
        }
    }

    /// Detaches a session whose connection ended. Ignored if `epoch` is that of an earlier
    /// connection.
    ///
    /// If the queue has a single consumer, the session ends at once, and the next one takes over
    /// with the messages that this one held.
    pub(crate) fn detach_session(&mut self, id: SessionId, epoch: u32, stamp: Stamp) -> Outcome {
        let now = stamp.elapsed;
        match self.sessions.get(id) {
            None => return Outcome::Refused(refusal::session_expired(id)),
            Some(session) if session.epoch != epoch => {}
            Some(session) if session.connection != Connection::Attached => {}
            Some(_) if self.spec.rules.single_consumer => self.end_session(id, stamp),
            Some(session) => {
                let leases: Vec<_> = session.leases.keys().copied().collect();
                self.detach(id, now);
                for offset in leases {
                    self.release_unsent(offset);
                }
            }
        }
        Outcome::Done
    }

    /// Records that a connection has sent these leases to its client.
    pub(crate) fn note_sent(&mut self, sent: &SentLeases) {
        let session = self.sessions.get(sent.session);
        if session.is_none_or(|session| session.epoch != sent.epoch) {
            return;
        }
        self.judge(sent);
    }

    fn release_unsent(&mut self, offset: Offset) {
        if let Some(exception) = self.ledger.exception(offset)
            && let DeliveryState::Leased(lease) = exception.state
            && lease.sent == Sent::No
        {
            self.release(offset);
        }
    }

    /// Detaches all sessions if the shard has had a new leader since the last operation, because
    /// the connections of past leaders are lost. Runs before every operation on the queue. It is
    /// unknown which messages those connections had sent, so each session keeps its leases.
    pub(crate) fn follow(&mut self, leaders: u64, now: Elapsed) {
        if self.leaders == leaders {
            return;
        }
        self.leaders = leaders;
        let ids: Vec<_> = self.sessions.ids().collect();
        for id in ids {
            self.detach(id, now);
        }
    }

    /// The shard's count of leaders at the latest operation on this queue.
    pub(crate) const fn leaders(&self) -> u64 {
        self.leaders
    }

    fn detach(&mut self, id: SessionId, now: Elapsed) {
        self.sessions.change(id, |session| {
            session.connection = Connection::Detached {
                until: now.plus_millis(session.ttl_ms),
            };
        });
    }

    pub(crate) fn set_window(&mut self, id: SessionId, window: Window) -> Outcome {
        if self.sessions.get(id).is_none() {
            return Outcome::Refused(refusal::session_expired(id));
        }
        self.sessions.change(id, |session| session.window = window);
        Outcome::Done
    }

    /// Closes a session and releases its messages without counting a failure.
    pub(crate) fn close_session(&mut self, id: SessionId) {
        let Some(session) = self.sessions.remove(id) else {
            return;
        };
        for offset in session.leases.keys() {
            self.release(*offset);
        }
        self.notes().closed.push(id);
    }
}
