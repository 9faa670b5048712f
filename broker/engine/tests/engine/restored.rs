//! Shards and catalogues that continue from a backup: no number is given a second time.

use millrace_engine::catalogue::CatalogueCommand;
use millrace_engine::command::{Change, Command};
use millrace_engine::outcome::Outcome;
use millrace_engine::spec::PartitionSpec;
use millrace_engine::{Expired, Partition, Shard};
use millrace_types::{LogId, Offset, ShardId, Wall};

use crate::catalogue::{Desk, queue, topic};
use crate::fields::check_after;
use crate::support::{
    Bench, DEAD, EPOCH, PARTITION, QUEUE, at, batch, configure, configure_partition,
    partition_spec, queue_spec,
};

/// The first offset after a restore at `EPOCH`.
const NEXT: u64 = EPOCH * 1_000;

const fn anew(later_ms: u64) -> Command {
    let at = Wall::from_millis(EPOCH + later_ms);
    Command::BeginAnew { at }
}

const fn renumber(later_ms: u64, expired: Expired) -> Command {
    let at = Wall::from_millis(EPOCH + later_ms);
    Command::Renumber { at, expired }
}

fn append(bench: &mut Bench, count: u32) -> (Offset, Offset) {
    let publish = Command::Publish {
        log: PARTITION,
        batch: batch(count),
        dedup: None,
    };
    match bench.apply(publish).outcome {
        Outcome::Appended(offsets) => (offsets.start, offsets.end),
        other => panic!("{other:?}"),
    }
}

fn partition(shard: &Shard) -> &Partition {
    shard.partition(PARTITION).unwrap()
}

#[test]
fn new_messages_of_a_partition_get_offsets_that_no_message_had() {
    let mut bench = Bench::new(queue_spec());
    append(&mut bench, 10);

    bench.apply(anew(0));

    assert_eq!(partition(&bench.shard).end(), at(10), "what is kept stays");
    assert_eq!(partition(&bench.shard).next(), at(NEXT));
    assert_eq!(append(&mut bench, 5), (at(NEXT), at(NEXT + 5)));
    let kept = partition(&bench.shard);
    assert_eq!((kept.first(), kept.end()), (at(0), at(NEXT + 5)));
    assert_eq!(kept.count(kept.first()..kept.end()), 15);
    // The same backup is restored again, a second later.
    bench.apply(anew(1_000));
    assert_eq!(append(&mut bench, 1).0, at(NEXT + 1_000_000));
    assert_eq!(
        Shard::restore(&bench.shard.snapshot()).as_ref(),
        Ok(&bench.shard)
    );
    assert_eq!(bench.replayed(), bench.shard);
}

#[test]
fn retention_counts_messages_and_not_offsets() {
    let mut bench = Bench::new(queue_spec());
    append(&mut bench, 10);
    bench.apply(anew(0));
    append(&mut bench, 5);
    for (max, first) in [
        (20, None),
        (12, Some(3)),
        (5, Some(NEXT)),
        (2, Some(NEXT + 3)),
    ] {
        let spec = PartitionSpec {
            messages_max: Some(max),
            ..partition_spec()
        };
        bench.apply(configure_partition(1, spec));
        let point = partition(&bench.shard).trim_point(Wall::default());
        assert_eq!(point, first.map(at), "{max} messages are kept");
    }
}

#[test]
fn dead_letters_get_numbers_that_their_queue_does_not_know() {
    let mut bench = Bench::new(queue_spec());
    bench.publish(1);
    bench.kill_one();
    assert_eq!(bench.queue().dead_letters(0, 10).len(), 1);

    bench.apply(anew(0));

    let letters = bench.queue().dead_letters(0, 10);
    let numbers: Vec<(u64, Offset)> = letters.iter().map(|it| (it.number, it.offset)).collect();
    assert_eq!(numbers, [(NEXT, at(0))]);
}

#[test]
fn messages_on_their_way_keep_their_numbers_in_a_backup_of_one_moment() {
    let mut bench = Bench::new(queue_spec());
    append(&mut bench, 10);
    bench.publish(2);
    bench.kill_one();
    let offsets = vec![at(1)];
    let change = Some(Change::Send { to: DEAD, offsets });
    bench.apply(Command::Manage {
        queue: QUEUE,
        change,
    });

    assert!(
        bench
            .shard
            .begin_from_backup(Wall::from_millis(EPOCH))
            .is_empty()
    );

    for on_the_way in [
        bench.queue().dead_letters(0, 10),
        bench.queue().sent_to(DEAD, 10),
    ] {
        let numbers: Vec<u64> = on_the_way.iter().map(|it| it.number).collect();
        assert_eq!(numbers, [0]);
    }
    assert_eq!(partition(&bench.shard).next(), at(NEXT));
}

#[test]
fn moved_messages_get_numbers_that_their_new_queue_does_not_know() {
    let send = |bench: &mut Bench, offset| {
        let offsets = vec![at(offset)];
        let change = Some(Change::Send { to: DEAD, offsets });
        bench.apply(Command::Manage {
            queue: QUEUE,
            change,
        });
    };
    let numbers = |bench: &Bench| {
        let moved = bench.queue().sent_to(DEAD, 10);
        moved.iter().map(|it| it.number).collect::<Vec<u64>>()
    };
    for moved_before in [true, false] {
        let mut bench = Bench::new(queue_spec());
        bench.publish(2);
        if moved_before {
            send(&mut bench, 0);
            assert_eq!(numbers(&bench), [0]);
        }

        bench.apply(anew(0));

        send(&mut bench, 1);
        let expected = if moved_before {
            vec![NEXT, NEXT + 1]
        } else {
            vec![NEXT]
        };
        assert_eq!(numbers(&bench), expected);
    }
}

