//! What a cut keeps, what it costs, and how it is read.

use super::*;

/// Appends `count` messages of 100 000 bytes.
pub(super) fn append_large(store: &Store, log: LogId, first: u64, count: u32) {
    let mut batch = Vec::new();
    (0..count).for_each(|_| push_record(&mut batch, &vec![7; 100_000]));
    store.append(
        log,
        Offset::new(first),
        Wall::from_millis(first),
        count,
        batch.into(),
    );
}

#[test]
fn what_is_settled_or_deleted_after_the_cut_is_in_the_backup() {
    let (mut replica, other) = (Replica::new(), LogId::new(8));
    append(&replica.store, LOG, 0..10);
    append(&replica.store, other, 0..3);
    replica.checkpoint();
    append(&replica.store, LOG, 10..20);
    discard(&replica.store, LOG, 8..12);
    let frozen = replica.freeze();

    append(&replica.store, LOG, 20..30);
    append(&replica.store, LogId::new(9), 0..5);
    discard(&replica.store, LOG, 0..30);
    replica.store.discard_all(other);
    replica.checkpoint();
    let export = frozen.export().unwrap();
    replica.checkpoint();

    let restored = restore(&export);
    let expected: Vec<u64> = (0..8).chain(12..20).collect();
    assert_eq!(present(&restored.store, LOG), expected);
    assert_eq!(present(&restored.store, other), [0, 1, 2]);
    assert_eq!(
        (export.outline().logs.len(), export.state()),
        (2, "state".into())
    );
}

#[test]
fn an_export_keeps_no_body_in_memory_and_only_the_segments_that_it_needs() {
    let (mut replica, later) = (Replica::new(), LogId::new(8));
    append_large(&replica.store, LOG, 0, 11);
    replica.checkpoint();
    append_large(&replica.store, LOG, 11, 11);
    let (frozen, needed) = (replica.freeze(), replica.segments());
    discard(&replica.store, LOG, 0..22);
    assert_eq!(replica.store.memory_bytes(), 0);
    assert!(replica.store.pinned_bytes() > 1_100_000);

    let export = frozen.export().unwrap();

    assert_eq!(replica.store.pinned_bytes(), 0);
    append_large(&replica.store, later, 0, 11);
    replica.checkpoint();
    replica.store.discard_all(later);
    replica.checkpoint();
    assert_eq!(replica.segments(), needed);
    let messages = everything(&export).into_iter().map(|chunk| chunk.messages);
    assert_eq!(messages.collect::<Vec<_>>(), [11, 11]);
    drop(export);
    assert_eq!(
        (replica.segments().len(), replica.store.disk_bytes()),
        (0, 0)
    );
    let files = replica.disk.list(&replica.dir.shard_path(SHARD)).unwrap();
    assert_eq!(files, ["checkpoint-00000000000000000003", "segments"]);
}

#[test]
fn a_cut_outlives_the_store_that_a_snapshot_has_replaced() {
    let mut replica = Replica::new();
    append(&replica.store, LOG, 0..10);
    replica.checkpoint();
    let frozen = replica.freeze();

    replica.store.retire();
    replica.store.remove().unwrap();

    let restored = restore(&frozen.export().unwrap());
    assert_eq!(present(&restored.store, LOG), Vec::from_iter(0..10));
    assert_eq!(replica.segments().len(), 0);
}

#[test]
fn a_full_disk_fails_the_export_and_leaves_the_store_as_it_was() {
    let disk = FaultyDisk::new(Arc::new(MemoryDisk::new()));
    let store = Store::open(&open_dir(&disk), SHARD, None).unwrap();
    append(&store, LOG, 0..10);
    disk.fail(Operation::Write, Fault::Full, 0, "cut-");

    let failed = freeze(&store).export().err().unwrap();

    assert!(matches!(failed, ReadError::Io { .. }), "{failed}");
    assert_eq!(freeze(&store).export().unwrap().outline().messages(), 10);
    discard(&store, LOG, 0..10);
    assert_eq!(store.pinned_bytes(), 0);
}

#[test]
fn damage_in_a_segment_fails_the_read_and_names_the_file() {
    let mut replica = Replica::new();
    append(&replica.store, LOG, 0..10);
    replica.checkpoint();
    let (export, path) = (replica.export(), replica.store.segment_path(0));
    replica.disk.corrupt(&path, 100, 1).unwrap();

    let read = export.read(&export.outline().logs[0].uncovered([]), u64::MAX);

    assert!(matches!(read, Err(ReadError::Corrupt { path: named, .. }) if named == path));
}

#[test]
fn an_increment_of_a_compacted_log_has_only_new_messages_and_deleted_ones_stay_deleted() {
    let (mut one, mut other) = (Replica::new(), Replica::new());
    append(&one.store, LOG, 0..100);
    append(&other.store, LOG, 0..130);
    one.checkpoint();
    let old = everything(&one.export());
    let odd: Vec<_> = (0..60).map(|it| typed(2 * it + 1..2 * it + 2)).collect();
    other.store.thin(LOG, &odd);
    other.checkpoint();
    assert_eq!(other.store.thinned_ranges(), 0);
    let export = other.export();

    let new = increment(&export, &old, u64::MAX);

    let ranges: Vec<_> = new
        .iter()
        .map(|it| (it.first..it.end, it.messages))
        .collect();
    assert_eq!(ranges, [(typed(100..130), 20)]);
    let restored = Replica::restored(export.outline(), &[old, new].concat());
    assert_eq!(present(&restored.store, LOG), present(&other.store, LOG));
    // The restored log has nothing left to rewrite.
    restored.store.resume_thinning(LOG);
    assert_eq!(restored.store.thinned_ranges(), 0);
}

#[test]
fn an_outline_reads_no_run_without_gaps() {
    let mut replica = Replica::new();
    append(&replica.store, LOG, 0..1000);
    replica.checkpoint();
    discard(&replica.store, LOG, 10..20);

    assert_eq!(replica.export().outline().messages(), 990);

    assert_eq!(replica.store.stats().read_bytes, 0);
}

#[test]
fn many_small_logs_are_read_in_one_call_and_restored_into_one_segment() {
    let replica = Replica::new();
    let logs = || (0..2000).map(LogId::new);
    logs().for_each(|log| append(&replica.store, log, 0..2));
    let export = replica.export();
    let ranges = export.outline().logs.iter().flat_map(|it| it.uncovered([]));

    let read = export.read(&ranges.collect::<Vec<_>>(), 1 << 20).unwrap();

    assert_eq!((read.finished, read.resume), (2000, None));
    assert!(postcard::to_vec(export.outline()).unwrap().len() < 2000 * 10);
    let restored = Replica::restored(export.outline(), &read.chunks);
    assert_eq!(restored.segments().len(), 1);
    assert!(logs().all(|log| present(&restored.store, log) == [0, 1]));
}

#[test]
fn a_cut_is_exact_while_the_worker_and_checkpoints_go_on_beside_its_export() {
    let mut replica = Replica::new();
    let logs = || (0..100).map(LogId::new);
    logs().for_each(|log| append(&replica.store, log, 0..2));
    for first in 0..6 {
        let frozen = replica.freeze();
        let exporting = std::thread::spawn(|| frozen.export().unwrap());
        for log in logs().rev() {
            append(&replica.store, log, first + 2..first + 3);
            discard(&replica.store, log, first..first + 1);
        }
        replica.checkpoint();

        let restored = restore(&exporting.join().unwrap());

        assert!(logs().all(|log| present(&restored.store, log) == [first, first + 1]));
    }
}
