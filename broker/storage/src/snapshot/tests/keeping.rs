//! A receiver keeps the bodies that it has, and gets the rest.

use millrace_types::{LogIndex, ReplicaId, Term};
use proptest::prelude::*;

use super::*;
use crate::{Crash, Installed};

/// Size of the messages of log 7.
const BYTES: usize = 2_000;
/// Size of logs 8 and 9, which have segments of their own.
const OWN_BYTES: u64 = 1_100_000;
/// Upper bound of what a snapshot takes besides its bodies.
const OVERHEAD: u64 = 3_000;

impl Shard {
    /// Appends to log 7 in batches of ten.
    fn stream(&self, offsets: Range<u64>, bytes: usize) {
        for first in offsets.step_by(10) {
            self.append(7, first..first + 10, bytes);
        }
    }

    /// Appends messages of one time, so that a rewrite joins their frames.
    fn append_at_once(&self, log: u64, offsets: Range<u64>) {
        let mut batch = Vec::new();
        for offset in offsets.clone() {
            push_record(&mut batch, &message(log, offset, 9_000));
        }
        let count = u32::try_from(offsets.end - offsets.start).unwrap();
        let (log, first) = (LogId::new(log), Offset::new(offsets.start));
        (self.store).append(log, first, Wall::default(), count, batch.into());
    }

    fn thin(&self, log: u64, offsets: Range<u64>) {
        let offsets = Offset::new(offsets.start)..Offset::new(offsets.end);
        self.store.thin(LogId::new(log), &[offsets]);
    }

    /// Puts a snapshot in force, and removes the replaced state.
    fn install(&mut self, staged: &Staged) {
        staged.promote().unwrap();
        let old = std::mem::replace(&mut self.store, Arc::clone(staged.store()));
        old.retire();
        old.remove().unwrap();
    }

    fn restart(self) -> Self {
        Self::on(self.disk.duplicate())
    }

    /// Checks the messages, and that the disk has only what the checkpoint lists.
    fn check(&self, expected: &Content) {
        assert_eq!(&self.content(), expected);
        let checkpoint = Checkpoint::load(&self.dir, SHARD).unwrap().unwrap();
        let listed = checkpoint.manifest.segments.iter().map(|it| it.number);
        assert_eq!(self.segments(), listed.collect::<Vec<_>>());
        assert_eq!(self.files().len(), 1, "{:?}", self.files());
        assert!(self.disk.list(&data_path().join("aside")).is_err());
    }
}

/// A sender that has trimmed log 7, has appended 50 messages to it and has deleted log 12, and a
/// receiver that has missed that. Their runs end at different offsets.
fn pair() -> (Shard, Shard) {
    let (from, to) = (Shard::new(), Shard::new());
    to.stream(0..100, BYTES);
    to.append(12, 0..5, 100);
    to.checkpoint(3);
    to.stream(100..200, BYTES);
    to.checkpoint(4);
    from.stream(0..70, BYTES);
    from.checkpoint(2);
    from.stream(70..250, BYTES);
    from.checkpoint(9);
    from.discard(7, 0..75);
    from.discard(7, 120..125);
    from.checkpoint(10);
    (from, to)
}

/// Begins an import after an offer, and returns it with the snapshot.
fn offered(from: &Shard, to: &Shard) -> Result<(Import, Bytes), ImportError> {
    let offer = to.store.offer().unwrap();
    let export = from.store.export_without(Some(&offer.encoded()[..]));
    let bytes = read_all(&mut export.unwrap().unwrap());
    let import = Import::begin_after(Some(offer), &to.store, bytes.len() as u64, 0)?;
    Ok((import, bytes))
}

/// Returns the staged snapshot, and the number of bytes that were sent.
fn transfer(from: &Shard, to: &Shard) -> Result<(Staged, u64), ImportError> {
    let (mut import, mut rest) = offered(from, to)?;
    let total = rest.len() as u64;
    while !rest.is_empty() {
        import.write(rest.split_to(STRIDE.min(rest.len())))?;
    }
    Ok((import.finish()?, total))
}

#[track_caller]
fn assert_about(sent: u64, bodies: u64) {
    assert!((bodies..bodies + OVERHEAD).contains(&sent), "{sent} bytes");
}

