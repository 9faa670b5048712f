//! The last stable offset, the gaps of aborts, and pending cursors.

use millrace_engine::Partition;
use millrace_engine::command::{Command, CompactionAction, CompactionStep, Superseded};
use millrace_engine::group::{Committer, GroupChange, IDLE_GROUP_MS};
use millrace_engine::outcome::{BodyChange, Effect, Outcome};
use millrace_engine::spec::{Compaction, PartitionSpec};
use millrace_engine::transaction::Decision::{Abort, Commit};
use millrace_engine::transaction::TransactionChange::{Finish, Upgrade};
use millrace_engine::transaction::{NAMESPACE_OPEN_RANGES_MAX, TransactionFault};
use millrace_types::{ErrorCode, Wall};
use proptest::prelude::*;

use super::{TOPIC, checked, id, reply, stage, step, ticket, write};
use crate::joined_spans::{joining, publish_mixed};
use crate::support::{
    Bench, EPOCH, PARTITION, QUEUE, address, at, batch, configure_partition, partition_spec,
    queue_spec, refused,
};

const LATER: Wall = Wall::from_millis(EPOCH + 3_600_000);

fn partition(bench: &Bench) -> &Partition {
    bench.shard.partition(PARTITION).unwrap()
}

fn plain(count: u32) -> Command {
    Command::Publish {
        log: PARTITION,
        batch: batch(count),
        dedup: None,
    }
}

fn trim(first: u64) -> Command {
    Command::Trim {
        partition: PARTITION,
        first: at(first),
    }
}

/// A partition with four stable messages, and six of the transaction `ticket(1, 1)`.
fn half_open(spec: PartitionSpec) -> Bench {
    let mut bench = Bench::new(queue_spec());
    bench.apply(configure_partition(2, spec));
    bench.apply(plain(4));
    checked(&mut bench, write(PARTITION, ticket(1, 1), 0, 6));
    bench
}

#[test]
fn an_abort_removes_the_bodies_and_refuses_even_a_repeated_batch() {
    let mut bench = half_open(partition_spec());
    let again = write(PARTITION, ticket(1, 1), 0, 6);
    assert_eq!(
        bench.apply(again.clone()).outcome,
        Outcome::Repeated(at(4)..at(10))
    );
    assert_eq!(bench.outstanding(), [Effect::ParticipationsOpen]);
    assert_eq!(partition(&bench).offset_at(LATER), at(4));

    let (log, aborted) = (PARTITION, checked(&mut bench, Finish(ticket(1, 1), Abort)));
    let offsets = Vec::from([at(4)..at(10)]);
    assert_eq!(aborted.bodies, [BodyChange::Thin { log, offsets }]);
    assert_eq!(aborted.effects, [Effect::Appended { log, end: at(10) }]);
    assert_eq!(step(&mut bench, again), Err(TransactionFault::Ended));
    assert_eq!(
        step(&mut bench, stage(ticket(1, 1), None, 1)),
        Err(TransactionFault::Ended)
    );

    checked(&mut bench, write(PARTITION, ticket(1, 2), 1, 1));
    assert_eq!(checked(&mut bench, Finish(ticket(1, 1), Abort)).bodies, []);
    let to_queue = checked(&mut bench, write(QUEUE, ticket(1, 2), 1, 1));
    assert_eq!(refused(&to_queue), ErrorCode::WrongKind);
}

#[test]
fn joined_spans_cover_old_aborts_and_leave_an_open_transaction_exact() {
    let mut bench = joining();
    publish_mixed(&mut bench, 101);
    let before = partition(&bench).bytes();
    bench.apply(write(PARTITION, ticket(2, 1), 0, 6));
    for number in 1..=3_000 {
        bench.apply(write(
            PARTITION,
            ticket(1, number),
            u32::try_from(number).unwrap(),
            1,
        ));
        bench.apply(Finish(ticket(1, number), Abort).into());
        bench.apply(plain(1));
    }
    checked(&mut bench, Finish(ticket(2, 1), Abort));

    let left = (partition(&bench).messages(), partition(&bench).bytes());
    assert_eq!(left, (3_101, before + 300_000));
    assert_eq!(partition(&bench).count(at(101)..at(107)), 0);
    let bytes = bench.shard.snapshot().len();
    assert!(bytes < 20_000, "{bytes} bytes");
}

