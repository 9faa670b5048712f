//! What the cache of blocks saves, what memory it takes, and that it hides nothing.

use super::*;
use crate::store::run::Run;

/// A quarter of it holds seven blocks.
const CACHE_BYTES: u64 = 2 << 20;

fn cached_dir(disk: &MemoryDisk) -> DataDir {
    let dir = open_dir(disk);
    dir.block_cache().set_limit(CACHE_BYTES);
    dir
}

/// A store with `count` messages in segments.
fn backlog(dir: &DataDir, count: u64) -> Arc<Store> {
    let store = Store::open(dir, SHARD, None).unwrap();
    for first in (0..count).step_by(1_000) {
        append(&store, LOG, first..first + 1_000);
    }
    checkpoint(&checkpointer(), &store, 1).unwrap();
    store
}

/// Reads messages with one call and checks them. Returns their size.
fn deliver(store: &Store, offsets: impl IntoIterator<Item = u64>) -> u64 {
    let offsets: Vec<Offset> = offsets.into_iter().map(Offset::new).collect();
    let found = read_many(store, LOG, &offsets).unwrap();
    assert_eq!(found.len(), offsets.len());
    for (record, offset) in found.iter().zip(offsets) {
        let stored_at = Wall::from_millis(1_000 + offset.get() / 1_000 * 1_000);
        assert_eq!((record.offset, record.stored_at), (offset, stored_at));
        assert_eq!(record.message, message(offset.get()));
    }
    found.iter().map(|it| it.message.len() as u64).sum()
}

fn first_run(store: &Store) -> Run {
    store.runs_after(None).unwrap().1[0]
}

/// Flips a bit of a message in the first run.
fn damage(disk: &MemoryDisk, store: &Store, offset: u64) {
    let (path, wanted) = (store.files.path(first_run(store).file), message(offset));
    let content = disk.content(&path).unwrap();
    let at = content.windows(wanted.len()).position(|it| it == wanted);
    disk.corrupt(&path, at.unwrap(), 1).unwrap();
}

#[test]
fn a_scattered_message_costs_a_piece_of_its_block_however_long_the_backlog_is() {
    for count in [10_000, 100_000] {
        let store = backlog(&cached_dir(&MemoryDisk::new()), count);
        let mut delivered = 0;
        for first in (0..count).step_by(20) {
            delivered += deliver(&store, (first..first + 20).map(|n| n * 7_919 % count));
            assert!(store.pinned_bytes() <= CACHE_BYTES);
        }
        let read = store.stats().read_bytes;
        assert!(read < 15 * delivered, "{read} bytes for {delivered}");
        assert_eq!(store.pinned_bytes(), 0, "all blocks are used up");
    }
}

#[test]
fn a_backlog_in_order_is_read_once_and_leaves_nothing_in_the_cache() {
    for step in [1, 250, 2_000] {
        let store = backlog(&cached_dir(&MemoryDisk::new()), 4_000);
        for first in (0..4_000).step_by(step) {
            deliver(&store, (first..).take(step));
            assert!(store.pinned_bytes() < 70 << 10);
        }
        let stored = u64::from(first_run(&store).bytes);
        assert_eq!(
            (store.stats().read_bytes, store.pinned_bytes()),
            (stored, 0)
        );
    }
}

#[test]
fn neighbouring_pieces_are_read_without_the_rest_of_their_block() {
    let store = backlog(&cached_dir(&MemoryDisk::new()), 10_000);
    deliver(&store, (0..10_000).step_by(200));
    let before = store.stats().read_bytes;

    let delivered = deliver(&store, 100..200);

    let read = store.stats().read_bytes - before;
    assert!((delivered..delivered + 5_000).contains(&read), "{read}");
}

#[test]
fn ten_readers_of_a_stream_read_it_once() {
    let limits = Limits {
        messages_max: 250,
        ..EVERYTHING
    };
    for count in [4_000, 40_000] {
        let store = backlog(&cached_dir(&MemoryDisk::new()), count);
        for first in (0..count).step_by(250) {
            let read = || store.read(LOG, Offset::new(first), limits).unwrap();
            let records = read();
            assert_eq!(records[249].message, message(first + 249));
            assert!((1..10).all(|_| read() == records));
        }
        let stored = u64::from(first_run(&store).bytes);
        assert_eq!(store.stats().read_bytes, stored);
        assert!(store.pinned_bytes() <= CACHE_BYTES / 4);
    }
}

