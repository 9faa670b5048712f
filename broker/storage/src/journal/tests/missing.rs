//! A directory without some of its journal's files is refused, and no other one is.

use std::io::IoSlice;
use std::path::PathBuf;
use std::sync::Arc;

use millrace_types::{LogIndex, ShardId};

use crate::journal::inventory::Inventory;
use crate::testing::{data_path, entry, indexes, open, open_dir, small, start, until};
use crate::{
    Crash, Disk as _, Fault, FaultyDisk, Journal, MemoryDisk, OpenError, OpenMode, Operation,
};

/// The files in use of a journal whose process was killed.
fn killed(disk: &MemoryDisk) -> Vec<PathBuf> {
    let dir = open_dir(disk);
    let (running, _) = start(&dir, small());
    for index in 1..=40 {
        running.append_durably(vec![entry(1, index, 800)]);
    }
    disk.crash(Crash::KeepAll);
    running.shutdown();
    let directory = dir.journal_path();
    let names = disk.list(&directory).unwrap();
    let journals = names.iter().filter(|name| name.ends_with(".journal"));
    journals.map(|name| directory.join(name)).collect()
}

fn put(disk: &MemoryDisk, bytes: &[u8]) {
    let contents = disk.open(&data_path().join("contents"), OpenMode::Write);
    let contents = contents.unwrap();
    contents.write_all_at(&[IoSlice::new(bytes)], 0).unwrap();
}

#[test]
fn a_directory_without_one_or_all_of_its_files_is_refused_by_their_names() {
    let disk = MemoryDisk::new();
    let mut files = killed(&disk);
    // The kill may fall between the creation of the next file and its entry in the list.
    let shorter = disk.duplicate();
    shorter.remove(files.last().unwrap()).unwrap();
    if let Ok((_, recovery)) = open(&open_dir(&shorter), small()) {
        assert_eq!(indexes(&recovery, 1), (1..=40).collect::<Vec<_>>());
        disk.remove(&files.pop().unwrap()).unwrap();
    }
    assert!(files.len() > 3);
    let single = files.iter().map(std::slice::from_ref);
    for removed in single.chain([&files[..]]) {
        let disk = disk.duplicate();
        removed.iter().for_each(|path| disk.remove(path).unwrap());
        for _ in 0..2 {
            let refused = Journal::open(&open_dir(&disk), small()).err().unwrap();
            let OpenError::Incomplete {
                missing, others, ..
            } = &refused
            else {
                panic!("{refused:?}")
            };
            assert_eq!((missing, *others), (&removed[0], removed.len() - 1));
            let name = removed[0].display().to_string();
            assert!(refused.to_string().contains(&name), "{refused}");
        }
    }
}

#[test]
fn a_directory_that_an_older_version_went_on_with_opens() {
    let disk = MemoryDisk::new();
    let files = killed(&disk);
    let contents = disk.content(&data_path().join("contents")).unwrap();
    // The older version continues without the list, which it does not know.
    let dir = open_dir(&disk);
    let (running, _) = start(&dir, small());
    for index in 41..=80 {
        running.append_durably(vec![entry(1, index, 800)]);
    }
    running.journal.release(ShardId::new(1), LogIndex::new(70));
    running.append_durably(vec![entry(1, 81, 800)]);
    until("the first file is released", || {
        disk.content(&files[0]).is_err()
    });
    running.shutdown();
    drop((running, dir));
    put(&disk, &contents);

    let (_, recovery) = open(&open_dir(&disk), small()).unwrap();

    assert!(indexes(&recovery, 1).ends_with(&[79, 80, 81]));
}

#[test]
fn a_directory_without_a_list_or_with_a_damaged_one_opens_and_gets_one() {
    type Harm = fn(&MemoryDisk);
    let harms: [Harm; 2] = [
        |disk| disk.remove(&data_path().join("contents")).unwrap(),
        |disk| put(disk, &[7; 8192]),
    ];
    for harm in harms {
        let disk = MemoryDisk::new();
        let files = killed(&disk);
        harm(&disk);
        let (_, recovery) = open(&open_dir(&disk), small()).unwrap();
        assert_eq!(indexes(&recovery, 1), (1..=40).collect::<Vec<_>>());
        disk.remove(&files[0]).unwrap();
        let refused = Journal::open(&open_dir(&disk), small()).err();
        assert!(matches!(refused, Some(OpenError::Incomplete { .. })));
    }
}

#[test]
fn a_crash_at_any_operation_leaves_no_file_to_be_missed() {
    let before = MemoryDisk::new();
    killed(&before);
    for operations in 0..80 {
        let disk = before.duplicate();
        for life in 0..3 {
            let dir = open_dir(&disk);
            if life == 0 {
                disk.crash_after(operations, Crash::Random(operations));
            }
            match Journal::open(&dir, small()) {
                Ok(_) => {}
                Err(OpenError::Io { .. }) if life == 0 => {}
                Err(error) => panic!("after {operations} operations: {error}"),
            }
            disk.crash(Crash::Random(operations * 3 + life));
        }
    }
}