#[test]
fn only_what_was_missed_is_sent_and_needs_space() {
    let (from, mut to) = pair();
    let (before, missed) = (to.content(), 50 * BYTES as u64);
    let used = (1 << 40) - to.dir.free_bytes().unwrap();
    to.disk.set_capacity(Some(used + missed + 2 * OVERHEAD));

    let (staged, sent) = transfer(&from, &to).unwrap();

    assert_about(sent, missed);
    assert_eq!(to.content(), before);
    to.install(&staged);
    to.check(&from.content());
    // The new state goes on, starts again, and can be sent on.
    to.disk.set_capacity(None);
    for shard in [&from, &to] {
        shard.stream(250..260, BYTES);
        shard.discard(7, 0..110);
        shard.checkpoint(11);
    }
    let to = to.restart();
    to.check(&from.content());
    let (staged, _) = transfer(&to, &Shard::new()).unwrap();
    assert_eq!(content(staged.store()), from.content());
}

#[test]
fn neither_side_reads_what_is_kept() {
    let (from, to) = (Shard::new(), Shard::new());
    for round in 0..4 {
        for shard in [&from, &to] {
            shard.append(7, round * 30..round * 30 + 30, 50_000);
            shard.checkpoint(round + 1);
        }
    }
    from.checkpoint(10);
    let read = || [&from, &to].map(|shard| shard.store.stats().read_bytes);
    let before = read();

    let (staged, sent) = transfer(&from, &to).unwrap();

    assert_about(sent, 0);
    let after = read();
    assert!((0..2).all(|side| after[side] - before[side] < 60_000));
    assert_eq!(content(staged.store()), from.content());
}

#[test]
fn a_receiver_with_another_history_in_one_log_keeps_nothing() {
    let (from, mut to) = (Shard::new(), Shard::new());
    for (shard, bytes) in [(&from, BYTES), (&to, BYTES + 1)] {
        shard.append(1, 0..10, BYTES);
        shard.stream(0..50, BYTES);
        shard.stream(50..60, bytes);
    }
    to.checkpoint(3);
    from.checkpoint(10);
    let old = to.segments();

    let (staged, sent) = transfer(&from, &to).unwrap();

    assert_about(sent, 70 * BYTES as u64);
    to.install(&staged);
    to.check(&from.content());
    assert!(to.segments().iter().all(|number| !old.contains(number)));
}

#[test]
fn bodies_that_the_sender_cannot_compare_are_not_kept() {
    let (from, to) = (Shard::new(), Shard::new());
    to.stream(0..60, BYTES + 1);
    to.checkpoint(3);
    from.stream(0..50, BYTES);
    from.checkpoint(10);

    let (staged, _) = transfer(&from, &to).unwrap();

    assert_eq!(content(staged.store()), from.content());
}

#[test]
fn messages_that_compaction_has_removed_do_not_return() {
    let (from, to) = pair();
    from.thin(7, 150..160);
    from.checkpoint(11);
    from.checkpoint(12);

    let (staged, _) = transfer(&from, &to).unwrap();

    assert!(!from.content()[&7].contains_key(&155));
    assert_eq!(content(staged.store()), from.content());
}

#[test]
fn runs_with_the_holes_of_acks_out_of_order_are_kept() {
    let (from, mut to) = (Shard::new(), Shard::new());
    for (shard, ends) in [(&to, [100, 200]), (&from, [70, 250])] {
        shard.store.allow_gaps();
        for (index, offsets) in [(1, 0..ends[0]), (2, ends[0]..ends[1])] {
            shard.stream(offsets.clone(), BYTES);
            for first in offsets.filter(|offset| offset % 20 == 3) {
                shard.discard(7, first..first + 2);
            }
            shard.checkpoint(index);
        }
    }
    from.discard(7, 150..152);
    from.checkpoint(10);

    let (staged, sent) = transfer(&from, &to).unwrap();

    assert_about(sent, 44 * BYTES as u64);
    to.install(&staged);
    to.restart().check(&from.content());
}

#[test]
fn an_abort_of_the_last_messages_costs_only_the_last_runs() {
    let (from, to) = (Shard::new(), Shard::new());
    for round in 0..6 {
        to.stream(round * 10..round * 10 + 10, BYTES);
        to.checkpoint(round + 1);
    }
    from.stream(0..60, BYTES);
    from.thin(7, 55..60);
    from.checkpoint(10);

    let (staged, sent) = transfer(&from, &to).unwrap();

    assert_about(sent, 35 * BYTES as u64);
    assert_eq!(content(staged.store()), from.content());
}

