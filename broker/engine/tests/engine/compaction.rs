//! The steps of compaction, when they are due, and the figures of a partition with gaps.

use millrace_engine::command::{
    Command, CompactionAction, CompactionStep, Entry, PassEnd, Superseded,
};
use millrace_engine::outcome::{Applied, BodyChange, Outcome};
use millrace_engine::spec::{Compaction, PartitionSpec};
use millrace_engine::{Partition, Pass, Shard};
use millrace_types::{ErrorCode, Stamp, Wall};

use crate::formats::{framed, golden};
use crate::support::{
    Bench, EPOCH, PARTITION, at, batch, configure_partition, partition_spec, queue_spec, refused,
};

const REVISION: u64 = 2;
const MINUTE_MS: u64 = 60_000;
/// Longer than a span lasts.
const HOUR_MS: u64 = 3_600_000;

/// A compacted partition whose messages have 100 bytes each.
struct Compacted {
    bench: Bench,
    steps: u64,
}

impl Compacted {
    fn new(settings: Compaction, retention: PartitionSpec) -> Self {
        let mut bench = Bench::new(queue_spec());
        let spec = PartitionSpec {
            compaction: Some(settings),
            ..retention
        };
        bench.apply(configure_partition(REVISION, spec));
        Self { bench, steps: 0 }
    }

    fn plain() -> Self {
        Self::new(Compaction::default(), partition_spec())
    }

    fn partition(&self) -> &Partition {
        self.bench.shard.partition(PARTITION).unwrap()
    }

    /// Messages and bytes. Also checks that a snapshot gives the same state.
    fn figures(&self) -> (u64, u64) {
        let (shard, partition) = (&self.bench.shard, self.partition());
        assert_eq!(Shard::restore(&shard.snapshot()).as_ref(), Ok(shard));
        let offsets = partition.first()..partition.end();
        (partition.count(offsets), partition.bytes())
    }

    fn publish(&mut self, count: u32, then_ms: u64) {
        self.bench.apply(Command::Publish {
            log: PARTITION,
            batch: batch(count),
            dedup: None,
        });
        self.bench.now += then_ms;
    }

    fn command(&self, action: CompactionAction) -> Command {
        let step = CompactionStep {
            revision: REVISION,
            number: self.steps,
            action,
        };
        Command::Compact {
            partition: PARTITION,
            step: Some(Box::new(step)),
        }
    }

    fn step(&mut self, action: CompactionAction) -> Applied {
        let applied = self.bench.apply(self.command(action));
        self.steps += u64::from(applied.outcome == Outcome::Done);
        applied
    }

    fn removal(&self, offsets: impl IntoIterator<Item = u64>) -> CompactionAction {
        let message = |offset| Superseded {
            offset: at(offset),
            bytes: 100,
        };
        CompactionAction::Remove {
            scanned: at(0)..self.partition().end(),
            messages: offsets.into_iter().map(message).collect(),
        }
    }

    fn remove(&mut self, offsets: impl IntoIterator<Item = u64>) -> Applied {
        self.step(self.removal(offsets))
    }

    fn due(&self, cursor: Option<u64>) -> Option<Pass> {
        let now = |_| Wall::from_millis(EPOCH + self.bench.now);
        self.partition().compaction_work(cursor.map(at), now)?.pass
    }

    /// Ends the pass that is due.
    fn finish(&mut self, has_tombstones: bool) {
        let pass = self.due(None).unwrap();
        self.step(CompactionAction::Finish(PassEnd {
            clean: pass.dirty.end,
            expired: pass.expired,
            has_tombstones,
            ..PassEnd::default()
        }));
    }

    fn trim(&mut self, first: u64) {
        let (partition, first) = (PARTITION, at(first));
        self.bench.apply(Command::Trim { partition, first });
    }
}

#[test]
fn a_step_removes_its_messages_once_and_never_the_newest() {
    let mut topic = Compacted::plain();
    topic.publish(10, 0);
    let repeated = topic.command(topic.removal([1, 2, 5]));

    let (log, offsets) = (PARTITION, vec![at(1)..at(3), at(5)..at(6)]);
    assert_eq!(
        topic.remove([1, 2, 5]).bodies,
        [BodyChange::Thin { log, offsets }]
    );

    let wrong = [
        topic.bench.apply(repeated),
        topic.remove([9]),
        topic.remove([4, 3]),
    ];
    assert_eq!(
        wrong.map(|it| refused(&it)),
        [ErrorCode::InvalidArgument; 3]
    );
    assert_eq!(topic.figures(), (7, 700));
    assert_eq!(topic.partition().count(at(6)..at(10)), 4);
    topic
        .bench
        .apply(configure_partition(REVISION + 1, partition_spec()));
    assert_eq!(refused(&topic.remove([0])), ErrorCode::InvalidArgument);
}

#[test]
fn the_state_grows_with_the_messages_that_are_left() {
    let mut topic = Compacted::plain();
    let mut sizes = Vec::new();
    for round in 0..500 {
        topic.publish(4, HOUR_MS);
        topic.remove(round * 4..round * 4 + 3);
        sizes.push(topic.bench.shard.snapshot().len());
    }
    assert_eq!(topic.figures(), (500, 50_000));
    assert!(sizes[499] < sizes[1] + 30, "{sizes:?}");
}

