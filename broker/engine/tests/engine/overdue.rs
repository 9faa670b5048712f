//! Expiry and due times while the clock is not proven, or after it was corrected.

use millrace_engine::command::{BatchHeader, Change, Command, Entry, Settle, Settlement};
use millrace_engine::marks::{Mark, Marks, OrderKey};
use millrace_engine::outcome::{Delivery, Outcome};
use millrace_engine::spec::{Ordering, QueueRules, QueueSpec};
use millrace_engine::{ClockGuard, Semantics, Shard, Skip};
use millrace_types::{Elapsed, SessionId, Stamp, Wall};

use crate::formats::{framed, golden};
use crate::support::{Bench, EPOCH, PARTITION, QUEUE, batch, configure, held, queue_spec};

const HOUR: u64 = 3_600_000;
const DAY: u64 = 24 * HOUR;
const OWNER: SessionId = SessionId::new(1);

const fn wall(millis: u64) -> Wall {
    Wall::from_millis(EPOCH + millis)
}

/// A shard whose leader has a clock that the test sets.
struct Machine {
    shard: Shard,
    /// The true time.
    now: u64,
    /// How far the clock is ahead of the true time.
    error: u64,
    skip: Option<Skip>,
}

impl Machine {
    fn new(ordering: Ordering) -> Self {
        Self::with(QueueRules {
            ordering,
            ..QueueRules::default()
        })
    }

    fn with(rules: QueueRules) -> Self {
        let mut bench = Bench::new(QueueSpec {
            rules,
            ..queue_spec()
        });
        let semantics = Semantics::Current;
        bench.apply(Command::Upgrade { semantics });
        Self {
            shard: bench.shard,
            now: 0,
            error: 0,
            skip: None,
        }
    }

    fn entry(&self, command: Command) -> Entry {
        let time_of_day = wall(self.now + self.error);
        let stamp = Stamp {
            wall: time_of_day.max(self.shard.wall()),
            elapsed: Elapsed::from_millis(self.now),
        };
        let guard = ClockGuard {
            ahead_ms: stamp.wall.millis_since(time_of_day),
            skip: self.skip,
        };
        Entry {
            stamp,
            command,
            guard,
        }
    }

    fn apply(&mut self, command: Command) -> Outcome {
        let entry = Entry::decode(&self.entry(command).encode()).unwrap();
        let applied = self.shard.apply(self.shard.applied().next(), &entry);
        let restored = Shard::restore(&self.shard.snapshot());
        assert_eq!(restored.as_ref(), Ok(&self.shard));
        applied.outcome
    }

    fn pass(&mut self, millis: u64) {
        self.now += millis;
        self.apply(Command::Tick);
    }

    fn start_a_day_ahead(&mut self) {
        let from = wall(self.now);
        (self.error, self.skip) = (DAY, Some(Skip { from, ms: DAY }));
        self.apply(Command::Lead);
    }

    fn correct_clock(&mut self) {
        (self.error, self.skip) = (0, None);
        self.apply(Command::Tick);
    }

    fn publish(&mut self, mark: Mark) {
        let marks = match mark.key {
            Some(_) => Marks::with_keys([mark]),
            None => Marks::new([mark]),
        };
        let batch = BatchHeader { marks, ..batch(1) };
        let (log, dedup) = (QUEUE, None);
        self.apply(Command::Publish { log, batch, dedup });
    }

    fn acquire(&mut self) -> Vec<Delivery> {
        let acquire = Command::Acquire {
            queue: QUEUE,
            owner: OWNER,
            messages_max: 10,
            bytes_max: u64::MAX,
            lease_ms: None,
            policy: Default::default(),
            waiting: 0,
            call: None,
        };
        match self.apply(acquire) {
            Outcome::Acquired(deliveries) => deliveries,
            other => panic!("{other:?}"),
        }
    }

    fn take(&mut self) -> Vec<u64> {
        self.acquire().iter().map(|it| it.offset.get()).collect()
    }

    fn settle(&mut self, offset: u64, acquired: u32, settle: Settle) {
        let settlements = vec![Settlement {
            owner: OWNER,
            held: held(offset, acquired),
            settle,
            lease_ms: None,
        }];
        let queue = QUEUE;
        self.apply(Command::Settle { queue, settlements });
    }

    /// The numbers of overdue messages and of all messages.
    fn counts(&self) -> (u64, usize) {
        let queue = self.shard.queue(QUEUE).unwrap();
        let all = queue.unsettled(Default::default()).count();
        (queue.stats().overdue, all)
    }

    fn waiting_since(&self) -> Option<Wall> {
        self.shard.queue(QUEUE).unwrap().stats().waiting_since
    }
}

