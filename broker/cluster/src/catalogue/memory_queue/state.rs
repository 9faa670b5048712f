//! The engine of one queue in memory, with the bodies of its messages. Each command is applied at
//! once. The time of day is that of the declaration plus the time since, so no clock can jump.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use millrace_engine::catalogue::{Declared, DeclaredSpec};
use millrace_engine::command::{
    BatchHeader, Change, Command, Entry, LeaseId, Settle, Settlement, Sharing, Usage, Window,
};
use millrace_engine::marks::{Mark, Marks};
use millrace_engine::outcome::{BodyChange, Delivery, Effect, Outcome};
use millrace_engine::spec::{DeadLetters, QueueRules, QueueSpec};
use millrace_engine::{SESSION_TTL_MS_MAX, Semantics, Shard};
use millrace_node::{Delivered, OpenConsumer, QueueCounts, Receive, SettleTag};
use millrace_types::{
    Elapsed, ErrorCode, LogId, LogIndex, Offset, Refusal, SessionId, ShardId, Stamp, Wall,
};

use super::tag::MemoryTag;
use crate::base::memory::Reservation;
pub(crate) use crate::base::system::{millis, wall_now};

/// Upper bound for the messages of one queue in memory, with their overhead.
const BYTES_MAX: u64 = 4 << 20;
/// Approximate memory of a message beside its encoding.
const OVERHEAD_BYTES: u64 = 256;
/// The only log of the engine.
const LOG: LogId = LogId::new(1);
/// Upper bound for the ticks after one command. The next command goes on with what is left.
const TICKS_MAX: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Takes messages.
    Open,
    /// Has refused a message, and so refuses all later ones, which must not overtake it.
    Full,
    /// An ordinary queue of the same name takes the messages.
    Listed,
    Deleted,
}

pub(crate) struct MemoryState {
    pub(crate) phase: Phase,
    /// True while a task ends what is due.
    pub(crate) has_timer: bool,
    shard: Shard,
    began: (Instant, Wall),
    bodies: BTreeMap<Offset, MemoryBody>,
    bytes: u64,
    /// The leases of each session that its client has not got yet.
    unsent: BTreeMap<SessionId, VecDeque<Delivery>>,
}

struct MemoryBody {
    message: Bytes,
    stored_at: Wall,
    _memory: Reservation,
}

impl MemoryState {
    /// `None` unless the queue is exclusive, delivers in order of arrival, and has no limits and no
    /// target for dead letters. Other settings would have to span the listed queue, too.
    pub(crate) fn new(declared: &Declared) -> Option<Self> {
        let spec = plain_spec(declared)?;
        let wall = wall_now();
        let mut state = Self {
            phase: Phase::Open,
            has_timer: false,
            shard: Shard::new(ShardId::new(1)),
            began: (Instant::now(), wall),
            bodies: BTreeMap::new(),
            bytes: 0,
            unsent: BTreeMap::new(),
        };
        let semantics = Semantics::Current;
        state.apply(Command::Upgrade { semantics }).ok()?;
        let configure = Command::ConfigureQueue {
            log: LOG,
            address: declared.address.clone(),
            revision: 1,
            spec,
            dead_letters: DeadLetters::Dropped,
            role: None,
        };
        state.apply(configure).ok().map(|_| state)
    }

    /// Stores a message, and returns false if the listed queue has to take it.
    pub(crate) fn publish(
        &mut self,
        message: Bytes,
        ttl_ms: Option<u64>,
        lend: impl FnOnce(u64) -> Option<Reservation>,
    ) -> bool {
        if self.phase != Phase::Open {
            return false;
        }
        let (stamp, cost) = (self.stamp(), cost(&message));
        let Some(memory) = lend(cost).filter(|_| self.bytes + cost <= BYTES_MAX) else {
            self.phase = Phase::Full;
            return false;
        };
        // A time to live of 0 lasts a millisecond, so that a consumer that is ready gets it.
        let expires = ttl_ms.map(|ttl_ms| stamp.wall.plus_millis(ttl_ms.max(1)));
        let batch = BatchHeader {
            count: 1,
            bytes: message.len() as u64,
            marks: Marks::new([Mark {
                expires,
                ..Mark::default()
            }]),
            ..BatchHeader::default()
        };
        let body = MemoryBody {
            message,
            stored_at: stamp.wall,
            _memory: memory,
        };
        let (log, dedup) = (LOG, None);
        let outcome = self.step(stamp, Command::Publish { log, batch, dedup }, Some(body));
        if matches!(outcome, Outcome::Refused(_)) {
            self.phase = Phase::Full;
        }
        self.phase == Phase::Open
    }

    pub(crate) fn open(&mut self, open: &OpenConsumer, window: u32) -> Result<SessionId, Refusal> {
        let session = self.new_holder();
        let command = Command::OpenSession {
            session,
            queue: LOG,
            consumer: String::new(),
            window: of_messages(window),
            ttl_ms: SESSION_TTL_MS_MAX,
            lease_ms: open.lease.map(millis),
            policy: open.policy,
            user: None,
            sharing: Sharing {
                is_exclusive: open.options.exclusive,
                priority: open.options.priority,
            },
            selector: None,
            prefetches: false,
        };
        self.apply(command).map(|_| session)
    }