#[test]
fn a_frozen_or_removed_partition_refuses_no_finish() {
    let (log, revision) = (PARTITION, 3);
    for change in [
        Command::Freeze { log, revision },
        Command::Remove {
            log,
            revision,
            outbox: None,
        },
    ] {
        let mut bench = half_open(partition_spec());
        checked(&mut bench, change);
        assert_eq!(
            checked(&mut bench, Finish(ticket(1, 1), Abort)).outcome,
            Outcome::Done
        );
        assert_eq!(bench.outstanding(), []);
        assert!(
            bench
                .shard
                .partition(log)
                .is_none_or(|it| it.bytes() == 400)
        );
    }
}

#[test]
fn undecided_messages_are_not_trimmed_and_displace_no_others() {
    let spec = |age_ms_max, bytes_max, messages_max| PartitionSpec {
        age_ms_max,
        bytes_max,
        messages_max,
        ..partition_spec()
    };
    for (spec, before, after) in [
        (spec(Some(1_000), None, None), 4, 10),
        (spec(None, Some(300), None), 1, 7),
        (spec(None, None, Some(3)), 1, 7),
    ] {
        let mut bench = half_open(spec);
        assert_eq!(partition(&bench).trim_point(LATER), Some(at(before)));
        assert_eq!(refused(&bench.apply(trim(5))), ErrorCode::InvalidArgument);
        checked(&mut bench, Finish(ticket(1, 1), Commit));
        assert_eq!(partition(&bench).trim_point(LATER), Some(at(after)));
    }
}

#[test]
fn retention_that_may_pass_a_transaction_leaves_the_rest_of_it_undecided() {
    for (decision, trimmed, left) in [
        (Commit, 7, 5),
        (Abort, 7, 2),
        (Commit, 11, 1),
        (Abort, 11, 1),
    ] {
        let mut bench = half_open(PartitionSpec {
            bytes_max: Some(500),
            passes_transactions: Some(true),
            ..partition_spec()
        });
        bench.apply(plain(2));
        assert_eq!(partition(&bench).trim_point(LATER), None);
        assert_eq!(partition(&bench).trim_point_unread(LATER), Some(at(7)));

        assert_eq!(checked(&mut bench, trim(trimmed)).outcome, Outcome::Done);
        assert_eq!(partition(&bench).stable_end(), at(trimmed));
        checked(&mut bench, Finish(ticket(1, 1), decision));

        let after = partition(&bench);
        assert_eq!(after.stable_end(), at(12));
        assert_eq!(
            (after.count(at(trimmed)..at(12)), after.bytes()),
            (left, left * 100)
        );
    }
}

#[test]
fn compaction_keeps_the_last_stable_message_before_and_after_an_abort() {
    let compaction = Some(Compaction::default());
    let mut bench = half_open(PartitionSpec {
        compaction,
        ..partition_spec()
    });
    let remove = |number, offset| {
        let messages = vec![Superseded {
            offset: at(offset),
            bytes: 100,
        }];
        let action = CompactionAction::Remove {
            scanned: at(0)..at(10),
            messages,
        };
        let step = Some(Box::new(CompactionStep {
            revision: 2,
            number,
            action,
        }));
        Command::Compact {
            partition: PARTITION,
            step,
        }
    };
    for number in 0..2 {
        let work = partition(&bench).compaction_work(None, |_| LATER).unwrap();
        assert_eq!(work.pass.unwrap().dirty, at(0)..at(4));
        assert_eq!(
            refused(&bench.apply(remove(number, 3))),
            ErrorCode::InvalidArgument
        );
        assert_eq!(
            checked(&mut bench, remove(number, number)).outcome,
            Outcome::Done
        );
        checked(&mut bench, Finish(ticket(1, 1), Abort));
    }
    let from = |offset| partition(&bench).count(at(offset)..at(10));
    assert_eq!([0, 3, 4].map(from), [2, 1, 0]);
}

