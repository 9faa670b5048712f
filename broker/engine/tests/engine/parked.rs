//! Parked messages: they have failed, and hold back their key until a person decides.

use millrace_engine::command::{BatchHeader, Blame, Change, Command, Settle};
use millrace_engine::marks::{Mark, Marks, OrderKey};
use millrace_engine::outcome::{Applied, MessageState, Outcome};
use millrace_engine::spec::{Ordering, QueueRules, QueueSpec};
use millrace_types::{ErrorCode, Offset};

use crate::support::{Bench, QUEUE, at, batch, delivered, held, queue_spec, refused, window};

/// A queue that parks after the first failure.
fn empty() -> Bench {
    Bench::new(QueueSpec {
        deliveries_max: 1,
        in_flight_max: 100_000,
        rules: QueueRules {
            ordering: Ordering::Key,
            parks_failed: true,
            ..QueueRules::default()
        },
        ..queue_spec()
    })
}

/// The same with a message for each key.
fn parking(keys: &[u8]) -> Bench {
    let mut bench = empty();
    let marks = keys.iter().map(|key| Mark {
        key: Some(OrderKey::of(&[*key])),
        ..Mark::default()
    });
    bench.apply(Command::Publish {
        log: QUEUE,
        batch: BatchHeader {
            marks: Marks::with_keys(marks),
            ..batch(u32::try_from(keys.len()).unwrap())
        },
        dedup: None,
    });
    bench
}

fn manage(bench: &mut Bench, change: Change) -> Applied {
    let change = Some(change);
    let queue = QUEUE;
    bench.apply(Command::Manage { queue, change })
}

fn retry(bench: &mut Bench, offset: Option<Offset>) -> Applied {
    manage(bench, Change::Retry { offset })
}

fn reject() -> Settle {
    Settle::Reject { note: "no".into() }
}

#[test]
fn a_parked_message_holds_back_its_key_until_it_is_retried() {
    let mut bench = parking(&[1, 1, 2, 2]);
    bench.open(1, window(9));
    let next = bench.settled(1, held(0, 1), reject());
    assert_eq!(delivered(&next, 1), []);
    let next = bench.settled(1, held(2, 1), Settle::Accept);
    assert_eq!(delivered(&next, 1), [(3, 1)], "other keys go on");
    bench.settled(1, held(3, 1), Settle::Accept);
    let queue = bench.queue();
    assert_eq!(queue.state_of(at(0)).unwrap().state, MessageState::Parked);
    let stats = queue.stats();
    assert_eq!((stats.parked, stats.delayed, stats.dying), (1, 1, 0));
    assert_eq!(delivered(&bench.pass(100_000_000), 1), []);

    let retried = retry(&mut bench, Some(at(0)));
    assert_eq!(retried.outcome, Outcome::Numbered(1));
    assert_eq!(delivered(&retried, 1), [(0, 2)]);
    assert_eq!(bench.queue().state_of(at(0)).unwrap().attempts, 0);
    let next = bench.settled(1, held(0, 2), Settle::Accept);
    assert_eq!(delivered(&next, 1), [(1, 1)]);
}

#[test]
fn the_key_of_a_parked_message_goes_on_once_that_is_cancelled() {
    let mut bench = parking(&[1, 1]);
    bench.open(1, window(9));
    bench.settled(1, held(0, 1), reject());
    let cancelled = manage(&mut bench, Change::Cancel { offset: at(0) });
    assert_eq!(cancelled.outcome, Outcome::Done);
    assert_eq!(delivered(&cancelled, 1), [(1, 1)]);
    for offset in [0, 1, 2] {
        let refusal = retry(&mut bench, Some(at(offset)));
        assert_eq!(refused(&refusal), ErrorCode::StaleDelivery);
    }
}

/// A queue whose first message is parked because the lease of consumer 7 has ended.
fn lapsed() -> Bench {
    let mut bench = parking(&[1, 1]);
    bench.acquire(7, 1);
    let sent = vec![millrace_engine::command::SentLeases {
        session: millrace_types::SessionId::new(7),
        epoch: 1,
        held: vec![held(0, 1)],
        queue: Some(QUEUE),
        blame: Blame::Failed,
    }];
    bench.apply(Command::NoteSent { sent });
    bench.pass(30_000);
    assert_eq!(bench.queue().stats().parked, 1);
    bench
}

#[test]
fn a_consumer_that_is_late_can_still_accept_a_parked_message() {
    let mut bench = lapsed();
    bench.settled(7, held(0, 1), Settle::Accept);
    assert_eq!(bench.acquire(8, 9)[0].offset, at(1));
}

#[test]
fn a_consumer_that_is_late_settles_a_parked_message_only_once() {
    let mut bench = lapsed();
    bench.settled(7, held(0, 1), reject());
    bench.settle(7, held(0, 1), Settle::Accept);
    assert_eq!(bench.queue().stats().parked, 1);
    assert_eq!(bench.acquire(8, 9), []);
}

#[test]
fn a_retry_of_many_goes_on_with_the_next_entries() {
    let mut bench = empty();
    let marks = |count: u32| Marks::with_keys((0..count).map(|_| Mark::default()));
    for _ in 0..3 {
        bench.apply(Command::Publish {
            log: QUEUE,
            batch: BatchHeader {
                marks: marks(5_000),
                ..batch(5_000)
            },
            dedup: None,
        });
    }
    for _ in 0..15 {
        for got in bench.acquire(7, 1_000) {
            bench.settled(7, held(got.offset.get(), got.acquired), reject());
        }
    }
    assert_eq!(retry(&mut bench, None).outcome, Outcome::Numbered(15_000));
    assert_eq!(bench.queue().stats().parked, 5_000);
    bench.pass(0);
    assert_eq!(bench.queue().stats().parked, 0);
    assert_eq!(bench.shard.next_deadline(), None);
    assert_eq!(bench.replayed(), bench.shard);
}

#[test]
fn a_note_lasts_as_long_as_its_message_is_parked() {
    use millrace_engine::{Semantics, Shard};
    for (semantics, kept) in [(Semantics::Current, Some("no")), (Semantics::Legacy, None)] {
        let mut bench = parking(&[1, 2, 3]);
        bench.apply(Command::Upgrade { semantics });
        bench.open(1, window(9));
        for offset in 0..3 {
            bench.settled(1, held(offset, 1), reject());
        }
        assert_eq!(bench.queue().parked_note(at(0)), kept);
        retry(&mut bench, Some(at(0)));
        manage(&mut bench, Change::Cancel { offset: at(1) });

        let restored = Shard::restore(&bench.shard.snapshot()).unwrap();
        let notes = [0, 1, 2].map(|it| restored.queue(QUEUE).unwrap().parked_note(at(it)));
        assert_eq!(notes, [None, None, kept]);
    }
}
