//! Tests of cuts, their chunks, and the shards that are built from them.

use std::collections::VecDeque;

use millrace_types::Term;

use super::*;
use crate::{
    BuildError, Crash, CutExport, FrameChunk, FrozenCut, Import, LiveOffsets, LogOutline, LogRange,
    Scrubber, ShardBuilder, ShardCheck, ShardOutline,
};

mod building;
mod exporting;
mod outlines;
mod property;

/// A shard on a disk of its own.
struct Replica {
    disk: MemoryDisk,
    dir: DataDir,
    store: Arc<Store>,
    steps: Steps,
    /// Index of the last checkpoint that was requested.
    index: u64,
}

impl Replica {
    fn new() -> Self {
        Self::on(MemoryDisk::new())
    }

    fn on(disk: MemoryDisk) -> Self {
        let dir = open_dir(&disk);
        let found = Checkpoint::load(&dir, SHARD).unwrap();
        let store = Store::open(&dir, SHARD, found.as_ref().map(|it| &it.manifest)).unwrap();
        store.allow_gaps();
        Self {
            disk,
            dir,
            store,
            steps: checkpointer(),
            index: found.map_or(0, |it| it.covered.index.get()),
        }
    }

    /// Builds a shard, cuts the power, and opens the shard.
    fn restored(outline: &ShardOutline, chunks: &[FrameChunk]) -> Self {
        let disk = MemoryDisk::new();
        build(&open_dir(&disk), outline, chunks).unwrap();
        disk.crash(Crash::DropAll);
        Self::on(disk)
    }

    fn checkpoint(&mut self) {
        self.index += 1;
        checkpoint(&self.steps, &self.store, self.index).unwrap();
    }

    fn freeze(&self) -> FrozenCut {
        freeze(&self.store)
    }

    fn export(&self) -> CutExport {
        self.freeze().export().unwrap()
    }

    fn segments(&self) -> Vec<String> {
        let directory = self.dir.shard_path(SHARD).join("segments");
        self.disk.list(&directory).unwrap()
    }

    /// Runs one pass of the scrubber, which must find nothing.
    fn scrub(&self) {
        let store = Arc::clone(&self.store);
        let stores = Box::new(move || vec![Arc::clone(&store)]);
        let on_damage = Box::new(|_: &Arc<Store>, finding| panic!("{finding:?}"));
        let (mut routine, handle) = Scrubber::new(stores, 1 << 40, on_damage);
        let mut now = Instant::now();
        while handle.stats().passes == 0 {
            if let Next::Wait(Some(at)) = routine.step(now) {
                now = at;
            }
        }
    }

    /// Sends the last checkpoint to a blank replica.
    fn sent(&self) -> Self {
        let mut export = self.store.export().unwrap().unwrap();
        let (total, to) = (export.total_bytes(), Self::new());
        let mut import = Import::begin(&to.store, total, 0).unwrap();
        let bytes = export.read(0, usize::try_from(total).unwrap());
        import.write(bytes.unwrap()).unwrap();
        import.finish().unwrap().promote().unwrap();
        let disk = to.disk.clone();
        drop(to);
        Self::on(disk)
    }
}

fn freeze(store: &Arc<Store>) -> FrozenCut {
    let state = Box::new(|| Bytes::from("state"));
    store.freeze(LogIndex::new(9), Term::new(1), state)
}

fn typed(offsets: Range<u64>) -> Range<Offset> {
    Offset::new(offsets.start)..Offset::new(offsets.end)
}

fn build(dir: &DataDir, outline: &ShardOutline, chunks: &[FrameChunk]) -> Result<(), BuildError> {
    let mut builder = ShardBuilder::new(dir, outline.clone())?;
    chunks.iter().try_for_each(|chunk| builder.add(chunk))?;
    builder.finish(covered(9), Bytes::from("state"))
}

/// Reads ranges in calls of `bytes_max`.
fn read_ranges(export: &CutExport, ranges: Vec<LogRange>, bytes_max: u64) -> Vec<FrameChunk> {
    let (mut ranges, mut chunks) = (VecDeque::from(ranges), Vec::new());
    while !ranges.is_empty() {
        let read = export.read(ranges.make_contiguous(), bytes_max).unwrap();
        read.advance(&mut ranges);
        chunks.extend(read.chunks);
    }
    chunks
}

/// Reads what the chunks of earlier backups do not cover.
fn increment(export: &CutExport, kept: &[FrameChunk], bytes_max: u64) -> Vec<FrameChunk> {
    let uncovered = |log: &LogOutline| {
        let kept = kept.iter().filter(|chunk| chunk.log == log.log);
        let mut kept: Vec<_> = kept.map(|chunk| chunk.first..chunk.end).collect();
        kept.sort_by_key(|range| range.start);
        log.uncovered(kept)
    };
    let ranges = export.outline().logs.iter().flat_map(uncovered);
    read_ranges(export, ranges.collect(), bytes_max)
}

fn everything(export: &CutExport) -> Vec<FrameChunk> {
    increment(export, &[], u64::MAX)
}

/// The shard that a full backup of a cut restores.
fn restore(export: &CutExport) -> Replica {
    Replica::restored(export.outline(), &everything(export))
}

#[test]
fn a_snapshot_and_a_backup_have_the_bodies_of_linked_segments() {
    let disk = MemoryDisk::new();
    let mut node = linking::Node::new(&disk);
    node.stream(6).unwrap();
    assert!(node.links(0).len() > 3);
    let replica = Replica {
        disk,
        dir: node.dir.clone(),
        store: Arc::clone(&node.stores[0]),
        steps: checkpointer(),
        index: 0,
    };
    let expected = present(&replica.store, LOG);

    for copy in [replica.sent(), restore(&replica.export())] {
        assert_eq!(present(&copy.store, LOG), expected);
        copy.scrub();
    }
}
