//! If `will_take` promises that a publish will be stored, it is stored, whatever commands are
//! applied before it.

use std::collections::VecDeque;

use millrace_engine::command::{Command, Dedup, DedupId, Entry, Settle, Settlement};
use millrace_engine::outcome::Outcome;
use millrace_engine::spec::QueueSpec;
use millrace_engine::{Ahead, Shard};
use millrace_types::{Elapsed, LogId, LogIndex, SessionId, ShardId, Stamp, Wall};
use proptest::prelude::*;

use crate::dedup::{key, once};
use crate::support::{
    DEAD, EPOCH, PARTITION, QUEUE, at, batch, bound, configure, configure_partition,
    partition_spec, queue_spec,
};

const OWNER: SessionId = SessionId::new(1);

/// A leader that proposes commands and applies them later.
struct Leader {
    shard: Shard,
    now: u64,
    index: u64,
    revision: u64,
    ahead: Ahead,
    /// Commands that are proposed and not yet applied, and whether `will_take` promised their
    /// success.
    pipeline: VecDeque<(Entry, bool)>,
    held: Vec<Settlement>,
    promised: usize,
}

fn spec(messages_max: u64) -> QueueSpec {
    QueueSpec {
        bindings: vec![bound(&[PARTITION])],
        messages_max: Some(messages_max),
        bytes_max: Some(messages_max * 90),
        dedup_ms: 1_000,
        ..queue_spec()
    }
}

impl Leader {
    fn new() -> Self {
        let mut leader = Self {
            shard: Shard::new(ShardId::new(1)),
            now: 0,
            index: 0,
            revision: 0,
            ahead: Ahead::default(),
            pipeline: VecDeque::new(),
            held: Vec::new(),
            promised: 0,
        };
        leader.step(&Step::Configure(12));
        leader.step(&Step::Apply(100));
        leader
    }

    fn order(&mut self, command: Command) -> bool {
        let stamp = Stamp {
            wall: Wall::from_millis(EPOCH + self.now),
            elapsed: Elapsed::from_millis(self.now),
        };
        let promised = self.shard.will_take(&command, stamp, &self.ahead);
        self.ahead.add(&command);
        self.promised += usize::from(promised);
        self.pipeline
            .push_back((Entry::new(stamp, command), promised));
        promised
    }

    fn apply(&mut self) {
        let Some((entry, promised)) = self.pipeline.pop_front() else {
            assert_eq!(self.ahead, Ahead::default());
            return;
        };
        self.ahead.remove(&entry.command);
        self.index += 1;
        let applied = self.shard.apply(LogIndex::new(self.index), &entry);
        match applied.outcome {
            Outcome::Acquired(deliveries) => {
                let settlement = |held| Settlement {
                    owner: OWNER,
                    held,
                    settle: Settle::Accept,
                    lease_ms: None,
                };
                let held = deliveries
                    .iter()
                    .map(|d| crate::support::held(d.offset.get(), d.acquired));
                self.held.extend(held.map(settlement));
            }
            // `Repeated` is allowed: the first attempt was among the commands ahead.
            Outcome::Appended(_) | Outcome::Repeated(_) => {}
            other => assert!(!promised, "{:?}: {other:?}", entry.command),
        }
    }

    fn step(&mut self, step: &Step) {
        match step {
            Step::Publish(log, count, dedup) => {
                let (log, batch, dedup) = (*log, batch(*count), *dedup);
                self.order(Command::Publish { log, batch, dedup });
            }
            Step::Transfer(count) => {
                let from = self.shard.queue(QUEUE).and_then(|q| q.cursor(PARTITION));
                let from = from.unwrap_or(at(0));
                self.order(Command::Transfer {
                    queue: QUEUE,
                    revision: self.revision,
                    partition: PARTITION,
                    from,
                    to: from.plus(u64::from(*count)),
                    batch: Some(batch(*count)),
                });
            }
            Step::AcceptDead(number, count) => {
                self.order(Command::AcceptDead {
                    queue: QUEUE,
                    source: LogId::new(40),
                    number: *number,
                    batch: batch(*count),
                });
            }
            Step::Configure(messages_max) => {
                self.revision += 1;
                let revision = self.revision;
                self.order(configure(
                    QUEUE,
                    "queue/test/jobs",
                    revision,
                    spec(*messages_max),
                ));
                self.order(configure(
                    DEAD,
                    "queue/test/jobs/dead",
                    revision,
                    queue_spec(),
                ));
                self.order(configure_partition(revision, partition_spec()));
            }
            Step::Freeze(log) => {
                self.revision += 1;
                let (log, revision) = (*log, self.revision);
                self.order(Command::Freeze { log, revision });
            }
            Step::Take(messages_max) => {
                self.order(Command::Acquire {
                    queue: QUEUE,
                    owner: OWNER,
                    messages_max: *messages_max,
                    bytes_max: u64::MAX,
                    lease_ms: None,
                    policy: millrace_engine::FailurePolicy::Suspect,
                    waiting: 0,
                    call: None,
                });
                let settlements = std::mem::take(&mut self.held);
                let queue = QUEUE;
                self.order(Command::Settle { queue, settlements });
            }
            Step::Apply(count) => (0..*count).for_each(|_| self.apply()),
            Step::Pass(millis) => self.now += millis,
        }
    }
}

