//! Delivery of messages, and the life of sessions. Sessions get messages in turn while their
//! windows have room.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use millrace_types::{
    DELAY_MS_MAX, Elapsed, Expression, IN_FLIGHT_MAX, LEASE_MS_MIN, Offset, SessionId, Stamp,
    TEXT_BYTES_MAX, Wall,
};

use super::Queue;
use super::ledger::{DeliveryState, Exception, Lease, Sent};
use crate::command::{Blame, LEASE_UNTIMED, LeaseId, SentLeases, Sharing, Window};
use crate::limits::{DELIVERIES_MAX, SESSION_TTL_MS_MAX, SESSIONS_MAX};
use crate::outcome::{DeathCause, Delivery, Effect, Outcome};
use crate::policy::{FailurePolicy, Gone};
use crate::refusal;
use crate::semantics::Semantics;
use crate::session::{Connection, Session};

/// A message, and the session or `Receive` call that gets it.
pub(super) struct Taker {
    pub(super) offset: Offset,
    pub(super) owner: SessionId,
    pub(super) policy: FailurePolicy,
    /// Length of the owner's leases; `None` stands for the queue's own.
    pub(super) lease_ms: Option<u64>,
    /// Estimated size of the message in bytes.
    pub(super) weight: u64,
}

impl Taker {
    pub(super) const fn of_session(
        offset: Offset,
        weight: u64,
        picked: (SessionId, &Session),
    ) -> Self {
        let (owner, session) = picked;
        Self {
            offset,
            owner,
            policy: session.policy,
            lease_ms: session.lease_ms,
            weight,
        }
    }
}

/// The client that opens a session, as in `Command::OpenSession`.
#[derive(Clone, Copy)]
pub(crate) struct SessionOwner<'a> {
    pub(crate) consumer: &'a str,
    pub(crate) user: Option<&'a str>,
    pub(crate) sharing: Sharing,
    pub(crate) selector: Option<&'a Expression>,
    pub(crate) prefetches: bool,
}