    pub(crate) fn set_window(&mut self, session: SessionId, messages: u32) {
        let window = of_messages(messages);
        // A session that has ended needs no window.
        self.apply(Command::SetWindow { session, window }).ok();
    }

    /// Stops the deliveries to a session, and takes back those that its client has not got.
    pub(crate) fn cancel(&mut self, session: SessionId) {
        let (queue, usage) = (LOG, Some(Usage::Cancelled(session)));
        // The commands fail only if the queue is gone.
        self.apply(Command::NoteUse { queue, usage }).ok();
        let unsent = self.unsent.remove(&session).into_iter().flatten();
        let release = |delivery: Delivery| Settlement {
            owner: session,
            held: lease_of(&delivery),
            settle: Settle::Release { delay_ms: 0 },
            lease_ms: None,
        };
        let settlements = unsent.map(release).collect();
        self.apply(Command::Settle { queue, settlements }).ok();
    }

    pub(crate) fn close(&mut self, session: SessionId) {
        self.apply(Command::CloseSession { session }).ok();
        self.unsent.remove(&session);
    }

    /// Takes deliveries of a session, as `Consumer::next` does. `queue` is the number for the tags.
    pub(crate) fn take(
        &mut self,
        (queue, session): (u64, SessionId),
        room: impl Fn(u64) -> u64,
    ) -> Vec<Delivered> {
        let mut taken = Vec::new();
        if !self.unsent.contains_key(&session) {
            return taken;
        }
        let mut left = room(self.bytes.max(1));
        let mut unsent = self.unsent.remove(&session).unwrap_or_default();
        while left > 0
            && let Some(delivery) = unsent.pop_front()
        {
            let delivered = self.delivered((queue, session), &delivery);
            let bytes = delivered.as_ref().map_or(0, |it| it.message.len() as u64);
            left = left.saturating_sub(bytes);
            taken.extend(delivered);
        }
        if !unsent.is_empty() {
            self.unsent.insert(session, unsent);
        }
        taken
    }

    pub(crate) fn receive(&mut self, queue: u64, receive: &Receive) -> Vec<Delivered> {
        let owner = self.new_holder();
        let acquired = self.apply(Command::Acquire {
            queue: LOG,
            owner,
            messages_max: receive.messages_max,
            bytes_max: receive.bytes_max,
            lease_ms: receive.lease.map(millis),
            policy: receive.policy,
            waiting: 0,
            call: None,
        });
        let Ok(Outcome::Acquired(deliveries)) = acquired else {
            return Vec::new();
        };
        let delivered = |delivery| self.delivered((queue, owner), delivery);
        deliveries.iter().filter_map(delivered).collect()
    }

    pub(crate) fn settle(&mut self, tag: MemoryTag, wanted: &SettleTag) -> Result<(), Refusal> {
        let settlements = vec![Settlement {
            owner: tag.holder,
            held: tag.held,
            settle: wanted.settle.clone(),
            lease_ms: wanted.lease.map(millis),
        }];
        let queue = LOG;
        match self.apply(Command::Settle { queue, settlements })? {
            Outcome::Settled(results) => results.into_iter().collect(),
            _ => Ok(()),
        }
    }

    /// Returns the number of messages that were removed.
    pub(crate) fn purge(&mut self) -> u64 {
        let (queue, change) = (LOG, Some(Change::Purge));
        match self.apply(Command::Manage { queue, change }) {
            Ok(Outcome::Numbered(removed)) => removed,
            _ => 0,
        }
    }

    pub(crate) fn delete(&mut self) {
        self.phase = Phase::Deleted;
        (self.bodies, self.unsent) = Default::default();
        self.bytes = 0;
    }

    /// Ends the leases and messages that are due.
    pub(crate) fn tick(&mut self) {
        self.apply(Command::Tick).ok();
    }

    pub(crate) fn counts(&self) -> QueueCounts {
        let stats = self.shard.queue(LOG).map(|queue| queue.stats());
        stats.map_or_else(QueueCounts::default, |stats| QueueCounts {
            ready: stats.ready,
            consumers: stats.consumers,
        })
    }

    /// Number of messages that are not settled.
    pub(crate) fn messages(&self) -> usize {
        self.bodies.len()
    }

    /// Number of messages that a session has in flight.
    pub(crate) fn held(&self, session: SessionId) -> usize {
        let queue = self.shard.queue(LOG);
        queue.and_then(|it| it.session_holds(session)).unwrap_or(0)
    }

    /// True if there is no message, and none will come.
    pub(crate) fn is_spent(&self) -> bool {
        matches!(self.phase, Phase::Listed | Phase::Deleted) && self.bodies.is_empty()
    }

    /// True if something will end by time.
    pub(crate) fn has_deadline(&self) -> bool {
        let deadline = self.shard.next_deadline();
        !self.bodies.is_empty() && deadline.is_some_and(|at| at.as_millis() < u64::MAX / 2)
    }

