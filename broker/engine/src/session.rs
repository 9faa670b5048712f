//! The sessions of one queue: which session gets the next message, and how much each one has in
//! flight. The leases themselves are in the queue's ledger.

use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;

use millrace_types::{
    Count, Elapsed, Expression, IN_FLIGHT_MAX, JMS_LEVEL, Offset, PATTERNS_LEVEL, RULES_LEVEL,
    SELECTORS_LEVEL, SESSION_LEASE_LEVEL, SUSPECTS_LEVEL, SessionId,
};
use serde::{Deserialize, Serialize};

use crate::chunks::{ChunkSet, Chunks};
use crate::codec::DecodeError;
use crate::codec::fields::numbered;
use crate::command::{Sharing, Window};
use crate::counter::Counter as _;
use crate::outcome::SessionView;
use crate::policy::FailurePolicy;
use crate::spec::IN_FLIGHT_SHARES;

/// The session of one consumer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Session {
    pub(crate) consumer: String,
    pub(crate) epoch: u32,
    pub(crate) window: Window,
    pub(crate) ttl_ms: u64,
    pub(crate) connection: Connection,
    /// Bytes of the leased messages, as charged when they were delivered.
    bytes: u64,
    /// Offsets of the leased messages.
    pub(crate) leases: ChunkSet<Offset>,
    /// Length of the leases; `None` stands for the queue's own.
    #[serde(skip)]
    pub(crate) lease_ms: Option<u64>,
    #[serde(skip)]
    pub(crate) policy: FailurePolicy,
    /// The session has lost its turn as the single consumer, and gets no other until its window is
    /// opened again.
    #[serde(skip)]
    has_lost_turn: bool,
    /// The user who has opened the session, if the broker has identified the client.
    #[serde(skip)]
    pub(crate) user: Option<String>,
    #[serde(skip)]
    pub(crate) sharing: Sharing,
    #[serde(skip)]
    pub(crate) selector: Option<Expression>,
    #[serde(skip)]
    pub(crate) prefetches: bool,
    /// The session gets no more messages, and does not count as a consumer.
    #[serde(skip)]
    pub(crate) is_cancelled: bool,
    /// The session holds a suspect, and gets nothing more. Computed, not stored.
    #[serde(skip)]
    pub(crate) has_suspect: bool,
    /// The client has waited for more messages before it settled any.
    #[serde(skip)]
    pub(crate) collects: bool,
    /// Number of further messages that the session gets beyond its window and the queue's limit.
    #[serde(skip)]
    pub(crate) allowance: Count,
    /// Number of its leases that it has got in this way.
    #[serde(skip)]
    uncounted: Count,
}

numbered! { struct Session {
    1: lease_ms since SESSION_LEASE_LEVEL,
    30: policy since RULES_LEVEL,
    31: has_lost_turn since RULES_LEVEL,
    60: user since RULES_LEVEL,
    100: sharing since RULES_LEVEL,
    101: is_cancelled since RULES_LEVEL,
    400: selector since SELECTORS_LEVEL,
    830: prefetches since JMS_LEVEL,
    930: collects since JMS_LEVEL,
    931: allowance since JMS_LEVEL,
    932: uncounted since JMS_LEVEL,
} }

/// Whether a client is connected to the session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Connection {
    Attached,
    /// The session is closed if no client attaches before `until`.
    Detached {
        until: Elapsed,
    },
}

impl Session {
    pub(crate) fn new(
        consumer: String,
        window: Window,
        ttl_ms: u64,
        lease_ms: Option<u64>,
        policy: FailurePolicy,
    ) -> Self {
        Self {
            consumer,
            epoch: 1,
            window: clamp(window),
            ttl_ms,
            connection: Connection::Attached,
            bytes: 0,
            leases: ChunkSet::new(),
            lease_ms,
            policy,
            has_lost_turn: false,
            user: None,
            sharing: Sharing::default(),
            selector: None,
            prefetches: false,
            is_cancelled: false,
            has_suspect: false,
            collects: false,
            allowance: 0,
            uncounted: 0,
        }
    }

