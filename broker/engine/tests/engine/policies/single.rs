//! When a single consumer loses its turn, and what its successor gets.

use millrace_engine::command::BatchHeader;
use millrace_engine::marks::{Mark, Marks};
use millrace_engine::spec::QueueRules;

use super::*;
use crate::support::batch;

/// Session 1 holds three of four messages, and session 2 waits for the turn.
fn two_consumers() -> Story {
    let rules = QueueRules {
        single_consumer: true,
        ..QueueRules::default()
    };
    let mut story = Story::new(QueueSpec {
        rules,
        ..queue_spec()
    });
    story.0.publish(4);
    assert_eq!(story.open(1, Suspect, 3).len(), 3);
    assert_eq!(story.open(2, Suspect, 9), []);
    story
}

fn has_begun_the_first(story: &mut Story) {
    story.judge(1, &[0], Blame::Failed);
    story.judge(1, &[1, 2], Blame::Spared);
}

const IN_ORDER: [(u64, u32); 4] = [(0, 2), (1, 2), (2, 2), (3, 1)];

#[test]
fn the_successor_first_gets_what_the_other_held_even_before_urgent_messages() {
    let mut story = two_consumers();
    let marks = Marks::new([Mark {
        priority: 9,
        ..Mark::default()
    }]);
    let batch = BatchHeader { marks, ..batch(1) };
    story.apply(Command::Publish {
        log: QUEUE,
        batch,
        dedup: None,
    });
    has_begun_the_first(&mut story);
    let applied = story.detach(1, Gone::Client);
    assert_eq!(
        delivered(&applied, 2),
        [(0, 2), (1, 2), (2, 2), (4, 1), (3, 1)]
    );
    let failures: Vec<u32> = story.states().iter().map(|it| it.1).collect();
    assert_eq!(failures, [1, 0, 0, 0, 0]);
}

#[test]
fn after_the_loss_of_a_broker_the_session_keeps_its_turn_until_it_runs_out() {
    let mut story = two_consumers();
    story.judge(1, &[0, 1, 2], Blame::Spared);
    assert_eq!(delivered(&story.detach(1, Gone::Broker), 2), []);
    assert_eq!(delivered(&story.pass(TTL_MS - 1), 2), []);
    assert_eq!(delivered(&story.pass(1), 2), IN_ORDER);
}

#[test]
fn a_consumer_that_hangs_loses_its_turn_with_its_last_lease() {
    let mut story = two_consumers();
    story.pass(1_000);
    assert!(story.settle(1, &[2], &Settle::Extend));
    has_begun_the_first(&mut story);
    assert_eq!(delivered(&story.pass(LEASE_MS - 1_000), 2), []);
    assert_eq!(delivered(&story.pass(1_000), 2), IN_ORDER);
}

#[test]
fn a_turn_that_nobody_could_take_goes_to_the_first_who_can() {
    for successor in [1, 3] {
        let mut story = two_consumers();
        story.0.close(2);
        has_begun_the_first(&mut story);
        story.pass(LEASE_MS);
        assert_eq!(story.0.queue().active_session(), None);
        let (session, window) = (SessionId::new(1), window(9));
        let got = match successor {
            1 => delivered(&story.apply(Command::SetWindow { session, window }), 1),
            _ => story.open(3, Suspect, 9),
        };
        assert_eq!(got, IN_ORDER);
    }
}

#[test]
fn suspects_keep_their_place_among_the_messages_that_are_handed_over() {
    let mut story = two_consumers();
    story.judge(1, &[0], Blame::Spared);
    story.judge(1, &[1, 2], Blame::Suspected);
    story.detach(1, Gone::Client);
    story.open(3, Suspect, 9);
    story.judge(2, &[0, 1, 2, 3], Blame::Suspected);
    let mut got = delivered(&story.detach(2, Gone::Client), 3);
    assert_eq!(story.0.queue().suspects(), 2);
    for offset in 0..4 {
        assert!(matches!(got[..], [(only, _)] if only == offset), "{got:?}");
        got = delivered(&story.0.settled(3, story.lease(offset), Settle::Accept), 3);
    }
}