#[test]
fn a_replay_leaves_the_cache_to_the_readers_of_the_end() {
    const STEP: u64 = 20_000;
    let store = backlog(&cached_dir(&MemoryDisk::new()), STEP);
    for first in (STEP..STEP + 220_000).step_by(1_000) {
        append(&store, LOG, first..first + 1_000);
    }
    checkpoint(&checkpointer(), &store, 2).unwrap();
    let read = |first| {
        let limits = Limits {
            messages_max: 250,
            ..EVERYTHING
        };
        let records = store.read(LOG, Offset::new(first), limits).unwrap();
        assert_eq!(records[249].message, message(first + 249));
    };
    let behind = |offset| store.far_behind(LOG, Offset::new(offset));
    assert_eq!(behind(0), Some(Wall::from_millis(1_000 + STEP)));
    assert_eq!(behind(239_000), None);

    read(239_000);
    (0..STEP - 500).step_by(250).for_each(read);
    let before = store.stats().read_bytes;
    read(239_000);

    assert_eq!(store.stats().read_bytes, before);
}

#[test]
fn a_replay_of_many_runs_keeps_one_block() {
    let store = backlog(&cached_dir(&MemoryDisk::new()), 1_000);
    for number in 1..240 {
        append(&store, LOG, number * 1_000..(number + 1) * 1_000);
        if number < 6 || number == 239 {
            checkpoint(&checkpointer(), &store, number + 1).unwrap();
        }
    }
    let limits = Limits {
        messages_max: 250,
        ..EVERYTHING
    };

    for first in (0..6_000).step_by(250) {
        store.read(LOG, Offset::new(first), limits).unwrap();
    }

    assert!(first_run(&store).end < 9_000, "only one run was read");
    assert!(store.pinned_bytes() < 70 << 10, "{}", store.pinned_bytes());
}

#[test]
fn damage_in_a_piece_is_found_although_its_block_was_sound_before() {
    let disk = MemoryDisk::new();
    let store = backlog(&cached_dir(&disk), 10_000);
    deliver(&store, (0..10_000).step_by(200));
    damage(&disk, &store, 77);

    deliver(&store, [150]);
    let found = read_many(&store, LOG, &[Offset::new(77)]);

    assert!(matches!(found, Err(ReadError::Corrupt { .. })), "{found:?}");
    assert!(store.files.lock().damaged.contains(&first_run(&store).file));
}

#[test]
fn the_scrubber_finds_damage_under_a_cached_block() {
    let disk = MemoryDisk::new();
    let store = backlog(&cached_dir(&disk), 1_000);
    deliver(&store, [0]);
    damage(&disk, &store, 77);

    deliver(&store, [77]);
    let found = store.verify_frames(LOG, &first_run(&store), 0);

    assert!(matches!(found, Err(ReadError::Corrupt { .. })), "{found:?}");
}

#[test]
fn a_discarded_message_is_gone_although_its_block_is_cached() {
    let store = backlog(&cached_dir(&MemoryDisk::new()), 1_000);
    deliver(&store, [5]);
    discard(&store, LOG, 5..6);

    let found = read_many(&store, LOG, &[Offset::new(5)]);

    assert!(matches!(found, Err(ReadError::Discarded { .. })));
    assert!(!present(&store, LOG).contains(&5));
}

#[test]
fn memory_is_freed_with_its_segment_with_its_store_and_on_demand() {
    let ways: [fn(&Arc<Store>); 3] = [
        |store| {
            store.discard_all(LOG);
            checkpoint(&checkpointer(), store, 2).unwrap();
        },
        |store| {
            store.retire();
            deliver(store, [1]);
        },
        |store| store.dir.block_cache().clear(),
    ];
    for free in ways {
        let store = backlog(&cached_dir(&MemoryDisk::new()), 1_000);
        deliver(&store, [0, 999]);
        assert!(store.pinned_bytes() > 64 << 10);
        free(&store);
        assert_eq!(store.pinned_bytes(), 0);
    }
}

#[test]
fn stores_with_equal_places_share_the_limit_and_no_entry() {
    let dir = cached_dir(&MemoryDisk::new());
    let stores = [1_u8, 2].map(|shard| {
        let store = Store::open(&dir, ShardId::new(shard.into()), None).unwrap();
        let mut batch = Vec::new();
        (0..1_000).for_each(|_| push_record(&mut batch, &[shard; 1_000]));
        store.append(LOG, Offset::new(0), Wall::default(), 1_000, batch.into());
        checkpoint(&checkpointer(), &store, 1).unwrap();
        (store, shard)
    });
    assert_eq!(first_run(&stores[0].0), first_run(&stores[1].0));

    for offset in (0..1_000).step_by(10) {
        for (store, shard) in &stores {
            let found = read_many(store, LOG, &[Offset::new(offset)]).unwrap();
            assert_eq!(found[0].message[..], [*shard; 1_000]);
        }
    }

    let pinned: u64 = stores.iter().map(|(store, _)| store.pinned_bytes()).sum();
    assert!(pinned < CACHE_BYTES / 3, "{pinned}");
}
