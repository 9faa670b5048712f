//! Tests of linked segments, with a journal, the stores of two shards and the checkpointer in turns
//! on the test's thread.

use std::time::Duration;

use millrace_types::Term;

use super::*;
use crate::testing::{data_path, entry, random};
use crate::{
    Area, CountedDisk, Covered, Expect, JournalHandle, JournalOptions, JournalRecord, LinkOptions,
    RealDisk, ReserveOptions,
};

mod crashes;
mod damage;
mod kept;
mod space;

const FILE_BYTES: u64 = 128 << 10;
/// Messages in a batch of about 7 KiB.
const BATCH: u64 = 45;
const RESERVE_BYTES: u64 = 100_000;
const OPTIONS: JournalOptions = JournalOptions {
    file_bytes: FILE_BYTES,
    batch_records_max: 16,
    batch_bytes_max: 1 << 20,
    queued_bytes_max: 1 << 20,
    spare_files_max: 2,
    links: LinkOptions {
        body_bytes_min: 1 << 10,
        log_bytes_min: 4 << 10,
        stream_percent_min: 70,
    },
};

/// An entry of a shard that has one stream.
#[derive(Clone, Debug)]
enum Command {
    Append(Range<u64>),
    Trim(u64),
}

/// What was proposed to a shard. It outlives crashes.
#[derive(Clone, Default)]
struct History {
    commands: Vec<Command>,
    acknowledged: usize,
}

/// The node has failed, because the disk did.
#[derive(Debug)]
pub(super) struct Failed;

/// A node with the shards 1 and 2, at the places 0 and 1.
pub(super) struct Node {
    pub(super) dir: DataDir,
    pub(super) stores: Vec<Arc<Store>>,
    journal: JournalHandle,
    checkpointer: CheckpointerHandle,
    routines: Vec<Box<dyn Routine>>,
    histories: [History; 2],
    now: Instant,
}

fn ok<T, E>(result: Result<T, E>) -> Result<T, Failed> {
    result.map_err(|_| Failed)
}

fn shard_at(place: usize) -> ShardId {
    ShardId::new(u32::try_from(place).unwrap() + 1)
}

fn batch_of(offsets: Range<u64>) -> Bytes {
    let mut batch = Vec::new();
    for offset in offsets {
        push_record(&mut batch, &message(offset));
    }
    batch.into()
}

impl History {
    /// The offsets that the stream has.
    fn offsets(&self) -> Range<u64> {
        let apply = |offsets: Range<u64>, command: &Command| match command {
            Command::Append(appended) => offsets.start..appended.end,
            Command::Trim(first) => *first..offsets.end,
        };
        self.commands.iter().fold(0..0, apply)
    }
}

impl Node {
    pub(super) fn new(disk: &(impl Disk + Clone)) -> Self {
        Self::start(open_dir(disk), OPTIONS, Default::default()).unwrap()
    }

    /// Recovers as a broker does. Forgets the commands that a crash has lost.
    fn start(
        dir: DataDir,
        options: JournalOptions,
        mut histories: [History; 2],
    ) -> Result<Self, Failed> {
        let (journal, found) = ok(crate::testing::open(&dir, options))?;
        let mut routines = Vec::new();
        let journal = ok(journal.start(Box::new(drop), &mut |_, routine| {
            routines.push(routine);
            Ok(())
        }))?;
        let mut stores = Vec::new();
        for (place, history) in histories.iter_mut().enumerate() {
            let shard = shard_at(place);
            let checkpoint = ok(Checkpoint::load(&dir, shard))?;
            let manifest = checkpoint.as_ref().map(|it| &it.manifest);
            let store = ok(Store::open(&dir, shard, manifest))?;
            store.allow_links();
            let mut applied = checkpoint.map_or(0, |it| it.covered.index.get());
            journal.release(shard, LogIndex::new(applied));
            assert_eq!(found.shards[&shard].damage, None);
            for record in &found.shards[&shard].records {
                if record.index.get() == applied + 1 {
                    let command = &history.commands[usize::try_from(applied).unwrap()];
                    apply(&store, command, record);
                    applied += 1;
                }
            }
            let applied = usize::try_from(applied).unwrap();
            assert!(applied >= history.acknowledged, "an entry is lost");
            history.commands.truncate(applied);
            stores.push(store);
        }
        let (routine, checkpointer) = Checkpointer::new(Box::new(drop));
        let reserve = ReserveOptions {
            bytes: RESERVE_BYTES,
            free_bytes_min: 0,
        };
        routines.push(Box::new(routine.with_directory(&dir, reserve)));
        Ok(Self {
            dir,
            stores,
            journal,
            checkpointer,
            routines,
            histories,
            now: Instant::now(),
        })
    }

    fn restart(self, disk: &MemoryDisk, crash: crate::Crash) -> Self {
        disk.crash(crash);
        Self::start(open_dir(disk), OPTIONS, self.histories).unwrap()
    }

