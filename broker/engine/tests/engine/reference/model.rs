//! The model of one queue: a list of messages, which every query searches. This file has their
//! states, the passing of time, and the ways out.

mod admission;
mod comparison;
mod delivery;
mod failure;
mod sharing;
mod time;
mod usage;

use std::collections::{BTreeMap, BTreeSet};

use millrace_engine::command::{Blame, Sharing};
use millrace_engine::spec::{DeadLetters, Ordering, Paused, QueueSpec};
use millrace_engine::{Exit, ExitCounts, FailurePolicy};
use millrace_types::LogId;

use super::Effects;
use super::dimensions::Dimension;
pub(super) use delivery::Consumer;

/// The clocks, in milliseconds.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Now {
    pub(super) elapsed: u64,
    pub(super) wall: u64,
    /// While the clock is not proven: the time of day before it jumped, and by how much.
    pub(super) skip: Option<(u64, u64)>,
}

/// A message as its publisher wrote it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Body {
    pub(super) size: u32,
    pub(super) key: Option<u8>,
    pub(super) priority: u8,
    pub(super) deliver_at: Option<u64>,
    pub(super) ttl: Option<u64>,
    /// Time of day at which it was stored first.
    pub(super) stored: u64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Lease {
    pub(super) holder: Consumer,
    pub(super) until: u64,
    pub(super) length: u64,
    /// The latest verdict of the leader.
    pub(super) blame: Blame,
}

/// The destination of a message that is leaving.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Route {
    Dead,
    To(LogId),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum State {
    /// Not due, ready, waiting for its key, or overdue.
    Waiting,
    InFlight(Lease),
    Backoff {
        until: u64,
    },
    Parked,
    Leaving {
        route: Route,
        since_entry: u64,
    },
}

#[derive(Clone, Debug)]
pub(super) struct Message {
    pub(super) offset: u64,
    pub(super) body: Body,
    pub(super) state: State,
    pub(super) deliveries: u32,
    /// The consumer that had the message last, until it has settled it for good.
    pub(super) last_holder: Option<Consumer>,
    /// Key and priority, as far as this queue heeds them.
    key: Option<u8>,
    priority: u8,
    entered: u64,
    own_due: Option<u64>,
    due: u64,
    is_due: bool,
    /// The entry whose command gave it back last.
    returned_at: u64,
    /// When its time to live began and when it ends: its own or that of the queue, whichever ends
    /// first by the clock.
    life: Option<(u64, u64)>,
    /// True while it has expired only by a clock that is not proven, and no consumer holds it.
    is_overdue: bool,
    /// True if it has its place in an ordered queue, and waits only for the queue's delay.
    is_in_line: bool,
    /// Position in the line of its key: the offset that it stands at or before, and its turn there.
    /// `None` until it has joined that line.
    place: Option<(u64, u64)>,
    /// Messages from this offset on have come after it, even after its own due time.
    arrival: u64,
    failures: u32,
    /// The policy of its latest delivery.
    policy: FailurePolicy,
    /// How often a consumer lost it together with others, and did not say what it had begun.
    losses: u32,
    /// True if a single consumer held it when it lost its turn.
    is_handed_over: bool,
}

impl Message {
    pub(super) const fn lease(&self) -> Option<Lease> {
        match self.state {
            State::InFlight(lease) => Some(lease),
            _ => None,
        }
    }

    pub(super) const fn route(&self) -> Option<Route> {
        match self.state {
            State::Leaving { route, .. } => Some(route),
            _ => None,
        }
    }

