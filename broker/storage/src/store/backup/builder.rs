//! Writes the segments and the checkpoint of a shard from the chunks of backups.
//!
//! The checkpoint is written last, and only if every live message is there. Until then the shard
//! has nothing that a node would load. What an unfinished build leaves is the caller's to remove.

use std::collections::BTreeMap;
use std::path::PathBuf;

use bytes::Bytes;
use millrace_types::{LogId, ShardId};

use super::check::{BuildError, NewPart, ShardCheck};
use super::chunk::count;
use super::{FrameChunk, LogOutline, ShardOutline};
use crate::checkpoint::{self, Covered, ListedLog, ListedSegment, Manifest};
use crate::data_dir::DataDir;
use crate::disk::OpenMode;
use crate::error::{Action, DiskFailure, failed};
use crate::size::in_memory;
use crate::store::files;
use crate::store::run::Run;
use crate::store::segment::{self, SEGMENT_BYTES_MAX};
use crate::store::segment_writer::SegmentWriter;
use crate::store::spill::OWN_BYTES_MIN;

/// Upper bound of the chunks that stay in memory because some of their messages are not written.
const HELD_BYTES_MAX: usize = 4 << 20;
/// A run ends at this many messages, so that its count cannot overflow with packed batches.
const RUN_MESSAGES_MAX: u64 = 1 << 31;

/// Builds one shard in a data directory. All methods block on the disk; after an error the builder
/// has to be dropped.
pub struct ShardBuilder {
    check: ShardCheck,
    dir: DataDir,
    shard: ShardId,
    directory: PathBuf,
    /// By number.
    segments: Vec<ListedSegment>,
    /// The segment of each owner that is not full yet. `None` stands for the logs that share one.
    growing: BTreeMap<Option<LogId>, u64>,
    /// The shared segment and at most one other, by owner.
    writers: BTreeMap<Option<LogId>, SegmentWriter>,
    run: Option<OpenRun>,
    runs: BTreeMap<LogId, Vec<Run>>,
    held_bytes: usize,
}

/// The run that is being written.
struct OpenRun {
    log: LogId,
    owner: Option<LogId>,
    /// The only offset with which it can go on. Runs must not overlap, so none skips a live one.
    next: u64,
    messages: u64,
}

impl ShardBuilder {
    /// Begins to build the shard that the outline describes.
    ///
    /// # Errors
    /// If the outline is not sound, the shard has a checkpoint or segments, or the disk fails.
    pub fn new(dir: &DataDir, outline: ShardOutline) -> Result<Self, BuildError> {
        let shard = outline.shard;
        let check = ShardCheck::new(outline)?;
        let (disk, directory) = (dir.disk(), files::directory(dir, shard));
        disk.create_dir_all(&directory)
            .map_err(failed(Action::Create, &directory))?;
        let names = disk.list(&directory);
        let names = names.map_err(failed(Action::List, &directory))?;
        if !names.is_empty() || checkpoint::newest_index(dir, shard)?.is_some() {
            let path = dir.shard_path(shard);
            return Err(BuildError::Occupied { path });
        }
        Ok(Self {
            check,
            dir: dir.clone(),
            shard,
            directory,
            segments: Vec::new(),
            growing: BTreeMap::new(),
            writers: BTreeMap::new(),
            run: None,
            runs: BTreeMap::new(),
            held_bytes: 0,
        })
    }

    /// Verifies a chunk, and writes its live messages. Chunks may overlap and come in any order;
    /// ascending by log and offset is fastest.
    ///
    /// # Errors
    /// If a frame is damaged, or the disk fails.
    pub fn add(&mut self, chunk: &FrameChunk) -> Result<(), BuildError> {
        let (log, parts) = (chunk.log, self.check.take(chunk)?);
        let bytes = self.check.outline.log(log).map_or(0, |it| it.bytes);
        let owner = (bytes >= OWN_BYTES_MIN).then_some(log);
        let seed = segment::seed(self.shard, log);
        for NewPart { part, next } in parts {
            let messages = match &self.run {
                Some(run) if (run.log, run.next) == (log, part.range.start) => run.messages,
                _ => {
                    self.end_run();
                    0
                }
            };
            let messages = messages + count(part.live());
            let writer = self.writer(owner)?;
            part.frames().try_for_each(|it| writer.push(seed, it))?;
            let is_full = writer.bytes() >= SEGMENT_BYTES_MAX;
            self.run = Some(OpenRun {
                log,
                owner,
                next,
                messages,
            });
            if is_full || messages >= RUN_MESSAGES_MAX {
                self.end_run();
            }
            if is_full {
                self.close(owner)?;
                self.growing.remove(&owner);
            }
        }
        self.held_bytes += chunk.bytes.len();
        if self.held_bytes >= HELD_BYTES_MAX {
            self.held_bytes = 0;
            self.writers
                .values_mut()
                .try_for_each(SegmentWriter::flush)?;
        }
        Ok(())
    }

