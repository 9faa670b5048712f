//! Tests that no loss reads well, and that no healthy habit of clients reads badly.

use std::collections::BTreeMap;
use std::sync::Arc;

use millrace_engine::balance::{BalanceObject, Fate, ObjectBalance, Total};
use millrace_node::Counted;
use millrace_proto::v1::verdict::{Kind, Severity};
use millrace_types::Address;

use super::super::losses::LossLedger;
use super::super::observation::{ObjectRole, Observation};
use super::super::queues::Lifetime;
use super::super::timing::Timing;
use super::{STEP, Script, at, healthy, waiting};

/// The samples of two hours that need a look, with their seconds and evidence.
pub(super) fn findings(sample: impl Fn(u64) -> Observation) -> Vec<(u64, Kind, String)> {
    let (mut script, mut found) = (Script::new(), Vec::new());
    for second in (0..7_200 / STEP).map(|step| step * STEP) {
        script.sample(second, [(1, sample(second))]);
        let object = script
            .object(1)
            .filter(|it| it.verdict.severity() >= Severity::Warning);
        found.extend(object.map(|it| (second, it.verdict, it.evidence.clone())));
    }
    found
}

#[test]
fn clients_with_a_rhythm_are_calm_and_missed_within_three_rounds() {
    for every in [10, 30, 60, 90, 600] {
        for kind in [Kind::NobodyConsumes, Kind::ConsumersStuck] {
            let found = findings(|second| {
                let since = second - (second - second % every).min(3_600);
                let mut seen = waiting(since + 1);
                seen.counts[Counted::Accepted] = u64::from(since == 0);
                seen.consumers = u32::from(kind == Kind::ConsumersStuck);
                seen.audience.last_poll = (seen.consumers == 0).then(|| at(second - since));
                seen
            });
            let learnt = if every > 100 { 2 * every + 30 } else { 0 };
            let first = found.iter().find(|it| it.0 >= learnt).unwrap();
            let expected = 3_600 + every..=3_600 + (3 * every).max(120);
            assert!(expected.contains(&first.0), "every {every} s: {first:?}");
            assert_eq!(found.last().unwrap().1, kind);
        }
    }
}

#[test]
fn a_new_leader_waits_for_the_poller_of_a_queue_that_was_consumed() {
    let found = findings(|_| Observation {
        was_consumed: true,
        ..waiting(9)
    });
    assert!((100..=120).contains(&found[0].0), "{:?}", found[0]);
}

#[test]
fn a_new_queue_waits_75_seconds_for_its_first_poller() {
    let filling = |first_poll: u64| {
        findings(|second| {
            let has_polled = second >= first_poll;
            let since = if has_polled {
                second % 60
            } else {
                second + STEP
            };
            let mut seen = waiting(since / STEP);
            seen.counts[Counted::Published] = 1;
            seen.counts[Counted::Accepted] = 12 * u64::from(since == 0);
            seen.audience.last_poll = has_polled.then(|| at(second - since));
            seen
        })
    };
    assert_eq!(filling(60), []);
    let never = filling(u64::MAX);
    assert_eq!((never[0].0, never[0].1), (75, Kind::NobodyConsumes));
}

/// Kafka Connect commits once a minute.
#[test]
fn the_first_commit_of_a_group_is_progress() {
    let committing = |first_commits: u64| {
        findings(|second| {
            let mut seen = Observation {
                role: ObjectRole::Group,
                consumers: 1,
                partitions: u64::from(second >= 60),
                first_commits: first_commits * u64::from(second == 60),
                ..waiting(second % 60 + 1)
            };
            seen.counts[Counted::Read] = 60 * u64::from(second > 60 && second.is_multiple_of(60));
            seen
        })
    };
    assert_eq!(committing(1), []);
    assert_eq!(committing(0)[0].1, Kind::ConsumersStuck);
}

#[test]
fn outages_are_not_learnt_as_a_rhythm() {
    let found = findings(|second| match second % 1_800 {
        ..1_200 => healthy(),
        _ => Observation {
            consumers: 2,
            ..waiting(9)
        },
    });
    assert_eq!(found.iter().filter(|it| it.0 % 1_800 == 1_260).count(), 4);
}

