//! Rules of queues, each as a short story. `model_rules` compares all of them with a model.

use millrace_engine::command::{BatchHeader, Change, Command, Settle, Settlement};
use millrace_engine::marks::{Mark, Marks, OrderKey};
use millrace_engine::outcome::{Applied, DeathCause, Effect, MessageState, Outcome};
use millrace_engine::spec::{Ordering, Overflow, Paused, QueueRules, QueueSpec};
use millrace_types::{Elapsed, ErrorCode, SessionId, Wall};

use crate::support::{
    Bench, EPOCH, QUEUE, at, batch, configure, delivered, discarded, held, queue_spec, refused,
    retry, window,
};

fn with(rules: QueueRules) -> Bench {
    Bench::new(QueueSpec {
        rules,
        ..queue_spec()
    })
}

fn by_key() -> QueueRules {
    QueueRules {
        ordering: Ordering::Key,
        ..QueueRules::default()
    }
}

/// Publishes one message for each key; 0 stands for none.
fn publish_keys(bench: &mut Bench, keys: &[u8]) -> Applied {
    let marks = keys.iter().map(|key| Mark {
        key: (*key > 0).then(|| OrderKey::of(&[*key])),
        ..Mark::default()
    });
    bench.apply(Command::Publish {
        log: QUEUE,
        batch: BatchHeader {
            marks: Marks::with_keys(marks),
            ..batch(u32::try_from(keys.len()).unwrap())
        },
        dedup: None,
    })
}

fn manage(bench: &mut Bench, change: Change) -> Applied {
    let change = Some(change);
    bench.apply(Command::Manage {
        queue: QUEUE,
        change,
    })
}

#[test]
fn a_purge_discards_neighbours_as_one_range_and_leaves_what_is_held() {
    let mut bench = Bench::new(queue_spec());
    bench.publish(10_000);
    bench.publish(10_000);
    assert_eq!(bench.acquire(7, 2).len(), 2);
    let purged = manage(&mut bench, Change::Purge);
    assert_eq!(purged.outcome, Outcome::Numbered(19_998));
    assert_eq!(discarded(&purged), [(2, 20_000)]);
    let stats = bench.queue().stats();
    assert_eq!((stats.in_flight, stats.ready), (2, 0));
    bench.settled(7, held(1, 1), retry());
    bench.pass(10_000);
    assert_eq!(bench.acquire(8, 1)[0].offset, at(1));
}

#[test]
fn a_purge_of_many_returned_messages_goes_on_with_the_next_entries() {
    let mut bench = Bench::new(QueueSpec {
        in_flight_max: 100_000,
        ..queue_spec()
    });
    bench.publish(10_000);
    bench.publish(10_000);
    bench.publish(5_000);
    for first in (0..25_000).step_by(1_000) {
        let held = bench
            .acquire(7, 1_000)
            .into_iter()
            .map(|got| held(got.offset.get(), 1));
        let settlements = held.map(|held| Settlement {
            owner: SessionId::new(7),
            held,
            settle: Settle::Release { delay_ms: 60_000 },
            lease_ms: None,
        });
        let settlements: Vec<_> = settlements.collect();
        assert_eq!(settlements[0].held.offset, at(first));
        bench.apply(Command::Settle {
            queue: QUEUE,
            settlements,
        });
    }
    let purged = manage(&mut bench, Change::Purge);
    assert_eq!(purged.outcome, Outcome::Numbered(25_000));
    assert_eq!(bench.queue().stats().delayed, 15_000);
    bench.publish(1);
    assert_eq!(bench.queue().stats().delayed, 5_000);
    assert_eq!(bench.shard.next_deadline(), Some(Elapsed::default()));
    bench.pass(0);
    assert_eq!(bench.queue().stats().delayed, 0);
    assert_eq!(bench.acquire(7, 9).len(), 1, "newer messages stay");
}

#[test]
fn a_purge_removes_any_number_of_delayed_messages_at_once_and_leaves_what_is_held() {
    let mut bench = with(QueueRules {
        ttl_ms: Some(20_000),
        ..QueueRules::default()
    });
    for batch_number in 0..3 {
        let marks = (0..10_000).map(|n| Mark {
            due: (batch_number != 1 || n != 5).then(|| Wall::from_millis(EPOCH + 90_000 + n)),
            ..Mark::default()
        });
        bench.apply(Command::Publish {
            log: QUEUE,
            batch: BatchHeader {
                marks: Marks::new(marks),
                ..batch(10_000)
            },
            dedup: None,
        });
    }
    assert_eq!(bench.acquire(7, 9).len(), 1);

    let purged = manage(&mut bench, Change::Purge);

    assert_eq!(purged.outcome, Outcome::Numbered(29_999));
    let stats = bench.queue().stats();
    assert_eq!((stats.delayed, stats.in_flight, stats.bytes), (0, 1, 100));
    assert_eq!(discarded(&purged), [(0, 10_005), (10_006, 30_000)]);
    bench.settled(7, held(10_005, 1), Settle::Release { delay_ms: 0 });
    let expired = bench.pass(21_000);
    assert_eq!(
        discarded(&expired),
        [(10_005, 10_006)],
        "it keeps its expiry"
    );
}

