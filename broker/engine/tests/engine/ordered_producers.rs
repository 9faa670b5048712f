//! Ordered producers: their messages are stored once, in the order of their numbers, without gaps.

use std::ops::Range;

use millrace_engine::command::{Command, Dedup, DedupId, Entry, OrderedBatch, SEQUENCE_MAX};
use millrace_engine::outcome::Outcome;
use millrace_engine::spec::QueueSpec;
use millrace_engine::{Ahead, ORDERED_IDLE_MS_MAX, ORDERED_PRODUCERS_MAX, Shard};
use millrace_types::{DedupKey, ErrorCode, LogId, Stamp, Wall};
use proptest::prelude::*;

use crate::formats::{framed, golden};
use crate::support::{Bench, EPOCH, PARTITION, QUEUE, batch, queue_spec};

#[derive(Clone, Debug, PartialEq)]
enum Answer {
    Stored(Range<u64>),
    Repeated(Range<u64>),
    Refused(ErrorCode),
}
use Answer::{Repeated, Stored};

const OUT_OF_SEQUENCE: Answer = Answer::Refused(ErrorCode::OutOfSequence);

fn of(producer: u128, epoch: u32, sequence: u32) -> OrderedBatch {
    OrderedBatch {
        producer: DedupKey::new(producer.to_be_bytes()),
        epoch,
        sequence,
        continues: false,
    }
}

fn numbered(sequence: u32) -> OrderedBatch {
    of(1, 0, sequence)
}

fn part(sequence: u32) -> OrderedBatch {
    OrderedBatch {
        continues: true,
        ..numbered(sequence)
    }
}

fn publish(log: LogId, ordered: OrderedBatch, count: u32) -> Command {
    let id = DedupId::Ordered(ordered);
    Command::Publish {
        log,
        batch: batch(count),
        dedup: Some(Dedup { id, age_ms: 0 }),
    }
}

fn send_to(bench: &mut Bench, log: LogId, ordered: OrderedBatch, count: u32) -> Answer {
    match bench.apply(publish(log, ordered, count)).outcome {
        Outcome::Appended(at) => Stored(at.start.get()..at.end.get()),
        Outcome::Repeated(at) => Repeated(at.start.get()..at.end.get()),
        Outcome::Refused(refusal) => Answer::Refused(refusal.code),
        other => panic!("{other:?}"),
    }
}

fn send(bench: &mut Bench, ordered: OrderedBatch, count: u32) -> Answer {
    send_to(bench, PARTITION, ordered, count)
}

#[test]
fn the_last_five_batches_are_recognised_in_each_log() {
    let mut bench = Bench::new(queue_spec());
    for log in [PARTITION, QUEUE] {
        let mut send = |sequence, count| send_to(&mut bench, log, numbered(sequence), count);
        for n in 0..6_u32 {
            let first = u64::from(n) * 2;
            assert_eq!(send(40 + n * 2, 2), Stored(first..first + 2));
        }
        assert_eq!(send(42, 2), Repeated(2..4));
        assert_eq!(send(50, 2), Repeated(10..12));
        for (sequence, count) in [(40, 2), (42, 1), (42, 3), (43, 1), (53, 1)] {
            assert_eq!(send(sequence, count), OUT_OF_SEQUENCE, "{sequence}");
        }
        assert_eq!(send(52, 1), Stored(12..13));
    }
}

#[test]
fn numbers_wrap_also_within_a_batch() {
    let mut bench = Bench::new(queue_spec());
    assert_eq!(
        send(&mut bench, numbered(SEQUENCE_MAX - 1), 3),
        Stored(0..3)
    );
    assert_eq!(send(&mut bench, numbered(0), 1), OUT_OF_SEQUENCE);
    assert_eq!(send(&mut bench, part(1), 2), Stored(3..5));
    assert_eq!(send(&mut bench, part(1), 2), Repeated(3..5));
    let invalid = Answer::Refused(ErrorCode::InvalidArgument);
    assert_eq!(send(&mut bench, of(2, 0, SEQUENCE_MAX + 1), 1), invalid);
}

#[test]
fn a_higher_epoch_begins_with_zero_and_ends_the_lower_one() {
    let mut bench = Bench::new(queue_spec());
    assert_eq!(send(&mut bench, of(1, 3, 0), 2), Stored(0..2));
    assert_eq!(send(&mut bench, of(1, 4, 2), 2), OUT_OF_SEQUENCE);
    assert_eq!(send(&mut bench, of(1, 4, 0), 2), Stored(2..4));
    assert_eq!(send(&mut bench, of(1, 4, 0), 2), Repeated(2..4));
    let stale = Answer::Refused(ErrorCode::StaleProducer);
    assert_eq!(send(&mut bench, of(1, 3, 2), 1), stale);
}

#[test]
fn a_batch_in_parts_counts_once_and_a_retry_completes_it() {
    let mut bench = Bench::new(queue_spec());
    assert_eq!(send(&mut bench, part(10), 10), OUT_OF_SEQUENCE);
    assert_eq!(send(&mut bench, numbered(0), 10), Stored(0..10));
    for n in 1..8 {
        send(&mut bench, part(n * 10), 10);
    }

    assert_eq!(send(&mut bench, numbered(0), 10), Repeated(0..10));
    assert_eq!(send(&mut bench, part(70), 10), Repeated(70..80));
    assert_eq!(send(&mut bench, part(75), 10), OUT_OF_SEQUENCE);
    assert_eq!(send(&mut bench, part(80), 10), Stored(80..90));
}

