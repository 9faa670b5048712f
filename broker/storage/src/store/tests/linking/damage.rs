//! Damage of a linked segment or its journal file is reported, and is not copied.

use super::*;
use crate::journal::files::retained_path;
use crate::store::linked;
use crate::{Crash, Scrubber};

/// A node whose second shard has the only links, with one of them and its retained file.
fn linked(disk: &(impl Disk + Clone)) -> (Node, PathBuf, PathBuf) {
    let mut node = Node::new(disk);
    node.stream(8).unwrap();
    node.empty(0).unwrap();
    let link = node.links(1).swap_remove(2);
    let source = linked::source_in(link.to_str().unwrap()).unwrap();
    let source = retained_path(&node.dir, source);
    assert!(node.retained().contains(&source));
    (node, link, source)
}

/// The files in which one pass of the scrubber finds damage.
fn scrubbed(store: &Arc<Store>) -> Vec<PathBuf> {
    let (store, (sender, found)) = (Arc::clone(store), mpsc::channel());
    let stores = Box::new(move || vec![Arc::clone(&store)]);
    let on_damage = Box::new(move |_: &Arc<Store>, finding: crate::Finding| {
        if let ReadError::Corrupt { path, .. } = finding.error {
            sender.send(path).unwrap();
        }
    });
    let (mut routine, handle) = Scrubber::new(stores, 1 << 40, on_damage);
    let mut now = Instant::now();
    while handle.stats().passes == 0 {
        if let Next::Wait(Some(at)) = routine.step(now) {
            now = at;
        }
    }
    found.try_iter().collect()
}

#[test]
fn damage_in_a_retained_file_is_found_and_not_copied() {
    let disk = MemoryDisk::new();
    let (mut node, _, source) = linked(&disk);
    assert_eq!(scrubbed(&node.stores[1]).len(), 0);
    // Hits every large body.
    for at in (5000..crate::size::in_memory(FILE_BYTES)).step_by(1000) {
        disk.corrupt(&source, at, 1).unwrap();
    }

    node.pass(80);

    assert_eq!(node.retained(), std::slice::from_ref(&source));
    assert_eq!(
        node.files(node.stores[1].files.directory(), ".new").len(),
        0
    );
    let read = node.stores[1].read(LOG, Offset::new(0), EVERYTHING);
    let Err(ReadError::Corrupt { path, .. }) = read else {
        panic!("the damage is not reported");
    };
    let number = linked::source_in(path.to_str().unwrap()).unwrap();
    assert_eq!(retained_path(&node.dir, number), source);
    assert!(scrubbed(&node.stores[1]).contains(&path));
}

#[test]
fn the_scrubber_finds_a_flipped_bit_anywhere_in_a_link() {
    let disk = MemoryDisk::new();
    let (node, link, _) = linked(&disk);
    node.check();
    for at in 0..disk.content(&link).unwrap().len() {
        disk.corrupt(&link, at, 0x10).unwrap();
        assert!(scrubbed(&node.stores[1]).contains(&link), "byte {at}");
        disk.corrupt(&link, at, 0x10).unwrap();
    }
}

#[test]
fn a_misread_is_neither_damage_nor_copied() {
    for after in 0..8 {
        let disk = FaultyDisk::new(Arc::new(MemoryDisk::new()));
        let (mut node, _, _) = linked(&disk);
        disk.fail(Operation::Read, Fault::Flipped, after, "journal");

        node.pass(700);

        assert_eq!((disk.faults(), node.retained().len()), (1, 0));
        node.check();
    }
}

#[test]
fn a_missing_retained_file_keeps_its_shards_from_opening() {
    let disk = MemoryDisk::new();
    let (_, _, source) = linked(&disk);
    disk.remove(&source).unwrap();
    disk.crash(Crash::KeepAll);
    let dir = open_dir(&disk);
    let open = |shard| {
        let checkpoint = Checkpoint::load(&dir, shard).unwrap().unwrap();
        Store::open(&dir, shard, Some(&checkpoint.manifest)).map(drop)
    };

    open(shard_at(0)).unwrap();
    let error = open(shard_at(1)).unwrap_err();

    assert!(matches!(error, OpenError::Corrupt { path, .. } if path == source));
}

proptest! {
    #[test]
    fn a_table_with_a_valid_checksum_and_any_content_never_panics(
        changes in prop::collection::vec((0..60_usize, any::<u8>()), 1..4),
    ) {
        let mut table = linked::LinkTable::new(1);
        for at in [10, 40] {
            table.push_own(b"own");
            table.push_linked(b"linked", at);
        }
        let mut table = table.encode();
        for (at, byte) in changes {
            table[at] = byte;
        }
        let crc = crc32c::crc32c(&table[..60]);
        table[60..64].copy_from_slice(&crc.to_le_bytes());
        let dir = open_dir(&MemoryDisk::new());
        dir.disk().create_dir_all(&dir.journal_path()).unwrap();
        let path = dir.path().join("link");
        for (path, bytes) in [
            (&path, [&b"ownown"[..], &table].concat()),
            (&retained_path(&dir, 1), vec![0; 100]),
        ] {
            let file = dir.disk().open(path, OpenMode::CreateNew).unwrap();
            file.write_all_at(&[std::io::IoSlice::new(&bytes)], 0).unwrap();
        }

        if let Ok(segment) = linked::LinkedSegment::open(&dir, &path, 1) {
            let read = crate::DiskFile::read_exact_at(&segment, &mut [0; 18], 0);
            let kind = read.err().map(|error| error.kind());
            prop_assert!(kind.is_none_or(|kind| kind == std::io::ErrorKind::UnexpectedEof));
        }
    }
}
