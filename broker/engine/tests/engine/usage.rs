//! Cancelled, exclusive and preferred consumers, unused queues, and dropped dead letters.

use millrace_engine::command::{Command, Settle, Sharing, Usage};
use millrace_engine::marks::{Mark, Marks};
use millrace_engine::outcome::{Applied, Effect, Outcome};
use millrace_engine::spec::{ConnectionId, DeadLetters, Overflow, QueueRules, QueueSpec};
use millrace_engine::{Exit, Semantics, Shard};
use millrace_types::{ErrorCode, NodeId, SessionId, Wall};

use crate::fields::{self, check_after};
use crate::support::{
    Bench, DEAD, EPOCH, QUEUE, batch, configure, configure_to, delivered, held, queue_spec,
    refused, window,
};

const ABANDONED: Effect = Effect::Abandoned { queue: QUEUE };
const EXCLUSIVE: Sharing = Sharing {
    is_exclusive: true,
    priority: 0,
};

fn spec(change: impl FnOnce(&mut QueueRules)) -> QueueSpec {
    let mut spec = queue_spec();
    change(&mut spec.rules);
    spec
}

fn with(change: impl FnOnce(&mut QueueRules)) -> Bench {
    let mut bench = Bench::new(spec(change));
    let semantics = Semantics::Current;
    bench.apply(Command::Upgrade { semantics });
    bench
}

fn opening(id: u64, wanted: Sharing) -> Command {
    let mut command = fields::open(None);
    if let Command::OpenSession {
        session, sharing, ..
    } = &mut command
    {
        (*session, *sharing) = (SessionId::new(id), wanted);
    }
    command
}

const fn noting(usage: Usage) -> Command {
    let (queue, usage) = (QUEUE, Some(usage));
    Command::NoteUse { queue, usage }
}

fn cancel(bench: &mut Bench, session: u64) -> Applied {
    let applied = bench.apply(noting(Usage::Cancelled(SessionId::new(session))));
    assert_eq!(
        Shard::restore(&bench.shard.snapshot()).unwrap(),
        bench.shard
    );
    applied
}

#[test]
fn a_cancelled_session_gets_nothing_more_and_can_still_settle() {
    let mut bench = with(|rules| rules.single_consumer = true);
    bench.open(1, window(5));
    bench.open(2, window(5));
    assert_eq!(delivered(&bench.publish(1), 1), [(0, 1)]);

    cancel(&mut bench, 1);
    // Neither a new connection nor a new window ends that.
    bench.attach(1, window(5), vec![held(0, 1)]);

    assert_eq!(bench.queue().stats().consumers, 1);
    assert_eq!(delivered(&bench.publish(1), 2), [(1, 1)]);
    bench.settled(1, held(0, 1), Settle::Accept);
}

#[test]
fn an_exclusive_consumer_is_alone_until_it_is_cancelled() {
    let mut bench = with(|_| {});
    bench.open(1, window(1));
    assert_eq!(
        refused(&bench.apply(opening(2, EXCLUSIVE))),
        ErrorCode::InUse
    );
    cancel(&mut bench, 1);
    bench.apply(opening(2, EXCLUSIVE));

    bench.apply(Command::Lead);
    assert_eq!(refused(&bench.open(3, window(1))), ErrorCode::InUse);

    cancel(&mut bench, 2);
    let opened = bench.open(3, window(1)).outcome;
    assert!(matches!(opened, Outcome::Session { .. }));
}

#[test]
fn a_lower_consumer_gets_only_what_the_higher_ones_have_no_room_for() {
    let mut bench = with(|_| {});
    for (session, priority) in [(1, -1), (2, 5), (3, 5)] {
        let is_exclusive = false;
        bench.apply(opening(
            session,
            Sharing {
                is_exclusive,
                priority,
            },
        ));
    }

    let counts = |applied: Applied| [1, 2, 3].map(|session| delivered(&applied, session).len());

    assert_eq!(counts(bench.publish(4)), [0, 2, 2]);
    assert_eq!(counts(bench.publish(9)), [1, 4, 4]);
}

