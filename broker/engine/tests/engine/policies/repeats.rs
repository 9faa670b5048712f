//! Calls with an id: their repetition, and their leases behind a message that comes back.

use std::num::NonZeroU64;

use millrace_engine::outcome::MessageState::{InFlight, Ready};

use super::keys::with_keys;
use super::*;

impl Story {
    /// One try of the call `id`, as offsets with the number of their deliveries.
    fn try_call(&mut self, id: u64, owner: u64, messages_max: u32) -> Vec<(u64, u32)> {
        let applied = self.apply(Command::Acquire {
            queue: QUEUE,
            owner: SessionId::new(owner),
            messages_max,
            bytes_max: u64::MAX,
            lease_ms: None,
            policy: Count,
            waiting: 0,
            call: NonZeroU64::new(id),
        });
        match applied.outcome {
            Outcome::Acquired(all) => all
                .iter()
                .map(|it| (it.offset.get(), it.acquired))
                .collect(),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_repeated_call_gets_its_leases_anew_and_the_abandoned_try_cannot_release_them() {
    let mut story = Story::with_limit(3);
    story.0.publish(4);
    assert_eq!(story.try_call(7, 1, 2), [(0, 1), (1, 1)]);
    story.pass(LEASE_MS - 1);
    story.apply(Command::Lead);
    assert_eq!(story.try_call(8, 2, 1), [(2, 1)]);

    assert_eq!(story.try_call(7, 3, 9), [(0, 1), (1, 1)]);
    assert!(!story.settle(1, &[0], &Settle::Release { delay_ms: 0 }));
    story.pass(LEASE_MS - 1);
    assert_eq!(story.states()[..3], [(InFlight, 0); 3]);

    assert!(story.settle(3, &[0, 1], &Settle::Accept));
    assert_eq!(story.try_call(7, 4, 9), [(3, 1)], "nothing is left of it");
}

#[test]
fn a_repeated_call_does_not_take_a_message_from_its_next_holder() {
    let mut story = Story::with_limit(3);
    story.0.publish(1);
    story.try_call(7, 1, 1);
    assert!(story.settle(1, &[0], &retry_in(0)));
    assert_eq!(story.receive(2, Count, 1), [0]);
    assert_eq!(story.try_call(7, 3, 1), []);
}

#[test]
fn a_call_keeps_the_messages_behind_one_that_comes_back() {
    let mut story = with_keys(b"aaaa", |_| {});
    story.try_call(7, 1, 3);
    assert!(story.settle(1, &[0], &retry_in(0)));
    assert_eq!(
        story.states()[..3],
        [(Ready, 1), (InFlight, 0), (InFlight, 0)]
    );

    assert_eq!(story.try_call(8, 2, 9), [(0, 2)]);
    assert!(story.settle(2, &[0], &Settle::Accept));
    assert_eq!(story.try_call(9, 3, 9), [], "the key is still held");

    assert!(story.settle(1, &[2], &retry_in(0)));
    assert_eq!(story.try_call(9, 3, 9), []);
    assert!(story.settle(1, &[1], &Settle::Accept));
    assert_eq!(story.try_call(9, 3, 9), [(2, 2), (3, 1)]);
}
