//! The rules of feature level 6: transactions of any length, any number of ids, and the order of
//! pending and confirmed cursors.

use millrace_engine::Shard;
use millrace_engine::command::{Command, Entry};
use millrace_engine::group::{CursorKey, GroupChange, GroupCursors, GroupName};
use millrace_engine::outcome::Outcome;
use millrace_engine::transaction::Decision::{Abort, Commit};
use millrace_engine::transaction::TransactionChange::{self, Finish, Upgrade};
use millrace_engine::transaction::TransactionFault::{Ended, Timeout};
use millrace_engine::transaction::{ABORTED_RUNS_MAX, LONG_TIMEOUT_MS_MAX, Transaction};
use millrace_types::{Elapsed, Stamp, Wall};

use super::{TOPIC, checked, id, init, stage, step, ticket, write};
use crate::support::{Bench, EPOCH, PARTITION, address, at, queue_spec};

fn upgraded() -> Bench {
    let mut bench = Bench::new(queue_spec());
    checked(&mut bench, Upgrade);
    bench
}

/// Applies a command without the history and the checks of a `Bench`.
fn apply(shard: &mut Shard, now: u64, command: impl Into<Command>) -> Outcome {
    let stamp = Stamp {
        wall: Wall::from_millis(EPOCH + now),
        elapsed: Elapsed::from_millis(now),
    };
    let index = millrace_types::LogIndex::new(shard.applied().get() + 1);
    shard
        .apply(index, &Entry::new(stamp, command.into()))
        .outcome
}

/// Two producers take turns with batches of ten records. One commits, and the other aborts.
fn interleave(batches: u32) {
    let (mut shard, tickets) = (upgraded().shard, [ticket(0, 1), ticket(1, 1)]);
    for (epoch, own) in (0..batches).zip(tickets.into_iter().cycle()) {
        let outcome = apply(&mut shard, 0, write(PARTITION, own, epoch, 10));
        assert!(matches!(outcome, Outcome::Appended(_)), "{outcome:?}");
    }
    let (batches, snapshot) = (u64::from(batches), shard.snapshot());
    assert!(snapshot.len() as u64 <= 3 * batches, "{}", snapshot.len());
    let mut shard = Shard::restore(&snapshot).unwrap();

    assert_eq!(
        apply(&mut shard, 0, Finish(tickets[1], Commit)),
        Outcome::Done
    );
    let mut entries = 1;
    while let Outcome::Numbered(runs) = apply(&mut shard, 0, Finish(tickets[0], Abort)) {
        assert!(runs < 2 * ABORTED_RUNS_MAX);
        assert_eq!(shard.partition(PARTITION).unwrap().stable_end(), at(0));
        if entries == 1 {
            let mut bench = Bench::new(queue_spec());
            bench.shard = shard.clone();
            let late = write(PARTITION, tickets[0], u32::MAX, 1);
            assert_eq!(step(&mut bench, late), Err(Ended));
        }
        entries += 1;
    }
    assert!(entries > batches / 2 / (2 * ABORTED_RUNS_MAX));
    let (partition, end) = (shard.partition(PARTITION).unwrap(), at(10 * batches));
    assert_eq!(
        (partition.stable_end(), partition.count(at(0)..end)),
        (end, 5 * batches)
    );
    let is_gap = |batch: u64| partition.is_gap(&(at(10 * batch)..at(10 * batch + 10)));
    assert!((0..batches).all(|batch| is_gap(batch) == batch.is_multiple_of(2)));
    assert_eq!(shard.participations().tickets().count(), 0);
}

#[test]
fn an_open_batch_takes_few_bytes_and_a_long_abort_takes_several_entries() {
    interleave(40_000);
}

#[test]
fn ten_million_open_records_of_interleaved_producers_are_stored() {
    interleave(1_000_000);
}

fn named(namespace: &str, name: &str) -> GroupName {
    GroupName::new(namespace, name).unwrap()
}

fn knows(shard: &Shard, id: &GroupName) -> bool {
    shard.transactions().get(Transaction::key_of(id)).is_some()
}

#[track_caller]
fn start(shard: &mut Shard, now: u64, id: GroupName) {
    let outcome = apply(shard, now, init(id, None));
    assert!(matches!(outcome, Outcome::Transaction(_)), "{outcome:?}");
}

/// A program makes this many ids in an hour, beside a producer that keeps its id.
fn flood(ids: u64) {
    let (mut shard, lasting) = (upgraded().shard, named("test", "billing-1"));
    let sink = |number: u64| named("test", &format!("sink-{}-{number}", number % 2));
    start(&mut shard, 0, lasting.clone());
    for number in 0..ids {
        start(&mut shard, 1 + number * 3_600_000 / ids, sink(number));
    }
    start(&mut shard, 3_600_000, named("test", "newcomer"));

    assert_eq!(shard.transactions().after(None).count(), 8_192);
    assert!(knows(&shard, &lasting) && !knows(&shard, &sink(0)));
    assert!((ids - 8_000..ids).all(|number| knows(&shard, &sink(number))));
    assert_eq!(shard.check_invariants(), Ok(()));
}