#[test]
fn a_trim_among_gaps_is_corrected_by_a_count() {
    let mut topic = Compacted::plain();
    topic.publish(10, 0);
    topic.remove([1, 6, 7]);
    topic.trim(5);
    assert_eq!(topic.figures(), (5, 700));

    let work = topic.partition().compaction_work(None, |wall| wall);
    let uncounted = work.unwrap().uncounted.unwrap();
    topic.publish(2, 0);
    topic.step(CompactionAction::Recount {
        first: at(5),
        surplus_messages: uncounted.messages - 3,
        surplus_bytes: uncounted.bytes - 300,
    });

    assert_eq!(topic.figures(), (5, 500));
    topic.trim(12);
    assert_eq!(topic.figures(), (0, 0));
}

#[test]
fn retention_counts_the_messages_that_are_left() {
    let retention = PartitionSpec {
        messages_max: Some(12),
        ..partition_spec()
    };
    let mut topic = Compacted::new(Compaction::default(), retention);
    let point = |topic: &Compacted| topic.partition().trim_point(Wall::from_millis(EPOCH));
    (0..3).for_each(|_| topic.publish(10, HOUR_MS));
    topic.remove((0..8).chain(10..20));
    assert_eq!(point(&topic), None);
    topic.publish(2, HOUR_MS);
    assert_eq!(point(&topic), Some(at(10)));
    topic.publish(3, HOUR_MS);
    assert_eq!(point(&topic), Some(at(23)));
    topic.trim(23);
    assert_eq!(topic.figures(), (12, 1200));
}

#[test]
fn milestones_tell_the_lag_of_a_reader() {
    let mut topic = Compacted::plain();
    topic.publish(4000, 0);
    topic.publish(4000, 0);
    topic.remove(0..1000);
    topic.remove((4000..6000).step_by(2));
    let milestones = topic.partition().milestones();
    let lags = [0, 4000, 5999].map(|from| milestones.messages_from(at(from)));
    assert_eq!(lags, [Some(6000), Some(3000), None]);
    let estimate = topic.partition().count(at(5000)..at(8000));
    assert!(estimate.abs_diff(2500) <= 1, "{estimate}");
}

#[test]
fn a_pass_is_due_when_enough_is_new_or_after_the_longest_lag() {
    let settings = Compaction {
        lag_ms_min: 5 * MINUTE_MS,
        lag_ms_max: Some(HOUR_MS),
        ..Compaction::default()
    };
    let mut topic = Compacted::new(settings, partition_spec());
    topic.publish(100, 5 * MINUTE_MS - 1);
    assert_eq!(topic.due(None), None);
    topic.bench.now += 1;
    assert_eq!(topic.due(None).unwrap().stored_until.as_millis(), EPOCH);
    topic.finish(false);

    topic.bench.now += HOUR_MS;
    topic.publish(99, HOUR_MS - 1);
    assert_eq!(topic.due(None), None);
    topic.bench.now += 1;
    assert_eq!(topic.due(None).unwrap().dirty, at(100)..at(199));
    topic.finish(false);

    topic.publish(199, 5 * MINUTE_MS);
    assert_eq!(topic.due(None).unwrap().dirty, at(199)..at(398));
}

#[test]
fn a_pass_waits_for_bound_queues_until_twice_the_longest_lag() {
    let settings = Compaction {
        lag_ms_max: Some(HOUR_MS),
        ..Compaction::default()
    };
    let mut topic = Compacted::new(settings, partition_spec());
    topic.publish(10, 2 * HOUR_MS);
    assert_eq!(topic.due(Some(0)), None);
    assert_eq!(topic.due(Some(4)).unwrap().dirty, at(0)..at(4));
    topic.bench.now += 1;
    assert_eq!(topic.due(Some(0)).unwrap().dirty, at(0)..at(10));
}

#[test]
fn the_time_of_tombstones_counts_from_the_pass_that_covered_them() {
    let mut topic = Compacted::plain();
    topic.publish(10, 48 * HOUR_MS);
    assert_eq!(topic.due(None).unwrap().expired, at(0));
    topic.finish(true);
    topic.bench.now += 24 * HOUR_MS - 1;
    assert_eq!(topic.due(None), None);
    topic.bench.now += 1;
    assert_eq!(topic.due(Some(9)), None, "a queue has not seen all of them");
    assert_eq!(topic.due(None).unwrap().expired, at(10));
    topic.finish(false);
    assert!(!topic.partition().may_need_compaction());
}

#[test]
fn the_format_of_compaction_stays() {
    let mut topic = Compacted::plain();
    topic.publish(10, HOUR_MS);
    let recount = CompactionAction::Recount {
        first: at(1),
        surplus_messages: 2,
        surplus_bytes: 3,
    };
    let finish = CompactionAction::Finish(PassEnd {
        clean: at(9),
        dirty_since: Wall::from_millis(5),
        has_tombstones: true,
        expired: at(2),
        oldest: Some(Wall::from_millis(4)),
    });
    let mut encoded = Vec::new();
    for action in [topic.removal([1, 5]), finish, recount] {
        let command = topic.command(action.clone());
        assert_eq!(command.needs().unwrap().level, 4);
        encoded.push(Entry::new(Stamp::default(), command).encode().to_vec());
        topic.step(action);
    }
    encoded.push(topic.bench.shard.snapshot());
    golden("fields/compaction", &framed(encoded));
}
