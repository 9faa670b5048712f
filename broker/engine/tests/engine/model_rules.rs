//! Compares queues with rules with a simple model: priorities, delays, expiry, order by key,
//! overflow, purge and pause. The model is a list of all messages, which every query searches.

use millrace_engine::Shard;
use millrace_engine::command::{BatchHeader, Change, Command, LeaseId, Settle};
use millrace_engine::marks::{Mark, Marks, OrderKey};
use millrace_engine::outcome::{MessageState, Outcome};
use millrace_engine::spec::{Ordering, Overflow, Paused, QueueRules, QueueSpec};
use millrace_types::{PRIORITY_MAX, Wall};
use proptest::prelude::*;

use crate::support::{Bench, DEAD, EPOCH, QUEUE, at, held, queue_spec};

const OWNER: u64 = 7;
const DELIVERIES_MAX: u32 = 3;
const MESSAGES_MAX: u64 = 12;

#[derive(Clone, Debug)]
enum Step {
    Pass(u64),
    Publish(Vec<Asked>),
    Acquire(u32),
    Settle(prop::sample::Index, Settle),
    Purge,
    Cancel(prop::sample::Index),
    /// Retries one parked message, or all of them.
    Retry(Option<prop::sample::Index>),
    Pause(Paused),
    /// Starts to move some messages to another queue.
    Send(u64),
    /// Some of the moved messages arrive.
    Arrive(usize),
    /// The other queue was removed, so the moved messages return.
    TakeBack,
}

/// The mark that a message requests; times are relative to its publish.
#[derive(Clone, Copy, Debug)]
struct Asked {
    priority: u8,
    due: Option<u64>,
    expires: Option<u64>,
    key: Option<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Place {
    Waiting,
    Backoff { until: u64 },
    Leased,
    Parked,
    Dead,
    Gone,
}

#[derive(Clone, Copy, Debug)]
struct Message {
    place: Place,
    priority: u8,
    due: u64,
    expires: Option<u64>,
    key: Option<u8>,
    acquired: u32,
    attempts: u32,
    /// True if the message was delivered, or is being moved to another queue.
    is_touched: bool,
}

impl Message {
    /// Whether no consumer holds the message, and it is not on its way to another queue.
    fn is_free(&self) -> bool {
        matches!(
            self.place,
            Place::Waiting | Place::Backoff { .. } | Place::Parked
        )
    }
}

struct Model {
    rules: QueueRules,
    now: u64,
    messages: Vec<Message>,
    paused: Paused,
    credit: u32,
    /// Offsets of messages that are moved to another queue, and how many of them are known to have
    /// arrived.
    sent: Vec<usize>,
    arrived: usize,
}

impl Model {
    fn is_live(message: &Message) -> bool {
        !matches!(message.place, Place::Dead | Place::Gone)
    }

    fn count(&self, place: Place) -> u64 {
        let messages = self.messages.iter();
        messages.filter(|m| m.place == place).count() as u64
    }

    /// Applies everything that is due at the present time.
    fn expire(&mut self) {
        for offset in 0..self.messages.len() {
            let message = &mut self.messages[offset];
            let is_over = message.expires.is_some_and(|at| at <= self.now);
            match message.place {
                Place::Waiting | Place::Backoff { .. } | Place::Parked if is_over => {
                    self.end(offset, self.rules.buries_expired);
                }
                Place::Backoff { until } if until <= self.now => message.place = Place::Waiting,
                _ => {}
            }
        }
    }

    fn end(&mut self, offset: usize, buries: bool) {
        self.messages[offset].place = if buries { Place::Dead } else { Place::Gone };
    }

    /// Whether a message could be delivered now.
    fn is_ready(&self, offset: usize) -> bool {
        let message = &self.messages[offset];
        let key = message.key;
        let mut earlier = self.messages[..offset].iter();
        let is_blocked = key.is_some() && earlier.any(|m| m.key == key && Self::is_live(m));
        message.place == Place::Waiting && message.due <= self.now && !is_blocked
    }

    fn ready(&self) -> Vec<usize> {
        let all = 0..self.messages.len();
        all.filter(|offset| self.is_ready(*offset)).collect()
    }

