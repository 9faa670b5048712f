//! Standby queues.

use std::collections::BTreeMap;

use millrace_engine::command::{BatchHeader, Change, Command, Settle};
use millrace_engine::marks::{Mark, Marks, OrderKey};
use millrace_engine::mirror::{Demotion, Promotion};
use millrace_engine::outcome::{MessageState, Outcome};
use millrace_engine::spec::{Ordering, Overflow};
use millrace_types::{ErrorCode, Offset};
use proptest::collection::vec;
use proptest::prelude::{ProptestConfig, any, proptest};

use super::{JOBS, Site, pair, reason, run, usual};
use crate::catalogue::queue_with;
use crate::fields::check_after;
use crate::support::{PARTITION, QUEUE, at, batch, held, refused, retry, window};

fn manage(change: Change) -> Command {
    Command::Manage {
        queue: QUEUE,
        change: Some(change),
    }
}

#[test]
fn a_standby_neither_delivers_nor_expires_nor_displaces_nor_is_abandoned() {
    let (mut east, mut west) = pair(vec![queue_with(JOBS, |it| {
        it.limits.messages_max = Some(2);
        (it.rules.overflow, it.rules.ttl_ms) = (Overflow::DropOldest, Some(5_000));
        (it.rules.auto_delete, it.rules.unused_ttl_ms) = (true, Some(1_000));
    })]);
    for _ in 0..3 {
        east.publish(QUEUE, 2);
        west.copy_queue(&east);
    }
    west.bench.open(1, window(10));
    assert_eq!(
        (west.bench.acquire(2, 10).len(), west.facts(QUEUE).leased),
        (0, 0)
    );
    west.bench.close(1);
    west.bench.pass(60_000);
    assert_eq!(reason(west.apply(manage(Change::Purge))), "mirror");
    assert_eq!(
        (
            west.facts(QUEUE).messages,
            west.bench.queue().is_abandoned()
        ),
        (6, false)
    );

    west.promote(Promotion::Forced);
    assert_eq!(
        (west.bench.acquire(2, 10).len(), west.facts(QUEUE).messages),
        (0, 0)
    );
}

#[test]
fn a_planned_promotion_hands_over_leases_and_cursors_and_finds_the_way_back() {
    let (mut east, mut west) = pair(usual());
    let revision = east.bench.queue().revision();
    east.apply(Command::Transfer {
        queue: QUEUE,
        revision,
        partition: PARTITION,
        from: at(0),
        to: at(9),
        batch: Some(batch(4)),
    });
    east.bench.kill_one();
    assert_eq!(east.bench.acquire(1, 2).len(), 2);
    east.demote(Some(Demotion::Draining));
    assert_eq!(east.bench.acquire(1, 2), []);
    east.bench.settled(1, held(1, 1), Settle::Accept);
    east.demote(Some(Demotion::Stopped));
    assert_eq!(
        refused(&east.bench.settle(1, held(2, 1), Settle::Accept)),
        ErrorCode::StaleDelivery
    );
    assert!(!east.facts(QUEUE).is_drained);

    west.copy_queue(&east);
    west.settle_like(&east);
    west.promote(Promotion::Planned);
    assert_eq!(west.bench.queue().cursor(PARTITION), Some(at(9)));
    assert_eq!(drain(&mut west)[&None], [at(0), at(2), at(3)]);
    assert_eq!(west.publish(QUEUE, 1), Outcome::Appended(at(4)..at(5)));

    east.link_to(&west);
    assert_eq!(east.copy_queue(&west), Outcome::Done);
    east.settle_like(&west);
    assert_eq!(
        (east.facts(QUEUE).messages, east.bench.queue().head()),
        (1, at(4))
    );
    let commands = west.desk.catalogue.commands_for(super::SHARD, 0);
    let configure = commands
        .iter()
        .find(|it| matches!(it, Command::ConfigureQueue { .. }));
    check_after(west.bench, "role", 5, configure.unwrap());
}

#[test]
fn a_large_backlog_is_one_range_and_single_removals_take_several_commands() {
    let (mut east, mut west) = pair(usual());
    for first in (0..200_000).step_by(10_000) {
        east.publish(QUEUE, 10_000);
        let mut copy = run(first..first + 10_000);
        let priority = u8::from(first == 0);
        copy.batch.marks = Marks::new((0..10_000).map(|_| Mark {
            priority,
            ..Mark::default()
        }));
        west.copy(&east, QUEUE, vec![copy]);
    }
    let page = east
        .bench
        .shard
        .progress_page(QUEUE, at(0)..at(u64::MAX))
        .unwrap();
    assert_eq!((page.alive.len(), page.offsets.end), (1, at(200_000)));
    east.apply(manage(Change::Purge));
    assert_eq!(
        (west.settle_like(&east), west.facts(QUEUE).messages),
        (2, 0)
    );
}

