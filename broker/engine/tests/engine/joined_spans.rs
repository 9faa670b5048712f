//! The state of a partition with messages of mixed sizes, and what retention makes of it.

use millrace_engine::balance::BalanceChange;
use millrace_engine::command::{BatchHeader, Command};
use millrace_engine::spec::PartitionSpec;
use millrace_engine::{Partition, Shard};
use millrace_types::Wall;

use crate::support::{Bench, EPOCH, PARTITION, configure_partition, partition_spec, queue_spec};

/// A shard at feature level 6.
pub(crate) fn joining() -> Bench {
    let mut bench = Bench::new(queue_spec());
    bench.apply(BalanceChange::Open([].into()).into());
    bench
}

/// Publishes single messages, ten in a second. No two neighbours have similar sizes.
pub(crate) fn publish_mixed(bench: &mut Bench, count: u64) {
    for number in 0..count {
        bench.now += 100;
        let batch = BatchHeader {
            count: 1,
            bytes: (100 + number * 7 % 50) << (number % 3 * 2),
            ..BatchHeader::default()
        };
        bench.apply(Command::Publish {
            log: PARTITION,
            batch,
            dedup: None,
        });
    }
}

fn partition(bench: &Bench) -> &Partition {
    bench.shard.partition(PARTITION).unwrap()
}

#[test]
fn from_level_6_on_the_state_does_not_grow_with_the_messages() {
    let (mut old, mut new) = (Bench::new(queue_spec()), joining());
    publish_mixed(&mut old, 5_000);
    assert!(old.shard.snapshot().len() > 5_000 * 15);

    for count in [5_000, 45_000] {
        publish_mixed(&mut new, count);
        let snapshot = new.shard.snapshot();
        assert!(snapshot.len() < 25_000, "{} bytes", snapshot.len());
        assert_eq!(Shard::restore(&snapshot).as_ref(), Ok(&new.shard));
    }
    assert_eq!(new.replayed().checksum(), new.shard.checksum());
}

#[test]
fn any_later_retention_keeps_no_less_and_at_most_a_32nd_more() {
    const COUNT: u64 = 10_000;
    let (mut exact, mut joined) = (Bench::new(queue_spec()), joining());
    publish_mixed(&mut exact, COUNT);
    publish_mixed(&mut joined, COUNT);
    assert_eq!(partition(&joined).bytes(), partition(&exact).bytes());

    let now = Wall::from_millis(EPOCH + exact.now);
    let specs = (1..COUNT).step_by(37).flat_map(|messages| {
        let mut specs = [partition_spec(), partition_spec(), partition_spec()];
        specs[0].age_ms_max = Some(messages * 100);
        specs[1].bytes_max = Some(messages * 800);
        specs[2].messages_max = Some(messages);
        specs
    });
    for (revision, spec) in (2..).zip(specs) {
        let kept = |bench: &mut Bench, spec: &PartitionSpec| {
            bench.apply(configure_partition(revision, spec.clone()));
            COUNT - partition(bench).trim_point(now).unwrap_or_default().get()
        };
        let (least, found) = (kept(&mut exact, &spec), kept(&mut joined, &spec));
        // A span may always cover a second.
        let allowed = least..=least + least / 32 + 10;
        assert!(allowed.contains(&found), "{found} of {least}: {spec:?}");
    }
}
