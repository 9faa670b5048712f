//! The ways in and out of a queue at feature level 4. Where version 0.2.0 decides otherwise, a
//! story is also told by its rules, which old journals are replayed by.

use millrace_engine::Semantics::{self, Current, Legacy};
use millrace_engine::command::{
    BatchHeader, Change, Command, Dedup, DedupId, PurgeExtras, Settle, returning_source,
};
use millrace_engine::marks::{Mark, Marks, OrderKey, StreamId};
use millrace_engine::outcome::{Applied, Effect, Outcome};
use millrace_engine::spec::{Ordering, Overflow, QueueSpec};
use millrace_engine::{Exit, LEAVING_MAX, Shard, Way};
use millrace_types::{DedupKey, ErrorCode, LogId, Wall};

use crate::support::{
    Bench, DEAD, EPOCH, PARTITION, QUEUE, at, batch, bound, configure, held, queue_spec, refused,
    retry,
};

fn bench(semantics: Semantics, change: impl FnOnce(&mut QueueSpec)) -> Bench {
    let mut spec = queue_spec();
    change(&mut spec);
    let mut bench = Bench::new(spec);
    bench.apply(Command::Upgrade { semantics });
    bench
}

fn displacing(overflow: Overflow, messages_max: u64) -> impl FnOnce(&mut QueueSpec) {
    move |spec| (spec.rules.overflow, spec.messages_max) = (overflow, Some(messages_max))
}

fn ordered(spec: &mut QueueSpec) {
    spec.rules.ordering = Ordering::Key;
}

fn reconfigure(bench: &mut Bench, change: impl FnOnce(&mut QueueSpec)) {
    let mut spec = QueueSpec::clone(bench.queue().spec());
    change(&mut spec);
    let revision = bench.queue().revision() + 1;
    bench.apply(configure(QUEUE, "queue/test/jobs", revision, spec));
}

fn publish(bench: &mut Bench, batch: BatchHeader) -> Applied {
    let (log, dedup) = (QUEUE, None);
    bench.apply(Command::Publish { log, batch, dedup })
}

fn manage(bench: &mut Bench, change: Change) -> Outcome {
    let (queue, change) = (QUEUE, Some(change));
    bench.apply(Command::Manage { queue, change }).outcome
}

fn arrive(bench: &mut Bench, source: LogId, number: u64, batch: BatchHeader) -> Applied {
    bench.apply(Command::AcceptDead {
        queue: QUEUE,
        source,
        number,
        batch,
    })
}

fn copy(bench: &mut Bench, batch: BatchHeader) -> Applied {
    let from = bench.queue().cursor(PARTITION).unwrap();
    bench.apply(Command::Transfer {
        queue: QUEUE,
        revision: bench.queue().revision(),
        partition: PARTITION,
        from,
        to: from.plus(batch.count.into()),
        batch: Some(batch),
    })
}

fn wall(millis: u64) -> Option<Wall> {
    Some(Wall::from_millis(EPOCH + millis))
}

fn marked(mark: Mark) -> BatchHeader {
    let marks = Marks::new([mark]);
    BatchHeader { marks, ..batch(1) }
}

/// One message with a key, and with a due time unless that is 0.
fn keyed(key: &str, due_ms: u64) -> BatchHeader {
    let marks = Marks::with_keys([Mark {
        key: Some(OrderKey::of(key.as_bytes())),
        due: wall(due_ms).filter(|_| due_ms > 0),
        ..Mark::default()
    }]);
    BatchHeader { marks, ..batch(1) }
}

/// Accepts all messages that can be delivered, one at a time, and returns their offsets. Each state
/// on the way has to survive a snapshot.
fn drain(bench: &mut Bench) -> Vec<u64> {
    let mut done = Vec::new();
    loop {
        let restored = Shard::restore(&bench.shard.snapshot());
        assert_eq!(restored.as_ref(), Ok(&bench.shard));
        let Some(got) = bench.acquire(7, 1).pop() else {
            return done;
        };
        done.push(got.offset.get());
        bench.settled(7, held(got.offset.get(), got.acquired), Settle::Accept);
    }
}

fn left(bench: &Bench) -> Vec<(Exit, u64)> {
    let removed = bench.queue().stats().removed;
    let all = Exit::ALL.into_iter().map(|exit| (exit, removed.by(exit)));
    all.filter(|(_, count)| *count > 0).collect()
}