impl Queue {
    /// Delivers ready messages to sessions with room, up to the limit of one operation.
    pub(super) fn deliver(&mut self, stamp: Stamp) -> BTreeMap<SessionId, Vec<Delivery>> {
        let mut budget = DELIVERIES_MAX;
        let mut handed: BTreeMap<SessionId, Vec<Delivery>> = BTreeMap::new();
        self.sessions.elect(self.spec.rules.single_consumer);
        self.deliver_suspects(&mut handed, stamp);
        let has_returned = self.semantics == Semantics::Current && self.ledger.has_returned();
        for _ in 0..DELIVERIES_MAX {
            if !self.bring_forward(stamp, &mut budget) {
                break;
            }
            let Some(next) = self.next_taker() else {
                self.unfinished = self.is_behind() || self.is_sweeping();
                return handed;
            };
            // `bring_forward` has looked only at the first message, and a group may hold that up.
            if self.heeds_groups() && self.is_over(next.offset, stamp) {
                self.end_unheld(next.offset, DeathCause::Expired, stamp);
                continue;
            }
            let is_suspect = has_returned && self.ledger.is_suspect(next.offset);
            let has_ended = has_returned && self.end_instead(next.offset, stamp);
            if !has_ended {
                let lease_ms = self.session_lease_ms(next.lease_ms);
                let delivery = self.hand_out(&next, lease_ms, Sent::No, stamp);
                self.sessions.charge(next.owner, next.offset, next.weight);
                handed.entry(next.owner).or_default().push(delivery);
                self.count_choice();
            }
            if is_suspect || has_ended {
                // The suspect for which a session is reserved may be gone, or another one is next.
                self.deliver_suspects(&mut handed, stamp);
            }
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
        self.ledger.is_behind() && self.may_deliver_to_sessions()
    }

    /// Sets up to about `budget` messages aside that cannot be delivered, because an earlier
    /// message with their key is not settled or because they have expired. Returns whether the next
    /// message may be delivered.
    pub(super) fn bring_forward(&mut self, stamp: Stamp, budget: &mut u32) -> bool {
        let is_simple = self.ledger.is_simple() && self.purging.is_none();
        if is_simple || !self.may_deliver_to_sessions() {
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

    /// The next message to deliver that is no suspect: the one with the highest priority, or, for
    /// `oldest_percent` of the deliveries, the oldest one.
    pub(super) fn choose(&self) -> Option<Offset> {
        if let Some(first) = self.handed_over() {
            return (!self.ledger.is_suspect(first)).then_some(first);
        }
        match self.is_turn_of_oldest() {
            true => self.ledger.oldest(),
            false => self.ledger.front(),
        }
    }

    /// Like `choose`, for a consumer that takes suspects like any message.
    pub(super) fn choose_of_all(&self) -> Option<Offset> {
        self.handed_over()
            .or_else(|| match self.is_turn_of_oldest() {
                true => self.ledger.oldest_of_all(),
                false => self.ledger.front_of_all(),
            })
    }

    fn is_turn_of_oldest(&self) -> bool {
        let percent = self.spec.rules.oldest_percent;
        percent > 0 && self.oldest_credit.saturating_add(percent) >= 100
    }

    /// The message that a single consumer has to get next, because its predecessor held it.
    pub(super) fn handed_over(&self) -> Option<Offset> {
        match self.spec.rules.single_consumer {
            true => self.ledger.front_handed_over(),
            false => None,
        }
    }

    /// Counts the delivery of a message that `choose` has returned, towards the next turn of the
    /// oldest message.
    pub(super) fn count_choice(&mut self) {
        let percent = self.spec.rules.oldest_percent;
        if percent > 0 {
            self.oldest_credit = self.oldest_credit.saturating_add(percent) % 100;
        }
    }

    /// The next message that a session gets together with others, and that session.
    pub(super) fn next_taker(&self) -> Option<Taker> {
        if !self.sessions.has_open() || !self.may_deliver_to_sessions() {
            return None;
        }
        if self.sessions.has_tolerant()
            && let Some(taker) = self.tolerant_taker()
        {
            return Some(taker);
        }
        let offset = self.choose()?;
        if self.heeds_groups() {
            return self.taker_by_groups(offset);
        }
        let weight = self.ledger.spans().weight(offset);
        Some(Taker::of_session(
            offset,
            weight,
            self.sessions.pick(weight, self.free_places())?,
        ))
    }

    /// Leases the message to its taker for `lease_ms`.
    pub(super) fn hand_out(
        &mut self,
        taker: &Taker,
        lease_ms: u64,
        sent: Sent,
        stamp: Stamp,
    ) -> Delivery {
        let lease = Lease {
            owner: taker.owner,
            deadline: stamp.elapsed.plus_millis(lease_ms),
            lease_ms,
            weight: taker.weight,
            sent,
        };
        let now = match self.semantics {
            Semantics::Legacy => Wall::default(),
            Semantics::Current => stamp.wall,
        };
        let leased = self.ledger.lease(taker.offset, lease, taker.policy, now);
        Delivery {
            offset: taker.offset,
            acquired: leased.acquired,
            attempts: leased.attempts,
            expires: self.ledger.expiry(taker.offset),
            lease_ms,
            first_delivered: leased.first_delivered(),
            is_last_attempt: self.is_last_attempt(&leased),
            may_be_seen: leased.may_be_seen,
        }
    }

    /// The policy that a session or call gets when it asks for one.
    pub(super) const fn policy(&self, asked: FailurePolicy) -> FailurePolicy {
        match self.semantics {
            Semantics::Legacy => FailurePolicy::Suspect,
            Semantics::Current => asked,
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
        SessionOwner {
            consumer,
            user,
            sharing,
            selector,
            prefetches,
        }: SessionOwner<'_>,
        window: Window,
        ttl_ms: u64,
        lease_ms: Option<u64>,
        policy: FailurePolicy,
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
        if selector.is_some()
            && let Err(refusal) = self.check_selectable()
        {
            return Outcome::Refused(refusal);
        }
        if let Err(refusal) = self.admit_consumer(sharing) {
            return Outcome::Refused(refusal);
        }
        let ttl_ms = ttl_ms.min(SESSION_TTL_MS_MAX);
        let mut session = Session::new(
            consumer.into(),
            window,
            ttl_ms,
            lease_ms,
            self.policy(policy),
        );
        session.user = user.map(Into::into);
        session.sharing = sharing;
        session.selector = selector.cloned();
        session.prefetches = prefetches;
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
            let acquired = exception.acquired;
            if claimed.remove(&LeaseId { offset, acquired }) {
                // The leader decides anew what the end of this lease means.
                self.mark(offset, exception, lease, Sent::Yes, Blame::default());
                continue;
            }
            // A lease that an earlier connection has sent still counts as sent.
            self.extend(offset, exception, lease, now);
            again.push(self.delivery_again(offset, &exception, lease));
        }
        if !again.is_empty() {
            let queue = self.log;
            self.notes().delivered.push(Effect::Deliver {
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

    /// A delivery that is sent once more under the same lease.
    pub(super) fn delivery_again(&self, offset: Offset, of: &Exception, lease: Lease) -> Delivery {
        Delivery {
            offset,
            acquired: of.acquired,
            attempts: of.attempts,
            lease_ms: lease.lease_ms,
            first_delivered: of.first_delivered(),
            expires: self.expiry_of(offset, of),
            is_last_attempt: self.is_last_attempt(of),
            may_be_seen: of.may_be_seen,
        }
    }

    /// Detaches a session whose connection ended. Ignored if `epoch` is that of an earlier
    /// connection.
    pub(crate) fn detach_session(
        &mut self,
        id: SessionId,
        epoch: u32,
        gone: Gone,
        stamp: Stamp,
    ) -> Outcome {
        let Some(session) = self.sessions.get(id) else {
            return Outcome::Refused(refusal::session_expired(id));
        };
        if session.epoch != epoch || session.connection != Connection::Attached {
            return Outcome::Done;
        }
        if self.ends_with_connection(session, gone) {
            self.end_session(id, stamp);
            return Outcome::Done;
        }
        let leases: Vec<_> = session.leases.keys().copied().collect();
        self.detach(id, stamp.elapsed);
        for offset in leases {
            self.leave_unconnected(offset, gone);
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

    /// Releases a message that a lost connection had not sent. One that it had sent stays leased.
    fn leave_unconnected(&mut self, offset: Offset, gone: Gone) {
        let Some((exception, lease)) = self.lease_of(offset) else {
            return;
        };
        if lease.sent == Sent::No {
            self.release(offset);
        } else if gone == Gone::Broker && self.semantics == Semantics::Current {
            self.mark(offset, exception, lease, Sent::Yes, Blame::Spared);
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
        self.sessions
            .change(id, |it| (it.window, it.allowance) = (window, 0));
        Outcome::Done
    }

    /// Closes a session and releases its messages without counting a failure.
    pub(crate) fn close_session(&mut self, id: SessionId, now: Elapsed) {
        let Some(session) = self.sessions.remove(id) else {
            return;
        };
        for offset in session.leases.keys() {
            self.release(*offset);
        }
        self.notes().closed.push(id);
        if !session.is_cancelled {
            self.consumer_gone(now);
        }
    }
}
