//! Retained files give their space back.

use super::*;
use crate::Crash;
use crate::store::copy::{CopyError, SegmentCopy};

fn streamed(disk: &MemoryDisk) -> Node {
    let mut node = Node::new(disk);
    node.stream(10).unwrap();
    assert!(node.retained().len() >= 4);
    node
}

fn leave_free(disk: &MemoryDisk, node: &Node, bytes: u64) {
    let used = (1 << 40) - node.dir.free_bytes().unwrap();
    disk.set_capacity(Some(used + bytes));
}

#[test]
fn a_retained_file_goes_with_the_last_segment_of_any_shard() {
    let mut node = streamed(&MemoryDisk::new());
    let retained = node.retained();

    node.empty(0).unwrap();
    assert!(retained.iter().all(|file| node.retained().contains(file)));
    node.check();
    node.empty(1).unwrap();

    assert_eq!(node.retained().len(), 0);
}

#[test]
fn full_files_stay_and_thin_ones_are_freed_without_a_checkpoint() {
    let disk = MemoryDisk::new();
    let mut node = streamed(&disk);
    node.pass(100);
    assert!(node.retained().len() >= 3);
    node.empty(0).unwrap();
    node.pass(10);
    assert!(node.retained().len() >= 3, "retention may remove the rest");

    node.pass(20);
    assert_eq!(node.retained().len(), 2);
    node.pass(50);

    assert_eq!(node.retained().len(), 0);
    node.check();
    let mut node = node.restart(&disk, Crash::DropAll);
    node.stream(2).unwrap();
    node.check();
}

#[test]
fn a_full_disk_is_freed_at_once_with_the_reserve() {
    let disk = MemoryDisk::new();
    let mut node = streamed(&disk);
    node.empty(0).unwrap();
    let retained = node.retained().len() as u64;
    leave_free(&disk, &node, 0);

    node.pass(10);

    assert_eq!(node.retained().len(), 0);
    assert!(node.dir.free_bytes().unwrap() + RESERVE_BYTES > retained * FILE_BYTES / 2);
    node.check();
}

#[test]
fn a_full_disk_gets_the_space_of_files_that_would_stay_otherwise() {
    let disk = MemoryDisk::new();
    let mut node = Node::new(&disk);
    for _ in 0..14 {
        for place in [0, 0, 0, 0, 0, 0, 1] {
            node.append(place, BATCH).unwrap();
        }
        node.checkpoint(0).unwrap();
        node.checkpoint(1).unwrap();
    }
    // About three quarters of each file stay linked.
    node.empty(1).unwrap();
    node.pass(100);
    assert_ne!(node.retained().len(), 0);
    leave_free(&disk, &node, FILE_BYTES);

    node.pass(10);

    assert_eq!(node.retained().len(), 0);
    assert!(node.dir.free_bytes().unwrap() > FILE_BYTES);
    node.check();
}

#[test]
fn nothing_is_linked_on_a_disk_that_is_nearly_full() {
    let disk = MemoryDisk::new();
    let mut node = streamed(&disk);
    let before = node.links(0);
    leave_free(&disk, &node, 7 * FILE_BYTES);

    node.stream(3).unwrap();

    assert!(node.links(0).iter().all(|link| before.contains(link)));
    node.check();
}

#[test]
fn a_checkpoint_that_does_not_fit_leaves_no_link() {
    let disk = FaultyDisk::new(Arc::new(MemoryDisk::new()));
    let mut node = Node::new(&disk);
    node.stream(4).unwrap();
    node.append(0, BATCH).unwrap();
    let before = node.links(0);
    disk.fail_always(Operation::Write, Fault::Full, "checkpoint-");

    node.checkpoint(0).unwrap_err();

    assert_eq!(node.links(0), before);
    disk.heal();
    node.stream(4).unwrap();
    node.check();
    node.empty(0).unwrap();
    node.empty(1).unwrap();
    assert_eq!(node.retained().len(), 0);
}

#[test]
fn a_shard_that_is_not_opened_keeps_its_journal_files() {
    let disk = MemoryDisk::new();
    let histories = streamed(&disk).histories;
    disk.crash(Crash::DropAll);
    let mut journal = crate::testing::Turns::start(&open_dir(&disk), OPTIONS);
    journal.release(1, u64::MAX);
    journal.release(2, u64::MAX);
    for index in 1..=20 {
        journal.append_durably(vec![entry(0, index, 60_000)]);
        journal.release(0, index);
    }
    disk.crash(Crash::DropAll);

    let node = Node::start(open_dir(&disk), OPTIONS, histories).unwrap();

    node.check();
}

#[test]
fn the_files_of_a_former_replica_take_their_journal_files_with_them() {
    let mut node = streamed(&MemoryDisk::new());
    node.empty(0).unwrap();

    node.dir.retire(shard_at(1)).unwrap();
    node.dir.clear_retired(shard_at(1)).unwrap();

    assert_eq!(node.retained().len(), 0);
}

#[test]
fn a_copy_leaves_no_file_to_the_next_replica() {
    let node = streamed(&MemoryDisk::new());
    let store = &node.stores[1];
    let number = store.files.linked().pop_first().unwrap();
    let begin = || SegmentCopy::begin(Arc::clone(store), number);
    let mut copy = begin().unwrap().unwrap();
    assert!(!copy.step().unwrap());

    node.dir.retire(shard_at(1)).unwrap();
    node.dir.clear_retired(shard_at(1)).unwrap();

    assert!(matches!(copy.step(), Err(CopyError::Postponed(_))));
    copy.abandon();
    assert!(matches!(begin(), Err(CopyError::Postponed(_))));
    assert_eq!(node.files(store.files.directory(), "").len(), 0);
}
