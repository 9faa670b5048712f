//! Consumers that vanish: which of their messages have failed, and how the message that made them
//! vanish is found.

use millrace_engine::command::{Blame, Command, LEASE_UNTIMED, LeaseId, SentLeases, Settle};
use millrace_engine::outcome::{Applied, DeathCause, MessageState};
use millrace_engine::spec::QueueSpec;
use millrace_types::{ErrorCode, SessionId};

use crate::support::{Bench, QUEUE, at, delivered, held, queue_spec, refused, retry, window};

/// A queue in which a message becomes a dead letter after two failed deliveries.
fn bench() -> Bench {
    Bench::new(QueueSpec {
        deliveries_max: 2,
        backoff_initial_ms: 1,
        backoff_max_ms: 1,
        ..queue_spec()
    })
}

fn state(bench: &Bench, offset: u64) -> (MessageState, u32) {
    let view = bench.queue().state_of(at(offset)).unwrap();
    (view.state, view.attempts)
}

/// A session takes all ready messages and vanishes.
fn vanish(bench: &mut Bench, session: u64, blame: Blame) -> Vec<LeaseId> {
    let applied = bench.open(session, window(100));
    let taken = delivered(&applied, session);
    let taken: Vec<LeaseId> = taken
        .iter()
        .map(|(at, acquired)| held(*at, *acquired))
        .collect();
    bench.judge(session, taken.clone(), blame);
    bench.detach(session, 1);
    taken
}

#[test]
fn the_message_that_kills_consumers_dies_and_its_neighbours_live() {
    let mut bench = bench();
    bench.publish(5);
    assert_eq!(vanish(&mut bench, 1, Blame::Suspected).len(), 5);
    bench.pass(30_000);
    assert_eq!(bench.queue().stats().ready, 5, "none has failed");

    // Each suspect is delivered alone. Message 2 kills its consumers.
    for session in 2.. {
        let applied = bench.open(session, window(100));
        let mut got = delivered(&applied, session);
        while let [(offset, acquired)] = got[..] {
            if offset == 2 {
                break;
            }
            let applied = bench.settled(session, held(offset, acquired), Settle::Accept);
            got = delivered(&applied, session);
        }
        let [(offset, acquired)] = got[..] else {
            assert_eq!(got, []);
            break;
        };
        bench.judge(session, vec![held(offset, acquired)], Blame::Suspected);
        bench.detach(session, 1);
        bench.pass(30_000);
        bench.pass(1);
    }
    let dead = bench.queue().dead_letters(0, 9);
    assert_eq!(dead.len(), 1);
    assert_eq!(
        (dead[0].offset, dead[0].attempts, dead[0].cause),
        (at(2), 2, DeathCause::Failed)
    );
    assert!(dead[0].note.contains("lease ended"), "{:?}", dead[0]);
    let stats = bench.queue().stats();
    assert_eq!((stats.ready, stats.in_flight, stats.delayed), (0, 0, 0));
}

#[test]
fn what_a_consumer_had_not_begun_goes_back_without_suspicion() {
    let mut bench = bench();
    bench.publish(3);
    let applied = bench.open(1, window(3));
    assert_eq!(delivered(&applied, 1).len(), 3);
    bench.judge(1, vec![held(0, 1)], Blame::Failed);
    bench.judge(1, vec![held(1, 1), held(2, 1)], Blame::Spared);
    bench.detach(1, 1);
    bench.pass(30_000);
    assert_eq!(state(&bench, 0), (MessageState::Delayed, 1));
    let together = delivered(&bench.open(2, window(9)), 2);
    assert_eq!(together, [(1, 2), (2, 2)]);
}

#[test]
fn a_session_that_ends_fails_what_it_was_blamed_for() {
    let mut bench = Bench::new(QueueSpec {
        lease_ms: 3_600_000,
        deliveries_max: 1,
        ..queue_spec()
    });
    bench.publish(1);
    vanish(&mut bench, 1, Blame::Failed);
    bench.pass(59_999);
    assert_eq!(state(&bench, 0), (MessageState::InFlight, 0));
    bench.pass(1);
    assert_eq!(state(&bench, 0), (MessageState::Dying, 1));

    // Deliveries do not fail because a broker lost the connection or a client closed the session.
    bench.publish(2);
    bench.open(2, window(1));
    bench.apply(Command::Lead);
    bench.pass(60_000);
    bench.open(3, window(1));
    bench.judge(3, vec![held(1, 2)], Blame::Failed);
    bench.close(3);
    assert_eq!(state(&bench, 1), (MessageState::Ready, 0));
}