fn expiring(millis: u64) -> Mark {
    Mark {
        expires: Some(wall(millis)),
        ..Mark::default()
    }
}

fn due(millis: u64) -> Mark {
    Mark {
        due: Some(wall(millis)),
        ..Mark::default()
    }
}

#[test]
fn a_longer_time_to_live_saves_the_backlog_of_a_queue_that_asks_for_it() {
    for (longer, prolongs, left) in [
        (Some(3 * HOUR), false, [0, 0]),
        (Some(3 * HOUR), true, [2, 0]),
        (None, false, [0, 0]),
        (None, true, [2, 2]),
    ] {
        let lasting = |ttl_ms, prolongs| QueueRules {
            ttl_ms,
            prolongs,
            ..QueueRules::default()
        };
        let mut machine = Machine::with(lasting(Some(HOUR), false));
        for _ in 0..2 {
            machine.publish(Mark::default());
            machine.pass(60_000);
        }
        for _repetition in 0..2 {
            let spec = QueueSpec {
                rules: lasting(longer, prolongs),
                ..queue_spec()
            };
            machine.apply(configure(QUEUE, "queue/test/jobs", 2, spec));
        }
        let after = |millis| {
            machine.pass(millis);
            machine.shard.queue(QUEUE).unwrap().stats().ready
        };
        assert_eq!([2 * HOUR, HOUR].map(after), left);
    }
}

#[test]
fn a_longer_time_to_live_saves_messages_that_are_overdue_after_an_outage() {
    let lasting = |ttl_ms| QueueRules {
        ttl_ms: Some(ttl_ms),
        prolongs: true,
        ..QueueRules::default()
    };
    let mut machine = Machine::with(lasting(HOUR));
    machine.publish(Mark::default());
    machine.start_a_day_ahead();
    machine.pass(1);
    assert_eq!(machine.counts(), (1, 1));

    let spec = QueueSpec {
        rules: lasting(2 * DAY),
        ..queue_spec()
    };
    machine.apply(configure(QUEUE, "queue/test/jobs", 2, spec));
    machine.pass(1);

    assert_eq!((machine.counts(), machine.take()), ((0, 1), vec![0]));
}

#[test]
fn a_retry_queue_passes_its_messages_on_at_once_after_an_outage() {
    for (buries_overdue, right) in [(false, (1, 0)), (true, (0, 1))] {
        let mut machine = Machine::with(QueueRules {
            buries_expired: true,
            buries_overdue,
            ..QueueRules::default()
        });
        machine.publish(expiring(HOUR));
        machine.start_a_day_ahead();
        machine.pass(1);
        let stats = machine.shard.queue(QUEUE).unwrap().stats();
        assert_eq!((stats.overdue, stats.dying), right);
    }
}

#[test]
fn an_overdue_message_is_not_delivered_until_the_clock_goes_back() {
    let mut machine = Machine::new(Ordering::None);
    for mark in [expiring(HOUR), Mark::default(), expiring(HOUR)] {
        machine.publish(mark);
    }
    machine.start_a_day_ahead();
    assert_eq!((machine.take(), machine.counts()), (vec![1], (2, 3)));
    let entry = machine.entry(Command::Tick).encode().to_vec();
    golden("fields/guard", &framed([entry, machine.shard.snapshot()]));

    machine.correct_clock();
    let expiries: Vec<_> = machine.acquire().iter().map(|it| it.expires).collect();
    assert_eq!(expiries, [Some(wall(HOUR)); 2]);
    machine.settle(0, 1, Settle::Release { delay_ms: 0 });
    machine.pass(HOUR);
    assert_eq!(machine.counts(), (0, 1));
}

#[test]
fn an_overdue_message_goes_when_its_true_time_is_over_or_the_clock_is_proven() {
    let mut machine = Machine::new(Ordering::None);
    machine.publish(expiring(5_000));
    machine.publish(expiring(HOUR));
    machine.start_a_day_ahead();
    let next = machine.shard.next_deadline();
    assert_eq!(next, Some(Elapsed::from_millis(5_000)));
    machine.pass(4_999);
    assert_eq!(machine.counts(), (2, 2));
    machine.pass(1);
    assert_eq!(machine.counts(), (1, 1));
    machine.skip = None;
    machine.pass(1);
    assert_eq!(machine.counts(), (0, 0));
    assert!(!machine.shard.has_overdue());
}