#[test]
fn a_paused_queue_keeps_its_leases_and_goes_on_when_it_is_resumed() {
    let mut bench = Bench::new(queue_spec());
    bench.open(1, window(5));
    bench.publish(1);
    manage(&mut bench, Change::Pause(Paused::Delivery));
    let published = bench.publish(1);
    assert_eq!(delivered(&published, 1), []);
    bench.settled(1, held(0, 1), Settle::Accept);
    let resumed = manage(&mut bench, Change::Pause(Paused::Publishing));
    assert_eq!(delivered(&resumed, 1), [(1, 1)]);
    assert_eq!(refused(&bench.publish(1)), ErrorCode::Paused);
    assert_eq!(bench.queue().room(millrace_engine::Way::Copy).messages, 0);
    manage(&mut bench, Change::Pause(Paused::Nothing));
    assert_eq!(delivered(&bench.publish(1), 1), [(2, 1)]);
}

#[test]
fn dead_letters_that_met_a_paused_queue_move_on_after_the_pause() {
    let mut bench = Bench::new(queue_spec());
    manage(&mut bench, Change::Pause(Paused::Publishing));
    let accept = Command::AcceptDead {
        queue: QUEUE,
        source: crate::support::DEAD,
        number: 0,
        batch: batch(1),
    };
    assert_eq!(refused(&bench.apply(accept.clone())), ErrorCode::Paused);
    assert!(bench.queue().room(millrace_engine::Way::Copy).awaited);
    let resumed = manage(&mut bench, Change::Pause(Paused::Nothing));
    let due = Effect::TransferDue { queue: QUEUE };
    assert!(resumed.effects.contains(&due), "{resumed:?}");
    assert!(matches!(bench.apply(accept).outcome, Outcome::Appended(_)));
}

#[test]
fn a_declared_pause_outlasts_a_resume() {
    let mut bench = with(QueueRules {
        paused: Paused::Delivery,
        ..QueueRules::default()
    });
    bench.open(1, window(5));
    bench.publish(1);
    manage(&mut bench, Change::Pause(Paused::Nothing));
    assert_eq!(bench.queue().paused(), Paused::Delivery);
    assert_eq!(bench.queue().stats().ready, 1);
    let plain = configure(QUEUE, "queue/test/jobs", 2, queue_spec());
    assert_eq!(delivered(&bench.apply(plain), 1), [(0, 1)]);
}

#[test]
fn a_delayed_message_wakes_the_shard_when_it_is_due() {
    let mut bench = Bench::new(queue_spec());
    bench.open(1, window(5));
    let tomorrow = 24 * 3_600_000;
    let mark = Mark {
        due: Some(Wall::from_millis(EPOCH + tomorrow)),
        ..Mark::default()
    };
    bench.apply(Command::Publish {
        log: QUEUE,
        batch: BatchHeader {
            marks: Marks::new([mark]),
            ..batch(1)
        },
        dedup: None,
    });
    // The clocks may drift apart, so the time of day is looked at each minute.
    let next = bench.shard.next_deadline().unwrap().as_millis();
    assert_eq!(next, 60_000);
    bench.pass(tomorrow - 1000);
    assert_eq!(bench.queue().stats().delayed, 1);
    let next = bench.shard.next_deadline().unwrap().as_millis();
    assert_eq!(next, tomorrow);
    assert_eq!(delivered(&bench.pass(1000), 1), [(0, 1)]);
}

#[test]
fn messages_that_expire_together_leave_as_ranges() {
    let mut bench = with(QueueRules {
        ttl_ms: Some(60_000),
        ..QueueRules::default()
    });
    for _ in 0..10 {
        bench.publish(10_000);
    }
    bench.pass(59_000);
    assert_eq!(bench.queue().stats().ready, 100_000);
    let gone = discarded(&bench.pass(2_000));
    assert!(gone.len() < 20, "{gone:?}");
    assert_eq!((gone[0].0, gone[gone.len() - 1].1), (0, 100_000));
    assert_eq!(bench.queue().stats().bytes, 0);
}

#[test]
fn displaced_messages_become_dead_letters_that_say_why() {
    let mut bench = Bench::new(QueueSpec {
        messages_max: Some(3),
        rules: QueueRules {
            overflow: Overflow::DeadLetter,
            ..QueueRules::default()
        },
        ..queue_spec()
    });
    bench.publish(3);
    assert!(matches!(bench.publish(1).outcome, Outcome::Appended(_)));
    let dead = bench.queue().dead_letters(0, 9);
    assert_eq!(dead.len(), 1);
    assert_eq!(
        (dead[0].offset, dead[0].cause),
        (at(0), DeathCause::Displaced)
    );
    // While the dead letters cannot leave, the queue refuses publishes instead of growing without
    // limit.
    bench.publish(1);
    bench.publish(1);
    assert_eq!(refused(&bench.publish(1)), ErrorCode::QueueFull);
}