#[test]
fn a_cursor_is_pending_until_the_finish_and_keeps_its_group() {
    let (mut bench, topic) = (Bench::new(queue_spec()), address(TOPIC));
    let seen = |bench: &Bench| {
        let group = bench.shard.groups().get(&id()).unwrap();
        let cursor = group.cursors().get(&topic).map(|it| it[&0].offset.get());
        (cursor, group.is_pending(&topic, 0))
    };
    checked(&mut bench, stage(ticket(1, 1), None, 5));
    checked(&mut bench, stage(ticket(1, 1), None, 6));
    bench.now += IDLE_GROUP_MS;
    checked(&mut bench, Command::group(id(), GroupChange::Expire));
    let deleted = checked(&mut bench, Command::group(id(), GroupChange::Delete));
    assert_eq!(
        (refused(&deleted), seen(&bench)),
        (ErrorCode::InUse, (None, true))
    );
    checked(&mut bench, Finish(ticket(1, 1), Commit));
    assert_eq!(seen(&bench), (Some(6), false));

    checked(&mut bench, stage(ticket(1, 2), None, 9));
    checked(&mut bench, Finish(ticket(1, 2), Abort));
    let by = Committer {
        member: "gone".into(),
        instance: None,
        generation: 1,
    };
    let stale = checked(&mut bench, stage(ticket(1, 3), Some(by), 9));
    assert_eq!(refused(&stale), ErrorCode::SessionExpired);
    assert_eq!(
        (seen(&bench), bench.outstanding()),
        ((Some(6), false), vec![])
    );
}

#[test]
fn undecided_batches_are_bounded_until_a_transaction_ends() {
    let mut bench = Bench::new(queue_spec());
    let max = u32::try_from(NAMESPACE_OPEN_RANGES_MAX).unwrap();
    let batch = |epoch: u32| {
        write(
            PARTITION,
            ticket(epoch.is_multiple_of(2).into(), 1),
            epoch,
            1,
        )
    };
    for epoch in 0..max {
        bench.apply(batch(epoch));
    }
    assert_eq!(reply(bench.apply(batch(max))), Err(TransactionFault::Full));
    assert!(matches!(
        bench.apply(batch(max - 1)).outcome,
        Outcome::Repeated(_)
    ));
    bench.apply(Finish(ticket(0, 1), Commit).into());
    assert!(matches!(
        bench.apply(batch(max)).outcome,
        Outcome::Appended(_)
    ));
}

/// What a list with one entry for each offset knows.
#[derive(Clone, Copy, PartialEq)]
enum Fate {
    Live,
    Open(u8),
    Gone,
}

fn compare(partition: &Partition, fates: &[Fate]) {
    let open = fates.iter().position(|it| matches!(it, Fate::Open(_)));
    let stable = open.unwrap_or(fates.len());
    assert_eq!(partition.stable_end(), at(stable as u64));
    let kept = fates.iter().filter(|it| **it != Fate::Gone).count();
    assert_eq!(partition.bytes(), 100 * kept as u64);
    let milestones = partition.milestones();
    for from in usize::try_from(partition.first().get()).unwrap()..stable {
        let live = fates[from..stable]
            .iter()
            .filter(|it| **it == Fate::Live)
            .count() as u64;
        let offsets = at(from as u64)..at(stable as u64);
        assert_eq!(partition.is_gap(&offsets), live == 0);
        let estimate = milestones.messages_from(offsets.start);
        assert_eq!(estimate == Some(0), live == 0);
        assert_eq!(partition.count(offsets), live);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn counts_and_gaps_equal_those_of_a_list_of_offsets(
        steps in prop::collection::vec((0..8_u8, 0..3_u8, 1..5_u32), 1..40),
        upgrade_at in 0..30_u32,
    ) {
        let (mut bench, mut fates, mut serials) = (Bench::new(queue_spec()), Vec::new(), [0; 3]);
        for (epoch, (kind, key, count)) in (0..).zip(steps) {
            if epoch == upgrade_at {
                checked(&mut bench, Upgrade);
            }
            let open = ticket(key, serials[usize::from(key)]);
            match kind {
                0 => {
                    checked(&mut bench, plain(count));
                    fates.extend((0..count).map(|_| Fate::Live));
                }
                1..=3 => {
                    checked(&mut bench, write(PARTITION, open, epoch, count));
                    fates.extend((0..count).map(|_| Fate::Open(key)));
                }
                4 => {
                    let first = partition(&bench).first().get() + u64::from(count);
                    if checked(&mut bench, trim(first)).outcome == Outcome::Done {
                        fates[..usize::try_from(first).unwrap()].fill(Fate::Gone);
                    }
                }
                _ => {
                    let ends = [(Abort, Fate::Gone), (Commit, Fate::Live)];
                    let (decision, fate) = ends[usize::from(kind == 5)];
                    checked(&mut bench, Finish(open, decision));
                    let own = fates.iter_mut().filter(|it| **it == Fate::Open(key));
                    own.for_each(|it| *it = fate);
                    serials[usize::from(key)] += 1;
                }
            }
            compare(partition(&bench), &fates);
        }
    }
}
