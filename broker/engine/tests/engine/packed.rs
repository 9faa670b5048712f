//! Packed batches, which can have more messages than others.

use millrace_engine::command::{BatchHeader, Command, Entry};
use millrace_engine::outcome::Outcome;
use millrace_types::{PACKED_MESSAGES_MAX, Stamp};

use crate::formats::{framed, golden};
use crate::support::{Bench, PARTITION, at, batch, queue_spec};

fn publish(count: u32, is_packed: bool) -> Command {
    Command::Publish {
        log: PARTITION,
        batch: BatchHeader {
            count,
            is_packed,
            ..batch(1)
        },
        dedup: None,
    }
}

#[test]
fn only_a_packed_batch_has_millions_of_messages() {
    let mut bench = Bench::new(queue_spec());
    for refused in [
        publish(10_001, false),
        publish(PACKED_MESSAGES_MAX + 1, true),
    ] {
        assert!(matches!(bench.apply(refused).outcome, Outcome::Refused(_)));
    }
    let offsets = at(0)..at(PACKED_MESSAGES_MAX.into());
    let stored = bench.apply(publish(PACKED_MESSAGES_MAX, true));
    assert_eq!(stored.outcome, Outcome::Appended(offsets));
}

#[test]
fn the_format_of_a_packed_batch_stays() {
    let command = publish(20_000, true);
    assert_eq!(command.needs().unwrap().level, 4);
    let entry = Entry::new(Stamp::default(), command).encode().to_vec();
    golden("fields/packed", &framed([entry]));
}
