//! A simple model of a queue: a list of all messages, which each query searches. It follows the
//! deliveries of the engine and panics if one was not allowed.

use millrace_engine::command::{Blame, LeaseId, Settle, Window};
use millrace_engine::outcome::{Delivery, MessageState, MessageView};
use millrace_types::Offset;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Place {
    Ready,
    Delayed {
        until: u64,
    },
    Leased {
        owner: u64,
        deadline: u64,
        sent: bool,
    },
    Dying,
    Done,
}

#[derive(Clone, Debug)]
pub(crate) struct Message {
    pub(crate) place: Place,
    pub(crate) attempts: u32,
    pub(crate) acquired: u32,
    /// Length of the latest lease.
    pub(crate) lease_ms: u64,
    pub(crate) is_suspect: bool,
    /// What the end of the present lease means.
    pub(crate) blame: Blame,
    /// Owner of the latest lease, if that ended without a settlement and the leader decided what
    /// this means.
    pub(crate) lapsed: Option<u64>,
}

#[derive(Clone, Debug)]
pub(crate) struct Session {
    pub(crate) id: u64,
    pub(crate) epoch: u32,
    pub(crate) window: Window,
    pub(crate) attached: bool,
    pub(crate) until: u64,
    /// Length of the session's leases; `None` stands for the queue's own.
    pub(crate) lease_ms: Option<u64>,
}

/// Settings that the model shares with the engine.
pub(crate) const LEASE_MS: u64 = 1000;
pub(crate) const DELIVERIES_MAX: u32 = 3;
pub(crate) const IN_FLIGHT_MAX: usize = 12;
pub(crate) const MESSAGES_MAX: usize = 40;
pub(crate) const TTL_MS: u64 = 1500;
pub(crate) const MESSAGE_BYTES: u64 = 100;
/// A tenth of these delays is less than a millisecond, so there is no jitter.
const BACKOFF_MS: [u64; 3] = [3, 6, 9];

#[derive(Clone, Debug, Default)]
pub(crate) struct Naive {
    pub(crate) now: u64,
    pub(crate) messages: Vec<Message>,
    pub(crate) sessions: Vec<Session>,
    /// Offsets of dead letters in the order of their death; never shortened.
    pub(crate) dead: Vec<usize>,
    pub(crate) confirmed: usize,
    pub(crate) frozen: bool,
    pub(crate) cursor: u64,
    pub(crate) received: u64,
}

impl Naive {
    pub(crate) fn count(&self, is: impl Fn(Place) -> bool) -> usize {
        self.messages.iter().filter(|m| is(m.place)).count()
    }

    pub(crate) fn leased(&self) -> usize {
        self.count(|place| matches!(place, Place::Leased { .. }))
    }

    pub(crate) fn held_by(&self, id: u64) -> u64 {
        self.count(|place| matches!(place, Place::Leased { owner, .. } if owner == id)) as u64
    }

    pub(crate) fn unsettled(&self) -> usize {
        self.count(|place| place != Place::Done)
    }

    pub(crate) fn append(&mut self, count: u32) {
        for _ in 0..count {
            self.messages.push(Message {
                place: Place::Ready,
                attempts: 0,
                acquired: 0,
                lease_ms: 0,
                is_suspect: false,
                blame: Blame::Undecided,
                lapsed: None,
            });
        }
    }

    /// The next message that is not a suspect: returned messages first, then those that were never
    /// delivered, both in order of offset.
    fn front(&self) -> Option<usize> {
        let ready = |m: &&Message| m.place == Place::Ready && !m.is_suspect;
        let mut all = self.messages.iter();
        let returned = all.position(|m| ready(&m) && m.acquired > 0);
        returned.or_else(|| self.messages.iter().position(|m| ready(&m)))
    }

