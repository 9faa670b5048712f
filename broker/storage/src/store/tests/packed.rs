//! Packed batches in memory, in segments and in snapshots.

use super::*;
use crate::{Import, PackedBatch};

const BYTES: usize = 200_000;

fn append_packed(store: &Store, offsets: Range<u64>) {
    let count = u32::try_from(offsets.end - offsets.start).unwrap();
    let (first, bytes) = (Offset::new(offsets.start), vec![7; BYTES].into());
    store.append_packed(LOG, first, Wall::from_millis(5), count, bytes);
}

/// The first offset of each packed batch, with the bounds of its live messages.
fn live(store: &Store, from: u64) -> Vec<(u64, Vec<[u64; 2]>)> {
    let found = store.read_stretch(LOG, Offset::new(from), EVERYTHING);
    let bounds = |batch: PackedBatch| {
        assert_eq!(batch.bytes, vec![7; BYTES]);
        let live = batch.live.iter().map(|it| [it.start.get(), it.end.get()]);
        (batch.offsets.start.get(), live.collect())
    };
    found.unwrap().packed.into_iter().map(bounds).collect()
}

fn whole(store: &Store, from: u64) -> usize {
    let found = store.read_packed(LOG, Offset::new(from), EVERYTHING);
    found.unwrap().len()
}

#[test]
fn a_packed_batch_stays_whole_and_hides_what_is_discarded() {
    let (disk, steps) = (MemoryDisk::new(), checkpointer());
    let dir = open_dir(&disk);
    let store = Store::open(&dir, SHARD, None).unwrap();
    append_packed(&store, 0..100_000);
    append_packed(&store, 100_000..100_010);
    append(&store, LOG, 100_010..100_012);
    append_packed(&store, 100_012..100_020);
    discard(&store, LOG, 0..90_000);
    discard(&store, LOG, 100_014..100_016);
    let check = |store: &Store| {
        let expected = [
            (0, vec![[90_000, 100_000]]),
            (100_000, vec![[100_000, 100_010]]),
            (100_012, vec![[100_012, 100_014], [100_016, 100_020]]),
        ];
        assert_eq!(live(store, 0), expected);
        assert_eq!(live(store, 100_017), [(100_012, vec![[100_017, 100_020]])]);
        assert_eq!(present(store, LOG), [100_010, 100_011]);
        let starts = [5, 95_000, 100_010, 100_012, 100_016];
        assert_eq!(starts.map(|from| whole(store, from)), [0, 2, 0, 0, 1]);
    };
    check(&store);
    checkpoint(&steps, &store, 1).unwrap();
    assert_eq!(store.memory_bytes(), 0);
    check(&store);

    let mut export = store.export().unwrap().unwrap();
    let other = Store::open(&open_dir(&MemoryDisk::new()), SHARD, None).unwrap();
    let mut import = Import::begin(&other, export.total_bytes(), 0).unwrap();
    import.write(export.read(0, usize::MAX).unwrap()).unwrap();
    import.finish().unwrap();
    drop((export, store));
    check(&reopen(&dir).1);
}

#[test]
fn a_snapshot_leaves_out_the_packed_batches_that_its_receiver_has() {
    let steps = checkpointer();
    let [from, to] = [3, 2].map(|batches: u64| {
        let store = Store::open(&open_dir(&MemoryDisk::new()), SHARD, None).unwrap();
        (0..batches).for_each(|batch| append_packed(&store, batch * 10..batch * 10 + 10));
        checkpoint(&steps, &store, batches).unwrap();
        store
    });
    let offer = to.offer().unwrap();
    let export = from.export_without(Some(&offer.encoded()[..]));
    let bytes = export.unwrap().unwrap().read(0, usize::MAX).unwrap();

    assert_eq!(bytes.len() / BYTES, 1);
    let mut import = Import::begin_after(Some(offer), &to, bytes.len() as u64, 0).unwrap();
    import.write(bytes).unwrap();
    assert_eq!(live(import.finish().unwrap().store(), 0), live(&from, 0));
}

#[test]
fn the_rest_of_a_packed_batch_is_rewritten_once() {
    let (disk, steps) = (MemoryDisk::new(), checkpointer());
    let store = Store::open(&open_dir(&disk), SHARD, None).unwrap();
    for offsets in [0..300, 300..600, 600..1000, 1000..2000] {
        append_packed(&store, offsets);
    }
    checkpoint(&steps, &store, 1).unwrap();
    discard(&store, LOG, 0..1990);
    for index in 2..6 {
        checkpoint(&steps, &store, index).unwrap();
    }
    assert_eq!(store.stats().rewritten_bytes / BYTES as u64, 1);
    assert_eq!(store.disk_bytes() / BYTES as u64, 1);
    assert_eq!(live(&store, 0), [(1000, vec![[1990, 2000]])]);
}

#[test]
fn messages_that_are_thinned_out_of_a_packed_batch_stay_away() {
    let (dir, steps) = (open_dir(&MemoryDisk::new()), checkpointer());
    let store = Store::open(&dir, SHARD, None).unwrap();
    append_packed(&store, 0..10);
    checkpoint(&steps, &store, 1).unwrap();
    store.thin(
        LOG,
        &[3..5, 9..10].map(|it| Offset::new(it.start)..Offset::new(it.end)),
    );
    for index in 2..4 {
        checkpoint(&steps, &store, index).unwrap();
    }
    assert_eq!(store.thinned_ranges(), 0);
    drop(store);
    let store = reopen(&dir).1;
    assert_eq!(live(&store, 0), [(0, vec![[0, 3], [5, 9]])]);
    assert_eq!((whole(&store, 0), whole(&store, 5)), (0, 0));
}