    /// True if the session gets a suspect only alone. Others take it like any message.
    pub(crate) fn isolates(&self) -> bool {
        self.policy == FailurePolicy::Suspect && !self.collects
    }

    fn held(&self) -> u64 {
        self.leases.len() as u64
    }

    /// Whether the session takes its turn for any message of `weight` bytes now.
    fn takes(&self, weight: u64) -> bool {
        self.selector.is_none() && self.has_room(weight)
    }

    /// False if the session has to leave the queue's `free` places in flight to others.
    pub(crate) fn is_within_share(&self, free: u64) -> bool {
        let counted = || self.held().minus(self.uncounted.into());
        self.allowance > 0
            || match self.prefetches {
                true => counted() < free * u64::from(IN_FLIGHT_SHARES - 1),
                false => free > 0,
            }
    }

    pub(crate) fn has_room(&self, weight: u64) -> bool {
        let fits = self.held() < u64::from(self.window.messages)
            && (self.leases.is_empty() || self.bytes.saturating_add(weight) <= self.window.bytes);
        (fits || (self.allowance > 0 && self.window.messages > 0))
            && !self.has_suspect
            && self.connection == Connection::Attached
    }
}

/// All sessions of a queue.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Sessions {
    all: Chunks<SessionId, Session>,
    /// The session that got the latest message.
    turn: Option<SessionId>,
    /// Attached sessions whose window has room for at least one more message of 0 bytes.
    #[serde(skip)]
    open: ChunkSet<SessionId>,
    /// When each detached session is closed.
    #[serde(skip)]
    deadlines: ChunkSet<(Elapsed, SessionId)>,
    /// A session that gets no more messages until it holds none, because a suspect waits for an
    /// idle session.
    #[serde(skip)]
    reserved: Option<SessionId>,
    /// The only session that gets messages, if the queue has a single consumer. It keeps its place
    /// while a new leader waits for its connection.
    #[serde(skip)]
    active: Option<SessionId>,
    /// Number of `Receive` calls that waited at the leader at the latest `Acquire`; 0 while the
    /// queue has no suspects.
    #[serde(skip)]
    pub(crate) waiting_calls: Count,
    /// Number of sessions that take suspects like any message. Computed, not stored.
    #[serde(skip)]
    tolerant: usize,
    /// Computed, not stored.
    #[serde(skip)]
    special: SpecialCounts,
}

/// Numbers of the sessions that differ from a plain consumer.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct SpecialCounts {
    cancelled: Count,
    cancelled_and_attached: Count,
    /// Exclusive sessions that are not cancelled.
    exclusive: Count,
    with_priority: Count,
    with_allowance: Count,
    /// The sum of `Session::uncounted`.
    uncounted: Count,
}

impl SpecialCounts {
    /// Adds a session with `Count::saturating_add`, or removes it with `Count::minus`.
    fn count(&mut self, session: &Session, change: fn(Count, Count) -> Count) {
        let (is_cancelled, sharing) = (session.is_cancelled, session.sharing);
        let is_attached = session.connection == Connection::Attached;
        for (count, counts) in [
            (&mut self.cancelled, is_cancelled),
            (
                &mut self.cancelled_and_attached,
                is_cancelled && is_attached,
            ),
            (&mut self.exclusive, sharing.is_exclusive && !is_cancelled),
            (&mut self.with_priority, sharing.priority != 0),
            (&mut self.with_allowance, session.allowance > 0),
        ] {
            *count = change(*count, counts.into());
        }
        self.uncounted = change(self.uncounted, session.uncounted);
    }
}

numbered! { struct Sessions {
    1: all,
    2: reserved since SUSPECTS_LEVEL,
    3: active since PATTERNS_LEVEL,
    30: waiting_calls since RULES_LEVEL,
} }