    /// The next suspect that may be delivered.
    pub(crate) fn front_suspect(&self) -> Option<usize> {
        let is_leased = |m: &&Message| matches!(m.place, Place::Leased { .. });
        let suspects = self.messages.iter().filter(|m| m.is_suspect);
        let attached = self.sessions.iter().filter(|s| s.attached).count();
        let is_free = suspects.filter(is_leased).count() < (attached / 4).max(1);
        let may = is_free && !self.frozen && self.leased() < IN_FLIGHT_MAX;
        let mut all = self.messages.iter();
        let front = all.position(|m| m.is_suspect && m.place == Place::Ready);
        front.filter(|_| may)
    }

    /// Number of messages that may be delivered together with others.
    pub(crate) fn ready_together(&self) -> usize {
        let suspects = self.messages.iter().filter(|m| m.is_suspect).count();
        let ready = |m: &&Message| m.place == Place::Ready && !m.is_suspect;
        match suspects < IN_FLIGHT_MAX {
            true => self.messages.iter().filter(ready).count(),
            false => 0,
        }
    }

    /// Whether a session holds a suspect, and therefore gets no more messages.
    fn has_suspect(&self, id: u64) -> bool {
        let holds = |m: &Message| matches!(m.place, Place::Leased { owner, .. } if owner == id);
        self.messages.iter().any(|m| m.is_suspect && holds(m))
    }

    /// Applies one delivery of the engine to the model, and checks that it is the next message.
    pub(crate) fn hand_out(&mut self, owner: u64, delivery: &Delivery) {
        assert!(!self.frozen, "an orphan delivers nothing");
        assert!(self.leased() < IN_FLIGHT_MAX, "too many in flight");
        let offset = usize::try_from(delivery.offset.get()).unwrap();
        let session = self.sessions.iter().find(|session| session.id == owner);
        // A real `Receive` call has an id of its own, but the model's calls share a few. Each call
        // is checked for a lone suspect where it is made.
        let is_call = session.is_none();
        if self.messages[offset].is_suspect {
            assert_eq!(self.front_suspect(), Some(offset));
            assert!(is_call || self.held_by(owner) == 0, "a suspect has company");
        } else {
            assert!(self.ready_together() > 0, "there are too many suspects");
            assert!(
                is_call || !self.has_suspect(owner),
                "a suspect gets company"
            );
        }
        let lease_ms = session.and_then(|session| session.lease_ms);
        assert_eq!(delivery.lease_ms, lease_ms.unwrap_or(LEASE_MS));
        let message = &mut self.messages[offset];
        message.lease_ms = delivery.lease_ms;
        assert_eq!(message.place, Place::Ready, "{offset} is not to be had");
        message.acquired += 1;
        (message.blame, message.lapsed) = (Blame::Undecided, None);
        assert_eq!(
            (delivery.acquired, delivery.attempts),
            (message.acquired, message.attempts)
        );
        let deadline = self.now + delivery.lease_ms;
        // A message for a `Receive` call is in its answer; a message for a session is yet to be
        // sent.
        let sent = session.is_none();
        message.place = Place::Leased {
            owner,
            deadline,
            sent,
        };
    }

    /// Applies all deliveries of one command to the model, and checks that they are the next
    /// messages. Suspects come first.
    pub(crate) fn hand_out_all(&mut self, mut handed: Vec<(u64, Delivery)>) {
        handed.sort_by_key(|(_, delivery)| delivery.offset);
        let is_suspect = |at: u64| self.messages[usize::try_from(at).unwrap()].is_suspect;
        let (suspects, others): (Vec<_>, Vec<_>) = handed
            .into_iter()
            .partition(|(_, delivery)| is_suspect(delivery.offset.get()));
        for (owner, delivery) in suspects {
            self.hand_out(owner, &delivery);
        }
        handed = others;
        for _ in 0..handed.len() {
            let front = self.front().unwrap() as u64;
            let next = handed.iter().position(|(_, d)| d.offset.get() == front);
            let (owner, delivery) = handed.remove(next.unwrap());
            self.hand_out(owner, &delivery);
        }
    }