#[test]
fn one_busy_key_with_many_messages_in_front_holds_up_nobody_else() {
    let mut bench = with(by_key());
    for _ in 0..4 {
        publish_keys(&mut bench, &[1; 10_000]);
    }
    publish_keys(&mut bench, &[2, 3]);
    let got: Vec<_> = bench.acquire(7, 5).iter().map(|got| got.offset).collect();
    assert_eq!(got, [at(0), at(40_000), at(40_001)]);
    assert_eq!(bench.queue().blocked(), 39_999);
    // All waiting messages share one run.
    assert!(bench.shard.snapshot().len() < 300_000);
    bench.settled(7, held(0, 1), Settle::Accept);
    assert_eq!(bench.acquire(7, 5)[0].offset, at(1));
}

#[test]
fn waiting_calls_are_woken_when_many_messages_of_busy_keys_have_been_passed() {
    let mut bench = with(by_key());
    for _ in 0..5 {
        publish_keys(&mut bench, &[1, 2].repeat(5_000));
    }
    publish_keys(&mut bench, &[3]);
    assert_eq!(bench.acquire(7, 5).len(), 2);
    let mut last = bench.pass(0);
    while bench.shard.next_deadline() == Some(Elapsed::default()) {
        last = bench.pass(0);
    }
    let (queue, ready) = (QUEUE, 1);
    let woken = Effect::Available { queue, ready };
    assert!(last.effects.contains(&woken), "{last:?}");
    assert_eq!(bench.acquire(7, 5)[0].offset, at(50_000));
}

#[test]
fn after_a_failure_only_the_messages_with_that_key_wait() {
    let mut bench = with(by_key());
    bench.open(1, window(10));
    let applied = publish_keys(&mut bench, &[1, 1, 2, 2, 0, 0]);
    assert_eq!(delivered(&applied, 1), [(0, 1), (2, 1), (4, 1), (5, 1)]);
    bench.settled(1, held(0, 1), retry());
    let next = bench.settled(1, held(2, 1), Settle::Accept);
    assert_eq!(delivered(&next, 1), [(3, 1)]);
    assert_eq!(delivered(&bench.pass(1100), 1), [(0, 2)]);
    let next = bench.settled(1, held(0, 2), Settle::Reject { note: "".into() });
    assert_eq!(
        delivered(&next, 1),
        [(1, 1)],
        "the key goes on after a death"
    );
}

#[test]
fn messages_from_before_order_by_key_have_no_order_and_new_ones_need_keys() {
    let mut bench = Bench::new(queue_spec());
    bench.publish(2);
    let spec = QueueSpec {
        rules: by_key(),
        ..queue_spec()
    };
    bench.apply(configure(QUEUE, "queue/test/jobs", 2, spec));
    let refusal = bench.publish(1);
    assert_eq!(refused(&refusal), ErrorCode::ShardUnavailable);
    publish_keys(&mut bench, &[1, 1]);
    let got: Vec<_> = bench.acquire(7, 9).iter().map(|got| got.offset).collect();
    assert_eq!(got, [at(0), at(1), at(2)]);
    let blocked = bench.queue().state_of(at(3)).unwrap();
    assert_eq!(blocked.state, MessageState::Blocked);
}

#[test]
fn the_next_consumer_takes_over_at_once_with_what_the_last_one_held() {
    let mut bench = with(QueueRules {
        single_consumer: true,
        ..QueueRules::default()
    });
    bench.open(1, window(2));
    bench.open(2, window(5));
    assert_eq!(delivered(&bench.publish(3), 2), []);
    assert_eq!(bench.queue().session_holds(SessionId::new(1)), Some(2));
    bench.sent(1, vec![held(0, 1), held(1, 1)]);
    let gone = bench.detach(1, 1);
    assert_eq!(delivered(&gone, 2), [(0, 2), (1, 2), (2, 1)]);
    assert_eq!(
        refused(&bench.attach(1, window(5), vec![])),
        ErrorCode::SessionExpired
    );
    let call = Command::Acquire {
        queue: QUEUE,
        owner: SessionId::new(9),
        messages_max: 1,
        bytes_max: 100,
        lease_ms: None,
        policy: millrace_engine::FailurePolicy::Suspect,
        waiting: 0,
        call: None,
    };
    assert_eq!(refused(&bench.apply(call)), ErrorCode::InvalidArgument);
}

#[test]
fn the_single_consumer_keeps_its_place_when_the_leader_changes() {
    let mut bench = with(QueueRules {
        single_consumer: true,
        ..QueueRules::default()
    });
    bench.open(1, window(2));
    bench.open(2, window(2));
    bench.publish(1);
    bench.apply(Command::Lead);
    let second = bench.attach(2, window(2), vec![]);
    assert_eq!(delivered(&second, 2), []);
    assert_eq!(delivered(&bench.publish(1), 2), []);
    let first = bench.attach(1, window(2), vec![held(0, 1)]);
    assert_eq!(delivered(&first, 1), [(1, 1)]);
    bench.apply(Command::Lead);
    bench.attach(2, window(2), vec![]);
    assert_eq!(delivered(&bench.pass(60_000), 2), [(0, 2), (1, 2)]);
}
