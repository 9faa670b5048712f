//! A snapshot keeps linked segments, which either state may replace by their copies.

use super::*;
use crate::{Crash, Import, Staged};

/// Stages a snapshot of the first shard that keeps all its segments.
fn stage(node: &Node) -> Staged {
    let store = &node.stores[0];
    let offer = store.offer().unwrap();
    let export = store.export_without(Some(&offer.encoded()[..]));
    let bytes = export.unwrap().unwrap().read(0, usize::MAX).unwrap();
    assert!(bytes.len() < 5_000, "{} bytes", bytes.len());
    let mut import = Import::begin_after(Some(offer), store, bytes.len() as u64, 0).unwrap();
    import.write(bytes).unwrap();
    import.finish().unwrap()
}

#[test]
fn thin_files_are_freed_before_and_after_the_installation() {
    for is_installed_first in [false, true] {
        let disk = MemoryDisk::new();
        let mut node = Node::new(&disk);
        node.stream(10).unwrap();
        let staged = stage(&node);
        assert!(node.links(0).len() >= 4);
        node.empty(1).unwrap();
        if !is_installed_first {
            node.pass(100);
        }

        staged.promote().unwrap();
        let old = std::mem::replace(&mut node.stores[0], Arc::clone(staged.store()));
        old.retire();
        old.remove().unwrap();
        drop((old, staged));
        node.pass(100);

        assert_eq!(node.retained().len(), 0);
        node.check();
        node.restart(&disk, Crash::DropAll).check();
    }
}
