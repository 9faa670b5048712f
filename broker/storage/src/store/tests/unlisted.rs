//! Crashes that can leave segments which no checkpoint lists.

use millrace_types::Term;

use super::{LOG, SHARD, append, checkpoint, checkpointer, discard, present, reopen, segment_path};
use crate::testing::open_dir;
use crate::{Crash, Disk as _, MemoryDisk, Store};

/// Starts with such a segment, makes a checkpoint, and starts again. Returns the files that are set
/// aside.
fn set_aside_after_a_start(journal_has_bodies: bool) -> Vec<String> {
    let disk = MemoryDisk::new();
    let dir = open_dir(&disk);
    let store = Store::open(&dir, SHARD, None).unwrap();
    append(&store, LOG, 0..5);
    checkpoint(&checkpointer(), &store, 1).unwrap();
    let (unlisted, folder) = (segment_path(&disk, &dir), dir.shard_path(SHARD));
    let unfinished = folder.join("checkpoint-00000000000000000001");
    disk.remove(&unfinished).unwrap();

    let (store, cleanup) = Store::open_unchanged(&dir, SHARD, None).unwrap();
    cleanup.run(Term::new(1), journal_has_bodies).unwrap();
    assert!(disk.content(&unlisted).is_ok());
    assert_eq!(store.segment_after(None), None, "the scrubber skips it");
    append(&store, LOG, 0..5);
    checkpoint(&checkpointer(), &store, 2).unwrap();

    assert_eq!(present(&reopen(&dir).1, LOG).len(), 5);
    assert!(disk.content(&unlisted).is_err());
    disk.list(&dir.aside_path()).unwrap_or_default()
}

#[test]
fn the_next_checkpoint_frees_a_segment_whose_bodies_the_journal_has() {
    assert_eq!(set_aside_after_a_start(true), [""; 0]);
}

#[test]
fn a_segment_is_kept_if_the_journal_has_no_body_of_its_shard() {
    let aside = set_aside_after_a_start(false);
    assert_eq!(aside, ["1-0000000000000000.seg.0"]);
}

#[test]
fn a_removed_segment_does_not_return_with_a_power_failure() {
    let disk = MemoryDisk::new();
    let store = Store::open(&open_dir(&disk), SHARD, None).unwrap();
    append(&store, LOG, 0..5);
    checkpoint(&checkpointer(), &store, 1).unwrap();
    discard(&store, LOG, 0..5);
    checkpoint(&checkpointer(), &store, 2).unwrap();
    checkpoint(&checkpointer(), &store, 3).unwrap();

    disk.crash(Crash::DropAll);

    let dir = open_dir(&disk);
    reopen(&dir);
    let aside = dir.disk().list(&dir.aside_path());
    assert_eq!(aside.unwrap_or_default(), [""; 0]);
}
