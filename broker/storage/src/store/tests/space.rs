//! A full disk gets room again when messages are settled, because of the reserve for a checkpoint.

use super::*;
use crate::disk::SYNC_EVERY_BYTES;
use crate::size::in_memory;
use crate::testing::{data_path, random};
use crate::{Area, CountedDisk, Reclaim, ReserveOptions};

const RESERVE_BYTES: u64 = 300_000;
/// Room that must stay free besides the reserve.
const FREE_BYTES_MIN: u64 = 500_000;

fn steps(dir: &DataDir) -> Steps {
    let (routine, handle) = Checkpointer::new(Box::new(|failure| panic!("{failure}")));
    let routine = routine.with_directory(
        dir,
        ReserveOptions {
            bytes: RESERVE_BYTES,
            free_bytes_min: FREE_BYTES_MIN,
        },
    );
    Steps(RefCell::new(routine), handle)
}

/// Steps a checkpointer that has nothing to write, with a clock of its own.
fn idle(steps: &Steps) {
    let mut now = Instant::now();
    // The first check may not be due yet, the second one is.
    for _ in 0..2 {
        now = loop {
            match steps.0.borrow_mut().step(now) {
                Next::Now => {}
                Next::Wait(at) => break at.unwrap_or(now),
                Next::Ended => panic!("it ended"),
            }
        };
    }
}

fn reserved(disk: &MemoryDisk, dir: &DataDir) -> u64 {
    let content = disk.content(&dir.reserve_path());
    content.map_or(0, |content| content.len() as u64)
}

/// Limits the disk to what it holds, so that nothing more fits.
fn fill(disk: &MemoryDisk, dir: &DataDir) {
    disk.set_capacity(Some((1 << 40) - dir.free_bytes().unwrap()));
    assert_eq!(dir.free_bytes().unwrap(), 0);
}

#[test]
fn a_store_knows_when_a_checkpoint_may_free_space() {
    let dir = open_dir(&MemoryDisk::new());
    let store = Store::open(&dir, SHARD, None).unwrap();
    let checkpointer = steps(&dir);
    append(&store, LOG, 0..1000);
    store.discard(LOG, Offset::new(0)..Offset::new(10));
    assert_eq!(store.reclaim(), Reclaim::Never);
    checkpoint(&checkpointer, &store, 1).unwrap();

    store.discard(LOG, Offset::new(10)..Offset::new(20));
    assert_eq!(store.reclaim(), Reclaim::Later);
    checkpoint(&checkpointer, &store, 2).unwrap();
    assert_eq!(store.reclaim(), Reclaim::Never);

    store.discard_all(LOG);
    assert_eq!(store.reclaim(), Reclaim::Later);
}

#[test]
fn a_full_disk_is_freed_by_settling() {
    let disk = MemoryDisk::new();
    let dir = open_dir(&disk);
    let store = Store::open(&dir, SHARD, None).unwrap();
    let checkpointer = steps(&dir);
    idle(&checkpointer);
    assert_eq!(reserved(&disk, &dir), RESERVE_BYTES);
    append(&store, LOG, 0..1000);
    checkpoint(&checkpointer, &store, 1).unwrap();
    append(&store, LOG, 1000..1500);
    fill(&disk, &dir);

    // The checkpoint fits only into the room of the reserve.
    discard(&store, LOG, 0..900);
    checkpoint(&checkpointer, &store, 2).unwrap();

    assert_eq!(reserved(&disk, &dir), 0);
    assert_eq!(present(&store, LOG), (900..1500).collect::<Vec<_>>());
    discard(&store, LOG, 900..1500);
    checkpoint(&checkpointer, &store, 3).unwrap();
    assert_eq!(store.disk_bytes(), 0);
    disk.set_capacity(None);
    idle(&checkpointer);
    assert_eq!(reserved(&disk, &dir), RESERVE_BYTES);
}

#[test]
fn without_room_for_even_that_a_checkpoint_fails_and_leaves_nothing() {
    let disk = MemoryDisk::new();
    let dir = open_dir(&disk);
    let store = Store::open(&dir, SHARD, None).unwrap();
    let checkpointer = steps(&dir);
    idle(&checkpointer);
    append(&store, LOG, 0..5000);
    fill(&disk, &dir);

    let failed = checkpoint(&checkpointer, &store, 1);

    assert!(matches!(failed, Err(CheckpointError::Full { .. })));
    assert_eq!(
        dir.free_bytes().unwrap(),
        RESERVE_BYTES,
        "all of it is left"
    );
    // The next checkpoint finds the room of the reserve and, with less to write, fits into it.
    discard(&store, LOG, 0..4000);
    checkpoint(&checkpointer, &store, 2).unwrap();
    assert_eq!(present(&store, LOG), (4000..5000).collect::<Vec<_>>());
}

#[test]
fn a_reserve_is_not_made_where_it_would_fill_the_disk() {
    let disk = MemoryDisk::new();
    let dir = open_dir(&disk);
    let used = (1 << 40) - dir.free_bytes().unwrap();
    let enough = used + 2 * RESERVE_BYTES + FREE_BYTES_MIN;
    disk.set_capacity(Some(enough - 1));
    let checkpointer = steps(&dir);
    idle(&checkpointer);
    assert_eq!(reserved(&disk, &dir), 0);
    disk.set_capacity(Some(enough));
    idle(&checkpointer);
    assert_eq!(reserved(&disk, &dir), RESERVE_BYTES, "it looks again later");
}

#[test]
fn a_reserve_that_a_crash_left_unfinished_is_made_again() {
    let disk = MemoryDisk::new();
    let dir = open_dir(&disk);
    let file = disk.open(&dir.reserve_path(), OpenMode::CreateNew).unwrap();
    file.fill_zeros(0..RESERVE_BYTES / 2).unwrap();

    idle(&steps(&dir));

    assert_eq!(reserved(&disk, &dir), RESERVE_BYTES);
    let operations = disk.operations();
    idle(&steps(&dir));
    assert_eq!(disk.operations(), operations, "a finished one is kept");
}

#[test]
fn a_large_state_and_the_reserve_are_synced_in_small_steps() {
    let dir = open_counted_dir();
    let syncs = |area| {
        let seen = dir.disk().traffic().unwrap().seen();
        seen.iter().find(|it| it.0 == area).unwrap().2.count()
    };
    let store = Store::open(&dir, SHARD, None).unwrap();
    let (routine, handle) = Checkpointer::new(Box::new(|failure| panic!("{failure}")));
    let options = ReserveOptions {
        bytes: 5 * SYNC_EVERY_BYTES,
        free_bytes_min: 0,
    };
    let steps = Steps(RefCell::new(routine.with_directory(&dir, options)), handle);
    let before = syncs(Area::Other);

    let state = Box::new(|| Bytes::from(vec![1; in_memory(5 * SYNC_EVERY_BYTES)]));
    let done = Box::new(|result: Result<LogIndex, _>| assert_eq!(result, Ok(LogIndex::new(1))));
    steps.1.checkpoint(&store, covered(1), state, done);
    idle(&steps);

    assert!(syncs(Area::Checkpoints) > 5);
    assert!(syncs(Area::Other) - before > 5);
}

fn open_counted_dir() -> DataDir {
    let disk = Arc::new(CountedDisk::new(MemoryDisk::new()));
    DataDir::open(disk, &data_path(), random()).unwrap()
}
