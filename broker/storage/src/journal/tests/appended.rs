//! The caller of an append writes its records itself. The routines take only the steps shown.

use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use crate::testing::{Turns, entry, indexes, open, open_dir, small};
use crate::{Appended, Crash, Disk, Fault, FaultyDisk, JournalOptions, MemoryDisk, Operation};

fn started(disk: &(impl Disk + Clone)) -> Turns {
    let options = JournalOptions {
        file_bytes: 256 << 10,
        ..small()
    };
    let mut turns = Turns::start(&open_dir(disk), options);
    turns.append_durably(vec![entry(1, 1, 10)]);
    turns
}

fn append(turns: &Turns, index: u64, bytes: usize) -> (Appended, Receiver<()>) {
    let (sender, receiver) = mpsc::channel();
    let done = Box::new(move || sender.send(()).unwrap_or_default());
    let appended = turns.journal.append(vec![entry(1, index, bytes)], done);
    (appended.unwrap(), receiver)
}

#[test]
fn what_the_caller_has_written_survives_a_crash() {
    let disk = MemoryDisk::new();
    let turns = started(&disk);
    let (appended, durable) = append(&turns, 2, 1_000);
    assert!(appended.is_small());

    appended.write();

    assert_eq!(durable.try_recv(), Ok(()));
    disk.crash(Crash::DropAll);
    let (_, recovered) = open(&open_dir(&disk), small()).unwrap();
    assert_eq!(indexes(&recovered, 1), [1, 2]);
}

#[test]
fn the_caller_does_not_overtake_a_batch_that_is_under_way() {
    let mut turns = started(&MemoryDisk::new());
    let first = turns.append(vec![entry(1, 2, 10)]);
    turns.step(1);
    let (appended, second) = append(&turns, 3, 10);

    appended.write();

    assert!(first.try_recv().is_err() && second.try_recv().is_err());
    turns.run();
    assert_eq!((first.try_recv(), second.try_recv()), (Ok(()), Ok(())));
}

#[test]
fn a_sync_that_fails_in_the_caller_stops_the_journal() {
    let disk = FaultyDisk::new(Arc::new(MemoryDisk::new()));
    let mut turns = started(&disk);
    disk.fail(Operation::Sync, Fault::Broken, 0, "");
    let (appended, durable) = append(&turns, 2, 10);

    appended.write();

    turns.run();
    assert_eq!(durable.try_recv(), Err(mpsc::TryRecvError::Disconnected));
    assert_eq!(turns.failures.lock().unwrap().len(), 1);
}

#[test]
fn a_slow_sync_keeps_callers_from_writing_until_many_were_fast() {
    let mut turns = started(&MemoryDisk::new());
    let mut index = 1;
    let mut is_fast_after = |syncs, each: Duration| {
        let mut is_fast = false;
        for _ in 0..syncs {
            index += 1;
            let (appended, _) = append(&turns, index, 10);
            turns.step(1);
            turns.step(1);
            turns.pass(each);
            turns.run();
            is_fast = appended.is_disk_fast();
        }
        is_fast
    };
    let (fast, slow) = (Duration::from_micros(200), Duration::from_millis(100));

    assert!(is_fast_after(10, fast));
    assert!(!is_fast_after(1, slow));
    assert!(!is_fast_after(10, fast));
    assert!(is_fast_after(20, fast));
    assert!(!is_fast_after(20, Duration::from_millis(2)));
}