#[test]
fn failed_messages_travel_in_pages() {
    let (mut east, mut west) = pair(usual());
    east.publish(QUEUE, 1_500);
    west.copy(&east, QUEUE, vec![run(0..1_500)]);
    for offset in 0..1_200 {
        east.bench.acquire(1, 1);
        east.bench.settled(1, held(offset, 1), retry());
    }
    assert_eq!(west.settle_like(&east), 2);
    assert_eq!(west.bench.queue().stats(), east.bench.queue().stats());
}

/// Accepts all that is ready. Returns the order within each key.
fn drain(site: &mut Site) -> BTreeMap<Option<OrderKey>, Vec<Offset>> {
    let mut taken = BTreeMap::<_, Vec<_>>::new();
    while let Some(it) = site.bench.acquire(9, 1).pop() {
        taken
            .entry(site.bench.queue().mark_of(it.offset).key)
            .or_default()
            .push(it.offset);
        site.bench
            .settled(9, held(it.offset.get(), it.acquired), Settle::Accept);
    }
    taken
}

/// Does one thing at a source. In an ordered queue, messages ask only for their key.
fn work(site: &mut Site, kind: u8, choice: u8) {
    let (now, queue) = (site.bench.shard.wall(), site.bench.queue());
    let is_ordered = queue.spec().rules.ordering == Ordering::Key;
    let mark = |bits: u8| match is_ordered {
        true => Mark {
            key: Some(OrderKey::of(&[bits % 3])),
            ..Mark::default()
        },
        false => Mark {
            priority: bits & 2,
            due: (bits & 12 == 0).then(|| now.plus_millis(3_000)),
            expires: (bits & 48 == 0).then(|| now.plus_millis(9_000)),
            key: None,
        },
    };
    let lease = queue.lease_holders().nth(usize::from(choice % 2));
    match (kind, lease) {
        (0..=2, _) => {
            let marks = Marks::with_keys([choice, choice.rotate_left(3), 253].map(mark));
            site.apply(Command::Publish {
                log: QUEUE,
                batch: BatchHeader { marks, ..batch(3) },
                dedup: None,
            });
        }
        (3..=6, Some((_, lease))) => {
            site.bench.settled(
                1,
                lease,
                if choice < 128 {
                    Settle::Accept
                } else {
                    retry()
                },
            );
        }
        (3..=7, _) => drop(site.bench.acquire(1, 3)),
        (8, _) => drop(site.apply(manage(Change::Cancel {
            offset: at((choice / 8).into()),
        }))),
        (9, _) if choice < 64 => drop(site.apply(manage(Change::Retry { offset: None }))),
        _ => drop(site.bench.pass(u64::from(choice) * 10)),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn a_promoted_standby_delivers_what_its_source_would(
        rules in 0..4_u8,
        steps in vec((0..14_u8, any::<u8>()), 0..100),
    ) {
        compare(rules, &steps);
    }
}

fn compare(rules: u8, steps: &[(u8, u8)]) {
    let (mut east, mut west) = pair(vec![queue_with(JOBS, |it| {
        (it.deliveries_max, it.rules.parks_failed) = (2, true);
        it.rules.ordering = [Ordering::None, Ordering::Key][usize::from(rules % 2)];
        it.rules.delay_ms = u64::from(rules / 2) * 1_000;
    })]);
    let held = |site: &Site| {
        let all = site.bench.queue().unsettled(at(0));
        Vec::from_iter(all.map(|it| (it.offset, it.attempts, it.state == MessageState::Parked)))
    };
    for (kind, choice) in steps {
        work(&mut east, *kind, *choice);
        west.bench.now = east.bench.now;
        if *kind >= 12 {
            assert_eq!(west.copy_queue(&east), Outcome::Done);
        }
        if *kind == 13 {
            west.settle_like(&east);
            assert_eq!(held(&west), held(&east));
        }
    }
    east.demote(Some(Demotion::Stopped));
    west.copy_queue(&east);
    west.settle_like(&east);
    west.promote(Promotion::Planned);
    east.demote(None);
    for millis in [1_100, 2_000, 100_000] {
        east.bench.pass(millis);
        west.bench.pass(millis);
        assert_eq!(held(&west), held(&east));
        assert_eq!(drain(&mut west), drain(&mut east));
    }
}