#[test]
fn a_catalogue_tells_all_shards_everything_again() {
    let mut desk = Desk::new(2);
    let objects = vec![topic("topic/test/events", 2), queue("queue/test/jobs")];
    desk.change(objects, Vec::new()).unwrap();
    let revision = desk.catalogue.revision();
    let shards = [1, 2].map(ShardId::new);
    let told = |desk: &Desk, applied| {
        shards.map(|shard| desk.catalogue.commands_for(shard, applied).len())
    };
    let all = told(&desk, 0);
    for shard in shards {
        desk.apply(CatalogueCommand::ShardConfigured { shard, revision });
    }
    assert_eq!(told(&desk, revision), [0, 0]);

    let at = Wall::from_millis(EPOCH);
    let command = CatalogueCommand::BeginAnew { at };
    let needs = command.needs().unwrap();
    assert_eq!((needs.field, needs.level), ("at", 3));
    assert!(desk.apply(command).changed);

    assert_eq!(desk.catalogue.revision(), EPOCH);
    assert_eq!(told(&desk, revision), all);
    desk.change(vec![queue("queue/test/later")], Vec::new())
        .unwrap();
    let (_, log) = desk.placed("queue/test/later").queue().unwrap();
    assert!(log > LogId::new(EPOCH), "{log}");
}

#[test]
fn a_shard_that_begins_empty_gives_no_offset_and_no_number_twice() {
    let mut bench = Bench::new(queue_spec());
    bench.shard = Shard::new(ShardId::new(1));
    let empty = renumber(0, Expired::Remove);

    bench.apply(empty.clone());
    bench.shard = Shard::restore(&bench.shard.snapshot()).unwrap();
    bench.apply(configure(QUEUE, "queue/test/jobs", 1, queue_spec()));
    bench.apply(configure_partition(1, partition_spec()));

    assert_eq!(append(&mut bench, 5), (at(NEXT), at(NEXT + 5)));
    assert_eq!(
        bench.publish(2).outcome,
        Outcome::Appended(at(NEXT)..at(NEXT + 2))
    );
    bench.kill_one();
    bench.apply(empty.clone());
    assert_eq!(bench.queue().dead_letters(0, 1)[0].number, NEXT);
    check_after(bench, "emptied_at", 5, &empty);
}

#[test]
fn a_queue_keeps_its_order_and_gives_no_offset_twice() {
    for before in [0, 2] {
        let mut bench = Bench::new(queue_spec());
        (0..before).for_each(|_| drop(bench.publish(1)));
        for later_ms in [0, 1] {
            bench.apply(renumber(later_ms, Expired::Keep));
        }
        bench.publish(2);

        let (queue, change) = (QUEUE, Some(Change::Cancel { offset: at(before) }));
        let lost = bench.apply(Command::Manage { queue, change });
        assert!(matches!(lost.outcome, Outcome::Refused(_)));
        bench.shard = Shard::restore(&bench.shard.snapshot()).unwrap();
        assert_eq!(bench.queue().stats().ready, before + 2);
        let all = Vec::from_iter((0..before).chain(NEXT + 1_000..NEXT + 1_002).map(at));
        let listed = bench.queue().unsettled(at(0)).map(|it| it.offset);
        assert_eq!(Vec::from_iter(listed), all);
        let delivered = bench.acquire(1, 10).into_iter().map(|it| it.offset);
        assert_eq!(Vec::from_iter(delivered), all);
        assert_eq!(bench.replayed(), bench.shard);
    }
}

#[test]
fn what_had_expired_at_a_restore_stays_until_a_person_decides() {
    const DAY: u64 = 86_400_000;
    let mut spec = queue_spec();
    spec.rules.ttl_ms = Some(DAY);
    let mut bench = Bench::new(spec);
    let retention = PartitionSpec {
        age_ms_max: Some(DAY),
        ..partition_spec()
    };
    bench.apply(configure_partition(1, retention));
    bench.publish(3);
    append(&mut bench, 10);
    let trimmed = |bench: &Bench| partition(&bench.shard).trim_point(bench.shard.wall());

    bench.apply(renumber(3 * DAY, Expired::Keep));
    bench.pass(3 * DAY);
    bench.publish(2);
    assert_eq!(bench.queue().stats().ready, 2);
    bench.shard = Shard::restore(&bench.shard.snapshot()).unwrap();
    bench.pass(30 * DAY);

    assert_eq!(bench.acquire(1, 10), []);
    assert_eq!((bench.queue().messages(), trimmed(&bench)), (3, None));
    assert!(!bench.shard.has_overdue(), "no timer waits for them");
    let decided = bench.apply(Command::ExpireRestored);
    assert_eq!(decided.outcome, Outcome::Numbered(13));
    bench.pass(1);
    assert_eq!(bench.queue().messages(), 0);
    assert_eq!(trimmed(&bench), Some(at(10)));

    bench.publish(1);
    check_after(bench, "expired", 5, &renumber(40 * DAY, Expired::Keep));
}

#[test]
fn a_shard_that_is_added_after_a_restore_skips_offsets_too() {
    let (mut desk, shard) = (Desk::new(1), ShardId::new(1));
    desk.change(vec![queue("queue/test/jobs")], Vec::new())
        .unwrap();
    desk.catalogue.renumber(Wall::from_millis(EPOCH));
    let first = |desk: &Desk| desk.catalogue.empty_command(shard, 0);
    assert_eq!(first(&desk), Some(renumber(0, Expired::Remove)));
    let revision = desk.catalogue.revision();
    desk.apply(CatalogueCommand::ShardConfigured { shard, revision });
    assert_eq!(first(&desk), None);
}
