//! The failure policies of feature level 4. Each story also checks that a snapshot restores the
//! state after every command.

mod keys;
mod prefetch;
mod repeats;
mod single;
mod suspects;

use millrace_engine::FailurePolicy::{self, Count, Requeue, Suspect};
use millrace_engine::command::{Blame, Command, LeaseId, SentLeases, Settle, Settlement};
use millrace_engine::outcome::{Applied, Delivery, MessageState, Outcome};
use millrace_engine::spec::QueueSpec;
use millrace_engine::{Gone, RETRY_DELAY_MS_MAX, Semantics, Shard};
use millrace_types::{DELAY_MS_MAX, SessionId, Wall};

use crate::support::{Bench, EPOCH, QUEUE, at, delivered, held, queue_spec, retry, window};

const LEASE_MS: u64 = 30_000;
const TTL_MS: u64 = 10_000;
/// Longer than the backoff after one or two failures.
const BACKOFF_MS: u64 = 3_000;

/// A queue under the present rules.
struct Story(Bench);

impl Story {
    fn new(spec: QueueSpec) -> Self {
        let mut story = Self(Bench::new(spec));
        let semantics = Semantics::Current;
        story.apply(Command::Upgrade { semantics });
        story
    }

    fn with_limit(deliveries_max: u32) -> Self {
        Self::new(QueueSpec {
            deliveries_max,
            ..queue_spec()
        })
    }

    fn apply(&mut self, command: Command) -> Applied {
        let applied = self.0.apply(command);
        let restored = Shard::restore(&self.0.shard.snapshot());
        assert_eq!(restored.as_ref(), Ok(&self.0.shard));
        applied
    }

    fn pass(&mut self, millis: u64) -> Applied {
        self.0.now += millis;
        self.apply(Command::Tick)
    }

    fn open(&mut self, session: u64, policy: FailurePolicy, messages: u32) -> Vec<(u64, u32)> {
        let applied = self.apply(Command::OpenSession {
            session: SessionId::new(session),
            queue: QUEUE,
            consumer: "tester".into(),
            window: window(messages),
            ttl_ms: TTL_MS,
            lease_ms: None,
            policy,
            user: None,
            sharing: Default::default(),
            selector: None,
            prefetches: false,
        });
        delivered(&applied, session)
    }

    fn receive_beside(
        &mut self,
        waiting: u32,
        owner: u64,
        policy: FailurePolicy,
        messages_max: u32,
    ) -> Vec<Delivery> {
        let applied = self.apply(Command::Acquire {
            queue: QUEUE,
            owner: SessionId::new(owner),
            messages_max,
            bytes_max: u64::MAX,
            lease_ms: None,
            policy,
            waiting,
            call: None,
        });
        match applied.outcome {
            Outcome::Acquired(deliveries) => deliveries,
            other => panic!("{other:?}"),
        }
    }

    /// The offsets that a call gets.
    fn receive(&mut self, owner: u64, policy: FailurePolicy, messages_max: u32) -> Vec<u64> {
        let got = self.receive_beside(0, owner, policy, messages_max);
        got.iter().map(|one| one.offset.get()).collect()
    }

    /// Reports, as a leader does, what it knows of the leases that an owner has of these messages.
    fn judge(&mut self, owner: u64, offsets: &[u64], blame: Blame) {
        let session = SessionId::new(owner);
        let sent = vec![SentLeases {
            session,
            epoch: 1,
            held: offsets.iter().map(|offset| self.lease(*offset)).collect(),
            queue: self.0.shard.session(session).is_none().then_some(QUEUE),
            blame,
        }];
        self.apply(Command::NoteSent { sent });
    }

    fn detach(&mut self, session: u64, gone: Gone) -> Applied {
        let (session, epoch) = (SessionId::new(session), 1);
        self.apply(Command::DetachSession {
            session,
            epoch,
            gone,
        })
    }

    /// The latest lease of a message.
    fn lease(&self, offset: u64) -> LeaseId {
        held(
            offset,
            self.0.queue().state_of(at(offset)).unwrap().acquired,
        )
    }