#[test]
fn a_redrive_waits_where_a_dead_letter_displaces() {
    let mut bench = bench(Current, displacing(Overflow::DropOldest, 4));
    bench.publish(3);
    assert_eq!(bench.queue().room(Way::Redrive).messages, 1);
    let redrive = arrive(&mut bench, returning_source(DEAD), 0, batch(2));
    assert_eq!(refused(&redrive), ErrorCode::QueueFull);
    bench.acquire(7, 1);
    let freed = bench.settled(7, held(0, 1), Settle::Accept);
    assert!(
        freed
            .effects
            .contains(&Effect::TransferDue { queue: QUEUE })
    );
    arrive(&mut bench, returning_source(DEAD), 0, batch(2));
    assert_eq!(left(&bench), [(Exit::Accepted, 1)]);
    arrive(&mut bench, DEAD, 0, batch(2));
    assert_eq!(left(&bench), [(Exit::Accepted, 1), (Exit::Displaced, 2)]);
    assert_eq!(drain(&mut bench), [3, 4, 5, 6]);
}

#[test]
fn messages_that_are_leaving_count_apart_up_to_their_own_limit() {
    for (semantics, taken) in [(Legacy, 2), (Current, 2 + LEAVING_MAX / 1000 - 1)] {
        let mut bench = bench(semantics, displacing(Overflow::DeadLetter, 1000));
        let takes = |_: &u64| matches!(bench.publish(1000).outcome, Outcome::Appended(_));
        assert_eq!((0..100).take_while(takes).count() as u64, taken);
        assert_eq!(bench.queue().room(Way::Copy).messages, 0);
    }
}

#[test]
fn the_oldest_message_is_displaced_in_any_state_and_those_not_due_last() {
    let mut bench = bench(Current, displacing(Overflow::DropOldest, 4));
    let due = wall(60_000);
    publish(
        &mut bench,
        marked(Mark {
            due,
            ..Mark::default()
        }),
    );
    bench.publish(3);
    bench.acquire(7, 2);
    bench.settled(7, held(2, 1), retry());
    let offsets = |bench: &Bench| -> Vec<u64> {
        let all = bench.queue().unsettled(at(0));
        all.map(|it| it.offset.get()).collect()
    };
    bench.publish(1);
    assert_eq!(offsets(&bench), [0, 1, 3, 4], "the one in backoff went");
    bench.publish(3);
    assert_eq!(offsets(&bench), [1, 5, 6, 7], "the one in flight stays");
    assert_eq!(refused(&bench.publish(4)), ErrorCode::QueueFull);
}

#[test]
fn a_copy_that_waits_for_leases_goes_on_when_they_are_released() {
    let mut bench = bench(Current, |spec| {
        spec.bindings = vec![bound(&[PARTITION])];
        displacing(Overflow::DropOldest, 1)(spec);
    });
    bench.publish(1);
    bench.acquire(7, 1);
    assert_eq!(refused(&copy(&mut bench, batch(1))), ErrorCode::QueueFull);
    let released = bench.settled(7, held(0, 1), Settle::Release { delay_ms: 0 });
    assert!(
        released
            .effects
            .contains(&Effect::TransferDue { queue: QUEUE })
    );
}

#[test]
fn a_queue_knows_the_size_of_each_message() {
    for (semantics, bytes) in [(Legacy, 4_000), (Current, 11_800)] {
        let mut bench = bench(semantics, |spec| spec.bytes_max = Some(20_000));
        let mut mixed = BatchHeader {
            bytes: 12_000,
            ..batch(3)
        };
        mixed.details.set_sizes(vec![100, 100, 11_800]);
        publish(&mut bench, mixed);
        bench.acquire(7, 2);
        bench.settled(7, held(0, 1), Settle::Accept);
        bench.settled(7, held(1, 1), Settle::Accept);
        assert_eq!(bench.queue().stats().bytes, bytes);
        assert_eq!(drain(&mut bench), [2]);
    }
    let mut bench = bench(Current, |_| {});
    let mut wrong = batch(2);
    wrong.details.set_sizes(vec![100, 99]);
    assert_eq!(
        refused(&publish(&mut bench, wrong)),
        ErrorCode::InvalidArgument
    );
}

/// Messages of 100 bytes, of which 10 are their bodies.
fn with_bodies(count: u32) -> BatchHeader {
    BatchHeader {
        bytes: u64::from(count) * 100,
        overheads: Some(vec![90; count as usize].into()),
        ..batch(count)
    }
}

