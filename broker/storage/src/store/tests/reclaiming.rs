//! Dead bytes are counted, and come back by checkpoints that need no new entries.

use super::*;
use crate::{Crash, Pressure, Reclaim, ReserveOptions};

const MIB: u64 = 1 << 20;
const QUIET: Pressure = Pressure {
    is_quiet: true,
    is_short: false,
    reserve_bytes: 0,
};
const SHORT: Pressure = Pressure {
    is_quiet: true,
    is_short: true,
    reserve_bytes: 4 * MIB,
};

struct Shard {
    disk: MemoryDisk,
    store: Arc<Store>,
    steps: Steps,
    /// The sizes of the live messages.
    live: BTreeMap<(LogId, u64), usize>,
    ends: BTreeMap<LogId, u64>,
}

impl Shard {
    fn new() -> Self {
        let disk = MemoryDisk::new();
        Self {
            store: Store::open(&open_dir(&disk), SHARD, None).unwrap(),
            disk,
            steps: checkpointer(),
            live: BTreeMap::new(),
            ends: BTreeMap::new(),
        }
    }

    /// Forty logs of 50 kB in one segment.
    fn with_forty_logs() -> Self {
        let mut shard = Self::new();
        (0..40).for_each(|log| shard.append(log, &[10_000; 5]));
        shard.checkpoint(Pressure::default());
        shard
    }

    fn append(&mut self, log: u64, sizes: &[usize]) {
        let (log, mut batch) = (LogId::new(log), Vec::new());
        let end = self.ends.entry(log).or_default();
        let (first, count) = (Offset::new(*end), sizes.len().try_into().unwrap());
        for size in sizes {
            push_record(&mut batch, &vec![end.to_le_bytes()[0]; *size]);
            self.live.insert((log, *end), *size);
            *end += 1;
        }
        self.store
            .append(log, first, Wall::default(), count, batch.into());
    }

    /// `which` gets the number of the log, the offset and the size.
    fn discard(&mut self, which: impl Fn(u64, u64, usize) -> bool) {
        let dead = self
            .live
            .extract_if(.., |(log, at), size| which(log.get(), *at, *size));
        dead.for_each(|((log, at), _)| discard(&self.store, log, at..at + 1));
    }

    fn begin(&self, pressure: Pressure) {
        let (snapshot, done) = (Box::new(Bytes::new), Box::new(drop));
        self.steps
            .1
            .checkpoint_under(pressure, &self.store, covered(1), snapshot, done);
    }

    fn step(&self) -> bool {
        self.steps.0.borrow_mut().step(Instant::now()) == Next::Now
    }

    fn checkpoint(&self, pressure: Pressure) {
        self.begin(pressure);
        while self.step() {}
    }

    fn leave_free(&self, bytes: u64) {
        self.disk
            .set_capacity(Some((1 << 40) - self.free() + bytes));
    }

    fn free(&self) -> u64 {
        self.store.dir.free_bytes().unwrap()
    }

    fn check(&self, store: &Store) {
        for (&(log, at), size) in &self.live {
            let found = read_many(store, log, &[Offset::new(at)]).unwrap();
            assert!(found[0].message == vec![at.to_le_bytes()[0]; *size]);
        }
    }
}

#[test]
fn small_messages_do_not_keep_the_space_of_large_ones_in_their_frames() {
    let mut shard = Shard::new();
    (0..50).for_each(|_| shard.append(1, &[5, 5, 20_000, 5]));
    shard.checkpoint(Pressure::default());

    shard.discard(|_, _, size| size > 5);
    shard.checkpoint(Pressure::default());

    assert!(shard.store.disk_bytes() < 10_000);
    assert_eq!(shard.store.reclaim(), Reclaim::Never);
    shard.check(&shard.store);
}

#[test]
fn large_messages_are_not_copied_or_read_again_for_the_sake_of_small_ones() {
    let mut shard = Shard::new();
    (0..50).for_each(|_| shard.append(1, &[5, 5, 20_000, 5]));
    shard.checkpoint(QUIET);
    shard.discard(|_, at, size| size == 5 && at > 8);
    shard.checkpoint(QUIET);
    let read = shard.store.stats().read_bytes;

    shard.discard(|_, _, size| size == 5);
    shard.checkpoint(QUIET);

    let stats = shard.store.stats();
    assert_eq!((stats.rewritten_bytes, stats.read_bytes), (0, read));
}

#[test]
fn a_message_that_dies_while_it_is_first_written_asks_for_another_checkpoint() {
    let mut shard = Shard::new();
    shard.append(1, &[100_000, 5]);
    shard.begin(QUIET);
    while shard.store.stats().segment_bytes == 0 && shard.step() {}

    shard.discard(|_, _, size| size > 5);
    while shard.step() {}

    assert_eq!(shard.store.reclaim(), Reclaim::Later);
}