#[test]
fn a_disk_that_is_too_full_for_the_list_goes_on_without_it() {
    let disk = MemoryDisk::new();
    let files = killed(&disk);
    disk.copy_on_write();
    let dir = open_dir(&disk);
    let contents = data_path().join("contents");
    let mut inventory = Inventory::open(&dir, &numbers(&files)).unwrap();
    disk.set_capacity(Some(1));

    inventory.add(99).unwrap();

    assert_eq!(disk.content(&contents).unwrap().len(), 0);
    inventory.remove(&[99]).unwrap();
    disk.set_capacity(None);
    inventory.add(100).unwrap();
    assert_eq!(disk.content(&contents).unwrap().len(), 8192);
}

#[test]
fn a_file_whose_name_was_not_durable_is_not_missed_after_a_power_failure() {
    let disk = MemoryDisk::new();
    let mut files = killed(&disk);
    let dir = open_dir(&disk);
    // The process that created the file was killed before it synced the directory.
    let young = dir.journal_path().join("00000000000000ff.journal");
    disk.open(&young, OpenMode::CreateNew).unwrap();
    files.push(young.clone());
    Inventory::open(&dir, &numbers(&files)).unwrap();

    disk.crash(Crash::DropAll);

    if disk.content(&young).is_err() {
        files.pop();
    }
    drop(dir);
    Inventory::open(&open_dir(&disk), &numbers(&files)).unwrap();
}

#[test]
fn a_list_that_was_misread_once_is_not_believed() {
    let memory = MemoryDisk::new();
    let files = killed(&memory);
    let dir = open_dir(&memory);
    let mut inventory = Inventory::open(&dir, &numbers(&files)).unwrap();
    let first = *numbers(&files).first().unwrap();
    inventory.remove(&[first]).unwrap();
    drop((inventory, dir));
    let left = numbers(&files[1..]);
    for read in 0..2 {
        let disk = FaultyDisk::new(Arc::new(memory.duplicate()));
        let dir = open_dir(&disk);
        disk.fail(Operation::Read, Fault::Misdirected, read, "contents");

        Inventory::open(&dir, &left).unwrap();

        assert_eq!(disk.faults(), 1);
    }
}

#[test]
fn a_removal_that_could_not_be_written_is_written_when_it_is_repeated() {
    let memory = MemoryDisk::new();
    let files = killed(&memory);
    let disk = FaultyDisk::new(Arc::new(memory.clone()));
    let dir = open_dir(&disk);
    let all = numbers(&files);
    let first = *all.first().unwrap();
    let mut inventory = Inventory::open(&dir, &all).unwrap();
    disk.fail(Operation::Write, Fault::Broken, 0, "contents");

    inventory.remove(&[first]).unwrap_err();
    inventory.remove(&[first]).unwrap();

    drop((inventory, dir));
    Inventory::open(&open_dir(&memory), &numbers(&files[1..])).unwrap();
}

fn numbers(files: &[PathBuf]) -> std::collections::BTreeSet<u64> {
    let numbers = files.iter();
    numbers
        .filter_map(|path| super::super::files::number_of(path))
        .collect()
}

#[test]
fn with_one_damaged_slot_only_the_last_file_is_missed() {
    let memory = MemoryDisk::new();
    let files = killed(&memory);
    let dir = open_dir(&memory);
    let mut inventory = Inventory::open(&dir, &numbers(&files)).unwrap();
    let first = *numbers(&files).first().unwrap();
    inventory.remove(&[first]).unwrap();
    drop((inventory, dir));
    let whole = memory.content(&data_path().join("contents")).unwrap();
    for slot in 0..2 {
        let disk = memory.duplicate();
        let mut damaged = whole.clone();
        damaged[slot * 4096 + 100] ^= 1;
        put(&disk, &damaged);
        let dir = open_dir(&disk);

        let without_last = Inventory::open(&dir, &numbers(&files[1..files.len() - 1]));
        assert!(matches!(without_last, Err(OpenError::Incomplete { .. })));
        Inventory::open(&dir, &numbers(&files[1..])).unwrap();
    }
}

#[test]
fn the_identity_shows_that_the_list_or_the_whole_journal_is_missing() {
    let disk = MemoryDisk::new();
    let files = killed(&disk);
    open_dir(&disk).bar_older_versions(5).unwrap();
    let refusal = || {
        Journal::open(&open_dir(&disk), small())
            .err()
            .unwrap()
            .to_string()
    };

    disk.remove(&data_path().join("contents")).unwrap();
    assert!(refusal().contains("contents is missing"));
    let accepted = open_dir(&disk.duplicate());
    accepted.accept_contents().unwrap();
    assert_eq!(indexes(&open(&accepted, small()).unwrap().1, 1).len(), 40);

    files.iter().for_each(|path| disk.remove(path).unwrap());
    assert!(refusal().ends_with("*.journal is missing"));
}

#[test]
fn a_list_that_has_to_be_removed_on_a_full_disk_leaves_an_empty_file() {
    let memory = MemoryDisk::new();
    let files = killed(&memory);
    let disk = FaultyDisk::new(Arc::new(memory.clone()));
    let mut inventory = Inventory::open(&open_dir(&disk), &numbers(&files)).unwrap();
    disk.fail(Operation::Write, Fault::Full, 0, "contents");
    disk.fail(Operation::Create, Fault::Full, 0, "contents");

    inventory.add(99).unwrap();

    let left = memory.content(&data_path().join("contents")).unwrap();
    assert_eq!((disk.faults(), left.len()), (2, 0));
}
