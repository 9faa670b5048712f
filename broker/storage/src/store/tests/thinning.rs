//! Bodies that compaction removes leave the disk, and their gaps leave the checkpoints.

use super::*;

fn thin(store: &Store, offsets: impl Iterator<Item = u64>) {
    let single = |offset| Offset::new(offset)..Offset::new(offset + 1);
    store.thin(LOG, &offsets.map(single).collect::<Vec<_>>());
}

fn listed_gaps(dir: &DataDir) -> usize {
    let checkpoint = Checkpoint::load(dir, SHARD).unwrap().unwrap();
    let logs = checkpoint.manifest.logs.iter();
    logs.map(|log| log.discarded.len()).sum()
}

#[test]
fn many_gaps_do_not_enlarge_a_checkpoint() {
    let disk = MemoryDisk::new();
    let dir = open_dir(&disk);
    let (store, checkpointer) = (Store::open(&dir, SHARD, None).unwrap(), checkpointer());
    store.allow_gaps();
    (0..20).for_each(|batch| append(&store, LOG, batch * 1000..(batch + 1) * 1000));
    checkpoint(&checkpointer, &store, 1).unwrap();
    let (state, bodies) = (store.state_bytes(), store.disk_bytes());

    thin(&store, (1..20_000).step_by(4));
    assert_eq!(store.thinned_ranges(), 5000);
    checkpoint(&checkpointer, &store, 2).unwrap();

    assert!(store.state_bytes() < state + 20, "{}", store.state_bytes());
    assert!(
        store.disk_bytes() < bodies * 8 / 10,
        "{}",
        store.disk_bytes()
    );
    assert_eq!(store.thinned_ranges(), 0);
    assert_eq!(store.log(LOG).unwrap().lock().discarded.len(), 0);
    let left: Vec<u64> = (0..20_000).filter(|offset| offset % 4 != 1).collect();
    assert_eq!(present(&store, LOG), left);
    assert_eq!(present(&reopen(&dir).1, LOG), left);
}

#[test]
fn gaps_that_a_checkpoint_lists_are_freed_after_a_restart() {
    let disk = MemoryDisk::new();
    let dir = open_dir(&disk);
    let (store, checkpointer) = (Store::open(&dir, SHARD, None).unwrap(), checkpointer());
    append(&store, LOG, 0..20);
    checkpoint(&checkpointer, &store, 1).unwrap();
    discard(&store, LOG, 5..9);
    checkpoint(&checkpointer, &store, 2).unwrap();
    assert_eq!(listed_gaps(&dir), 1);

    let (_, store) = reopen(&dir);
    store.resume_thinning(LOG);
    checkpoint(&checkpointer, &store, 3).unwrap();

    assert_eq!(listed_gaps(&dir), 0);
    assert_eq!(present(&store, LOG), Vec::from_iter((0..5).chain(9..20)));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Bodies are appended, thinned and trimmed also between the steps of a checkpoint.
    #[test]
    fn no_thinned_body_returns_and_no_other_goes(
        steps in prop::collection::vec((0..8_u8, 1..9_u64), 1..80),
    ) {
        let disk = MemoryDisk::new();
        let dir = open_dir(&disk);
        dir.block_cache().set_limit(1 << 20);
        let (store, steps_of) = (Store::open(&dir, SHARD, None).unwrap(), checkpointer());
        store.allow_gaps();
        let (mut model, mut end, mut index) = (Vec::new(), 0, 0);
        let step = || steps_of.0.borrow_mut().step(Instant::now()) == Next::Now;
        let is_running = Arc::new(AtomicBool::new(false));
        for (kind, number) in steps {
            match kind {
                0 | 1 => {
                    append(&store, LOG, end..end + number * 3);
                    model.extend(end..end + number * 3);
                    end += number * 3;
                }
                2 | 3 => thin(&store, model.extract_if(.., |it| *it % 9 == number)),
                4 if number == 1 => {
                    discard(&store, LOG, 0..end / 2);
                    model.retain(|offset| *offset >= end / 2);
                }
                _ if is_running.swap(true, Ordering::Relaxed) => _ = step(),
                _ => {
                    let is_running = Arc::clone(&is_running);
                    let done = Box::new(move |_| is_running.store(false, Ordering::Relaxed));
                    index += 1;
                    steps_of.1.checkpoint(&store, covered(index), Box::new(Bytes::new), done);
                }
            }
            prop_assert_eq!(&present(&store, LOG), &model);
            let asked: Vec<Offset> = (0..end).step_by(2).map(Offset::new).collect();
            for (offset, found) in asked.iter().zip(store.read_each(LOG, &asked, u64::MAX)) {
                let expected = model.contains(&offset.get()).then(|| message(offset.get()));
                prop_assert_eq!(found.ok().map(|record| record.message), expected);
            }
        }
        while step() {}
        checkpoint(&steps_of, &store, index + 1).unwrap();
        prop_assert_eq!(store.thinned_ranges(), 0);
        prop_assert!(listed_gaps(&dir) <= 1, "only the trimmed beginning of a run");
        prop_assert_eq!(&present(&store, LOG), &model);
        prop_assert_eq!(&present(&reopen(&dir).1, LOG), &model);
    }
}