#[test]
fn a_limit_on_bodies_leaves_out_the_rest_in_each_state() {
    for (overflow, excludes_in_flight) in [(Overflow::Reject, false), (Overflow::DeadLetter, true)]
    {
        let mut bench = bench(Current, |spec| {
            spec.bytes_max = Some(50);
            (spec.rules.overflow, spec.rules.excludes_in_flight) = (overflow, excludes_in_flight);
        });
        publish(&mut bench, with_bodies(5));
        assert_eq!(bench.queue().stats().bytes, 500);
        bench.acquire(7, 2);
        bench.settled(7, held(0, 1), Settle::Accept);
        let restored = Shard::restore(&bench.shard.snapshot()).unwrap();
        assert!(restored == bench.shard);
        let more = [0; 4].map(|_| publish(&mut bench, with_bodies(1)).outcome);
        let taken = more.iter().filter(|it| matches!(it, Outcome::Appended(_)));
        let stats = bench.queue().stats();
        let right = if excludes_in_flight {
            (4, 5, 2)
        } else {
            (1, 4, 0)
        };
        assert_eq!((taken.count(), stats.ready, stats.dying), right);
    }
}

#[test]
fn a_queue_can_displace_the_messages_that_arrive() {
    let mut bench = bench(Current, |spec| {
        displacing(Overflow::DeadLetter, 3)(spec);
        spec.rules.displaces_newest = true;
    });
    bench.publish(2);
    bench.publish(3);
    let second = millrace_types::Offset::new(2)..millrace_types::Offset::new(5);
    assert_eq!(bench.queue().overflowed(&second), [1, 2]);
    assert_eq!(bench.queue().stats().dying, 2);
    assert_eq!(drain(&mut bench), [0, 1, 2]);
}

#[test]
fn a_requeued_message_goes_behind_those_that_are_there_and_before_later_ones() {
    let mut bench = bench(Current, |spec| {
        (
            spec.rules.requeues_last,
            spec.backoff_initial_ms,
            spec.backoff_max_ms,
        ) = (true, 0, 0);
    });
    bench.publish(3);
    let mut open = crate::fields::open(None);
    if let Command::OpenSession { policy, window, .. } = &mut open {
        (*policy, window.messages) = (millrace_engine::FailurePolicy::Requeue, 1);
    }
    bench.apply(open);
    let mut order = crate::support::delivered(&bench.settled(11, held(0, 1), retry()), 11);
    bench.publish(1);
    assert!(Shard::restore(&bench.shard.snapshot()).unwrap() == bench.shard);
    for at in 0..3 {
        let applied = bench.settled(11, held(order[at].0, order[at].1), Settle::Accept);
        order.extend(crate::support::delivered(&applied, 11));
    }
    assert_eq!(order, [(1, 1), (2, 1), (0, 2), (3, 1)]);
}

#[test]
fn each_way_of_leaving_is_counted() {
    let mut bench = bench(Current, |_| {});
    let expires = wall(10);
    bench.publish(9);
    publish(
        &mut bench,
        marked(Mark {
            expires,
            ..Mark::default()
        }),
    );
    bench.acquire(7, 2);
    bench.settled(7, held(0, 1), Settle::Accept);
    bench.settled(
        7,
        held(1, 1),
        Settle::Reject {
            note: String::new(),
        },
    );
    let (queue, to, number) = (QUEUE, DEAD, 1);
    bench.apply(Command::ConfirmDead { queue, number });
    let offsets = vec![at(2)];
    manage(&mut bench, Change::Send { to, offsets });
    let number = bench.queue().next_sent_to(to);
    manage(&mut bench, Change::Arrived { to, number });
    manage(&mut bench, Change::Cancel { offset: at(5) });
    bench.pass(10);
    assert_eq!(manage(&mut bench, Change::Purge), Outcome::Numbered(5));
    let once = [Exit::Accepted, Exit::Dead, Exit::Moved, Exit::Expired].map(|exit| (exit, 1));
    let others = [(Exit::Purged, 5), (Exit::Cancelled, 1)];
    assert_eq!(left(&bench), [&once[..], &others].concat());
    assert!(drain(&mut bench).is_empty());
}

#[test]
fn a_purge_can_take_leases_dedup_ids_and_copies() {
    let mut bench = bench(Current, |spec| spec.bindings = vec![bound(&[PARTITION])]);
    let id = DedupId::Message(DedupKey::new([1; 16]));
    let with_id = Command::Publish {
        log: QUEUE,
        batch: batch(1),
        dedup: Some(Dedup { id, age_ms: 0 }),
    };
    let purge = |bench: &mut Bench, also| {
        let (queue, also) = (QUEUE, Some(also));
        bench.apply(Command::Purge { queue, also }).outcome
    };
    bench.apply(with_id.clone());
    bench.publish(2);
    bench.acquire(7, 1);
    assert_eq!(
        purge(&mut bench, PurgeExtras::default()),
        Outcome::Numbered(2)
    );
    assert_eq!(
        bench.apply(with_id.clone()).outcome,
        Outcome::Repeated(at(0)..at(1))
    );
    let all = PurgeExtras {
        in_flight: true,
        dedup_ids: true,
        copies_below: vec![(PARTITION, at(40))],
    };
    assert_eq!(purge(&mut bench, all), Outcome::Numbered(1));
    let late = bench.settle(7, held(0, 1), Settle::Accept);
    assert_eq!(refused(&late), ErrorCode::StaleDelivery);
    assert_eq!(bench.queue().cursor(PARTITION), Some(at(40)));
    bench.apply(with_id);
    assert_eq!(drain(&mut bench), [3]);
}

