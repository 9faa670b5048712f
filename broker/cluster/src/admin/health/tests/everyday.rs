//! Tests that no loss reads well, and that no healthy habit of clients reads badly.

use millrace_node::Counted;
use millrace_proto::v1::verdict::{Kind, Severity};

use super::super::observation::{ObjectRole, Observation};
use super::super::queues::Lifetime;
use super::super::unrouted::Routing;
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

#[test]
fn a_loss_shows_for_an_hour_and_hides_no_later_fault() {
    let sample = |second| match second {
        100 => Observation {
            dropped: [305, 2, 1],
            ..healthy()
        },
        1_000..1_100 => waiting(9),
        _ => healthy(),
    };
    let found = findings(sample);
    assert_eq!(
        (found[0].0, found[0].1, found.len()),
        (100, Kind::Dropping, 720)
    );
    let said = "It has dropped 308 messages: 305 made way for newer ones in the full queue, 2 \
                expired unread, 1 found no route as dead letters.";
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
fn a_rejection_is_no_loss_even_if_it_is_counted_a_sample_late() {
    let found = findings(|second| {
        let mut seen = Observation {
            drops_dead: true,
            ..healthy()
        };
        (seen.dropped[2], seen.counts[Counted::Rejected]) = match second {
            10 | 100 => (3, 2),
            15 => (1, 2),
            _ => (0, 0),
        };
        seen
    });
    assert_eq!(found[0].0, 105);
    assert!(
        found[0].2.contains(": 1 failed too often"),
        "{:?}",
        found[0]
    );
}

/// A sample of an exchange with ten messages.
fn routed(routing: Routing, unroutable: u64) -> Observation {
    let mut seen = Observation {
        role: ObjectRole::Topic,
        routing,
        ..waiting(0)
    };
    (
        seen.counts[Counted::Published],
        seen.counts[Counted::Unroutable],
    ) = (10, unroutable);
    seen
}

#[test]
fn an_exchange_loses_messages_when_its_last_lasting_binding_goes() {
    for (before, expected) in [
        (Routing::Direct, Some(100)),
        (Routing::Patterns, Some(170)),
        (Routing::Broadcast, None),
        (Routing::Unbound, None),
    ] {
        let found = findings(|second| match second {
            ..100 => routed(before, 0),
            _ => routed(Routing::Unbound, 10),
        });
        assert_eq!(found.first().map(|it| it.0), expected, "{before:?}");
    }
}

#[test]
fn events_that_nobody_wants_are_calm_between_bursts_of_wanted_ones() {
    let unwanted = |second: u64| if second % 60 < 15 { 0 } else { 10 };
    assert_eq!(findings(|it| routed(Routing::Patterns, unwanted(it))), []);
}

#[test]
fn an_exchange_loses_messages_when_its_bindings_stop_matching() {
    // Of ten messages in each sample, so many have no route before and from second 600.
    for (routing, before, after, expected) in [
        (Routing::Patterns, 0, 10, Some((610, 30))),
        (Routing::Patterns, 0, 3, Some((610, 9))),
        (Routing::Patterns, 3, 9, None),
        (Routing::Patterns, 10, 10, None),
        (Routing::Direct, 0, 1, Some((600, 1))),
        (Routing::Broadcast, 0, 10, None),
    ] {
        let found = findings(|second| routed(routing, if second < 600 { before } else { after }));
        let first = found
            .first()
            .map(|it| (it.0, it.2.rsplit(": ").next().unwrap().to_owned()));
        let expected = expected.map(|(at, lost)| (at, format!("{lost} matched no binding.")));
        assert_eq!(first, expected, "{routing:?} {before} {after}");
    }
}