#[test]
fn an_overdue_message_waits_for_its_due_time_after_the_clock_goes_back() {
    let mut machine = Machine::new(Ordering::None);
    machine.publish(Mark {
        due: Some(wall(HOUR)),
        ..expiring(2 * HOUR)
    });
    machine.start_a_day_ahead();
    machine.correct_clock();
    assert_eq!((machine.take(), machine.counts()), (vec![], (0, 1)));
    machine.pass(HOUR);
    assert_eq!(machine.take(), [0]);
}

#[test]
fn an_overdue_message_can_be_cancelled() {
    let mut machine = Machine::new(Ordering::None);
    machine.publish(expiring(HOUR));
    machine.start_a_day_ahead();
    let offset = Default::default();
    let (queue, change) = (QUEUE, Some(Change::Cancel { offset }));
    machine.apply(Command::Manage { queue, change });
    assert_eq!(machine.counts(), (0, 0));
}

#[test]
fn overdue_messages_keep_their_order_after_one_call_had_several_of_them() {
    let mut machine = Machine::new(Ordering::Key);
    let key = Some(OrderKey::of(b"k"));
    for _ in 0..3 {
        machine.publish(Mark {
            key,
            ..expiring(HOUR)
        });
    }
    machine.apply(Command::Acquire {
        queue: QUEUE,
        owner: OWNER,
        messages_max: 2,
        bytes_max: u64::MAX,
        lease_ms: None,
        policy: millrace_engine::FailurePolicy::Count,
        waiting: 0,
        call: None,
    });
    machine.settle(0, 1, Settle::Release { delay_ms: 0 });
    machine.start_a_day_ahead();
    machine.correct_clock();
    for (offset, acquired) in [(0, 2), (1, 2), (2, 1)] {
        assert_eq!(machine.take(), [offset]);
        machine.settle(offset, acquired, Settle::Accept);
    }
}

#[test]
fn a_message_from_after_the_start_expires_in_time() {
    let mut machine = Machine::new(Ordering::None);
    machine.start_a_day_ahead();
    machine.publish(expiring(DAY + 100));
    machine.pass(100);
    assert_eq!(machine.counts(), (0, 0));
}

#[test]
fn a_message_that_becomes_overdue_under_its_lease_is_kept_when_it_returns() {
    let mut machine = Machine::new(Ordering::None);
    machine.publish(expiring(HOUR));
    assert_eq!(machine.take(), [0]);
    machine.start_a_day_ahead();
    machine.settle(0, 1, Settle::Release { delay_ms: 0 });
    assert_eq!((machine.take(), machine.counts()), (vec![], (1, 1)));
    machine.correct_clock();
    assert_eq!(machine.take(), [0]);
}

#[test]
fn overdue_messages_keep_the_order_of_their_key() {
    let mut machine = Machine::new(Ordering::Key);
    let key = Some(OrderKey::of(b"k"));
    for mark in [expiring(HOUR), expiring(2 * HOUR), Mark::default()] {
        machine.publish(Mark { key, ..mark });
    }
    machine.start_a_day_ahead();
    assert_eq!(machine.take(), [0; 0]);
    machine.correct_clock();
    for offset in 0..3 {
        assert_eq!(machine.take(), [offset]);
        machine.settle(offset, 1, Settle::Accept);
    }
}

#[test]
fn a_corrected_clock_counts_at_once_in_queues_and_not_in_topics() {
    let mut machine = Machine::new(Ordering::None);
    machine.start_a_day_ahead();
    machine.correct_clock();
    machine.publish(due(500));
    assert_eq!(machine.take(), [0; 0]);
    machine.pass(500);
    assert_eq!(machine.take(), [0]);

    let (log, batch, dedup) = (PARTITION, batch(1), None);
    machine.apply(Command::Publish { log, batch, dedup });
    let partition = machine.shard.partition(PARTITION).unwrap();
    assert_eq!(partition.oldest(), Some(wall(DAY)));
}

#[test]
fn a_delayed_message_waits_from_its_due_time() {
    for ordering in [Ordering::None, Ordering::Key] {
        let mut machine = Machine::new(ordering);
        let key = (ordering == Ordering::Key).then(|| OrderKey::of(b"k"));
        machine.publish(Mark { key, ..due(DAY) });
        assert_eq!(machine.waiting_since(), None);
        machine.pass(DAY + HOUR);
        assert_eq!(machine.waiting_since(), Some(wall(DAY)));
        assert_eq!(machine.take(), [0]);
        machine.publish(Mark {
            key,
            ..Mark::default()
        });
        assert_eq!(machine.waiting_since(), Some(wall(DAY)));
        machine.settle(0, 1, Settle::Accept);
        assert_eq!(machine.waiting_since(), Some(wall(DAY + HOUR)));
    }
}