    fn run(&mut self) {
        let now = self.now;
        let is_busy = |routine: &mut Box<dyn Routine>| routine.step(now) == Next::Now;
        while self
            .routines
            .iter_mut()
            .map(is_busy)
            .filter(|it| *it)
            .count()
            > 0
        {}
    }

    /// Lets time pass, in steps of ten seconds.
    fn pass(&mut self, seconds: u64) {
        for _ in 0..seconds / 10 {
            self.now += Duration::from_secs(10);
            self.run();
        }
    }

    fn propose(&mut self, place: usize, command: Command) -> Result<(), Failed> {
        let history = &mut self.histories[place];
        history.commands.push(command.clone());
        let mut record = entry(shard_at(place).get(), history.commands.len() as u64, 0);
        if let Command::Append(offsets) = &command {
            record.body = batch_of(offsets.clone());
        }
        let (sender, receiver) = mpsc::channel();
        let done = Box::new(move || sender.send(()).unwrap());
        ok(self.journal.append(vec![record.clone()], done))?;
        self.run();
        ok(receiver.try_recv())?;
        apply(&self.stores[place], &command, &record);
        self.histories[place].acknowledged = self.histories[place].commands.len();
        Ok(())
    }

    fn append(&mut self, place: usize, count: u64) -> Result<(), Failed> {
        let end = self.histories[place].offsets().end;
        self.propose(place, Command::Append(end..end + count))
    }

    fn checkpoint(&mut self, place: usize) -> Result<(), Failed> {
        let index = self.histories[place].commands.len() as u64;
        self.checkpoint_at(place, covered(index))
    }

    fn checkpoint_at(&mut self, place: usize, covered: Covered) -> Result<(), Failed> {
        let (sender, receiver) = mpsc::channel();
        let journal = self.journal.clone();
        let done = Box::new(move |result: Result<LogIndex, _>| {
            if let Ok(index) = result {
                journal.release(shard_at(place), index);
                sender.send(()).unwrap();
            }
        });
        let store = &self.stores[place];
        (self.checkpointer).checkpoint(store, covered, Box::new(Bytes::new), done);
        self.run();
        ok(receiver.try_recv())
    }

    /// Appends to both shards in turns, and a single message now and then. A round has about half
    /// of a journal file, and a checkpoint of each shard.
    pub(super) fn stream(&mut self, rounds: u64) -> Result<(), Failed> {
        for _ in 0..rounds {
            for count in [BATCH, BATCH, 1, BATCH, BATCH] {
                self.append(0, count)?;
                self.append(1, count)?;
            }
            self.checkpoint(0)?;
            self.checkpoint(1)?;
        }
        Ok(())
    }

    /// Removes all messages of a shard, and writes a checkpoint.
    fn empty(&mut self, place: usize) -> Result<(), Failed> {
        let end = self.histories[place].offsets().end;
        self.propose(place, Command::Trim(end))?;
        self.checkpoint(place)
    }

    /// Checks that each store has exactly the messages of its history.
    fn check(&self) {
        for (store, history) in self.stores.iter().zip(&self.histories) {
            assert_eq!(present(store, LOG), history.offsets().collect::<Vec<_>>());
        }
    }

    fn files(&self, directory: &std::path::Path, part: &str) -> Vec<PathBuf> {
        let names = self.dir.disk().list(directory).unwrap();
        let names = names.iter().filter(|name| name.contains(part));
        names.map(|name| directory.join(name)).collect()
    }

    fn retained(&self) -> Vec<PathBuf> {
        self.files(&self.dir.journal_path(), ".retained")
    }

    pub(super) fn links(&self, place: usize) -> Vec<PathBuf> {
        self.files(self.stores[place].files.directory(), ".in-journal-")
    }

    fn written(&self, area: Area) -> u64 {
        let seen = self.dir.disk().traffic().unwrap().seen();
        seen.iter().find(|it| it.0 == area).unwrap().1
    }
}

fn apply(store: &Store, command: &Command, record: &JournalRecord) {
    match command {
        Command::Append(offsets) => {
            let (first, count) = (Offset::new(offsets.start), offsets.end - offsets.start);
            let (at, body) = (Wall::from_millis(offsets.start), record.body.clone());
            store.append(LOG, first, at, u32::try_from(count).unwrap(), body);
            store.note_entry(LOG, first, record.index);
        }
        Command::Trim(first) => discard(store, LOG, 0..*first),
    }
}

fn try_open_dir(disk: Arc<dyn Disk>, path: &std::path::Path) -> Result<DataDir, Failed> {
    let expect = Expect {
        cluster_id: None,
        shards: 2,
    };
    ok(DataDir::open_alone(disk, path, expect, random()))
}