#[test]
fn a_queue_is_abandoned_with_its_last_consumer_and_not_with_its_leader() {
    let mut bench = with(|rules| rules.auto_delete = true);
    bench.pass(1_000_000);
    bench.open(1, window(1));
    bench.open(2, window(1));
    bench.close(2);
    bench.apply(Command::Lead);
    bench.pass(59_999);
    assert!(!bench.queue().is_abandoned());
    bench.attach(1, window(1), Vec::new());

    assert!(cancel(&mut bench, 1).effects.contains(&ABANDONED));

    assert_eq!(bench.outstanding(), [ABANDONED]);
    assert_eq!(refused(&bench.open(3, window(1))), ErrorCode::NoSuchQueue);
    // A resource adopts the queue before the catalogue removes it.
    bench.apply(configure(QUEUE, "queue/test/jobs", 2, queue_spec()));
    assert!(!bench.queue().is_abandoned());
}

#[test]
fn each_use_begins_the_time_without_use_anew() {
    let mut bench = with(|rules| rules.unused_ttl_ms = Some(100));
    bench.pass(99);
    bench.apply(noting(Usage::Declared));
    bench.pass(99);
    bench.acquire(7, 1);
    bench.pass(99);
    bench.open(1, window(0));
    bench.pass(1_000);
    bench.close(1);
    bench.pass(99);
    bench.publish(1);
    assert!(!bench.queue().is_abandoned());

    assert!(bench.pass(1).effects.contains(&ABANDONED));

    let declared = bench.apply(noting(Usage::Declared));
    assert_eq!(refused(&declared), ErrorCode::NoSuchQueue);
}

#[test]
fn a_queue_that_begins_to_drop_also_drops_the_dead_letters_that_wait() {
    let mut bench = with(|_| {});
    bench.publish(2);
    bench.kill_one();
    let dropping = spec(|rules| rules.drops_dead = true);
    let name = "queue/test/jobs";
    bench.apply(configure_to(DeadLetters::Dropped, QUEUE, name, 2, dropping));
    bench.kill_one();
    // The first letter may have arrived in the earlier dead-letter queue.
    assert_eq!(bench.queue().stats().dying, 1);

    bench.apply(Command::RedirectDead {
        queue: QUEUE,
        from: DEAD,
        first: 0,
        arrived: 0,
    });

    let stats = bench.queue().stats();
    assert_eq!((stats.dying, stats.removed.by(Exit::Dropped)), (0, 2));
}

#[test]
fn messages_in_flight_take_no_room_where_the_limits_leave_them_out() {
    let mut latest = spec(|rules| {
        (rules.excludes_in_flight, rules.overflow) = (true, Overflow::DropOldest);
    });
    latest.messages_max = Some(2);
    let mut bench = with(|_| {});
    let command = configure(QUEUE, "queue/test/jobs", 2, latest);
    check_after(with(|_| {}), "excludes_in_flight", 4, &command);
    bench.apply(command);
    bench.open(1, window(2));

    for _ in 0..6 {
        assert!(matches!(bench.publish(1).outcome, Outcome::Appended(_)));
    }

    let stats = bench.queue().stats();
    let displaced = stats.removed.by(Exit::Displaced);
    assert_eq!((stats.in_flight, stats.ready, displaced), (2, 2, 2));
}

#[test]
fn fields_of_usage_stay_what_they_are() {
    let sharing = Sharing {
        priority: -3,
        ..EXCLUSIVE
    };
    check_after(with(|_| {}), "sharing", 4, &opening(11, sharing));
    let mut bench = with(|rules| rules.auto_delete = true);
    bench.apply(opening(11, sharing));
    let cancelling = noting(Usage::Cancelled(SessionId::new(11)));
    check_after(bench, "usage", 4, &cancelling);

    let mut bench = with(|rules| rules.priorities = Some(31));
    let marks = [None, Some(EPOCH + 5), Some(EPOCH + 5)].map(|due| Mark {
        priority: 31,
        due: due.map(Wall::from_millis),
        ..Mark::default()
    });
    let (log, mut batch, dedup) = (QUEUE, batch(3), None);
    batch.marks = Marks::new(marks);
    bench.apply(Command::Publish { log, batch, dedup });
    let all = spec(|rules| {
        (rules.drops_dead, rules.priorities) = (true, Some(0));
        (rules.auto_delete, rules.unused_ttl_ms) = (true, Some(5_000));
        rules.owner = Some(ConnectionId {
            node: NodeId::new(1),
            start: 2,
            number: 3,
        });
    });
    let command = configure_to(DeadLetters::Dropped, QUEUE, "queue/test/jobs", 2, all);
    check_after(bench, "unused_ttl_ms", 4, &command);
}