    /// The next message to deliver.
    fn choose(&self) -> Option<usize> {
        let percent = self.rules.oldest_percent;
        let ready = self.ready().into_iter();
        if percent > 0 && self.credit + percent >= 100 {
            return ready.min();
        }
        ready.min_by_key(|offset| (PRIORITY_MAX - self.messages[*offset].priority, *offset))
    }

    /// Applies a publish to the model, and returns whether the queue accepts it.
    fn publish(&mut self, asked: &[Asked]) -> bool {
        let (now, rules) = (self.now, self.rules);
        let ordered = rules.ordering == Ordering::Key;
        if self.paused.stops_publishing() {
            return false;
        }
        if !self.make_room(asked.len() as u64) {
            return false;
        }
        for asked in asked {
            let own = asked.due.filter(|_| !ordered).map_or(0, |due| now + due);
            let due = own.max(now + rules.delay_ms);
            let lived = rules.ttl_ms.map(|ttl| due.max(now) + ttl);
            let own = asked.expires.map(|expires| now + expires);
            self.messages.push(Message {
                place: Place::Waiting,
                priority: if ordered { 0 } else { asked.priority },
                due,
                expires: own.into_iter().chain(lived).min(),
                key: asked.key.filter(|_| ordered),
                acquired: 0,
                attempts: 0,
                is_touched: false,
            });
        }
        true
    }

    fn make_room(&mut self, more: u64) -> bool {
        let all = self.messages.len() as u64 - self.count(Place::Gone);
        let unborn = |m: &Message| m.place == Place::Waiting && !m.is_touched;
        let is_delayed = |model: &Self, m: &Message| unborn(m) && m.due > model.now;
        let delayed = self.messages.iter().filter(|m| is_delayed(self, m)).count();
        let movable = match self.rules.overflow {
            Overflow::Reject => 0,
            _ => (self.ready().len() + delayed) as u64,
        };
        if all - movable + more > MESSAGES_MAX {
            return false;
        }
        if self.rules.overflow == Overflow::Reject {
            return true;
        }
        let buries = self.rules.overflow == Overflow::DeadLetter;
        loop {
            let leaving = if buries { self.count(Place::Dead) } else { 0 };
            let load = self.messages.len() as u64 - self.count(Place::Gone) - leaving;
            if load + more <= MESSAGES_MAX {
                return true;
            }
            let oldest = self.ready().into_iter().min();
            let delayed = self.messages.iter().position(|m| is_delayed(self, m));
            self.end(oldest.or(delayed).unwrap(), buries);
        }
    }

    fn settle(&mut self, offset: usize, settle: &Settle) {
        let now = self.now;
        let given_up = match self.rules.parks_failed {
            true => Place::Parked,
            false => Place::Dead,
        };
        let message = &mut self.messages[offset];
        let back = |delay_ms: u64| match delay_ms {
            0 => Place::Waiting,
            delay_ms => Place::Backoff {
                until: now + delay_ms,
            },
        };
        match settle {
            Settle::Accept => message.place = Place::Gone,
            Settle::Release { delay_ms } => message.place = back(*delay_ms),
            Settle::Retry { delay_ms, .. } => {
                message.attempts += 1;
                message.place = match message.attempts < DELIVERIES_MAX {
                    true => back(delay_ms.unwrap()),
                    false => given_up,
                };
            }
            Settle::Reject { .. } => {
                message.attempts += 1;
                message.place = given_up;
            }
            Settle::Extend => {}
        }
    }
}

struct Pair {
    bench: Bench,
    model: Model,
    leases: Vec<LeaseId>,
}

impl Pair {
    fn new(rules: QueueRules) -> Self {
        let spec = QueueSpec {
            rules,
            deliveries_max: DELIVERIES_MAX,
            messages_max: Some(MESSAGES_MAX),
            ..queue_spec()
        };
        Self {
            bench: Bench::new(spec),
            model: Model {
                rules,
                now: 0,
                messages: Vec::new(),
                paused: Paused::Nothing,
                credit: 0,
                sent: Vec::new(),
                arrived: 0,
            },
            leases: Vec::new(),
        }
    }

