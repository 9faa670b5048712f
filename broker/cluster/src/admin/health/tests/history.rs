//! Tests rates, the last hour, sums, and the bounds of memory and work.

use millrace_proto::v1;

use super::super::{ActivityDetail, Watched, add_totals};
use super::{STEP, Script, at, healthy, waiting};

fn history(script: &Script, second: u64) -> v1::History {
    let object = script.object(1).unwrap();
    object.trend.as_ref().unwrap().history_at(at(second))
}

#[test]
fn the_last_hour_has_the_idle_time_before_and_the_backlog_after_the_traffic() {
    let mut script = Script::new();
    script.sample(0, []);
    script.sample(115, []);
    for second in (24..48).map(|step| step * STEP) {
        script.sample(second, [(1, healthy())]);
    }
    let object = script.object(1).unwrap();
    assert_eq!(object.rates.unwrap().done, 10.0);
    let counters = object.activity(ActivityDetail::Counters).counters.unwrap();
    assert_eq!((counters.received, counters.accepted), (1_200, 1_200));
    script.sample(240, [(1, waiting(7))]);

    let found = history(&script, 400);
    assert_eq!(found.received, [0.0, 0.0, 10.0, 10.0, 0.0, 0.0, 0.0]);
    assert_eq!(found.backlog, [0.0, 0.0, 0.0, 0.0, 7.0, 7.0, 7.0]);
    let events: Vec<&str> = found.events.iter().map(|it| it.text.as_str()).collect();
    assert_eq!(
        events,
        ["new leader", "first consumer came", "last consumer left"]
    );

    let later = history(&script, 10_000);
    assert_eq!((later.backlog, later.events), (vec![7.0; 60], Vec::new()));
}

#[test]
fn a_sum_knows_only_what_all_its_parts_know() {
    let part = |minute: i64, done: &[f32], rates| v1::Totals {
        rates,
        history: Some(v1::History {
            start: Some(prost_types::Timestamp {
                seconds: 60 * minute,
                nanos: 0,
            }),
            done: done.to_vec(),
            ..v1::History::default()
        }),
        ready: 2,
        ..v1::Totals::default()
    };
    let old = part(10, &[1.0, 2.0, 3.0, 4.0], Some(v1::Rates::default()));
    let new = part(12, &[10.0, 20.0, 30.0], None);
    for (mut sum, other) in [(old.clone(), &new), (new.clone(), &old)] {
        add_totals(&mut sum, other);
        let expected = v1::Totals {
            ready: 4,
            ..part(12, &[13.0, 24.0], None)
        };
        assert_eq!(sum, expected);
    }
}

#[test]
fn many_queues_have_bounded_histories_and_come_to_rest() {
    let mut script = Script::new();
    let once = || {
        let mut seen = healthy();
        seen.consumers = 0;
        seen
    };
    script.sample(0, []);
    script.sample(5, (0..6_000).map(|number| (number, once())));
    script.sample(3_500, (0..6_000).map(|number| (number, waiting(0))));
    assert_eq!(script.published.namespaces["shop"].queues.len(), 5_000);
    let watched = Watched {
        exchanges: script.published.clone(),
        ..Watched::default()
    };
    assert!((6 << 20..10 << 20).contains(&watched.history_bytes()));
    assert_eq!(script.trackers.due(at(3_505)).0.len(), 1_000);

    script.sample(3_700, []);
    assert!(script.published.namespaces.is_empty());
}