#[test]
fn a_steady_stream_is_written_once_and_can_be_read_after_a_restart() {
    let temporary = tempfile::tempdir().unwrap();
    let start = |histories| {
        let dir = try_open_dir(Arc::new(CountedDisk::new(RealDisk)), temporary.path());
        Node::start(dir.unwrap(), OPTIONS, histories).unwrap()
    };
    let mut node = start(Default::default());
    node.stream(6).unwrap();
    let areas = [Area::Journal, Area::Segments, Area::JournalZeros];
    let before = areas.map(|area| node.written(area));

    node.stream(10).unwrap();

    let [journal, segments, zeros] = [0, 1, 2].map(|at| node.written(areas[at]) - before[at]);
    assert!(segments < journal / 10, "{segments} of {journal}");
    let probe = RealDisk.open(&temporary.path().join("probe"), OpenMode::CreateNew);
    assert!(zeros == 0 || probe.unwrap().allocate(1).is_err(), "{zeros}");
    assert!(node.retained().len() >= 5);
    node.check();
    let histories = node.histories.clone();
    drop(node);
    start(histories).check();
}

#[test]
fn batches_of_many_frames_and_packed_ones_are_linked_and_go_with_their_log() {
    let disk = MemoryDisk::new();
    let options = JournalOptions {
        file_bytes: 1 << 20,
        links: LinkOptions::ALWAYS,
        ..OPTIONS
    };
    let mut node = Node::start(open_dir(&disk), options, Default::default()).unwrap();
    node.append(0, 2000).unwrap();
    // Two entries in one batch of the journal, of which the second is packed.
    let (other, packed) = (LogId::new(9), batch_of(0..700));
    let mut records = vec![entry(2, 1, 3000), entry(1, 2, 0)];
    records[1].body = packed.clone();
    node.journal.append(records, Box::new(|| ())).unwrap();
    node.run();
    let (store, first) = (Arc::clone(&node.stores[0]), Offset::new(0));
    store.append_packed(other, first, Wall::default(), 700, packed.clone());
    store.note_entry(other, first, LogIndex::new(2));

    node.checkpoint_at(0, covered(2)).unwrap();

    let links = node.links(0);
    assert_eq!(links.len(), 2);
    for link in &links {
        assert!(disk.content(link).unwrap().len() < 1000);
    }
    assert_eq!(store.memory_bytes(), 0);
    node.check();
    let found = store.read_packed(other, first, EVERYTHING).unwrap();
    assert_eq!(found[0].bytes, packed);

    store.discard_all(other);
    node.checkpoint_at(0, covered(3)).unwrap();

    assert_eq!(node.links(0).len(), 1);
    assert_eq!(store.stats().rewritten_bytes, 0);
    node.check();
}

#[test]
fn nothing_is_linked_or_retained_unless_it_is_allowed() {
    let disk = MemoryDisk::new();
    let dir = open_dir(&disk);
    let options = JournalOptions {
        links: LinkOptions::ALWAYS,
        ..OPTIONS
    };
    let mut journal = crate::testing::Turns::start(&dir, options);
    let store = Store::open(&dir, SHARD, None).unwrap();
    let mut record = entry(1, 1, 0);
    record.body = batch_of(0..BATCH);
    journal.append_durably(vec![record.clone()]);
    apply(&store, &Command::Append(0..BATCH), &record);

    checkpoint(&checkpointer(), &store, 1).unwrap();

    assert!(segment_path(&disk, &dir).extension().unwrap() == "seg");
    assert!(!dir.links().has_any() && !dir.links().is_streaming());
}

#[test]
fn a_stream_among_much_else_is_copied() {
    let mut node = Node::new(&MemoryDisk::new());
    for index in 1..=60 {
        node.append(0, BATCH).unwrap();
        let queued = vec![entry(2, index, 7000)];
        node.journal.append(queued, Box::new(|| ())).unwrap();
        if index % 5 == 0 {
            node.checkpoint(0).unwrap();
        }
    }

    assert_eq!(node.links(0), [] as [PathBuf; 0]);
    node.check();
}

/// A node whose journal has got an entry of term 1 that is not the one in its store.
fn node_with_another_body(steps: usize) -> Node {
    let options = JournalOptions {
        links: LinkOptions::ALWAYS,
        ..OPTIONS
    };
    let dir = open_dir(&MemoryDisk::new());
    let mut node = Node::start(dir, options, Default::default()).unwrap();
    node.run();
    let mut record = entry(1, 1, batch_of(0..BATCH).len());
    let done = Box::new(|| ());
    node.journal.append(vec![record.clone()], done).unwrap();
    // The journal stands still from then on: its first step writes, its second syncs.
    let mut journal = node.routines.remove(1);
    for _ in 0..steps {
        journal.step(node.now);
    }
    record.body = batch_of(0..BATCH);
    node.histories[0].commands.push(Command::Append(0..BATCH));
    apply(&node.stores[0], &Command::Append(0..BATCH), &record);
    node
}

#[test]
fn the_body_of_a_replaced_entry_is_not_linked() {
    let mut node = node_with_another_body(3);
    let term = Term::new(2);

    (node.checkpoint_at(0, Covered { term, ..covered(1) })).unwrap();

    assert_eq!(node.links(0), [] as [PathBuf; 0]);
    node.check();
}

#[test]
fn a_body_is_linked_only_after_its_sync() {
    for (steps, links) in [(1, 0), (3, 1)] {
        let mut node = node_with_another_body(steps);
        node.checkpoint(0).unwrap();
        assert_eq!(node.links(0).len(), links);
    }
}