    /// Settles the latest leases of messages in one command, and returns true if all succeed.
    fn settle(&mut self, owner: u64, offsets: &[u64], settle: &Settle) -> bool {
        let one = |offset: &u64| Settlement {
            owner: SessionId::new(owner),
            held: self.lease(*offset),
            settle: settle.clone(),
            lease_ms: None,
        };
        let (queue, settlements) = (QUEUE, offsets.iter().map(one).collect());
        let outcome = self.apply(Command::Settle { queue, settlements }).outcome;
        outcome == Outcome::Settled(vec![Ok(()); offsets.len()])
    }

    /// The state and the failures of each message.
    fn states(&self) -> Vec<(MessageState, u32)> {
        let all = self.0.queue().unsettled(at(0));
        all.map(|view| (view.state, view.attempts)).collect()
    }
}

fn retry_in(delay_ms: u64) -> Settle {
    let (delay_ms, note) = (Some(delay_ms), String::new());
    Settle::Retry { delay_ms, note }
}

#[test]
fn the_policy_decides_what_the_end_of_a_lease_means() {
    use MessageState::{Delayed, Dying, Ready};
    for (policy, blame, limit, expected) in [
        (Suspect, Blame::Suspected, 3, (Ready, 0)),
        (Suspect, Blame::Failed, 3, (Delayed, 1)),
        (Suspect, Blame::Failed, 1, (Dying, 1)),
        (Count, Blame::Suspected, 3, (Delayed, 1)),
        (Count, Blame::Failed, 1, (Delayed, 1)),
        (Requeue, Blame::Suspected, 3, (Ready, 1)),
        (Requeue, Blame::Failed, 1, (Dying, 1)),
        (Suspect, Blame::Spared, 1, (Ready, 0)),
        (Count, Blame::Spared, 1, (Ready, 0)),
        (Requeue, Blame::Spared, 1, (Ready, 0)),
    ] {
        let mut story = Story::with_limit(limit);
        story.0.publish(2);
        story.open(1, policy, 9);
        story.judge(1, &[0, 1], blame);
        story.pass(LEASE_MS);
        assert_eq!(story.states(), [expected; 2], "{policy:?}, {blame:?}");
        assert_eq!(story.0.queue().suspects(), 0);
    }
}

#[test]
fn the_policy_decides_when_a_lost_connection_counts() {
    for (policy, after_ms) in [(Requeue, 0), (Suspect, TTL_MS), (Count, LEASE_MS)] {
        let mut story = Story::with_limit(3);
        story.0.publish(1);
        story.open(1, policy, 9);
        story.judge(1, &[0], Blame::Failed);
        story.detach(1, Gone::Client);
        if after_ms > 0 {
            story.pass(after_ms - 1);
            assert_eq!(story.states(), [(MessageState::InFlight, 0)], "{policy:?}");
            story.pass(1);
        }
        assert_eq!(story.states()[0].1, 1, "{policy:?}");
        assert_eq!(story.0.queue().sessions().count(), 0);
    }
}

#[test]
fn the_loss_of_a_broker_never_counts() {
    for policy in [Suspect, Count, Requeue] {
        let mut story = Story::with_limit(1);
        story.0.publish(1);
        story.open(1, policy, 9);
        story.judge(1, &[0], Blame::Undecided);
        story.detach(1, Gone::Broker);
        assert_eq!(story.states(), [(MessageState::InFlight, 0)], "{policy:?}");
        story.pass(LEASE_MS);
        assert_eq!(story.states(), [(MessageState::Ready, 0)], "{policy:?}");
    }
}

#[test]
fn requeued_messages_come_back_in_order_and_unsent_ones_have_not_failed() {
    let mut story = Story::with_limit(3);
    story.0.publish(4);
    story.open(1, Requeue, 3);
    story.judge(1, &[0, 1], Blame::Suspected);
    story.detach(1, Gone::Client);
    let again = story.receive_beside(0, 2, Requeue, 9);
    let again: Vec<_> = again
        .iter()
        .map(|it| (it.offset.get(), it.attempts))
        .collect();
    assert_eq!(again, [(0, 1), (1, 1), (2, 0), (3, 0)]);
}

#[test]
fn the_policy_decides_what_the_last_holder_may_still_do() {
    let reject = Settle::Reject {
        note: String::new(),
    };
    let release = Settle::Release { delay_ms: 0 };
    let all = [Settle::Accept, reject, retry(), Settle::Extend, release];
    for (policy, allowed) in [(Suspect, 2), (Count, 4), (Requeue, 0)] {
        for (place, settle) in all.iter().enumerate() {
            let mut story = Story::with_limit(3);
            story.0.publish(1);
            story.receive(1, policy, 1);
            story.judge(1, &[0], Blame::Failed);
            story.pass(LEASE_MS);
            assert!(!story.settle(2, &[0], settle), "another consumer");
            assert_eq!(
                story.settle(1, &[0], settle),
                place < allowed,
                "{policy:?}, {settle:?}"
            );
        }
    }
}