    fn apply(&mut self, command: Command) -> Result<Outcome, Refusal> {
        if self.phase == Phase::Deleted {
            return Err(deleted());
        }
        let stamp = self.stamp();
        let outcome = self.step(stamp, command, None);
        for _ in 0..TICKS_MAX {
            let deadline = self.shard.next_deadline();
            if deadline.is_none_or(|at| at > stamp.elapsed) || self.phase == Phase::Deleted {
                break;
            }
            self.step(stamp, Command::Tick, None);
        }
        match outcome {
            Outcome::Refused(refusal) => Err(refusal),
            outcome => Ok(outcome),
        }
    }

    /// Applies one entry. `body` is that of a publish.
    fn step(&mut self, stamp: Stamp, command: Command, mut body: Option<MemoryBody>) -> Outcome {
        let index = LogIndex::new(self.shard.applied().get() + 1);
        let applied = self.shard.apply(index, &Entry::new(stamp, command));
        for change in applied.bodies {
            match change {
                BodyChange::Store { offsets, .. } => {
                    self.bytes += body.as_ref().map_or(0, |body| cost(&body.message));
                    self.bodies
                        .extend(body.take().map(|it| (offsets.start, it)));
                }
                BodyChange::Discard { offsets, .. } => {
                    let discarded = self.bodies.extract_if(offsets, |_, _| true);
                    self.bytes -= discarded.map(|(_, it)| cost(&it.message)).sum::<u64>();
                }
                BodyChange::DiscardAll { .. } => self.delete(),
                // Only partitions are compacted.
                BodyChange::Thin { .. } => {}
            }
        }
        for effect in applied.effects {
            match effect {
                Effect::Deliver {
                    session,
                    deliveries,
                    ..
                } => self.unsent.entry(session).or_default().extend(deliveries),
                Effect::Abandoned { .. } => self.delete(),
                _ => {}
            }
        }
        applied.outcome
    }

    fn delivered(
        &self,
        (queue, holder): (u64, SessionId),
        delivery: &Delivery,
    ) -> Option<Delivered> {
        let (body, held) = (self.bodies.get(&delivery.offset)?, lease_of(delivery));
        let left = |expires: Wall| expires.millis_since(self.stamp().wall);
        let tag = MemoryTag {
            queue,
            holder,
            held,
        };
        Some(Delivered {
            tag: tag.encode(),
            offset: delivery.offset,
            attempts: delivery.attempts,
            is_last_attempt: delivery.is_last_attempt,
            acquired: delivery.acquired,
            lease: Duration::from_millis(delivery.lease_ms),
            time_left: delivery.expires.map(left).map(Duration::from_millis),
            stored_at: body.stored_at,
            first_delivered_at: delivery.first_delivered,
            message: body.message.clone(),
            may_be_seen: delivery.may_be_seen,
        })
    }

    /// An id for the session or call of the next command.
    fn new_holder(&self) -> SessionId {
        SessionId::new(self.shard.applied().get())
    }

    fn stamp(&self) -> Stamp {
        let elapsed = millis(self.began.0.elapsed());
        Stamp {
            wall: self.began.1.plus_millis(elapsed),
            elapsed: Elapsed::from_millis(elapsed),
        }
    }
}

pub(crate) fn deleted() -> Refusal {
    Refusal::new(ErrorCode::NoSuchQueue, "the queue was deleted")
}

fn plain_spec(declared: &Declared) -> Option<QueueSpec> {
    let DeclaredSpec::Queue(queue) = &declared.spec else {
        return None;
    };
    let (rules, limits) = (queue.rules, &queue.limits);
    let plain = QueueRules {
        ttl_ms: rules.ttl_ms,
        auto_delete: rules.auto_delete,
        owner: Some(rules.owner?),
        drops_dead: true,
        priorities: Some(0),
        // Neither has an effect without limits.
        overflow: rules.overflow,
        excludes_in_flight: rules.excludes_in_flight,
        ..QueueRules::default()
    };
    let is_unlimited = limits.messages_max.is_none() && limits.bytes_max.is_none();
    let takes_all = u64::from(limits.message_bytes_max) >= BYTES_MAX;
    (rules == plain && is_unlimited && takes_all && queue.bindings.is_empty()).then(|| QueueSpec {
        lease_ms: queue.lease_ms,
        in_flight_max: queue.in_flight_max,
        deliveries_max: queue.deliveries_max,
        backoff_initial_ms: queue.backoff_initial_ms,
        backoff_max_ms: queue.backoff_max_ms,
        backoff_factor_milli: queue.backoff_factor_milli,
        message_bytes_max: limits.message_bytes_max,
        dedup_ms: queue.dedup_ms,
        rules,
        ..QueueSpec::default()
    })
}

const fn of_messages(messages: u32) -> Window {
    let bytes = BYTES_MAX;
    Window { messages, bytes }
}

const fn lease_of(delivery: &Delivery) -> LeaseId {
    LeaseId {
        offset: delivery.offset,
        acquired: delivery.acquired,
    }
}

const fn cost(message: &Bytes) -> u64 {
    message.len() as u64 + OVERHEAD_BYTES
}