    fn step(&mut self, step: &Step) {
        if let Step::Pass(millis) = step {
            self.bench.now += millis;
            self.model.now += millis;
        }
        self.model.expire();
        match step {
            Step::Pass(_) => {}
            Step::Publish(asked) => self.publish(asked),
            Step::Acquire(max) => self.acquire(*max),
            Step::Settle(which, settle) => self.settle(which, settle),
            Step::Purge => self.purge(),
            Step::Cancel(which) => self.cancel(which),
            Step::Retry(which) => self.retry(which.as_ref()),
            Step::Pause(paused) => {
                self.manage(Change::Pause(*paused));
                self.model.paused = *paused;
            }
            Step::Send(which) => self.send(*which),
            Step::Arrive(more) => self.arrive(*more),
            Step::TakeBack => self.take_back(),
        }
        self.model.expire();
        // Messages that expired while a consumer held them end with the next entry.
        self.bench.pass(0);
        self.check();
    }

    fn manage(&mut self, change: Change) -> Outcome {
        let change = Some(change);
        let queue = QUEUE;
        self.bench.apply(Command::Manage { queue, change }).outcome
    }

    fn publish(&mut self, asked: &[Asked]) {
        let now = EPOCH + self.model.now;
        let mark = |asked: &Asked| Mark {
            priority: asked.priority,
            due: asked.due.map(|due| Wall::from_millis(now + due)),
            expires: asked.expires.map(|at| Wall::from_millis(now + at)),
            key: asked.key.map(|key| OrderKey::of(&[key])),
        };
        let marks = asked.iter().map(mark);
        let marks = match self.model.rules.ordering {
            Ordering::Key => Marks::with_keys(marks),
            Ordering::None => Marks::new(marks),
        };
        let applied = self.bench.apply(Command::Publish {
            log: QUEUE,
            batch: BatchHeader {
                count: u32::try_from(asked.len()).unwrap(),
                bytes: 100 * asked.len() as u64,
                marks,
                ..BatchHeader::default()
            },
            dedup: None,
        });
        let accepted = matches!(applied.outcome, Outcome::Appended(_));
        assert_eq!(accepted, self.model.publish(asked), "{applied:?}");
    }

    fn acquire(&mut self, max: u32) {
        let got = self.bench.acquire(OWNER, max);
        for delivery in &got {
            assert!(!self.model.paused.stops_delivery());
            let offset = self.model.choose().unwrap();
            assert_eq!(delivery.offset, at(offset as u64));
            let message = &mut self.model.messages[offset];
            (message.place, message.acquired) = (Place::Leased, message.acquired + 1);
            message.is_touched = true;
            assert_eq!(delivery.acquired, message.acquired);
            assert_eq!(delivery.attempts, message.attempts);
            self.leases.push(held(offset as u64, delivery.acquired));
            let percent = self.model.rules.oldest_percent;
            self.model.credit = (self.model.credit + percent) % 100;
        }
        let more = self.model.choose().is_some() && !self.model.paused.stops_delivery();
        assert!(got.len() == max as usize || !more, "{got:?} of {max}");
    }

    fn settle(&mut self, which: &prop::sample::Index, settle: &Settle) {
        if self.leases.is_empty() {
            return;
        }
        let lease = self.leases.swap_remove(which.index(self.leases.len()));
        self.bench.settled(OWNER, lease, settle.clone());
        let offset = usize::try_from(lease.offset.get()).unwrap();
        self.model.settle(offset, settle);
    }

    fn purge(&mut self) {
        let mut gone = 0;
        for message in &mut self.model.messages {
            if message.is_free() {
                message.place = Place::Gone;
                gone += 1;
            }
        }
        assert_eq!(self.manage(Change::Purge), Outcome::Numbered(gone));
        assert_eq!(self.manage(Change::Purge), Outcome::Numbered(0));
    }

    fn cancel(&mut self, which: &prop::sample::Index) {
        let offset = which.index(self.model.messages.len() + 1);
        let cancelled = self.manage(Change::Cancel {
            offset: at(offset as u64),
        });
        let message = self.model.messages.get_mut(offset);
        let is_possible = |m: &&mut Message| match m.place {
            Place::Waiting => !m.is_touched,
            place => place == Place::Parked,
        };
        let possible = message.filter(is_possible);
        assert_eq!(cancelled == Outcome::Done, possible.is_some());
        possible.into_iter().for_each(|m| m.place = Place::Gone);
    }