#[test]
fn only_a_short_disk_gives_up_one_log_of_forty() {
    let mut shard = Shard::with_forty_logs();
    shard.discard(|log, _, _| log == 3);
    shard.checkpoint(QUIET);
    assert_eq!(shard.store.reclaim(), Reclaim::IfShort);
    shard.leave_free(3 * MIB);

    shard.checkpoint(SHORT);

    assert!(shard.free() > 3 * MIB + 49_000);
    assert_eq!(shard.store.reclaim(), Reclaim::Never);
    shard.check(&shard.store);
}

#[test]
fn a_short_disk_is_freed_in_steps_that_fit() {
    let mut shard = Shard::new();
    (0..6).for_each(|log| shard.append(log, &[600_000; 2]));
    shard.checkpoint(QUIET);
    shard.discard(|_, at, _| at == 0);
    shard.leave_free(MIB);

    shard.checkpoint(SHORT);
    assert_eq!(shard.store.reclaim(), Reclaim::Now);
    while shard.store.reclaim() == Reclaim::Now {
        shard.checkpoint(SHORT);
    }

    assert!(shard.store.disk_bytes() < 3_700_000);
    shard.check(&shard.store);
}

#[test]
fn a_short_disk_copies_nothing_that_frees_nothing() {
    let mut shard = Shard::with_forty_logs();
    shard.leave_free(3 * MIB);
    for _ in 0..12 {
        shard.append(50, &[10_000]);
        shard.checkpoint(SHORT);
    }
    let pin = shard.store.pin();
    shard.discard(|log, _, _| log < 30);
    shard.checkpoint(SHORT);
    assert_eq!(shard.store.stats().rewritten_bytes, 0);
    assert_eq!(shard.store.reclaim(), Reclaim::Later);

    drop(pin);
    shard.checkpoint(SHORT);

    assert!(shard.free() > 4 * MIB);
}

#[test]
fn a_copy_that_fits_only_there_gets_the_space_of_the_reserve_file() {
    let mut shard = Shard::with_forty_logs();
    let options = ReserveOptions {
        bytes: 2 * MIB,
        free_bytes_min: 4 * MIB,
    };
    let routine = shard.steps.0.into_inner();
    shard.steps.0 = RefCell::new(routine.with_directory(&shard.store.dir, options));
    while shard.step() {}
    shard.leave_free(100_000);
    shard.discard(|log, _, _| log < 20);

    (0..2).for_each(|_| shard.checkpoint(SHORT));

    assert!(shard.store.disk_bytes() < MIB);
}

#[test]
fn a_crash_while_a_checkpoint_replaces_one_of_the_same_index_loses_nothing() {
    for operations in 0.. {
        let mut shard = Shard::with_forty_logs();
        let (routine, handle) = Checkpointer::new(Box::new(drop));
        shard.steps = Steps(RefCell::new(routine), handle);
        shard.discard(|log, _, _| log < 30);
        shard
            .disk
            .crash_after(operations, Crash::Random(operations));

        shard.checkpoint(QUIET);

        if shard.disk.crashes() == 0 {
            return assert!(operations > 5);
        }
        shard.check(&reopen(&open_dir(&shard.disk)).1);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn a_quiet_store_ends_with_at_most_twice_its_live_bytes(
        rounds in prop::collection::vec(
            (0_u64..3, prop::collection::vec(0_usize..=18, 1..30), 0_usize..=18, any::<u64>()),
            1..8,
        ),
        is_reopened: bool,
    ) {
        let mut shard = Shard::new();
        for (log, powers, dying, chance) in rounds {
            shard.append(log, &Vec::from_iter(powers.iter().map(|it| (4_usize << it) + 1)));
            shard.checkpoint(Pressure::default());
            shard.discard(|_, at, size| size > 4_usize << dying && (chance >> (at % 63)) & 3 > 0);
        }
        if is_reopened {
            shard.checkpoint(Pressure::default());
            shard.store = reopen(&shard.store.dir).1;
        }

        for _ in 0..3 {
            if shard.store.reclaim() >= Reclaim::Later {
                shard.checkpoint(QUIET);
            }
        }

        prop_assert!(shard.store.reclaim() < Reclaim::Later);
        let live: u64 = shard.live.values().map(|size| *size as u64 + 64).sum();
        prop_assert!(shard.store.disk_bytes() <= 2 * live + (64 << 10));
        shard.check(&shard.store);
    }
}
