//! Several messages of one key in one call with `FailurePolicy::Count`.

use millrace_engine::command::BatchHeader;
use millrace_engine::marks::{Mark, Marks, OrderKey};
use millrace_engine::outcome::MessageState::{Blocked, Delayed, InFlight, Parked};
use millrace_engine::spec::{Ordering, QueueRules};
use proptest::prelude::*;

use super::*;
use crate::support::batch;

/// An ordered queue with one message for each byte, which is its key.
pub(super) fn with_keys(keys: &[u8], change: impl FnOnce(&mut QueueSpec)) -> Story {
    let rules = QueueRules {
        ordering: Ordering::Key,
        ..QueueRules::default()
    };
    let mut spec = QueueSpec {
        rules,
        ..queue_spec()
    };
    change(&mut spec);
    let mut story = Story::new(spec);
    let marks = keys.iter().map(|key| Mark {
        key: Some(OrderKey::of(&[*key])),
        ..Mark::default()
    });
    let batch = BatchHeader {
        marks: Marks::with_keys(marks),
        ..batch(keys.len().try_into().unwrap())
    };
    story.apply(Command::Publish {
        log: QUEUE,
        batch,
        dedup: None,
    });
    story
}

#[test]
fn a_call_gets_up_to_ten_messages_of_a_key_and_holds_it_until_all_are_settled() {
    let mut story = with_keys(b"abaaaaaaaaaab", |_| {});
    let first: Vec<u64> = [0].into_iter().chain(2..=10).collect();
    assert_eq!(story.receive(1, Count, 99), [&first[..], &[1, 12]].concat());
    assert!(story.settle(1, &first[1..], &Settle::Accept));
    assert_eq!(story.receive(2, Count, 99), []);
    assert!(story.settle(1, &[0], &Settle::Accept));
    assert_eq!(story.receive(2, Count, 99), [11]);
}

#[test]
fn a_batch_stays_within_the_messages_in_flight() {
    let mut story = with_keys(b"aaaa", |spec| spec.in_flight_max = 2);
    assert_eq!(story.receive(1, Count, 9), [0, 1]);
}

#[test]
fn those_behind_a_message_that_fails_return_too_and_wait_for_it() {
    let mut story = with_keys(b"aaaa", |_| {});
    assert_eq!(story.receive(1, Count, 3), [0, 1, 2]);
    assert!(story.settle(1, &[1], &retry()));
    assert_eq!(
        story.states()[..3],
        [(InFlight, 0), (Delayed, 1), (Blocked, 1)]
    );
    assert!(story.settle(1, &[0], &Settle::Accept));
    assert_eq!(story.receive(2, Count, 9), []);
    story.pass(BACKOFF_MS);
    assert_eq!(
        story.receive(2, Suspect, 9),
        [1],
        "other policies get one at a time"
    );
    assert!(story.settle(2, &[1], &Settle::Accept));
    assert_eq!(story.receive(3, Count, 9), [2, 3]);
}

#[test]
fn a_batch_that_is_released_together_has_not_failed() {
    let mut story = with_keys(b"aaa", |_| {});
    story.receive(1, Count, 9);
    assert!(story.settle(1, &[0, 1], &Settle::Release { delay_ms: 0 }));
    assert_eq!(story.receive(2, Count, 9), [0, 1, 2]);
    assert_eq!(story.states(), [(InFlight, 0); 3]);
}

#[test]
fn a_batch_at_its_limit_dies_in_order_or_is_parked_at_its_first_message() {
    for parks in [false, true] {
        let mut story = with_keys(b"aaa", |spec| {
            (spec.deliveries_max, spec.rules.parks_failed) = (1, parks);
        });
        story.receive(1, Count, 2);
        story.pass(LEASE_MS);
        story.pass(BACKOFF_MS);
        if parks {
            assert_eq!(story.receive(2, Count, 9), []);
            assert_eq!(story.states()[..2], [(Parked, 1), (Blocked, 1)]);
            continue;
        }
        assert_eq!(story.receive(2, Count, 9), [2]);
        let dead = story.0.queue().dead_letters(0, 9);
        assert_eq!((dead[0].offset, dead[1].offset), (at(0), at(1)));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn each_call_gets_the_beginning_of_a_key_and_nothing_is_left_behind(
        keys in prop::collection::vec(0..3_u8, 1..20),
        steps in prop::collection::vec((0..7_u8, 0..20_u32), 0..40),
    ) {
        let mut story = with_keys(&keys, |spec| spec.deliveries_max = u32::MAX);
        let key = |offset: u64| keys[usize::try_from(offset).unwrap()];
        let left = |story: &Story| -> Vec<u64> {
            story.0.queue().unsettled(at(0)).map(|view| view.offset.get()).collect()
        };
        for (step, number) in steps {
            let all = left(&story);
            let chosen = all.iter().cycle().nth(number as usize);
            let chosen: Vec<u64> = chosen.copied().into_iter().collect();
            match step {
                0 | 1 => {
                    let leases = story.0.queue().lease_holders();
                    let busy: Vec<u8> = leases.map(|it| key(it.1.offset.get())).collect();
                    let got = story.receive(1, [Count, Suspect][usize::from(step)], number);
                    for one in 0..3 {
                        let of_key = |offsets: &[u64]| -> Vec<u64> {
                            offsets.iter().copied().filter(|it| key(*it) == one).collect()
                        };
                        prop_assert!(of_key(&all).starts_with(&of_key(&got)));
                        prop_assert!(of_key(&got).is_empty() || !busy.contains(&one));
                    }
                }
                2 => drop(story.pass(u64::from(number) * 2_000)),
                _ => {
                    let release = Settle::Release { delay_ms: 0 };
                    let all = [Settle::Accept, Settle::Extend, retry(), release];
                    story.settle(1, &chosen, &all[usize::from(step - 3)]);
                }
            }
        }
        story.pass(LEASE_MS);
        story.pass(LEASE_MS);
        while !left(&story).is_empty() {
            let got = story.receive(2, Count, 9);
            prop_assert!(!got.is_empty() && story.settle(2, &got, &Settle::Accept));
        }
    }
}