    fn retry(&mut self, which: Option<&prop::sample::Index>) {
        let one = which.map(|which| which.index(self.model.messages.len() + 1));
        let offset = one.map(|offset| at(offset as u64));
        let outcome = self.manage(Change::Retry { offset });
        let mut retried = 0;
        for (offset, message) in self.model.messages.iter_mut().enumerate() {
            if message.place == Place::Parked && one.is_none_or(|one| one == offset) {
                (message.place, message.attempts) = (Place::Waiting, 0);
                retried += 1;
            }
        }
        match outcome {
            Outcome::Numbered(count) => assert_eq!(count, retried),
            _ => assert!(one.is_some() && retried == 0, "{outcome:?}"),
        }
    }

    fn send(&mut self, which: u64) {
        let all = 0..self.model.messages.len();
        let some: Vec<usize> = all.filter(|n| which >> (n % 64) & 1 == 1).collect();
        let offsets = some.iter().map(|n| at(*n as u64)).collect();
        let outcome = self.manage(Change::Send { to: DEAD, offsets });
        let before = self.model.sent.len();
        for offset in some {
            let message = &mut self.model.messages[offset];
            if message.is_free() {
                (message.place, message.is_touched) = (Place::Dead, true);
                self.model.sent.push(offset);
            }
        }
        let sent = self.model.sent.len() - before;
        assert_eq!(outcome, Outcome::Numbered(sent as u64));
        let ready = self.bench.queue().sent_to(DEAD, usize::MAX);
        let waiting = self.model.sent[self.model.arrived..].iter();
        let waiting = waiting.zip(self.model.arrived as u64..);
        let waiting = waiting.map(|(offset, number)| (number, at(*offset as u64)));
        assert!(ready.iter().map(|one| (one.number, one.offset)).eq(waiting));
    }

    fn arrive(&mut self, more: usize) {
        let arrived = (self.model.arrived + more).min(self.model.sent.len());
        let number = arrived as u64;
        self.manage(Change::Arrived { to: DEAD, number });
        for offset in &self.model.sent[self.model.arrived..arrived] {
            self.model.messages[*offset].place = Place::Gone;
        }
        self.model.arrived = arrived;
    }

    fn take_back(&mut self) {
        // With order by key, returned messages wait behind leased ones with their key. The model
        // does not know that, so none are returned.
        if self.model.rules.ordering == Ordering::Key {
            return;
        }
        let arrived = self.model.arrived as u64;
        self.manage(Change::TakeBack { to: DEAD, arrived });
        for offset in self.model.sent.drain(..).skip(self.model.arrived) {
            let message = &mut self.model.messages[offset];
            (message.place, message.due, message.expires) = (Place::Waiting, 0, None);
        }
        self.model.arrived = 0;
    }