#[test]
fn the_delay_of_a_queue_uses_up_no_time_to_live() {
    for (semantics, delivered) in [(Legacy, vec![]), (Current, vec![0])] {
        let mut bench = bench(semantics, |spec| spec.rules.delay_ms = 50);
        let expires = wall(20);
        publish(
            &mut bench,
            marked(Mark {
                expires,
                ..Mark::default()
            }),
        );
        bench.pass(69);
        assert_eq!(drain(&mut bench), delivered);
    }
    // The time that a copy has spent in its topic does count.
    let mut bench = bench(Current, |spec| {
        (spec.rules.delay_ms, spec.bindings) = (50, vec![bound(&[PARTITION])]);
    });
    bench.pass(30);
    let expires = wall(20);
    let mut late = marked(Mark {
        expires,
        ..Mark::default()
    });
    late.details.set_first_stored([wall(0)]);
    copy(&mut bench, late);
    bench.pass(40);
    assert_eq!(left(&bench), [(Exit::Expired, 1)]);
}

#[test]
fn a_redriven_message_has_no_times_of_its_own() {
    let mut bench = bench(Current, |_| {});
    let (due, expires) = (wall(5_000), wall(1));
    let old = marked(Mark {
        due,
        expires,
        ..Mark::default()
    });
    arrive(&mut bench, returning_source(DEAD), 0, old);
    bench.pass(10);
    assert_eq!(drain(&mut bench), [0]);
}

#[test]
fn a_message_with_a_due_time_joins_the_end_of_its_key() {
    let mut bench = bench(Current, ordered);
    publish(&mut bench, keyed("k", 200));
    publish(&mut bench, keyed("k", 100));
    publish(&mut bench, keyed("k", 0));
    assert_eq!(drain(&mut bench), [2], "those not due hold up nothing");
    publish(&mut bench, keyed("k", 0));
    publish(&mut bench, keyed("k", 0));
    bench.pass(200);
    publish(&mut bench, keyed("k", 0));
    assert_eq!(bench.acquire(7, 10).len(), 1);
    bench.settled(7, held(3, 1), Settle::Accept);
    assert_eq!(drain(&mut bench), [4, 1, 0, 5]);
}

#[test]
fn a_shorter_delay_holds_for_waiting_messages_and_keeps_their_order() {
    for begins in [Legacy, Current] {
        let mut bench = bench(begins, |spec| {
            spec.rules.delay_ms = 60_000;
            ordered(spec);
        });
        publish(&mut bench, keyed("k", 0));
        bench.apply(Command::Upgrade { semantics: Current });
        reconfigure(&mut bench, |spec| spec.rules.delay_ms = 10_000);
        publish(&mut bench, keyed("k", 0));
        bench.pass(9_999);
        assert!(drain(&mut bench).is_empty());
        bench.pass(1_001);
        assert_eq!(drain(&mut bench), [0, 1]);
        publish(&mut bench, keyed("k", 0));
        reconfigure(&mut bench, |spec| spec.rules.delay_ms = 0);
        publish(&mut bench, keyed("k", 0));
        assert_eq!(drain(&mut bench), [2, 3]);
    }
}

#[test]
fn later_messages_of_a_stream_fail_with_an_earlier_one_of_their_key() {
    let mut bench = bench(Current, |spec| {
        spec.bytes_max = Some(1_000);
        ordered(spec);
    });
    let mut send = |stream, key, bytes| {
        let mut batch = BatchHeader {
            bytes,
            ..keyed(key, 0)
        };
        batch.details.set_stream(StreamId(stream));
        matches!(publish(&mut bench, batch).outcome, Outcome::Appended(_))
    };
    assert!(send(1, "k", 500));
    assert!(!send(1, "k", 600));
    assert!(!send(1, "k", 10), "it would overtake the one before");
    assert!(send(1, "other", 10) && send(2, "k", 10));
    assert_eq!(drain(&mut bench), [0, 1, 2]);
}

