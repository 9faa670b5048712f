//! The outbox of a deleted queue, and the settings of feature level 6 that remove messages.

use millrace_engine::balance::{BalanceChange, Fate, HeldIn};
use millrace_engine::command::{Command, Entry};
use millrace_engine::outbox::OutboxChange;
use millrace_engine::outcome::{BodyChange, DeathCause, Effect, Outcome};
use millrace_engine::spec::PartitionSpec;
use millrace_engine::{ClockGuard, OutboxTarget, Semantics, Skip};
use millrace_types::{Elapsed, Stamp, Wall};

use crate::fields::check_after;
use crate::support::{
    Bench, DEAD, EPOCH, QUEUE, address, configure, configure_partition, discarded, partition_spec,
    queue_spec,
};

const GONE: BodyChange = BodyChange::DiscardAll { log: QUEUE };

fn remove() -> Command {
    let target = OutboxTarget {
        address: address("queue/test/failed"),
        route: None,
        was_missing: false,
        declaration: Default::default(),
        is_from_client: true,
    };
    Command::Remove {
        log: QUEUE,
        revision: 2,
        outbox: Some(Box::new(target)),
    }
}

/// A queue with five messages, of which the second and third are dead letters.
fn with_letters() -> Bench {
    let mut bench = Bench::new(queue_spec());
    bench.publish(5);
    bench.acquire(1, 1);
    bench.kill_one();
    bench.kill_one();
    bench
}

#[test]
fn the_letters_of_a_deleted_queue_stay_in_the_balance_until_they_leave() {
    let mut bench = with_letters();
    bench.apply(BalanceChange::Open([].into()).into());
    bench.apply(remove());
    assert_eq!(bench.shard.balance()["test"].held[&HeldIn::Outboxes], 2);

    let (queue, number) = (QUEUE, 1);
    bench.apply(Command::ConfirmDead { queue, number });
    bench.apply(OutboxChange::DiscardDeleted(QUEUE).into());
    let balance = &bench.shard.balance()["test"];
    let fates = [Fate::Deleted, Fate::DeadLettered, Fate::Discarded];
    assert_eq!(fates.map(|it| balance.left_by(it)), [3, 1, 1]);
}

#[test]
fn a_deleted_queue_keeps_only_its_letters_and_ends_with_the_last() {
    let mut bench = with_letters();
    let letters = bench.queue().dead_letters(0, 9);

    assert_eq!(discarded(&bench.apply(remove())), [(0, 1), (3, 5)]);
    assert_eq!(bench.apply(remove()).bodies, []);
    bench.pass(1_000_000_000);

    assert!(bench.shard.queue(QUEUE).is_none());
    let kept = bench.shard.deleted_queue(QUEUE).unwrap();
    assert_eq!(
        (kept.letters(9), kept.bytes(), kept.sent_to()),
        (letters, 200, Some(DEAD))
    );
    assert_eq!(
        bench.outstanding(),
        [Effect::DeadLettersDue { queue: QUEUE }]
    );
    let confirm = |number| Command::ConfirmDead {
        queue: QUEUE,
        number,
    };
    assert_eq!(discarded(&bench.apply(confirm(1))), [(1, 2)]);
    assert_eq!(bench.apply(confirm(1)).bodies, []);
    assert_eq!(bench.apply(confirm(2)).bodies, [GONE]);
    assert_eq!(bench.shard.deleted_queues(None).count(), 0);
}

#[test]
fn a_queue_without_letters_leaves_nothing_and_a_discard_ends_an_outbox() {
    let mut bench = Bench::new(queue_spec());
    bench.publish(1);
    assert_eq!(bench.apply(remove()).bodies, [GONE]);

    let mut bench = with_letters();
    bench.apply(remove());
    let applied = bench.apply(OutboxChange::DiscardDeleted(QUEUE).into());
    assert_eq!(
        (applied.outcome, applied.bodies),
        (Outcome::Numbered(2), vec![GONE])
    );
    assert_eq!(bench.outstanding(), []);
}

#[test]
fn overdue_messages_become_dead_letters_when_their_queue_expires() {
    let mut spec = queue_spec();
    (spec.rules.ttl_ms, spec.rules.buries_expired) = (Some(5_000), true);
    spec.rules.unused_ttl_ms = Some(15_000);
    let mut bench = Bench::new(spec);
    let semantics = Semantics::Current;
    bench.apply(Command::Upgrade { semantics });
    bench.publish(3);

    // The clock jumps by a minute, which is not proven before the queue's time is over.
    let skip = Some(Skip {
        from: Wall::from_millis(EPOCH),
        ms: 60_000,
    });
    for command in [Command::Tick, remove()] {
        let stamp = Stamp {
            wall: Wall::from_millis(EPOCH + 60_000),
            elapsed: Elapsed::from_millis(15_000),
        };
        let guard = ClockGuard { ahead_ms: 0, skip };
        let entry = Entry {
            stamp,
            command,
            guard,
        };
        bench.shard.apply(bench.shard.applied().next(), &entry);
    }

    let letters = bench.shard.deleted_queue(QUEUE).unwrap().letters(9);
    assert_eq!(
        Vec::from_iter(letters.iter().map(|it| it.cause)),
        [DeathCause::Expired; 3]
    );
}

#[test]
fn the_fields_of_level_6_stay_what_they_are() {
    check_after(with_letters(), "deleted_outbox", 6, &remove());
    let mut spec = queue_spec();
    (spec.rules.drops_if_missing, spec.rules.sheds_dead) = (Some(true), true);
    let shedding = configure(QUEUE, "queue/test/jobs", 2, spec);
    check_after(with_letters(), "sheds_dead", 6, &shedding);
    let spec = PartitionSpec {
        passes_transactions: Some(true),
        ..partition_spec()
    };
    check_after(
        with_letters(),
        "passes_transactions",
        6,
        &configure_partition(2, spec),
    );
}