impl Sessions {
    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    /// True if some session is not cancelled, whether or not its client is connected.
    pub(crate) fn has_consumers(&self) -> bool {
        self.all.len() > self.special.cancelled as usize
    }

    pub(crate) const fn has_exclusive(&self) -> bool {
        self.special.exclusive > 0
    }

    pub(crate) const fn has_allowance(&self) -> bool {
        self.special.with_allowance > 0
    }

    /// Number of leases that do not count towards the queue's limit.
    pub(crate) const fn uncounted(&self) -> Count {
        self.special.uncounted
    }

    pub(crate) fn is_reserved(&self, id: SessionId) -> bool {
        self.reserved == Some(id)
    }

    /// Number of sessions whose client is connected, without those that are cancelled.
    pub(crate) fn attached(&self) -> Count {
        // Every detached session has a deadline.
        let attached = self.all.len().minus(self.deadlines.len());
        let attached = Count::try_from(attached).unwrap_or(Count::MAX);
        attached.minus(self.special.cancelled_and_attached)
    }

    pub(crate) fn get(&self, id: SessionId) -> Option<&Session> {
        self.all.get(&id)
    }

    /// The sessions that `attached` counts.
    pub(crate) fn consumers(&self) -> impl Iterator<Item = &Session> {
        (self.all.values()).filter(|it| it.connection == Connection::Attached && !it.is_cancelled)
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = SessionId> {
        self.all.keys().copied()
    }

    /// Adds a session, whose id must be new.
    pub(crate) fn insert(&mut self, id: SessionId, session: Session) {
        self.all.insert(id, session);
        self.index(id);
    }

    /// Removes a session and returns it with its leases.
    pub(crate) fn remove(&mut self, id: SessionId) -> Option<Session> {
        self.unindex(id);
        self.all.remove(&id)
    }

    /// Changes the window, connection or epoch of a session.
    pub(crate) fn change(&mut self, id: SessionId, change: impl FnOnce(&mut Session)) {
        self.unindex(id);
        if let Some(session) = self.all.get_mut(&id) {
            change(session);
            session.window = clamp(session.window);
            if session.is_cancelled {
                (session.window.messages, session.has_lost_turn) = (0, true);
            }
            session.has_lost_turn &= session.window.messages == 0;
        }
        self.index(id);
    }

    /// The session that gets the next message, which has `weight` bytes. Sessions take turns in
    /// order of their ids; a session whose window has too few bytes left is skipped.
    /// `free` is the number of further messages that the queue may have in flight.
    pub(crate) fn pick(&self, weight: u64, free: u64) -> Option<(SessionId, &Session)> {
        self.first_in_turn(|id, session| {
            session.takes(weight) && session.is_within_share(free) && self.reserved != Some(id)
        })
    }

    /// Like `pick`, for a message that only one session may get. Its size does not count, because
    /// a smaller message of its group would overtake it.
    pub(crate) fn pick_only(&self, id: SessionId, free: u64) -> Option<(SessionId, &Session)> {
        let session = self.all.get(&id).filter(|_| self.reserved != Some(id))?;
        (session.takes(0) && session.is_within_share(free)).then_some((id, session))
    }

    /// The first of the sessions with the highest priority among those that fit.
    fn first_in_turn(
        &self,
        fits: impl Fn(SessionId, &Session) -> bool,
    ) -> Option<(SessionId, &Session)> {
        let mut fitting = self.in_turn().filter(|(id, session)| fits(*id, session));
        match self.special.with_priority {
            0 => fitting.next(),
            _ => fitting.min_by_key(|(_, session)| Reverse(session.sharing.priority)),
        }
    }

    /// Like `pick`, among the sessions that get a suspect only if they hold no messages.
    pub(crate) fn pick_idle(&self) -> Option<(SessionId, &Session)> {
        self.first_in_turn(|_, session| session.isolates() && session.leases.is_empty())
    }

    /// Like `pick`, among the sessions that take a suspect like any message.
    pub(crate) fn pick_tolerant(&self, weight: u64, free: u64) -> Option<(SessionId, &Session)> {
        self.first_in_turn(|_, it| !it.isolates() && it.takes(weight) && it.is_within_share(free))
    }

    /// True if some session takes suspects like any message.
    pub(crate) const fn has_tolerant(&self) -> bool {
        self.tolerant > 0
    }

    /// Whether any session has room for a message.
    pub(crate) const fn has_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// Sessions with room, beginning after the one that got the latest message.
    fn in_turn(&self) -> impl Iterator<Item = (SessionId, &Session)> {
        let open = self.open.after(self.turn).chain(self.open.iter());
        let open = open.filter(|(id, ())| self.active.is_none_or(|active| active == **id));
        open.filter_map(|(id, ())| Some((*id, self.all.get(id)?)))
    }

    /// Chooses the only session that gets messages, unless one has the turn. With `single`
    /// false, all sessions get messages.
    pub(crate) fn elect(&mut self, single: bool) {
        if !single {
            self.active = None;
            return;
        }
        let active = self.active.and_then(|id| self.all.get(&id));
        if active.is_none_or(|active| active.has_lost_turn) {
            let others = self.all.after(self.active).chain(self.all.iter());
            let attached =
                others.filter(|(_, s)| s.connection == Connection::Attached && !s.has_lost_turn);
            let first = attached.min_by_key(|(_, s)| Reverse(s.sharing.priority));
            self.active = first.map(|(id, _)| *id);
        }
    }

    /// Takes the turn from the single consumer, and closes its window.
    pub(crate) fn take_turn(&mut self, id: SessionId) {
        self.change(id, |session| {
            session.window.messages = 0;
            session.has_lost_turn = true;
        });
    }

    /// The only session that gets messages; `None` if all do.
    pub(crate) const fn active(&self) -> Option<SessionId> {
        self.active
    }

    /// Reserves a session for a suspect, so that it gets no other messages until it holds none: the
    /// one that holds the fewest, unless one is reserved already.
    pub(crate) fn reserve(&mut self) {
        let can_take = |session: &Session| {
            let is_attached = session.connection == Connection::Attached;
            is_attached
                && session.window.messages > 0
                && !session.has_suspect
                && session.isolates()
                && session.selector.is_none()
        };
        let chosen = self.reserved.and_then(|id| self.all.get(&id));
        if !chosen.is_some_and(can_take) {
            let able = self.all.iter().filter(|(id, session)| {
                can_take(session) && self.active.is_none_or(|active| active == **id)
            });
            let least = able.min_by_key(|(id, session)| (session.leases.len(), **id));
            self.reserved = least.map(|(id, _)| *id);
        }
    }

    /// Ends the reservation of a session, because no suspect waits any more.
    pub(crate) const fn free_reserved(&mut self) {
        self.reserved = None;
    }

    /// Closes the window of a session, until it is set again.
    pub(crate) fn pause(&mut self, id: SessionId) {
        self.change(id, |session| session.window.messages = 0);
    }

    /// Records that a session has leased a suspect.
    pub(crate) fn charge_suspect(&mut self, id: SessionId, offset: Offset, weight: u64) {
        self.guard(id);
        self.charge(id, offset, weight);
    }

    /// Stops deliveries to a session until it holds no messages, unless it collects batches.
    pub(crate) fn guard(&mut self, id: SessionId) {
        if let Some(session) = self.all.get_mut(&id).filter(|it| !it.collects) {
            session.has_suspect = true;
            self.open.remove(&id);
        }
    }

    /// Records that a session has leased a message.
    pub(crate) fn charge(&mut self, id: SessionId, offset: Offset, weight: u64) {
        let Some(session) = self.all.get_mut(&id) else {
            return;
        };
        session.leases.add(offset);
        session.bytes = session.bytes.saturating_add(weight);
        if session.selector.is_none() {
            self.turn = Some(id);
        }
        if session.allowance > 0 {
            self.change(id, |session| {
                session.allowance -= 1;
                session.uncounted += 1;
            });
        } else if !session.takes(0) {
            self.open.remove(&id);
        }
    }

    /// Records that a lease has ended. Does nothing if its owner is a `Receive` call.
    pub(crate) fn discharge(&mut self, id: SessionId, offset: Offset, weight: u64) {
        let Some(session) = self.all.get_mut(&id) else {
            return;
        };
        if session.leases.remove(&offset).is_some() {
            session.bytes = session.bytes.saturating_sub(weight);
        }
        session.has_suspect &= !session.leases.is_empty();
        if session.allowance > 0 || session.uncounted > 0 {
            self.change(id, |session| {
                session.allowance = 0;
                session.uncounted = session.uncounted.saturating_sub(1);
            });
        } else if session.takes(0) {
            self.open.add(id);
        }
    }

    /// The session whose time to live ended first, if one has ended.
    pub(crate) fn expired(&self, now: Elapsed) -> Option<SessionId> {
        self.deadlines
            .first_key()
            .filter(|(until, _)| *until <= now)
            .map(|(_, id)| id)
    }

    pub(crate) fn next_deadline(&self) -> Option<Elapsed> {
        self.deadlines.first_key().map(|(until, _)| until)
    }

    pub(crate) fn views(&self) -> impl Iterator<Item = SessionView> {
        self.all.iter().map(|(id, session)| SessionView {
            session: *id,
            consumer: session.consumer.clone(),
            epoch: session.epoch,
            attached: session.connection == Connection::Attached,
            in_flight: Count::try_from(session.leases.len()).unwrap_or(Count::MAX),
            window: session.window,
        })
    }

    /// Checks sessions read from disk against the ledger and computes the fields that are not
    /// stored. `lease` returns the owner of a leased message and the bytes charged for it.
    pub(crate) fn restore(
        &mut self,
        lease: impl Fn(Offset) -> Option<(SessionId, u64)>,
    ) -> Result<(), DecodeError> {
        for (id, session) in self.all.iter() {
            let mut bytes = 0_u64;
            for offset in session.leases.keys() {
                match lease(*offset) {
                    Some((owner, weight)) if owner == *id => bytes = bytes.saturating_add(weight),
                    _ => return Err(DecodeError::Inconsistent("a session holds no such lease")),
                }
            }
            if bytes != session.bytes {
                return Err(DecodeError::Inconsistent("a session's bytes do not add up"));
            }
            if u64::from(session.uncounted) > session.held() {
                return Err(DecodeError::Inconsistent("a session holds too few leases"));
            }
        }
        let ids: Vec<SessionId> = self.ids().collect();
        for id in ids {
            self.index(id);
        }
        Ok(())
    }

    fn index(&mut self, id: SessionId) {
        let Some(session) = self.all.get(&id) else {
            return;
        };
        if session.takes(0) {
            self.open.add(id);
        }
        self.tolerant += usize::from(!session.isolates());
        self.special.count(session, Count::saturating_add);
        if let Connection::Detached { until } = session.connection {
            self.deadlines.add((until, id));
        }
    }

    fn unindex(&mut self, id: SessionId) {
        self.open.remove(&id);
        let Some(session) = self.all.get(&id) else {
            return;
        };
        self.tolerant -= usize::from(!session.isolates());
        self.special.count(session, Count::minus);
        if let Connection::Detached { until } = session.connection {
            self.deadlines.remove(&(until, id));
        }
    }
}

fn clamp(window: Window) -> Window {
    Window {
        messages: window.messages.min(IN_FLIGHT_MAX),
        bytes: window.bytes,
    }
}
