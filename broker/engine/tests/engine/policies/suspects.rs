//! Suspects among consumers with different policies.

use millrace_engine::outcome::Effect;

use super::*;

/// A queue whose first `count` messages are suspects, with as many others behind them. It allows
/// `count` messages in flight.
fn with_suspects(count: u32) -> Story {
    let mut story = Story::new(QueueSpec {
        in_flight_max: count,
        ..queue_spec()
    });
    story.0.publish(2 * count);
    let all: Vec<u64> = (0..count.into()).collect();
    for suspects in [0, count] {
        assert_eq!(story.receive(99, Suspect, count), all);
        story.judge(99, &all, Blame::Suspected);
        story.pass(LEASE_MS);
        assert_eq!(story.0.queue().suspects(), suspects.into());
    }
    assert!(story.states().iter().all(|(_, failures)| *failures == 0));
    story
}

#[test]
fn suspects_never_hold_up_other_messages() {
    let mut story = with_suspects(4);
    assert_eq!(story.receive(1, Suspect, 9), [0]);
    assert_eq!(story.receive(2, Suspect, 2), [4, 5]);
    assert_eq!(story.open(3, Suspect, 9), [(6, 1)]);
}

#[test]
fn other_policies_take_suspects_like_any_message() {
    for policy in [Count, Requeue] {
        let mut story = with_suspects(6);
        assert_eq!(story.receive(1, policy, 2), [0, 1]);
        assert_eq!(
            story.receive(2, Suspect, 9),
            [2],
            "no suspect was delivered alone yet"
        );
        assert_eq!(story.open(3, policy, 9), [(3, 3), (4, 3), (5, 3)]);
    }
}

#[test]
fn waiting_calls_are_woken_for_suspects_that_only_other_policies_may_take() {
    let mut story = with_suspects(4);
    assert_eq!(story.receive(1, Suspect, 1), [0]);
    for other in 4..8 {
        assert_eq!(story.receive(2, Suspect, 1), [other]);
        story.settle(2, &[other], &Settle::Accept);
    }
    let available = Effect::Available {
        queue: QUEUE,
        ready: 0,
    };
    assert_eq!(story.0.outstanding(), [available]);
    assert_eq!(story.0.queue().suspects_available(), 3);
}

#[test]
fn callers_count_among_the_consumers_whether_they_work_or_wait() {
    let mut story = with_suspects(20);
    assert_eq!(story.receive(1, Suspect, 1), [0]);
    for caller in 2..8 {
        assert_eq!(story.receive(caller, Suspect, 1), [caller + 18]);
    }
    assert_eq!(story.receive(8, Suspect, 1), [1]);
    assert_eq!(story.receive_beside(2, 9, Suspect, 1)[0].offset, at(26));
    assert_eq!(story.receive_beside(2, 10, Suspect, 1)[0].offset, at(2));
}