#[test]
fn only_messages_that_wait_for_a_consumer_need_one() {
    let is_calm = |seen: Observation| findings(|_| seen.clone()).is_empty();
    let left = |lifetime, ready| Observation {
        lifetime,
        ..waiting(ready)
    };
    assert!(is_calm(left(Lifetime::Expiring, 10)) && is_calm(left(Lifetime::Disposable, 999)));
    assert!(!is_calm(left(Lifetime::Expiring, 11)) && !is_calm(left(Lifetime::Lasting, 1)));
    assert!(is_calm(Observation {
        is_standby: true,
        ..waiting(99)
    }));
    let retry = Observation {
        forwards_expired: true,
        ..waiting(99)
    };
    let deserted = findings(|second| {
        if second < 60 {
            healthy()
        } else {
            retry.clone()
        }
    });
    assert_eq!(deserted[0].1, Kind::NobodyConsumes);
    assert!(is_calm(retry));
}

fn address() -> Address {
    "queue/shop/q1".parse().unwrap()
}

/// Gives a ledger the stored totals of one queue: cause, messages, and the second of the last one.
fn store(ledger: &mut LossLedger, totals: &[(Fate, u64, u64)]) {
    let mut balance = ObjectBalance::default();
    for &(fate, messages, second) in totals {
        let (first, last) = (at(0), at(second));
        balance.fates.insert(
            fate,
            Total {
                messages,
                first,
                last,
            },
        );
    }
    let objects = BTreeMap::from([(BalanceObject::Address(address()), balance)]);
    ledger.add_stored(vec![Arc::new(objects)]);
}

/// A sample with the losses that a ledger has at a second.
fn losing(ledger: &mut LossLedger, second: u64, seen: Observation) -> Observation {
    let mut all = LossLedger::default();
    all.add_recent(ledger, Timing::default(), at(second));
    let losses = all.of(&address());
    Observation { losses, ..seen }
}

#[test]
fn a_loss_shows_for_an_hour_and_hides_no_later_fault() {
    let sample = |second| {
        let mut ledger = LossLedger::default();
        if second >= 100 {
            store(
                &mut ledger,
                &[(Fate::Overflow, 305, 100), (Fate::Expired, 2, 100)],
            );
        }
        let is_deserted = (1_000..1_100).contains(&second);
        losing(
            &mut ledger,
            second,
            if is_deserted { waiting(9) } else { healthy() },
        )
    };
    let found = findings(sample);
    assert_eq!(
        (found[0].0, found[0].1, found.len()),
        (100, Kind::Dropping, 720)
    );
    let said = "It has dropped 307 messages: 2 expired unread, 305 made way for newer ones";
    assert!(found[0].2.starts_with(said), "{:?}", found[0]);
    assert!(found.iter().any(|it| it.1 == Kind::NobodyConsumes));
    let on_purpose = findings(|_| {
        let mut seen = sample(100);
        seen.alerts.disabled = 1 << Kind::Dropping as u32;
        seen
    });
    assert_eq!(on_purpose, []);
}

#[test]
fn a_loss_after_a_calm_hour_counts_anew() {
    let mut ledger = LossLedger::default();
    let mut shown = |second, total, last| {
        store(&mut ledger, &[(Fate::Unroutable, total, last)]);
        let seen = losing(&mut ledger, second, healthy());
        seen.losses.drops().map(|it| it.1).sum::<u64>()
    };
    assert_eq!(shown(10, 300, 5), 300);
    assert_eq!(shown(20, 310, 15), 310);
    assert_eq!(shown(4_000, 310, 15), 0);
    assert_eq!(shown(5_000, 311, 4_999), 1);
}

#[test]
fn a_new_leader_knows_what_was_missed_and_few_drops_are_no_excuse() {
    let first = |fate, lifetime| {
        let (mut script, mut ledger) = (Script::new(), LossLedger::default());
        store(&mut ledger, &[(fate, 1, 0)]);
        let seen = Observation {
            lifetime,
            ..waiting(0)
        };
        script.sample(60, [(1, losing(&mut ledger, 60, seen))]);
        script.object(1).unwrap().verdict
    };
    assert_eq!(
        first(Fate::MissedByBinding, Lifetime::Lasting),
        Kind::Missed
    );
    assert_eq!(first(Fate::Expired, Lifetime::Expiring), Kind::Dropping);
    assert_eq!(first(Fate::Expired, Lifetime::Disposable), Kind::Idle);
}