    /// Checks that no session with room waits while there are messages to deliver, except for one
    /// that is reserved for a suspect.
    pub(crate) fn check_nobody_waits(&self) {
        let (suspect, mut reserved) = (self.front_suspect(), 0);
        for session in &self.sessions {
            let (id, is_idle) = (session.id, self.held_by(session.id) == 0);
            let has_room = session.attached && self.fits(session, 1) && !self.has_suspect(id);
            let can_try = has_room && is_idle && suspect.is_some();
            assert!(!can_try, "session {id} could have a suspect");
            let possible = !self.frozen && self.leased() < IN_FLIGHT_MAX;
            if has_room && possible && self.ready_together() > 0 {
                reserved += 1;
                assert!(suspect.is_some(), "session {id} waits for nothing");
            }
        }
        assert!(reserved <= 1, "{reserved} sessions wait for a suspect");
    }

    /// Whether a session has room for `more` messages.
    pub(crate) fn fits(&self, session: &Session, more: u64) -> bool {
        let after = self.held_by(session.id) + more;
        after <= u64::from(session.window.messages)
            && (after <= 1 || after * MESSAGE_BYTES <= session.window.bytes)
    }

    pub(crate) fn expire(&mut self) {
        let now = self.now;
        let expired = |s: &&Session| !s.attached && s.until <= now;
        let gone = self.sessions.iter().filter(expired);
        let mut gone: Vec<(u64, u64)> = gone.map(|s| (s.until, s.id)).collect();
        gone.sort_unstable();
        for (_, id) in gone {
            for offset in 0..self.messages.len() {
                let message = &self.messages[offset];
                let is_own = matches!(message.place, Place::Leased { owner, .. } if owner == id);
                if is_own && message.blame != Blame::Undecided {
                    self.lapse(offset);
                }
            }
            self.close(id);
        }
        if self.frozen {
            return;
        }
        let mut due: Vec<(u64, usize)> = Vec::new();
        for (offset, message) in self.messages.iter().enumerate() {
            match message.place {
                Place::Delayed { until } if until <= now => due.push((until, offset)),
                Place::Leased { deadline, .. } if deadline <= now => due.push((deadline, offset)),
                _ => {}
            }
        }
        due.sort_unstable();
        for (_, offset) in due {
            match self.messages[offset].place {
                Place::Leased { .. } => self.lapse(offset),
                _ => self.messages[offset].place = Place::Ready,
            }
        }
    }

    /// Ends a lease that was not settled.
    fn lapse(&mut self, offset: usize) {
        let message = &mut self.messages[offset];
        let Place::Leased { owner, sent, .. } = message.place else {
            panic!("{message:?} is not leased");
        };
        let blame = std::mem::take(&mut message.blame);
        if blame != Blame::Undecided {
            message.lapsed = Some(owner);
            let session = self.sessions.iter_mut().find(|s| s.id == owner);
            session.into_iter().for_each(|s| s.window.messages = 0);
        }
        match blame {
            Blame::Undecided | Blame::Failed if sent => self.fail(offset, None),
            Blame::Suspected if sent => {
                message.is_suspect = true;
                message.place = Place::Ready;
            }
            _ => message.place = Place::Ready,
        }
    }

    /// Returns the messages that a session has leased and that were not sent.
    pub(crate) fn release_unsent(&mut self, id: u64) {
        for message in &mut self.messages {
            if matches!(message.place, Place::Leased { owner, sent: false, .. } if owner == id) {
                message.place = Place::Ready;
            }
        }
    }

    /// Marks a message as sent and records what the end of its lease means, if the owner still has
    /// this lease.
    pub(crate) fn note_sent(&mut self, id: u64, held: LeaseId, blame: Blame) {
        let offset = usize::try_from(held.offset.get()).unwrap();
        if let Some(message) = self.messages.get_mut(offset)
            && message.acquired == held.acquired
            && let Place::Leased { owner, sent, .. } = &mut message.place
            && *owner == id
        {
            *sent = true;
            message.blame = match blame {
                Blame::Suspected if message.is_suspect => Blame::Failed,
                blame => blame,
            };
        }
    }