#[test]
fn a_suspect_has_no_company_and_the_other_sessions_go_on() {
    let mut bench = bench();
    bench.publish(2);
    vanish(&mut bench, 1, Blame::Suspected);
    // Both consumers hold messages when the suspects become ready.
    bench.publish(7);
    assert_eq!(delivered(&bench.open(2, window(2)), 2), [(2, 1), (3, 1)]);
    assert_eq!(delivered(&bench.open(3, window(1)), 3), [(4, 1)]);
    bench.settled(2, held(2, 1), Settle::Extend);
    bench.now += 29_999;
    for (session, offset) in [(2, 2), (2, 3), (3, 4)] {
        bench.settled(session, held(offset, 1), Settle::Extend);
    }
    bench.pass(1);
    assert_eq!(bench.queue().stats().ready, 2 + 4);

    // The session with fewer messages gets no new ones until it holds none, and then a suspect,
    // alone.
    let applied = bench.settled(2, held(2, 1), Settle::Accept);
    assert_eq!(delivered(&applied, 2), [(5, 1)]);
    let applied = bench.settled(3, held(4, 1), Settle::Accept);
    assert_eq!(delivered(&applied, 3), [(0, 2)]);
    bench.apply(Command::SetWindow {
        session: SessionId::new(3),
        window: window(9),
    });
    assert_eq!(bench.queue().session_holds(SessionId::new(3)), Some(1));
    // At most a quarter of the sessions, but at least one, may hold suspects: this call gets none.
    assert!(bench.acquire(9, 9).iter().all(|one| one.offset.get() > 1));
    let applied = bench.settled(3, held(0, 2), Settle::Accept);
    assert_eq!(delivered(&applied, 3), [(1, 2)]);
    let applied = bench.settled(3, held(1, 2), retry());
    assert_eq!(delivered(&applied, 3), [], "a call has taken the rest");
    bench.pass(1);
    assert_eq!(delivered(&bench.publish(1), 3), [(9, 1)]);
}

#[test]
fn consumers_that_crash_on_everything_make_no_suspects_of_the_whole_queue() {
    let mut bench = Bench::new(QueueSpec {
        in_flight_max: 4,
        deliveries_max: 99,
        ..queue_spec()
    });
    bench.publish(100);
    for session in 1..20 {
        vanish(&mut bench, session, Blame::Suspected);
        bench.pass(120_000);
    }
    let touched = bench.queue().unsettled(at(0));
    let touched = touched.filter(|view| view.acquired > 0).count();
    assert!(touched <= 8, "{touched}");
}

#[test]
fn a_late_acceptance_counts_as_long_as_nobody_else_has_the_message() {
    let mut bench = bench();
    bench.publish(2);
    bench.open(1, window(2));
    bench.judge(1, vec![held(0, 1), held(1, 1)], Blame::Failed);
    bench.pass(30_000);
    assert_eq!(state(&bench, 0), (MessageState::Delayed, 1));
    // Deliveries to a session pause once it has let a lease end.
    assert_eq!(delivered(&bench.pass(1), 1), []);

    let stranger = bench.settle(7, held(0, 1), Settle::Accept);
    assert_eq!(refused(&stranger), ErrorCode::StaleDelivery);
    let extended = bench.settle(1, held(0, 1), Settle::Extend);
    assert_eq!(refused(&extended), ErrorCode::StaleDelivery);
    bench.settled(1, held(0, 1), Settle::Accept);
    assert_eq!(bench.queue().state_of(at(0)), None);

    assert_eq!(bench.acquire(8, 1).len(), 1);
    let late = bench.settle(1, held(1, 1), Settle::Accept);
    assert_eq!(refused(&late), ErrorCode::StaleDelivery);
}

#[test]
fn messages_of_one_call_that_is_not_heard_of_again_are_suspects() {
    let mut bench = bench();
    bench.publish(3);
    assert_eq!(bench.acquire(7, 3).len(), 3);
    let sent = vec![SentLeases {
        session: SessionId::new(7),
        epoch: 0,
        held: vec![held(0, 1), held(1, 1), held(2, 1)],
        queue: Some(QUEUE),
        blame: Blame::Suspected,
    }];
    bench.now += 30_000;
    bench.apply(Command::NoteSent { sent });
    assert_eq!(state(&bench, 0), (MessageState::Ready, 0));
    assert_eq!(bench.acquire(8, 3).len(), 1);
    assert_eq!(bench.acquire(9, 3).len(), 0);
}

fn open_untimed(bench: &mut Bench) -> Applied {
    bench.apply(Command::OpenSession {
        session: SessionId::new(1),
        queue: QUEUE,
        consumer: String::new(),
        window: window(9),
        ttl_ms: 5_000,
        lease_ms: Some(LEASE_UNTIMED),
        policy: millrace_engine::FailurePolicy::Suspect,
        user: None,
        sharing: Default::default(),
        selector: None,
        prefetches: false,
    })
}

#[test]
fn untimed_leases_last_as_long_as_their_session() {
    let mut bench = bench();
    bench.publish(1);
    assert_eq!(delivered(&open_untimed(&mut bench), 1), [(0, 1)]);
    assert_eq!(bench.shard.next_deadline(), None);
    bench.pass(1_000_000_000);
    bench.settled(1, held(0, 1), Settle::Extend);
    assert_eq!(state(&bench, 0), (MessageState::InFlight, 0));
    bench.judge(1, vec![held(0, 1)], Blame::Failed);
    bench.detach(1, 1);
    bench.pass(5_000);
    assert_eq!(state(&bench, 0), (MessageState::Delayed, 1));
}