    fn check(&mut self) {
        let queue = self.bench.queue();
        let ready = self.model.ready();
        let mut live = Vec::new();
        for (offset, message) in self.model.messages.iter().enumerate() {
            let found = queue.state_of(at(offset as u64));
            let state = found.map(|view| view.state);
            let is_due = message.due <= self.model.now;
            let expected = match message.place {
                Place::Gone => None,
                Place::Dead => Some(MessageState::Dying),
                Place::Leased => Some(MessageState::InFlight),
                Place::Backoff { .. } => Some(MessageState::Delayed),
                Place::Parked => Some(MessageState::Parked),
                Place::Waiting if !is_due => Some(MessageState::Delayed),
                // The engine counts a plain message as ready until it finds that the message has to
                // wait.
                Place::Waiting if !ready.contains(&offset) => match state {
                    Some(MessageState::Blocked) => Some(MessageState::Blocked),
                    _ => Some(MessageState::Ready),
                },
                Place::Waiting => Some(MessageState::Ready),
            };
            assert_eq!(state, expected, "message {offset}: {message:?}");
            live.extend(found);
        }
        assert_eq!(queue.unsettled(at(0)).collect::<Vec<_>>(), live);
        let from = live.len() / 2;
        if let Some(middle) = live.get(from) {
            let rest: Vec<_> = queue.unsettled(middle.offset).collect();
            assert_eq!(rest, live[from..]);
        }
        assert_eq!(queue.head(), live.first().map_or(queue.end(), |m| m.offset));
        let count = |state| live.iter().filter(|view| view.state == state).count() as u64;
        let stats = queue.stats();
        assert_eq!(stats.ready, count(MessageState::Ready));
        assert_eq!(stats.in_flight, count(MessageState::InFlight));
        let parked = count(MessageState::Parked);
        assert_eq!(stats.parked, parked);
        assert_eq!(stats.delayed, count(MessageState::Delayed) + parked);
        assert_eq!(stats.dying, count(MessageState::Dying));
        assert_eq!(queue.blocked(), count(MessageState::Blocked));
        assert_eq!(stats.bytes, 100 * live.len() as u64);

        let bytes = self.bench.shard.snapshot();
        let restored = Shard::restore(&bytes).unwrap();
        assert_eq!(restored, self.bench.shard);
        assert_eq!(restored.snapshot(), bytes);
        self.bench.shard = restored;
    }
}

fn asked() -> impl Strategy<Value = Asked> {
    let time = || prop_oneof![4 => Just(None), 1 => (0..120_u64).prop_map(Some)];
    let priority = prop_oneof![3 => Just(0), 1 => 0..=PRIORITY_MAX];
    let key = prop_oneof![1 => Just(None), 3 => (0..3_u8).prop_map(Some)];
    (priority, time(), time(), key).prop_map(|(priority, due, expires, key)| Asked {
        priority,
        due,
        expires,
        key,
    })
}

fn settles() -> impl Strategy<Value = Settle> {
    let note = String::new;
    prop_oneof![
        4 => Just(Settle::Accept),
        1 => (0..50_u64).prop_map(|delay_ms| Settle::Release { delay_ms }),
        2 => (0..50_u64)
            .prop_map(move |delay_ms| Settle::Retry { delay_ms: Some(delay_ms), note: note() }),
        1 => Just(Settle::Reject { note: note() }),
    ]
}

fn steps() -> impl Strategy<Value = Step> {
    let index = any::<prop::sample::Index>;
    let pauses = [
        Paused::Nothing,
        Paused::Nothing,
        Paused::Publishing,
        Paused::Delivery,
    ];
    prop_oneof![
        4 => (0..80_u64).prop_map(Step::Pass),
        6 => prop::collection::vec(asked(), 1..6).prop_map(Step::Publish),
        6 => (1..5_u32).prop_map(Step::Acquire),
        6 => (index(), settles()).prop_map(|(which, settle)| Step::Settle(which, settle)),
        1 => Just(Step::Purge),
        1 => index().prop_map(Step::Cancel),
        1 => prop::option::of(index()).prop_map(Step::Retry),
        1 => prop::sample::select(pauses.to_vec()).prop_map(Step::Pause),
        1 => any::<u64>().prop_map(Step::Send),
        1 => (0..4_usize).prop_map(Step::Arrive),
        1 => Just(Step::TakeBack),
    ]
}

fn rules() -> impl Strategy<Value = QueueRules> {
    let percent = prop_oneof![2 => Just(0), 1 => 1..100_u32];
    let times = (0..2_u64, prop::option::of(40..120_u64));
    let fates = [Overflow::Reject, Overflow::DropOldest, Overflow::DeadLetter];
    let overflow = prop::sample::select(fates.to_vec());
    let flags = (any::<bool>(), any::<bool>(), any::<bool>());
    (percent, times, overflow, flags).prop_map(|(percent, (delay, ttl_ms), overflow, flags)| {
        let (buries_expired, by_key, parks) = flags;
        QueueRules {
            delay_ms: 30 * delay,
            ttl_ms,
            buries_expired,
            // Order by key cannot be combined with an overflow rule that removes messages.
            overflow: if by_key { Overflow::Reject } else { overflow },
            ordering: if by_key {
                Ordering::Key
            } else {
                Ordering::None
            },
            oldest_percent: percent,
            parks_failed: by_key && parks,
            ..QueueRules::default()
        }
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(600))]

    #[test]
    fn a_queue_with_rules_does_what_the_model_says(
        rules in rules(),
        steps in prop::collection::vec(steps(), 1..60),
    ) {
        let mut pair = Pair::new(rules);
        for step in &steps {
            pair.step(step);
        }
        // The shard was restored from a snapshot after each step; the replay never is.
        let replayed = pair.bench.replayed();
        prop_assert_eq!(replayed.checksum(), pair.bench.shard.checksum());
        prop_assert_eq!(replayed, pair.bench.shard);
    }
}
