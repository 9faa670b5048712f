//! The balance of a shard. The reference model and the simulator check it after every entry.

use millrace_engine::Shard;
use millrace_engine::balance::{
    BALANCE_OBJECTS_MAX, Balance, BalanceChange, BalanceObject, BalanceReport, Fate, HeldIn,
    Intake, MissedRange, UnstoredMessages,
};
use millrace_engine::command::{Change, Command, Settle};
use millrace_engine::spec::DeadLetters;
use millrace_types::{ErrorCode, NodeId};

use crate::support::{
    Bench, EPOCH, PARTITION, QUEUE, address, at, batch, configure_to, held, queue_spec, refused,
};

fn opened() -> Bench {
    let mut bench = Bench::new(queue_spec());
    bench.apply(BalanceChange::Open([].into()).into());
    bench
}

/// The balance of a replica that has been restored from a snapshot.
fn balance(bench: &Bench) -> Balance {
    let shard = Shard::restore(&bench.shard.snapshot()).unwrap();
    let balance = shard.balance().remove("test").unwrap();
    assert_eq!(balance.unaccounted(), 0);
    balance
}

fn fates(bench: &Bench) -> Vec<(Fate, u64)> {
    let left = balance(bench).left.into_iter();
    left.map(|(fate, total)| (fate, total.messages)).collect()
}

/// Five messages without a route, and one that has reached only a temporary queue.
fn strays(exchange: &str) -> UnstoredMessages {
    UnstoredMessages {
        address: address(exchange),
        born: 4,
        is_bound: false,
        is_addressed: false,
        has_matched: false,
        counts: vec![
            (Intake::Confirmed, Fate::Unroutable, 5),
            (Intake::Confirmed, Fate::OnlyTemporary, 1),
        ],
    }
}

fn report(number: u64, unstored: UnstoredMessages) -> Command {
    let report = BalanceReport {
        node: NodeId::new(1),
        start: 77,
        number,
        unstored: vec![unstored],
    };
    BalanceChange::Report(report).into()
}

#[test]
fn the_field_of_the_balance_stays_what_it_is() {
    let mut bench = opened();
    bench.publish(2);
    bench.kill_one();
    let command = report(1, strays("topic/test/x"));
    crate::fields::check_after(bench, "balance", 6, &command);
}

#[test]
fn messages_from_before_the_balance_are_its_opening_figure() {
    let mut bench = Bench::new(queue_spec());
    bench.publish(3);
    assert!(bench.shard.balance().is_empty());
    let early = bench.apply(report(1, strays("topic/test/x")));
    assert_eq!(refused(&early), ErrorCode::InvalidArgument);

    for _repetition in 0..2 {
        bench.apply(BalanceChange::Open([].into()).into());
        bench.publish(1);
    }
    let balance = balance(&bench);
    let entered = [Intake::Opening, Intake::Confirmed].map(|it| balance.entered_by(it));
    assert_eq!((entered, balance.held[&HeldIn::Queues]), ([3, 2], 5));
}

#[test]
fn each_way_out_of_a_queue_has_its_cause_and_outlasts_the_queue() {
    let mut bench = opened();
    let mut spec = queue_spec();
    spec.rules.drops_dead = true;
    bench.apply(configure_to(
        DeadLetters::Dropped,
        QUEUE,
        "queue/test/jobs",
        2,
        spec,
    ));
    bench.publish(9);
    bench.now = 50;
    bench.kill_one();
    bench.acquire(1, 2);
    bench.settled(1, held(1, 1), Settle::Accept);
    bench.settled(1, held(2, 1), Settle::Reject { note: "no".into() });
    let (queue, change) = (QUEUE, Some(Change::Cancel { offset: at(8) }));
    bench.apply(Command::Manage { queue, change });
    bench.now = 70;
    bench.kill_one();
    bench.apply(Command::Remove {
        log: QUEUE,
        revision: 3,
        outbox: None,
    });

    let expected = [
        (Fate::Acknowledged, 1),
        (Fate::Cancelled, 1),
        (Fate::Rejected, 1),
        (Fate::Deleted, 4),
        (Fate::MaxDeliveries, 2),
    ];
    assert_eq!(fates(&bench), expected);
    let jobs = BalanceObject::Address(address("queue/test/jobs"));
    let lost = balance(&bench).objects[&jobs].fates[&Fate::MaxDeliveries];
    let times = [lost.first, lost.last].map(|it| it.as_millis() - EPOCH);
    assert_eq!((lost.messages, times), (2, [50, 70]));
}

#[test]
fn what_retention_takes_from_a_binding_counts_once_and_beside_the_sum() {
    let mut bench = opened();
    let (log, batch, dedup) = (PARTITION, batch(10), None);
    bench.apply(Command::Publish { log, batch, dedup });
    for end in [4, 4, 7] {
        let (partition, first) = (PARTITION, at(end));
        bench.apply(Command::Trim { partition, first });
        let missed = MissedRange {
            reader: BalanceObject::Address(address("queue/test/jobs")),
            partition,
            end: first,
            messages: end - 1,
        };
        bench.apply(BalanceChange::Missed(vec![missed]).into());
    }
    assert_eq!(
        fates(&bench),
        [(Fate::Retention, 7), (Fate::MissedByBinding, 6)]
    );
    assert_eq!(balance(&bench).held[&HeldIn::Topics], 3);
}

#[test]
fn a_repeated_or_late_report_counts_once() {
    let mut bench = opened();
    for number in [1, 1, 2, 1] {
        bench.apply(report(number, strays("topic/test/x")));
    }
    assert_eq!(fates(&bench), [(Fate::NoListener, 10)]);
}

#[test]
fn an_exchange_whose_lasting_bindings_have_matched_loses_messages_until_it_is_replaced() {
    let mut bench = opened();
    let matched = UnstoredMessages {
        has_matched: true,
        counts: Vec::new(),
        ..strays("topic/test/x")
    };
    bench.apply(report(1, matched));
    bench.apply(report(2, strays("topic/test/x")));
    assert_eq!(
        fates(&bench),
        [(Fate::Unroutable, 5), (Fate::OnlyTemporary, 1)]
    );

    let replaced = UnstoredMessages {
        born: 9,
        ..strays("topic/test/x")
    };
    bench.apply(report(3, replaced));
    assert_eq!(balance(&bench).left_by(Fate::NoListener), 5);
}

#[test]
fn an_addressed_exchange_loses_messages_before_its_first_binding() {
    let mut bench = opened();
    let addressed = UnstoredMessages {
        is_addressed: true,
        ..strays("topic/test/x")
    };
    bench.apply(report(1, addressed));
    assert_eq!(fates(&bench), [(Fate::Unroutable, 5)]);
}

#[test]
fn the_oldest_losses_make_way_and_stay_in_the_sums() {
    let mut bench = opened();
    let count = BALANCE_OBJECTS_MAX as u64 + 1;
    for number in 1..=count {
        let bound = UnstoredMessages {
            is_bound: true,
            ..strays(&format!("topic/test/x{}", count - number))
        };
        bench.now += 1;
        bench.apply(report(number, bound));
    }
    let balance = balance(&bench);
    let oldest = BalanceObject::Address(address(&format!("topic/test/x{}", count - 1)));
    assert_eq!(balance.objects.len(), BALANCE_OBJECTS_MAX);
    assert!(!balance.objects.contains_key(&oldest));
    assert_eq!(balance.left_by(Fate::Unroutable), 5 * count);
}