    /// Neither in flight nor leaving.
    const fn is_at_rest(&self) -> bool {
        self.lease().is_none() && self.route().is_none()
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Session {
    pub(super) consumer: Consumer,
    pub(super) epoch: u32,
    pub(super) window: u32,
    /// Without a connection: when the session runs out.
    pub(super) ends: Option<u64>,
    /// True if it has let a lease end, and the leader has not opened its window since.
    pub(super) is_stalled: bool,
    /// True if that lease was the last one that it had as the single consumer.
    pub(super) has_lost_turn: bool,
    pub(super) sharing: Sharing,
    /// True if it can only settle what it holds.
    pub(super) is_cancelled: bool,
    /// With a selector: it matches the offsets that leave this remainder by 2.
    pub(super) parity: Option<u64>,
}

impl Session {
    pub(super) fn selects(&self, offset: u64) -> bool {
        self.parity.is_none_or(|parity| offset % 2 == parity)
    }
}

#[derive(Clone)]
pub(super) struct Model {
    pub(super) spec: QueueSpec,
    pub(super) dead_letters: DeadLetters,
    /// The pause that a person has set.
    pub(super) pause: Paused,
    pub(super) now: Now,
    /// Index of the latest entry.
    pub(super) entry: u64,
    pub(super) messages: Vec<Message>,
    pub(super) entered: u64,
    pub(super) sessions: Vec<Session>,
    /// For each dedup id: the offset of its message, and when the id is forgotten.
    pub(super) dedup_ids: BTreeMap<u8, (u64, u64)>,
    /// True if a call has got nothing, and has not been woken since.
    pub(super) has_waiting_call: bool,
    pub(super) effects: Effects,
    pub(super) usage: usage::UseState,
    left: ExitCounts,
    places: u64,
    /// The single consumer that has the turn.
    turn: Option<u64>,
    /// Streams and keys of refused publishes.
    refused: BTreeSet<(u64, u8)>,
    /// If the last delivery had to choose between oldest and most urgent: whether the oldest won.
    pub(super) chose_oldest: Option<bool>,
}

impl Model {
    pub(super) fn new(spec: QueueSpec, dead_letters: DeadLetters) -> Self {
        Self {
            spec,
            dead_letters,
            pause: Paused::Nothing,
            now: Now::default(),
            entry: 0,
            messages: Vec::new(),
            entered: 0,
            sessions: Vec::new(),
            dedup_ids: BTreeMap::new(),
            has_waiting_call: false,
            effects: Effects::new(),
            usage: Default::default(),
            left: ExitCounts::default(),
            places: 0,
            turn: None,
            refused: BTreeSet::new(),
            chose_oldest: None,
        }
    }

    pub(super) fn find(&self, offset: u64) -> Option<&Message> {
        self.messages.iter().find(|it| it.offset == offset)
    }

    pub(super) fn message(&mut self, offset: u64) -> &mut Message {
        let found = self.messages.iter_mut().find(|it| it.offset == offset);
        found.unwrap()
    }

    pub(super) fn offsets(&self, wanted: impl Fn(&Message) -> bool) -> Vec<u64> {
        let found = self.messages.iter().filter(|it| wanted(it));
        found.map(|it| it.offset).collect()
    }

    pub(super) fn is_ordered(&self) -> bool {
        self.spec.rules.ordering == Ordering::Key
    }

    fn pauses(&self, part: Paused) -> bool {
        let stops = |pause| pause == part || pause == Paused::Everything;
        stops(self.pause) || stops(self.spec.rules.paused)
    }

    pub(super) fn end(&mut self, offset: u64, exit: Exit) {
        self.messages.retain(|it| it.offset != offset);
        self.left.add(exit, 1);
    }

    fn leave(&mut self, offset: u64, route: Route) {
        let since_entry = self.entry;
        let message = self.message(offset);
        (message.state, message.last_holder) = (State::Leaving { route, since_entry }, None);
        message.is_in_line = false;
    }

    /// Makes a dead letter of a message, or ends it if the queue has no dead letters.
    fn bury(&mut self, offset: u64, otherwise: Exit) {
        match self.dead_letters {
            DeadLetters::Dropped => {
                self.effects.insert(Dimension::DeadQueue);
                self.end(offset, otherwise);
            }
            DeadLetters::Waiting | DeadLetters::To(_) | DeadLetters::Routed => {
                self.leave(offset, Route::Dead);
            }
        }
    }

    /// Returns the number of messages removed. Those that are leaving stay, because they may have
    /// arrived in the other queue already.
    pub(super) fn purge(&mut self, with_in_flight: bool) -> u64 {
        let all = self.offsets(|it| it.is_at_rest() || with_in_flight && it.lease().is_some());
        for offset in &all {
            self.end(*offset, Exit::Purged);
        }
        all.len() as u64
    }

    pub(super) fn cancel(&mut self, offset: u64) -> bool {
        let is_allowed = self.find(offset).is_some_and(|it| {
            it.state == State::Parked || it.state == State::Waiting && it.deliveries == 0
        });
        if is_allowed {
            self.end(offset, Exit::Cancelled);
        }
        is_allowed
    }

    pub(super) fn retry_parked(&mut self) -> u64 {
        let all = self.offsets(|it| it.state == State::Parked);
        for offset in &all {
            let message = self.message(*offset);
            (message.state, message.failures) = (State::Waiting, 0);
            message.losses = message.losses.min(1);
        }
        all.len() as u64
    }

    pub(super) fn send(&mut self, offsets: &[u64], to: LogId) -> u64 {
        let all = self.offsets(|it| it.is_at_rest() && offsets.contains(&it.offset));
        for offset in &all {
            self.leave(*offset, Route::To(to));
        }
        all.len() as u64
    }
}