#[test]
fn with_one_message_in_flight_none_overtakes_a_backoff() {
    for (semantics, first, then) in [(Legacy, vec![1], vec![0]), (Current, vec![], vec![0, 1])] {
        let mut bench = bench(semantics, |spec| spec.in_flight_max = 1);
        bench.publish(2);
        bench.acquire(7, 1);
        bench.settled(7, held(0, 1), retry());
        assert_eq!(drain(&mut bench), first);
        bench.pass(2_000);
        assert_eq!(drain(&mut bench), then);
    }
}

#[test]
fn a_shorter_delay_delivers_no_message_before_its_own_due_time() {
    let mut bench = bench(Current, |spec| {
        spec.rules.delay_ms = 100;
        ordered(spec);
    });
    publish(&mut bench, keyed("k", 50));
    publish(&mut bench, keyed("k", 0));
    reconfigure(&mut bench, |spec| spec.rules.delay_ms = 0);
    bench.pass(49);
    assert_eq!(drain(&mut bench), [1]);
    bench.pass(1);
    assert_eq!(drain(&mut bench), [0]);
}

#[test]
fn a_message_that_is_due_does_not_wait_for_the_delay_of_later_ones() {
    let mut bench = bench(Current, |spec| {
        spec.rules.delay_ms = 100;
        ordered(spec);
    });
    publish(&mut bench, keyed("k", 150));
    bench.pass(140);
    publish(&mut bench, keyed("other", 0));
    bench.pass(10);
    assert_eq!(drain(&mut bench), [0]);
}

#[test]
fn a_large_copy_does_not_wait_because_a_redrive_does() {
    let mut bench = bench(Current, |spec| {
        (spec.bytes_max, spec.rules.overflow) = (Some(150), Overflow::DropOldest);
    });
    bench.publish(1);
    let redrive = arrive(&mut bench, returning_source(DEAD), 0, batch(1));
    assert_eq!(refused(&redrive), ErrorCode::QueueFull);
    assert!(bench.queue().room(Way::Redrive).awaited);
    assert!(!bench.queue().room(Way::Copy).awaited);
}

#[test]
fn a_queue_that_is_full_of_its_own_dead_letters_takes_letters_up_to_twice_its_limit() {
    let mut bench = bench(Current, |spec| spec.messages_max = Some(2));
    let reject = |bench: &mut Bench| {
        let got = bench.acquire(7, 1).remove(0);
        let (lease, note) = (held(got.offset.get(), got.acquired), String::new());
        bench.settled(7, lease, Settle::Reject { note })
    };
    let back = |bench: &mut Bench, number| arrive(bench, returning_source(DEAD), number, batch(1));
    bench.publish(2);
    reject(&mut bench);
    for number in 0..2 {
        assert_eq!(refused(&back(&mut bench, number)), ErrorCode::QueueFull);
        let woken = Effect::TransferDue { queue: QUEUE };
        assert!(reject(&mut bench).effects.contains(&woken));
        let outcome = back(&mut bench, number).outcome;
        assert_eq!(outcome, Outcome::Appended(at(2 + number)..at(3 + number)));
    }
    reject(&mut bench);
    assert_eq!(refused(&back(&mut bench, 2)), ErrorCode::QueueFull);
    assert_eq!(
        refused(&publish(&mut bench, batch(1))),
        ErrorCode::QueueFull
    );
}

#[test]
fn small_publishes_do_not_keep_a_large_copy_out() {
    let mut bench = bench(Current, |spec| {
        (spec.bytes_max, spec.bindings) = (Some(400), vec![bound(&[PARTITION])]);
    });
    let large = || BatchHeader {
        bytes: 300,
        ..batch(1)
    };
    bench.publish(3);
    assert_eq!(
        copy(&mut bench, large()).outcome,
        Outcome::Appended(at(3)..at(4))
    );
    assert_eq!(refused(&copy(&mut bench, large())), ErrorCode::QueueFull);
    assert_eq!(
        refused(&publish(&mut bench, batch(1))),
        ErrorCode::QueueFull
    );
}

#[test]
fn a_copy_that_expired_in_its_topic_displaces_nothing() {
    let mut bench = bench(Current, |spec| {
        displacing(Overflow::DropOldest, 2)(spec);
        spec.bindings = vec![bound(&[PARTITION])];
    });
    bench.publish(2);
    bench.pass(1_000);
    let mut late = marked(Mark {
        expires: wall(500),
        ..Mark::default()
    });
    late.details.set_first_stored([wall(0)]);
    copy(&mut bench, late);
    assert_eq!(drain(&mut bench), [0, 1]);
    assert_eq!(left(&bench), [(Exit::Accepted, 2), (Exit::Expired, 1)]);
}
