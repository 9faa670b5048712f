//! A crash at any operation loses no acknowledged message, and leaves no file for good.

use super::*;
use crate::Crash;

/// Links bodies, retains files, removes some segments, copies others, and starts again.
fn story(disk: &MemoryDisk, histories: &mut [History; 2]) -> Result<(), Failed> {
    for life in 0..2 {
        let dir = try_open_dir(Arc::new(disk.clone()), &data_path())?;
        let mut node = Node::start(dir, OPTIONS, histories.clone())?;
        let lived = live(&mut node, life);
        histories.clone_from(&node.histories);
        lived?;
    }
    Ok(())
}

fn live(node: &mut Node, life: usize) -> Result<(), Failed> {
    node.stream(4 - 2 * life as u64)?;
    node.empty(life)?;
    node.pass(80);
    node.append(0, 1)
}

/// A node after the story, or after the part of it before a crash at this operation.
fn crashed(operation: u64, crash: Crash) -> (MemoryDisk, Node) {
    let (disk, mut histories) = (MemoryDisk::new(), Default::default());
    drop(open_dir(&disk));
    disk.crash_after(operation, crash);
    if story(&disk, &mut histories).is_ok() && disk.crashes() == 0 {
        disk.crash(crash);
    }
    assert_eq!(disk.crashes(), 1, "operation {operation}");
    let node = Node::start(open_dir(&disk), OPTIONS, histories).unwrap();
    (disk, node)
}

fn at_every_operation(crash: impl Fn(u64) -> Crash) {
    let (disk, _) = crashed(u64::MAX / 2, Crash::KeepAll);
    let (mut links, mut retained, mut copies) = (0, 0, 0);
    for operation in 0..disk.operations() {
        let (disk, node) = crashed(operation, crash(operation));
        // The start has cleaned up. Power fails before anything else is synced.
        let mut node = node.restart(&disk, Crash::Random(operation));
        node.check();
        let unlisted = node.stores.iter();
        let unlisted =
            unlisted.filter(|it| crate::checkpoint::newest(&node.dir, it.shard).is_none());
        let unlisted: Vec<_> = unlisted
            .flat_map(|it| node.files(it.files.directory(), ""))
            .collect();
        links += node.links(1).len();
        retained += node.retained().len();
        let before = node.links(1).len();
        node.pass(80);
        copies += before - node.links(1).len();

        node.empty(0).unwrap();
        node.empty(1).unwrap();
        // Segments of a first checkpoint that did not come into force are kept, and so are those
        // whose removal the crash has undone.
        let aside = disk.list(&node.dir.aside_path()).unwrap_or_default();
        assert!(
            node.retained().len() <= aside.len() + unlisted.len(),
            "at {operation}"
        );
        let stores = node.stores.iter();
        let left = stores.flat_map(|it| node.files(it.files.directory(), ""));
        assert_eq!(Vec::from_iter(left), unlisted, "at {operation}");
    }
    assert!(links > 0 && retained > 0 && copies > 0);
}

#[test]
fn a_kill_at_any_operation_loses_nothing() {
    at_every_operation(|_| Crash::KeepAll);
}

#[test]
fn a_loss_of_all_unsynced_data_at_any_operation_loses_nothing() {
    at_every_operation(|_| Crash::DropAll);
}

#[test]
fn a_loss_of_some_unsynced_data_at_any_operation_loses_nothing() {
    at_every_operation(|operation| Crash::Random(operation + 1000));
}