#[test]
fn a_run_that_ends_within_a_frame_of_the_sender_is_sent() {
    let (from, to) = (Shard::new(), Shard::new());
    for (index, offsets) in [(1, 0..4), (2, 4..6)] {
        to.append_at_once(1, offsets);
        to.checkpoint(index);
    }
    from.append_at_once(1, 0..4);
    from.append_at_once(1, 4..9);
    from.checkpoint(10);

    let (staged, sent) = transfer(&from, &to).unwrap();

    assert_about(sent, 5 * 9_000);
    assert_eq!(content(staged.store()), from.content());
}

#[test]
fn a_damaged_segment_is_not_kept() {
    let (from, to) = pair();
    let path = to.store.segment_path(to.segments()[0]);
    to.disk.corrupt(&path, 5_000, 4).unwrap();
    let read = to.store.read(LogId::new(7), Offset::new(0), EVERYTHING);
    assert!(read.is_err());

    let (staged, _) = transfer(&from, &to).unwrap();

    assert_eq!(content(staged.store()), from.content());
}

#[test]
fn the_answer_to_another_offer_is_refused_and_so_is_any_damaged_byte() {
    let (from, to) = pair();
    let (before, segments) = (to.content(), to.segments());
    let (import, bytes) = offered(&from, &to).unwrap();
    import.discard().unwrap();
    let take = |bytes: Bytes| {
        let offer = to.store.offer().ok();
        let mut import = Import::begin_after(offer, &to.store, bytes.len() as u64, 0)?;
        import.write(bytes)?;
        import.finish()?.discard().map_err(ImportError::Disk)
    };

    for at in 0..usize::try_from(OVERHEAD).unwrap() / 4 {
        let mut damaged = bytes.to_vec();
        damaged[at] ^= 1 << (at % 8);
        assert!(take(damaged.into()).is_err(), "byte {at} passed");
    }
    take(bytes.clone()).unwrap();
    assert_eq!((to.content(), to.segments()), (before, segments));
    to.stream(200..210, BYTES);
    to.checkpoint(5);
    assert!(matches!(take(bytes), Err(ImportError::Unsound { .. })));
}

#[test]
fn kept_segments_outlive_the_checkpoints_of_either_state() {
    let (from, to) = pair();
    let (staged, _) = transfer(&from, &to).unwrap();
    // The old state moves its last messages out of the segment that is kept.
    to.discard(7, 0..190);
    to.checkpoint(5);
    to.checkpoint(6);
    assert_eq!(content(staged.store()), from.content());
    // The node stops after its journal has recorded the installation.
    drop(staged);
    let disk = to.disk.duplicate();
    complete_install(&open_dir(&disk), SHARD, installed(10)).unwrap();
    Shard::on(disk).check(&from.content());

    let (from, mut to) = pair();
    let (staged, _) = transfer(&from, &to).unwrap();
    let before = to.content();
    staged.promote().unwrap();
    let old = std::mem::replace(&mut to.store, Arc::clone(staged.store()));
    old.retire();
    to.discard(7, 0..250);
    to.checkpoint(11);
    assert_eq!(to.segments().len(), 1, "the old state can still be read");
    assert_eq!(content(&old), before);
    old.remove().unwrap();
    to.check(&Content::new());
}

fn installed(index: u64) -> Installed {
    Installed {
        replica: ReplicaId::new(5),
        index: LogIndex::new(index),
        term: Term::new(1),
    }
}

/// Gives the sender two more segments.
fn grow(from: &Shard) {
    from.append(8, 0..22, 50_000);
    from.append(9, 0..22, 50_000);
    from.checkpoint(20);
}

#[test]
fn a_transfer_continues_after_a_restart_even_from_another_sender() {
    let (from, to) = (Shard::new(), Shard::new());
    grow(&from);
    let (mut import, bytes) = offered(&from, &to).unwrap();
    import.write(bytes.slice(..bytes.len() - 10)).unwrap();
    drop(import);
    let other = Shard::new();
    other.append(5, 0..1, 10);
    other.checkpoint(1);
    grow(&other);

    let mut to = to.restart();
    assert!(to.store.has_import() && to.content().is_empty());
    let expired = Shard::on(to.disk.duplicate());
    let (staged, sent) = transfer(&other, &to).unwrap();

    assert_about(sent, OWN_BYTES);
    to.install(&staged);
    to.restart().check(&other.content());
    expired.store.remove_import().unwrap();
    assert_eq!((expired.segments().len(), expired.files().len()), (0, 0));
}

