//! Tests of how long retention and compaction wait for messages that became readable late.

use millrace_engine::Shard;
use millrace_engine::command::{BatchHeader, Command, Entry};
use millrace_engine::spec::{Compaction, PartitionSpec};
use millrace_types::{LogId, ShardId};

use super::*;

const LOG: LogId = LogId::new(7);

/// A partition whose first 100 messages were stored at second 1, behind an open transaction.
struct HeldUp {
    shard: Shard,
    backlog: ReaderBacklog,
}

fn second(second: u64) -> Stamp {
    Stamp {
        wall: Wall::from_millis(second * 1_000),
        elapsed: Elapsed::from_millis(second * 1_000),
    }
}

fn queue_at(cursor: u64) -> AwaitedReaders {
    AwaitedReaders {
        queues: Some(Offset::new(cursor)),
        ..AwaitedReaders::default()
    }
}

impl HeldUp {
    fn new(change: impl FnOnce(&mut PartitionSpec)) -> Self {
        let mut spec = PartitionSpec {
            age_ms_max: None,
            bytes_max: None,
            messages_max: None,
            message_bytes_max: 100,
            dedup_ms: 120_000,
            compaction: None,
            passes_transactions: None,
        };
        change(&mut spec);
        let mut shard = Shard::new(ShardId::new(1));
        let configure = Command::ConfigurePartition {
            log: LOG,
            address: "topic/test/events".parse().unwrap(),
            partition: 0,
            revision: 1,
            spec,
            role: None,
        };
        shard.apply(shard.applied().next(), &Entry::new(second(1), configure));
        let mut backlog = ReaderBacklog::new(shard.partition(LOG).unwrap());
        backlog.undecided = Offset::new(0)..Offset::new(100);
        let mut held = Self { shard, backlog };
        held.publish(100, 1);
        held
    }

    fn partition(&self) -> &Partition {
        self.shard.partition(LOG).unwrap()
    }

    fn publish(&mut self, count: u32, at: u64) {
        let batch = BatchHeader {
            count,
            bytes: count.into(),
            ..BatchHeader::default()
        };
        let (log, dedup) = (LOG, None);
        let entry = Entry::new(second(at), Command::Publish { log, batch, dedup });
        self.shard.apply(self.shard.applied().next(), &entry);
    }

    fn trimmed(&mut self, readers: AwaitedReaders, at: u64) -> Option<u64> {
        let partition = self.shard.partition(LOG).unwrap();
        self.backlog.observe(partition, &readers, second(at));
        (self.backlog.trim_to(partition, &readers, second(at))).map(Offset::get)
    }
}

#[test]
fn a_stalled_queue_has_twice_the_age_from_the_end_of_the_transaction() {
    let mut held = HeldUp::new(|spec| spec.age_ms_max = Some(10_000));
    assert_eq!(held.trimmed(queue_at(0), 3_600), None);
    assert_eq!(held.trimmed(queue_at(0), 3_620), None);
    assert_eq!(held.trimmed(queue_at(0), 3_621), Some(100));
}

#[test]
fn a_queue_or_link_that_catches_up_is_never_overtaken() {
    let link_at = |cursor| AwaitedReaders {
        link: Some(Offset::new(cursor)),
        ..AwaitedReaders::default()
    };
    for reader in [queue_at, link_at] {
        let mut held =
            HeldUp::new(|spec| (spec.age_ms_max, spec.messages_max) = (Some(10_000), Some(5)));
        for step in 1..40 {
            held.publish(4, 3_600 + step * 15);
            assert_eq!(
                held.trimmed(reader(step * 6), 3_600 + step * 15),
                Some(step * 6)
            );
        }
    }
}

#[test]
fn a_queue_that_falls_further_behind_is_overtaken_when_new_messages_fill_twice_the_bound() {
    let mut held = HeldUp::new(|spec| spec.messages_max = Some(10));
    assert_eq!(held.trimmed(queue_at(0), 60), None);
    held.publish(19, 61);
    assert_eq!(held.trimmed(queue_at(1), 61), Some(1));
    held.publish(2, 62);
    assert_eq!(held.trimmed(queue_at(2), 62), Some(101));
}

#[test]
fn a_new_leader_gives_a_queue_a_minute_to_move() {
    let mut held = HeldUp::new(|spec| spec.age_ms_max = Some(100_000));
    held.backlog = ReaderBacklog::at_election(held.partition(), second(3_600).elapsed);
    assert_eq!(held.trimmed(queue_at(7), 3_600), Some(7));
    assert_eq!(held.trimmed(queue_at(7), 3_660), Some(7));
    assert_eq!(held.trimmed(queue_at(7), 3_661), Some(100));
}

#[test]
fn a_full_disk_keeps_the_last_messages_for_their_queue_and_frees_older_ones() {
    let mut held = HeldUp::new(|spec| spec.age_ms_max = Some(100_000));
    held.backlog = ReaderBacklog::new(held.partition());
    held.publish(5, 150);
    let full = AwaitedReaders {
        is_disk_full: true,
        ..queue_at(0)
    };
    assert_eq!(held.trimmed(full, 151), None);
    assert_eq!(held.trimmed(full, 3_600), Some(100));
    assert_eq!(held.trimmed(queue_at(0), 3_601), Some(100));
    assert_eq!(held.trimmed(queue_at(0), 3_802), Some(105));
}

#[test]
fn the_longest_lag_of_compaction_counts_from_the_end_of_the_transaction() {
    let settings = Compaction {
        lag_ms_max: Some(10_000),
        ..Compaction::default()
    };
    let mut held = HeldUp::new(|spec| spec.compaction = Some(settings));
    let covered = |held: &HeldUp, at| {
        let (partition, now) = (held.partition(), second(at));
        let kept = held.backlog.kept_from_compaction(partition, now.elapsed);
        let (cursor, kept) = (Some(Offset::new(30)), kept.unwrap_or(partition.end()));
        let work = partition.compaction_work_keeping(cursor, kept, u64::MAX, |_| now.wall);
        work.unwrap().pass.unwrap().dirty.end.get()
    };
    assert_eq!(covered(&held, 3_600), 30);
    held.trimmed(queue_at(30), 3_600);
    assert_eq!(covered(&held, 3_620), 30);
    assert_eq!(covered(&held, 3_621), 100);
}

#[test]
fn many_transactions_take_bounded_memory_and_leave_no_message_out() {
    let mut held = HeldUp::new(|spec| spec.age_ms_max = Some(1_000_000));
    for at in 0..100 {
        let offsets = Offset::new(at)..Offset::new(at + 1);
        held.backlog.release(offsets, second(at).elapsed);
    }
    let ranges = Vec::from_iter(held.backlog.releases.iter().map(|it| &it.offsets));
    assert_eq!(ranges.len(), RELEASES_MAX);
    assert_eq!(
        ranges.iter().map(|it| it.start.until(it.end)).sum::<u64>(),
        100
    );
}
