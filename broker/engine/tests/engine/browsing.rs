//! Walks through queues and partitions from either end.

use millrace_engine::command::{Command, Settle};
use millrace_engine::{BrowseCursor, PageSize, ReadOrder};
use millrace_types::Wall;

use crate::support::{Bench, EPOCH, PARTITION, at, batch, held, queue_spec};

const fn size(messages: usize) -> PageSize {
    let bytes = u64::MAX;
    PageSize { messages, bytes }
}

#[test]
fn a_walk_finds_the_few_messages_of_a_sparse_queue_from_both_ends() {
    let mut bench = Bench::new(queue_spec());
    let kept = [3, 4, 170];
    for _ in 0..5 {
        bench.publish(50);
        for delivery in bench.acquire(1, 50) {
            let offset = delivery.offset.get();
            if !kept.contains(&offset) {
                bench.settle(1, held(offset, 1), Settle::Accept);
            }
        }
    }
    bench.publish(2);
    let times = Wall::from_millis(0)..Wall::from_millis(u64::MAX);
    let mut found = Vec::new();
    for order in [ReadOrder::OldestFirst, ReadOrder::NewestFirst] {
        let offsets = at(0)..at(u64::MAX);
        let mut cursor = BrowseCursor { offsets, order };
        while !cursor.is_done() {
            let page = bench.queue().browse(&mut cursor, &times, size(2));
            assert!(page.len() <= 2);
            found.extend(page.iter().map(|view| view.offset.get()));
        }
    }
    assert_eq!(found, [3, 4, 170, 250, 251, 251, 250, 170, 4, 3]);
}

#[test]
fn the_last_page_of_a_partition_reaches_across_the_hole_of_a_restore() {
    let mut bench = Bench::new(queue_spec());
    let publish = |count| Command::Publish {
        log: PARTITION,
        batch: batch(count),
        dedup: None,
    };
    bench.apply(publish(10));
    let restored = Wall::from_millis(EPOCH);
    bench.apply(Command::BeginAnew { at: restored });
    bench.apply(publish(5));

    let (partition, next) = (bench.shard.partition(PARTITION).unwrap(), EPOCH * 1_000);
    let start = |end, size| partition.last_page(at(0)..at(end), size).get();
    assert_eq!(start(next + 5, size(3)), next + 2);
    assert_eq!(start(next + 5, size(8)), 7);
    assert_eq!(start(next, size(4)), 6);
    assert_eq!(start(next + 5, size(99)), 0);
    let (messages, bytes) = (99, 250);
    assert_eq!(start(next + 5, PageSize { messages, bytes }), next + 3);
}