    pub(crate) fn close(&mut self, id: u64) {
        self.sessions.retain(|s| s.id != id);
        for message in &mut self.messages {
            if matches!(message.place, Place::Leased { owner, .. } if owner == id) {
                message.place = Place::Ready;
            }
        }
    }

    fn fail(&mut self, offset: usize, delay_ms: Option<u64>) {
        let message = &mut self.messages[offset];
        message.attempts += 1;
        if message.attempts >= DELIVERIES_MAX {
            return self.die(offset);
        }
        let backoff = BACKOFF_MS[message.attempts as usize - 1];
        self.put_back(offset, delay_ms.unwrap_or(backoff));
    }

    fn die(&mut self, offset: usize) {
        let message = &mut self.messages[offset];
        message.place = Place::Dying;
        (message.is_suspect, message.lapsed) = (false, None);
        self.dead.push(offset);
    }

    fn put_back(&mut self, offset: usize, delay_ms: u64) {
        let until = self.now + delay_ms;
        self.messages[offset].place = if delay_ms == 0 {
            Place::Ready
        } else {
            Place::Delayed { until }
        };
    }

    /// Settles a lease and returns whether it existed.
    pub(crate) fn settle(&mut self, by: u64, held: LeaseId, settle: &Settle) -> bool {
        let offset = usize::try_from(held.offset.get()).unwrap();
        let now = self.now;
        let Some(message) = self.messages.get_mut(offset) else {
            return false;
        };
        match message.place {
            Place::Leased { owner, .. } if owner == by && message.acquired == held.acquired => {}
            // The lease has ended, and the message was not delivered again since.
            Place::Ready | Place::Delayed { .. }
                if message.lapsed == Some(by)
                    && message.acquired == held.acquired
                    && matches!(settle, Settle::Accept | Settle::Reject { .. }) => {}
            _ => return false,
        }
        match settle {
            Settle::Accept => message.place = Place::Done,
            Settle::Release { delay_ms } => self.put_back(offset, *delay_ms),
            Settle::Retry { delay_ms, .. } => {
                message.is_suspect = false;
                self.fail(offset, *delay_ms);
            }
            Settle::Reject { .. } => {
                message.attempts += 1;
                self.die(offset);
            }
            Settle::Extend => {
                let deadline = now + message.lease_ms;
                message.blame = Blame::Undecided;
                message.place = Place::Leased {
                    owner: by,
                    deadline,
                    sent: true,
                };
            }
        }
        true
    }

    pub(crate) fn confirm(&mut self, number: usize) {
        for offset in &self.dead[self.confirmed.min(number)..number] {
            self.messages[*offset].place = Place::Done;
        }
        self.confirmed = self.confirmed.max(number);
    }

    pub(crate) fn restart_leases(&mut self) {
        for message in &mut self.messages {
            if let Place::Leased { deadline, .. } = &mut message.place {
                *deadline = self.now + message.lease_ms;
                message.blame = Blame::Undecided;
            }
        }
    }

    pub(crate) fn view(&self, offset: usize) -> Option<MessageView> {
        let message = self.messages.get(offset)?;
        Some(MessageView {
            offset: Offset::new(offset as u64),
            state: match message.place {
                Place::Ready => MessageState::Ready,
                Place::Delayed { .. } => MessageState::Delayed,
                Place::Leased { .. } => MessageState::InFlight,
                Place::Dying => MessageState::Dying,
                Place::Done => return None,
            },
            attempts: message.attempts,
            acquired: message.acquired,
        })
    }

    /// When the next lease, delay or session ends.
    pub(crate) fn next_deadline(&self) -> Option<u64> {
        let messages = self.messages.iter().filter_map(|m| match m.place {
            Place::Delayed { until } => Some(until),
            Place::Leased { deadline, .. } => Some(deadline),
            Place::Ready | Place::Dying | Place::Done => None,
        });
        let messages = if self.frozen { None } else { messages.min() };
        let detached = self.sessions.iter().filter(|s| !s.attached);
        let sessions = detached.map(|s| s.until).min();
        messages.into_iter().chain(sessions).min()
    }
}