/// Installs a snapshot until the disk crashes. Returns whether the journal has recorded it by then;
/// `None` without a crash.
fn crash_in_transfer(from: &Shard, disk: &MemoryDisk, operations: u64, seed: u64) -> Option<bool> {
    let to = Shard::on(disk.clone());
    disk.crash_after(operations, Crash::Random(seed));
    let staged = match transfer(from, &to) {
        Ok((staged, _)) => staged,
        Err(error) => {
            assert!(matches!(error, ImportError::Disk(_)), "{error}");
            return Some(false);
        }
    };
    to.store.retire();
    let done = staged.promote().and_then(|()| to.store.remove());
    done.is_err().then_some(true)
}

#[test]
fn a_crash_at_any_operation_leaves_one_state_and_a_second_crash_too() {
    let (from, to) = pair();
    grow(&from);
    let (old, new) = (to.content(), from.content());
    let (mut resumed, mut installs) = (0, 0);
    for operations in 0_u64.. {
        let disk = to.disk.duplicate();
        let Some(mut is_installed) = crash_in_transfer(&from, &disk, operations, operations) else {
            break;
        };
        if !is_installed {
            // The next transfer begins with the remains, and crashes early.
            let again = crash_in_transfer(&from, &disk, operations % 11, operations + 100);
            is_installed = again.unwrap_or(true);
        }
        disk.crash(Crash::Random(operations + 200));
        if is_installed {
            installs += 1;
            complete_install(&open_dir(&disk), SHARD, installed(20)).unwrap();
            Shard::on(disk).check(&new);
            continue;
        }
        let mut started = Shard::on(disk);
        assert_eq!(started.content(), old);
        let (staged, sent) = transfer(&from, &started).unwrap();
        resumed += u64::from(sent < 2 * OWN_BYTES);
        started.install(&staged);
        started.check(&new);
    }
    assert!(resumed > 0 && installs > 2, "{resumed} {installs}");
}

/// An entry of a shard, or a checkpoint of one of its replicas.
#[derive(Clone, Debug)]
enum Happening {
    Append(u64),
    /// Discards messages, from this percentage of the log's length on.
    Discard(u64, u64),
    Thin(u64, u64),
    /// Discards this percentage of the log from its beginning.
    Trim(u64),
    Checkpoint(usize),
    /// The second replica stops applying entries, or gets a snapshot.
    LeaveOrReturn,
}

fn happening() -> impl Strategy<Value = Happening> {
    prop_oneof![
        12 => (1..10_u64).prop_map(Happening::Append),
        2 => (0..100_u64, 1..8_u64).prop_map(|(at, count)| Happening::Discard(at, count)),
        1 => (0..100_u64, 1..8_u64).prop_map(|(at, count)| Happening::Thin(at, count)),
        1 => (0..90_u64).prop_map(Happening::Trim),
        12 => (0..2_usize).prop_map(Happening::Checkpoint),
        3 => Just(Happening::LeaveOrReturn),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn the_receiver_ends_with_exactly_the_messages_of_the_sender(
        story in prop::collection::vec((0..2_u64, happening()), 20..100),
    ) {
        let mut shards = [Shard::new(), Shard::new()];
        shards.iter().for_each(|shard| shard.store.allow_gaps());
        let (mut ends, mut present) = ([0_u64; 2], 2_usize);
        for (index, (log, happening)) in (1_u64..).zip(story) {
            let end = &mut ends[usize::from(log == 1)];
            let some = |at: u64, count: u64| *end * at / 100..(*end * at / 100 + count).min(*end);
            let all = shards[..present].iter();
            match happening {
                Happening::Discard(at, n) => all.for_each(|it| it.discard(log, some(at, n))),
                Happening::Thin(at, n) => all.for_each(|it| it.thin(log, some(at, n))),
                Happening::Trim(share) => all.for_each(|it| it.discard(log, 0..*end * share / 100)),
                Happening::Append(count) => {
                    all.for_each(|it| it.append_at_once(log, *end..*end + count));
                    *end += count;
                }
                Happening::Checkpoint(place) => shards[place].checkpoint(index),
                Happening::LeaveOrReturn if present == 2 => present = 1,
                Happening::LeaveOrReturn => {
                    shards[0].checkpoint(index);
                    let (staged, _) = transfer(&shards[0], &shards[1]).unwrap();
                    shards[1].install(&staged);
                    shards[1].store.allow_gaps();
                    Shard::on(shards[1].disk.duplicate()).check(&shards[0].content());
                    present = 2;
                }
            }
        }
        prop_assert!(present == 1 || shards[0].content() == shards[1].content());
    }
}