    /// Writes the checkpoint with this state of the engine. The shard is durable when it returns.
    ///
    /// # Errors
    /// If a live message is missing, or the disk fails.
    pub fn finish(mut self, covered: Covered, state: Bytes) -> Result<(), BuildError> {
        self.check.finish()?;
        self.end_run();
        while let Some(&owner) = self.writers.keys().next() {
            self.close(owner)?;
        }
        let disk = self.dir.disk();
        disk.sync_dir(&self.directory)
            .map_err(failed(Action::Sync, &self.directory))?;
        let logs = self.check.outline.logs.iter();
        let logs = logs.map(|log| listed(log, self.runs.remove(&log.log).unwrap_or_default()));
        let manifest = Manifest {
            index: covered.index,
            next_segment: self.segments.len() as u64,
            logs: logs.collect(),
            segments: self.segments,
            retired: Vec::new(),
        };
        let mut file = checkpoint::begin(&self.dir, self.shard, covered, manifest, state);
        while !file.step(&**disk)? {}
        Ok(())
    }

    fn end_run(&mut self) {
        if let Some(OpenRun { log, owner, .. }) = self.run.take() {
            let run = self.writers.get_mut(&owner).and_then(|it| it.end_run());
            self.runs.entry(log).or_default().extend(run);
        }
    }

    /// The writer for this owner. No run of another owner may be open.
    fn writer(&mut self, owner: Option<LogId>) -> Result<&mut SegmentWriter, DiskFailure> {
        if !self.writers.contains_key(&owner) {
            if let (Some(_), Some(&other @ Some(_))) = (owner, self.writers.keys().next_back()) {
                self.close(other)?;
            }
            let writer = self.open(owner)?;
            self.writers.insert(owner, writer);
        }
        Ok(self.writers.get_mut(&owner).expect("opened above"))
    }

    fn open(&mut self, owner: Option<LogId>) -> Result<SegmentWriter, DiskFailure> {
        let new = self.segments.len() as u64;
        let number = *self.growing.entry(owner).or_insert(new);
        let mode = if number == new {
            let bytes = 0;
            self.segments.push(ListedSegment {
                number,
                bytes,
                owner,
            });
            OpenMode::CreateNew
        } else {
            OpenMode::Write
        };
        let path = self.directory.join(segment::name(number));
        let file = self.dir.disk().open(&path, mode);
        let file = file.map_err(failed(Action::Open, &path))?;
        let bytes = self.segments[in_memory(number)].bytes;
        let mut writer = SegmentWriter::new((file, path), number, bytes, segment::VERSION);
        // No journal is in use yet that a long sync could hold up.
        writer.sync_every_bytes = u64::MAX;
        if number == new {
            writer.write_header(self.shard, segment::VERSION);
        }
        Ok(writer)
    }

    fn close(&mut self, owner: Option<LogId>) -> Result<(), DiskFailure> {
        let Some(mut writer) = self.writers.remove(&owner) else {
            return Ok(());
        };
        writer.flush()?;
        self.segments[in_memory(writer.number)].bytes = writer.bytes();
        writer.sync()
    }
}

/// A log in the manifest. The store frees a run when all its offsets are discarded, so the gaps of
/// a queue have to be listed. Those of a compacted log are too many, and trimming covers them.
fn listed(log: &LogOutline, mut runs: Vec<Run>) -> ListedLog {
    runs.sort_unstable_by_key(|run| run.first);
    let end = log.end.get();
    let mut discarded = Vec::new();
    if !log.is_thinned {
        let mut start = log.live.span().start.get();
        for live in log.live.parts(0..end).chain(std::iter::once(end..end)) {
            discarded.extend((start < live.start).then_some((start, live.start)));
            start = live.end;
        }
    }
    ListedLog {
        log: log.log,
        end,
        runs,
        discarded,
    }
}