#[test]
fn a_program_with_an_id_for_each_transaction_displaces_only_its_own() {
    flood(9_000);
}

#[test]
fn a_million_ids_an_hour_lock_out_nobody() {
    flood(1_000_000);
}

#[test]
fn a_shard_full_of_ids_takes_those_of_another_namespace() {
    let mut shard = upgraded().shard;
    for namespace in ["a", "b", "c", "d"] {
        (0..8_192).for_each(|it| start(&mut shard, 0, named(namespace, &it.to_string())));
    }
    let late = (0..100).map(|it: u32| named("late", &it.to_string()));
    late.clone().for_each(|id| start(&mut shard, 1, id));
    assert!(late.into_iter().all(|id| knows(&shard, &id)));
    assert_eq!(shard.transactions().after(None).count(), 4 * 8_192);
}

#[test]
fn the_time_limit_can_be_a_week() {
    let init = |timeout_ms| TransactionChange::Init {
        id: id(),
        timeout_ms,
        known: None,
    };
    let mut bench = upgraded();
    assert!(step(&mut bench, init(LONG_TIMEOUT_MS_MAX)).is_ok());
    assert_eq!(
        step(&mut bench, init(LONG_TIMEOUT_MS_MAX + 1)),
        Err(Timeout)
    );
}

fn cursors(offset: u64) -> GroupCursors {
    let TransactionChange::Stage { cursors, .. } = stage(ticket(0, 0), None, offset) else {
        unreachable!();
    };
    cursors
}

fn commit(offset: u64) -> GroupChange {
    GroupChange::Commit {
        by: None,
        cursors: cursors(offset),
        removed: Vec::new(),
    }
}

fn cursor_of(bench: &Bench) -> Option<u64> {
    let group = bench.shard.groups().get(&id()).unwrap();
    let cursors = group.cursors().get(&address(TOPIC));
    cursors.map(|it| it[&0].offset.get())
}

#[test]
fn a_pending_cursor_does_not_undo_what_was_confirmed_after_it() {
    let key = CursorKey {
        topic: address(TOPIC),
        partition: 0,
        log: PARTITION,
    };
    for (meanwhile, expected) in [
        (commit(8), Some(8)),
        (commit(0), Some(0)),
        (GroupChange::Advance(None, cursors(8)), Some(8)),
        (GroupChange::Forget(vec![key]), None),
        // These two store nothing.
        (GroupChange::Advance(None, cursors(1)), Some(3)),
        (GroupChange::Start(cursors(2)), Some(3)),
    ] {
        // The rules of level 5 stay, for the replay of journals.
        for (mut bench, expected) in [(upgraded(), expected), (Bench::new(queue_spec()), Some(3))] {
            checked(&mut bench, Command::group(id(), commit(2)));
            checked(&mut bench, stage(ticket(1, 1), None, 3));
            checked(&mut bench, Command::group(id(), meanwhile.clone()));
            checked(&mut bench, Finish(ticket(1, 1), Commit));
            assert_eq!(cursor_of(&bench), expected, "{meanwhile:?}");
        }
    }
}

#[test]
fn of_two_transactions_the_cursor_that_was_written_last_wins() {
    let (early, late) = (ticket(2, 1), ticket(1, 1));
    for (finishes, expected) in [
        ([Finish(late, Commit), Finish(early, Commit)], 8),
        ([Finish(early, Commit), Finish(late, Commit)], 8),
        ([Finish(late, Abort), Finish(early, Commit)], 3),
    ] {
        let mut bench = upgraded();
        checked(&mut bench, stage(early, None, 3));
        checked(&mut bench, stage(late, None, 8));
        for finish in finishes {
            checked(&mut bench, finish);
        }
        assert_eq!(cursor_of(&bench), Some(expected));
    }
}

#[test]
fn the_switch_needs_level_six_and_packed_runs_keep_their_bytes() {
    assert_eq!(Command::from(Upgrade).needs().unwrap().level, 6);
    let (mut bench, own) = (upgraded(), ticket(1, 1));
    for (epoch, (writer, count)) in (0..).zip([(own, 1), (ticket(2, 1), 2), (own, 3)]) {
        checked(&mut bench, write(PARTITION, writer, epoch, count));
    }
    checked(&mut bench, Finish(ticket(2, 1), Commit));
    let log = u8::try_from(PARTITION.get()).unwrap();
    let fields = [
        &[0xf6, 3, 1, 1][..],
        &[0xf7, 3, 31, 1, 2],
        &[1; 16],
        &[1, log, 1],
        b"\x04test",
        &[2, 0, 2, 3, 6],
    ]
    .concat();
    let snapshot = bench.shard.snapshot();
    assert!(
        snapshot.windows(fields.len()).any(|it| it == fields),
        "{snapshot:?}"
    );
}
