//! The times that producers give their messages, by which a partition narrows down a search.

use millrace_engine::Shard;
use millrace_engine::command::{BatchHeader, Command, Entry, ProducedTimes};
use millrace_types::{Stamp, Wall};

use crate::formats::{framed, golden};
use crate::support::{Bench, EPOCH, PARTITION, at, batch, queue_spec};

/// Longer than a span lasts.
const HOUR_MS: u64 = 3_600_000;

fn publish(produced: Option<ProducedTimes>) -> Command {
    Command::Publish {
        log: PARTITION,
        batch: BatchHeader {
            produced,
            ..batch(2)
        },
        dedup: None,
    }
}

fn all_until(millis: u64) -> Command {
    publish(Some(ProducedTimes {
        latest: Wall::from_millis(millis),
        is_partial: false,
    }))
}

/// The first offset of the span in which a search for a time begins.
fn since(bench: &Bench, millis: u64, from: u64) -> Option<u64> {
    let partition = bench.shard.partition(PARTITION).unwrap();
    let span = partition.produced_since(Wall::from_millis(millis), at(from));
    span.map(|span| span.offsets.start.get())
}

fn last(bench: &Bench) -> Vec<u64> {
    let spans = bench.shard.partition(PARTITION).unwrap().produced_last();
    spans.iter().map(|span| span.offsets.start.get()).collect()
}

#[test]
fn a_search_passes_over_spans_whose_messages_are_all_earlier() {
    let mut bench = Bench::new(queue_spec());
    for [one, other] in [[50, 20], [10, 90], [30, 90]] {
        bench.apply(all_until(one));
        bench.apply(all_until(other));
        bench.now += HOUR_MS;
    }
    let found = [50, 51, 90, 91].map(|millis| since(&bench, millis, 0));
    assert_eq!(found, [Some(0), Some(4), Some(4), None]);
    assert_eq!(since(&bench, 90, 8), Some(8));
    assert_eq!(last(&bench), [4]);

    let (partition, first) = (PARTITION, at(7));
    bench.apply(Command::Trim { partition, first });
    assert_eq!(last(&bench), [7, 8]);
}

#[test]
fn a_message_without_a_time_counts_with_that_at_which_it_was_stored() {
    let partial = publish(Some(ProducedTimes {
        latest: Wall::from_millis(5),
        is_partial: true,
    }));
    let (plain, early) = (publish(None), all_until(5));
    for pair in [[&plain, &early], [&early, &plain], [&partial, &early]] {
        let mut bench = Bench::new(queue_spec());
        for command in pair {
            bench.apply(command.clone());
        }
        let found = [EPOCH, EPOCH + 1].map(|millis| since(&bench, millis, 0));
        assert_eq!(found, [Some(0), None], "{pair:?}");
    }
}

#[test]
fn the_format_of_produced_times_stays() {
    let command = all_until(77);
    assert_eq!(command.needs().unwrap().level, 4);
    let mut bench = Bench::new(queue_spec());
    bench.apply(command.clone());
    let entry = Entry::new(Stamp::default(), command).encode().to_vec();
    let snapshot = bench.shard.snapshot();
    assert_eq!(Shard::restore(&snapshot), Ok(bench.shard));
    golden("fields/produced", &framed([entry, snapshot]));
}