#[derive(Clone, Debug)]
enum Step {
    Publish(LogId, u32, Option<Dedup>),
    Transfer(u32),
    AcceptDead(u64, u32),
    Configure(u64),
    Freeze(LogId),
    Take(u32),
    Apply(usize),
    Pass(u64),
}

fn step() -> impl Strategy<Value = Step> {
    let log = || prop_oneof![4 => Just(QUEUE), 1 => Just(PARTITION)];
    let dedup = prop_oneof![
        Just(None),
        (0..30_u64, 0..700_u64).prop_map(|(id, age_ms)| {
            let id = DedupId::Message(key(id));
            Some(Dedup { id, age_ms })
        }),
        // A producer that retries batches and never raises its floor.
        (0..30_u64).prop_map(|sequence| {
            let (producer, floor) = (key(1 << 40), 0);
            Some(once(DedupId::Batch {
                producer,
                sequence,
                floor,
            }))
        }),
    ];
    prop_oneof![
        // Retries with the same number must have the same number of messages.
        12 => (log(), dedup).prop_map(|(log, dedup)| Step::Publish(log, 2, dedup)),
        2 => (1..4_u32).prop_map(Step::Transfer),
        2 => (0..20_u64, 1..4_u32).prop_map(|(number, count)| Step::AcceptDead(number, count)),
        1 => (1..30_u64).prop_map(Step::Configure),
        1 => log().prop_map(Step::Freeze),
        4 => (1..8_u32).prop_map(Step::Take),
        8 => (1..6_usize).prop_map(Step::Apply),
        1 => (1..800_u64).prop_map(Step::Pass),
    ]
}

proptest! {
    #[test]
    fn what_will_be_taken_is_taken(steps in prop::collection::vec(step(), 1..120)) {
        let mut leader = Leader::new();
        steps.iter().for_each(|step| leader.step(step));
        leader.step(&Step::Apply(1_000));
    }
}

#[test]
fn a_publish_is_promised_while_there_is_room_for_all_that_is_on_its_way() {
    let mut leader = Leader::new();
    let publish = |log, count| Command::Publish {
        log,
        batch: batch(count),
        dedup: None,
    };
    // The queue has room for 12 messages and 1080 bytes, so for ten messages of 100 bytes.
    assert!(leader.order(publish(QUEUE, 6)));
    assert!(leader.order(publish(QUEUE, 4)));
    assert!(!leader.order(publish(QUEUE, 1)));
    assert!(leader.order(publish(PARTITION, 1_000)));
    assert!(!leader.order(publish(LogId::new(404), 1)));

    leader.step(&Step::Apply(3));
    leader.step(&Step::Take(10));
    leader.step(&Step::Apply(100));
    leader.step(&Step::Take(10));
    leader.step(&Step::Apply(100));
    assert!(leader.order(publish(QUEUE, 10)));

    // A configuration is ahead, so nothing can be promised.
    leader.step(&Step::Configure(50));
    assert!(!leader.order(publish(QUEUE, 1)) && !leader.order(publish(PARTITION, 1)));
    leader.step(&Step::Apply(100));
    assert!(leader.order(publish(QUEUE, 1)));
    assert_eq!(leader.promised, 5);
}

#[test]
fn a_retry_of_what_is_stored_waits_for_its_place() {
    let mut leader = Leader::new();
    let publish = || Command::Publish {
        log: QUEUE,
        batch: batch(1),
        dedup: Some(once(DedupId::Message(key(7)))),
    };
    assert!(leader.order(publish()));
    leader.step(&Step::Apply(1));
    assert!(!leader.order(publish()));
    leader.step(&Step::Apply(1));
}