#[test]
fn a_counted_message_dies_when_it_would_be_delivered_next() {
    let mut story = Story::with_limit(1);
    story.0.publish(3);
    assert_eq!(story.receive(1, Count, 2), [0, 1]);
    assert!(story.settle(1, &[0, 1], &retry_in(0)));
    assert_eq!(story.states()[..2], [(MessageState::Ready, 1); 2]);
    assert!(story.settle(1, &[0], &Settle::Accept));

    assert_eq!(story.open(2, Suspect, 9), [(2, 1)]);
    let dead = story.0.queue().dead_letters(0, 9);
    assert_eq!(
        (dead.len(), dead[0].offset, dead[0].acquired),
        (1, at(1), 1)
    );
    assert!(!story.settle(1, &[1], &Settle::Accept));
}

#[test]
fn a_late_change_of_visibility_hides_a_message_without_a_second_failure() {
    let mut story = Story::with_limit(3);
    story.0.publish(1);
    story.receive(1, Count, 1);
    story.pass(LEASE_MS);
    assert!(story.settle(1, &[0], &Settle::Extend));
    story.pass(LEASE_MS - 1);
    assert_eq!(story.receive(2, Count, 1), []);
    assert!(story.settle(1, &[0], &retry_in(0)));
    assert_eq!(story.receive(2, Count, 1), [0]);
    assert_eq!(story.states(), [(MessageState::InFlight, 1)]);
}

#[test]
fn a_message_keeps_the_time_of_its_first_delivery_also_as_a_dead_letter() {
    let mut story = Story::with_limit(2);
    story.0.publish(1);
    story.pass(7);
    let first = Some(Wall::from_millis(EPOCH + 7));
    for _ in 0..2 {
        assert_eq!(
            story.receive_beside(0, 1, Suspect, 1)[0].first_delivered,
            first
        );
        story.settle(1, &[0], &retry());
        story.pass(BACKOFF_MS);
    }
    let dead = story.0.queue().dead_letters(0, 1);
    assert_eq!((dead[0].first_delivered, dead[0].acquired), (first, 2));
}

#[test]
fn the_last_attempt_is_the_one_whose_failure_ends_the_message() {
    let mut story = Story::with_limit(2);
    story.0.publish(1);
    let release = Settle::Release { delay_ms: 0 };
    // A release is no failure, so the last attempt can come more than once.
    for (is_last, settle) in [(false, retry()), (true, release), (true, retry())] {
        let got = story.receive_beside(0, 1, Suspect, 1);
        assert_eq!(got[0].is_last_attempt, is_last);
        assert!(story.settle(1, &[0], &settle));
        story.pass(BACKOFF_MS);
    }
    assert_eq!(story.states(), [(MessageState::Dying, 2)]);
}

#[test]
fn a_retry_or_release_may_name_ten_years() {
    let delay_ms = RETRY_DELAY_MS_MAX;
    for settle in [retry_in(delay_ms), Settle::Release { delay_ms }] {
        let legacy = Story(Bench::new(queue_spec()));
        for (mut story, waits_ms) in [(Story::with_limit(3), delay_ms), (legacy, DELAY_MS_MAX)] {
            story.0.publish(1);
            story.receive(1, Suspect, 1);
            assert!(story.settle(1, &[0], &settle));
            story.pass(waits_ms - 1);
            assert_eq!(story.receive(1, Suspect, 1), []);
            story.pass(1);
            assert_eq!(story.receive(1, Suspect, 1), [0]);
        }
    }
}

#[test]
fn policies_have_no_effect_before_the_upgrade() {
    let mut story = Story(Bench::new(QueueSpec {
        deliveries_max: 1,
        ..queue_spec()
    }));
    story.0.publish(1);
    assert_eq!(
        story.receive_beside(3, 1, Count, 1)[0].first_delivered,
        None
    );
    story.pass(LEASE_MS);
    assert_eq!(story.states(), [(MessageState::Dying, 1)]);
}