#[test]
fn nothing_overtakes_a_batch_that_a_full_queue_has_refused() {
    let mut bench = Bench::new(QueueSpec {
        messages_max: Some(3),
        ..queue_spec()
    });
    let mut send = |sequence, count| send_to(&mut bench, QUEUE, numbered(sequence), count);
    assert_eq!(send(0, 2), Stored(0..2));
    assert_eq!(send(2, 2), Answer::Refused(ErrorCode::QueueFull));
    assert_eq!(send(4, 1), OUT_OF_SEQUENCE);
    assert_eq!(send(0, 2), Repeated(0..2));
}

#[test]
fn a_producer_is_known_for_a_day_and_then_leaves_the_memory() {
    let mut bench = Bench::new(queue_spec());
    bench.now = 1;
    send(&mut bench, numbered(0), 1);
    bench.pass(ORDERED_IDLE_MS_MAX - 1);
    assert_eq!(send(&mut bench, numbered(7), 1), OUT_OF_SEQUENCE);
    bench.pass(1);
    assert_eq!(send(&mut bench, numbered(7), 1), Stored(1..2));

    let due = bench.shard.next_deadline().unwrap().as_millis();
    bench.pass(due - bench.now);
    assert_eq!(bench.shard.ordered_producers(), 0);
    assert_eq!(bench.shard.next_deadline(), None);
}

#[test]
fn a_full_shard_forgets_the_producer_that_is_idle_longest() {
    let mut bench = Bench::new(queue_spec());
    for producer in 0..ORDERED_PRODUCERS_MAX as u128 {
        let entry = Entry::new(Stamp::default(), publish(PARTITION, of(producer, 0, 0), 1));
        bench.shard.apply(bench.shard.applied(), &entry);
    }
    send(&mut bench, of(0, 0, 1), 1);
    send(&mut bench, of(u128::MAX, 0, 0), 1);

    assert_eq!(bench.shard.ordered_producers(), ORDERED_PRODUCERS_MAX);
    assert_eq!(send(&mut bench, of(0, 0, 9), 1), OUT_OF_SEQUENCE);
    assert_eq!(send(&mut bench, of(2, 0, 9), 1), OUT_OF_SEQUENCE);
    assert!(matches!(send(&mut bench, of(1, 0, 9), 1), Stored(_)));
}

#[test]
fn a_producer_goes_on_after_a_restore_has_lost_its_messages() {
    let mut bench = Bench::new(queue_spec());
    send(&mut bench, numbered(0), 1);
    let at = Wall::from_millis(EPOCH);
    bench.apply(Command::BeginAnew { at });
    assert!(matches!(send(&mut bench, numbered(500), 1), Stored(_)));
}

#[test]
fn producers_are_part_of_the_state_and_their_format_stays() {
    let command = publish(PARTITION, of(1, 2, 3), 4);
    assert_eq!(command.needs().unwrap().level, 4);
    let (mut bench, mut other) = (Bench::new(queue_spec()), Bench::new(queue_spec()));
    assert!(
        !bench
            .shard
            .will_take(&command, Stamp::default(), &Ahead::default())
    );
    bench.apply(command.clone());
    other.apply(publish(PARTITION, of(1, 2, 4), 4));
    assert_ne!(bench.shard.checksum(), other.shard.checksum());

    let entry = Entry::new(Stamp::default(), command).encode().to_vec();
    let snapshot = bench.shard.snapshot();
    assert_eq!(Shard::restore(&snapshot), Ok(bench.shard));
    golden("fields/ordered_producer", &framed([entry, snapshot]));
}

proptest! {
    /// A producer sends up to five batches in parts. Requests and answers get lost, and it begins
    /// again with its oldest batch. The shard is restored from a snapshot now and then.
    #[test]
    fn each_message_is_stored_once_whatever_is_lost(
        batches in prop::collection::vec(prop::collection::vec(1..4_u32, 1..4), 1..12),
        losses in prop::collection::vec(0..6_u8, 0..80),
    ) {
        let mut bench = Bench::new(queue_spec());
        let start = SEQUENCE_MAX - 9;
        prop_assert_eq!(send(&mut bench, numbered(start), 1), Stored(0..1));
        let (mut losses, mut done) = (losses.into_iter(), 0);
        while done < batches.len() {
            let mut offset: u32 = 1 + batches[..done].iter().flatten().sum::<u32>();
            let mut is_clean = true;
            for parts in batches.iter().skip(done).take(5) {
                for (n, &count) in parts.iter().enumerate() {
                    let sequence = (start + offset) & SEQUENCE_MAX;
                    let ordered = if n == 0 { numbered(sequence) } else { part(sequence) };
                    let loss = losses.next().unwrap_or(u8::MAX);
                    if loss > 0 {
                        match send(&mut bench, ordered, count) {
                            Stored(at) | Repeated(at) => {
                                prop_assert_eq!(at.start, u64::from(offset));
                            }
                            refused => prop_assert!(!is_clean && refused == OUT_OF_SEQUENCE),
                        }
                    }
                    is_clean &= loss > 1;
                    offset += count;
                }
                done += usize::from(is_clean);
            }
            bench.shard = Shard::restore(&bench.shard.snapshot()).unwrap();
        }
        let all: u32 = 1 + batches.iter().flatten().sum::<u32>();
        prop_assert_eq!(bench.shard.partition(PARTITION).unwrap().end().get(), u64::from(all));
    }
}
