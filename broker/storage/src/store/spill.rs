//! The part of a checkpoint that writes bodies. It writes the bodies in memory to segments, and
//! rewrites segments of which little is alive. When the checkpoint is durable, it lets readers find
//! the bodies on disk and frees the memory.
//!
//! Until `publish`, the rest of the store does not see what was written. An attempt that fails
//! leaves the store as it was, and the next attempt overwrites its data.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};

use millrace_types::{LogId, LogIndex};

use super::Store;
use super::files::Known;
use super::linked::LinkTable;
use super::log::Log;
use super::parts::live_parts;
use super::reclaim::{self, Pressure, Victims};
use super::rewrite::{self, Rewriting};
use super::run::Run;
use super::segment::{self, SEGMENT_BYTES_MAX, SegmentHeader};
use super::segment_writer::{BatchPart, Frames, SegmentWriter};
use super::thinning::Omitted;
use crate::checkpoint::Covered;
use crate::disk::OpenMode;
use crate::error::{Action, DiskFailure, failed};
use crate::links::{Linkable, ListedLink};

/// Approximate number of bytes written in one step.
const STEP_BYTES: u64 = 4 << 20;
/// A log with at least this much to write gets a segment of its own, which is removed with its
/// messages. Logs with less share a segment, because a file and a sync for each would cost more
/// than they save.
pub(super) const OWN_BYTES_MIN: u64 = 1 << 20;

/// Separates the bodies that were appended before a checkpoint was requested from later ones.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cut(u64);

/// How much a checkpoint does besides what is necessary.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Effort {
    /// Rewrites segments and joins runs, too.
    Full(Pressure),
    /// Writes only what it must, because the disk is full.
    Least,
}

/// The state of a spill that is being written.
pub(crate) struct Spill {
    pub(super) index: LogIndex,
    cut: Cut,
    /// Segments that are rewritten when everything else is written.
    victims: Option<Victims>,
    waiting: VecDeque<Task>,
    current: Option<Current>,
    linkable: Option<Linkable>,
    writers: BTreeMap<Target, SegmentWriter>,
    unsynced: VecDeque<SegmentWriter>,
    dir_synced: bool,
    /// The segments to which the spill appends.
    pub(super) touched: Vec<Touched>,
    pub(super) changes: Vec<RunsChange>,
    /// Runs without live messages, which the manifest does not list any more.
    pub(super) dead: Vec<(Arc<Log>, Run)>,
    /// Segments that the manifest does not list any more.
    pub(super) retired: Vec<u64>,
}

/// The segment to which a log is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    /// The segment that logs with little to write share.
    Shared,
    Own(LogId),
    /// The segment for the current log's bodies in this journal file. Logs do not share one: its
    /// space could be freed only by a rewrite, which takes more space until the journal file goes.
    Linked(u64),
}

enum Task {
    Spill(Arc<Log>),
    Rewrite(Rewriting),
}

/// The log that is being written.
struct Current {
    log: Arc<Log>,
    source: Source,
    target: Target,
    replaces: Vec<Run>,
    written: Vec<Run>,
    omitted: Omitted,
}

enum Source {
    Memory(std::iter::FlatMap<std::vec::IntoIter<BatchPart>, Frames, fn(BatchPart) -> Frames>),
    Disk(Rewriting),
}

/// A segment to which the spill appends.
pub(super) struct Touched {
    pub(super) number: u64,
    pub(super) owner: Option<LogId>,
    /// Size of the segment before the spill; `None` if it is new.
    before: Option<u64>,
    pub(super) bytes: u64,
}

/// How the spill changes the runs of a log.
pub(super) struct RunsChange {
    pub(super) log: Arc<Log>,
    pub(super) removed: Vec<Run>,
    pub(super) added: Vec<Run>,
    pub(super) omitted: Omitted,
}

impl Store {
    /// Bodies appended before this call belong to the checkpoint, later ones do not. The worker
    /// calls it between two entries.
    pub(crate) fn cut(&self) -> Cut {
        self.has_discarded.store(false, Ordering::Relaxed);
        Cut(self.epoch.fetch_add(1, Ordering::AcqRel))
    }

    /// Begins to write the bodies that were appended before `cut`.
    pub(crate) fn begin_spill(&self, cut: Cut, covered: &Covered, effort: Effort) -> Spill {
        let logs = self.all_logs();
        Spill {
            index: covered.index,
            cut,
            victims: match effort {
                Effort::Full(pressure) => Some(reclaim::choose(self, &logs, pressure)),
                Effort::Least => None,
            },
            waiting: logs.into_iter().map(Task::Spill).collect(),
            current: None,
            linkable: self.dir.links().linkable(&self.dir, covered.term),
            writers: BTreeMap::new(),
            unsynced: VecDeque::new(),
            dir_synced: false,
            touched: Vec::new(),
            changes: Vec::new(),
            dead: Vec::new(),
            retired: Vec::new(),
        }
    }

    pub(super) fn all_logs(&self) -> Vec<Arc<Log>> {
        let logs = self.logs.read().unwrap_or_else(PoisonError::into_inner);
        logs.active.values().cloned().collect()
    }

    /// Writes a few MiB, or syncs one segment. True when everything is written and synced. After an
    /// error the caller has to call `abandon`.
    pub(crate) fn spill_step(&self, spill: &mut Spill) -> Result<bool, DiskFailure> {
        if let Some(mut writer) = spill.unsynced.pop_front() {
            writer.sync()?;
            self.stats.syncs.add(1);
            return Ok(false);
        }
        let mut budget = STEP_BYTES;
        while budget > 0 && spill.unsynced.is_empty() {
            if spill.current.is_some() {
                self.write_some(spill, &mut budget)?;
            } else if let Some(task) = spill.waiting.pop_front() {
                spill.current = begin(task, spill.cut, spill.linkable.as_ref());
            } else if let Some(victims) = spill.victims.take() {
                let rewriting = rewrite::plan(self, &victims);
                spill
                    .waiting
                    .extend(rewriting.into_iter().map(Task::Rewrite));
            } else if let Some(target) = spill.writers.keys().next().copied() {
                spill.retire(target)?;
            } else {
                return self.finish_names(spill);
            }
        }
        Ok(false)
    }

    /// Syncs the directory if there are new segments, because their names have to be durable, too.
    /// So have removals: this checkpoint no longer names these files, and a start would keep them.
    fn finish_names(&self, spill: &mut Spill) -> Result<bool, DiskFailure> {
        let new = spill.touched.iter().any(|touched| touched.before.is_none());
        if spill.dir_synced || !(std::mem::take(&mut self.files.lock().has_removed) || new) {
            return Ok(true);
        }
        spill.dir_synced = true;
        let directory = self.files.directory();
        let disk = self.dir.disk();
        disk.sync_dir(directory)
            .map_err(failed(Action::Sync, directory))?;
        Ok(false)
    }

    fn write_some(&self, spill: &mut Spill, budget: &mut u64) -> Result<(), DiskFailure> {
        let Some(mut current) = spill.current.take() else {
            return Ok(());
        };
        let seed = segment::seed(self.shard, current.log.id);
        loop {
            let parts = match &mut current.source {
                Source::Memory(parts) => parts.next().map(|part| vec![part]),
                Source::Disk(rewriting) => match rewriting.next(self, &current.log) {
                    Ok(parts) => parts,
                    Err(error) => {
                        // The old runs stay in use, and the manifest does not list what was copied
                        // of them.
                        tracing::error!(%error, "a segment is damaged; it is not rewritten");
                        self.put_off_reclaim();
                        spill.end_run(&current);
                        return spill.retire(Target::Own(current.log.id));
                    }
                },
            };
            let Some(parts) = parts else {
                current.written.extend(spill.end_run(&current));
                let target = current.target;
                spill.finish(current);
                return match target {
                    Target::Shared => Ok(()),
                    Target::Own(_) | Target::Linked(_) => spill.retire(target),
                };
            };
            for part in parts {
                let bytes = part.frame_bytes();
                *budget = budget.saturating_sub(bytes);
                part.live()
                    .iter()
                    .for_each(|it| current.omitted.written(it));
                let linked = part.origin.map(|origin| Target::Linked(origin.file));
                if let Some(target) = linked.filter(|target| *target != current.target) {
                    current.written.extend(spill.end_run(&current));
                    spill.retire(current.target)?;
                    current.target = target;
                }
                let writer = self.writer(spill, current.target)?;
                writer.push(seed, part)?;
                let full = writer.bytes() >= SEGMENT_BYTES_MAX;
                self.stats.segment_bytes.add(bytes);
                if matches!(current.source, Source::Disk(_)) {
                    self.stats.rewritten_bytes.add(bytes);
                }
                if full {
                    current.written.extend(spill.end_run(&current));
                    spill.retire(current.target)?;
                }
            }
            if *budget == 0 {
                spill.current = Some(current);
                return Ok(());
            }
        }
    }

    fn writer<'a>(
        &self,
        spill: &'a mut Spill,
        target: Target,
    ) -> Result<&'a mut SegmentWriter, DiskFailure> {
        if !spill.writers.contains_key(&target) {
            let writer = self.open_writer(spill, target)?;
            spill.writers.insert(target, writer);
        }
        Ok(spill.writers.get_mut(&target).expect("opened above"))
    }

    fn open_writer(&self, spill: &mut Spill, target: Target) -> Result<SegmentWriter, DiskFailure> {
        let (owner, source) = match target {
            Target::Shared => (None, None),
            Target::Own(log) => (Some(log), None),
            Target::Linked(file) => (None, Some(file)),
        };
        let (number, before) = {
            let mut state = self.files.lock();
            let untouched = |number| !spill.has_touched(number);
            let growing = match source {
                Some(_) => None,
                None => state.growing(owner, &self.files.sources(), untouched),
            };
            match growing {
                Some((number, bytes)) => (number, Some(bytes)),
                None => {
                    state.next += 1;
                    (state.next - 1, None)
                }
            }
        };
        // Noted before anything is written, so that `abandon` knows the segment.
        spill.touched.push(Touched {
            number,
            owner,
            before,
            bytes: before.unwrap_or(0),
        });
        // If the journal has given the file up meanwhile, the bodies are copied.
        let keep = |file: &u64| (self.dir.links()).add(*file, &self.files.link_path(number, *file));
        let source = source.filter(keep);
        if source.is_some() {
            self.files.set_source(number, source);
        }
        let path = self.files.path(number);
        let (disk, directory) = (self.dir.disk(), self.files.directory());
        let mode = match before {
            Some(_) => OpenMode::Write,
            None => {
                disk.create_dir_all(directory)
                    .map_err(failed(Action::Create, directory))?;
                OpenMode::CreateNew
            }
        };
        let file = disk.open(&path, mode);
        let file = file.map_err(failed(Action::Open, &path))?;
        let (shard, allowed) = (self.shard, self.segment_version());
        let version = match before {
            // If the header cannot be read, the frames are such that every version has them.
            Some(_) if allowed > segment::VERSION_DENSE => SegmentHeader { shard, number }
                .check(&*file, &path)
                .unwrap_or(segment::VERSION_DENSE),
            Some(_) | None => allowed,
        };
        let mut writer = SegmentWriter::new((file, path), number, before.unwrap_or(0), version);
        writer.links = source.map(LinkTable::new);
        if before.is_none() {
            writer.write_header(shard, version);
        }
        Ok(writer)
    }

    /// Applies the spill, once the checkpoint is durable: readers find the bodies on disk, and
    /// their memory is freed. Returns the segments that have to be removed, because they are no
    /// longer listed.
    pub(crate) fn publish(self: &Arc<Self>, spill: Spill) -> Vec<u64> {
        let mut grown = 0;
        {
            let mut files = self.files.lock();
            for touched in &spill.touched {
                grown += touched.bytes - touched.before.unwrap_or(0);
                let (bytes, owner) = (touched.bytes, touched.owner);
                let is_linked = self.files.source(touched.number).is_some();
                let closed = is_linked || bytes >= SEGMENT_BYTES_MAX;
                files.known.insert(
                    touched.number,
                    Known {
                        bytes,
                        owner,
                        closed,
                    },
                );
            }
        }
        for touched in &spill.touched {
            self.note_listed(touched.number, touched.bytes);
        }
        self.disk_bytes.fetch_add(grown, Ordering::Relaxed);
        let mut idle = Vec::new();
        for RunsChange {
            log,
            removed,
            added,
            omitted,
        } in spill.changes
        {
            let mut state = log.lock();
            if state.removed {
                continue;
            }
            state.runs = state.runs_after(&removed, &added);
            state.forget(&omitted);
            let cut = spill.cut;
            let freed = state
                .batches
                .extract_if(.., |_, resident| resident.batch.epoch <= cut.0);
            let freed: Vec<_> = freed.map(|(_, resident)| resident.batch).collect();
            state.let_go();
            drop(state);
            // Subtracted without holding the lock, because there may be many batches.
            let freed = freed.iter().map(|batch| batch.memory_bytes()).sum();
            self.memory_bytes.fetch_sub(freed, Ordering::Relaxed);
        }
        for (log, run) in spill.dead {
            let mut state = log.lock();
            state.runs.retain(|other| other.place() != run.place());
            if state.is_empty() {
                state.runs = Vec::new();
                drop(state);
                idle.push(log);
            }
        }
        self.forget_between_runs();
        self.forget_idle(idle);
        self.stats.checkpoints.add(1);
        spill.retired
    }

    /// Makes a segment of the checkpoint in force known to the directory's links, if it is linked.
    pub(super) fn note_listed(self: &Arc<Self>, number: u64, bytes: u64) {
        if let Some(source) = self.files.source(number) {
            let store = Arc::downgrade(self);
            let segment = ListedLink {
                store,
                number,
                bytes,
            };
            let path = self.files.link_path(number, source);
            self.dir.links().listed(source, path, segment);
        }
    }

    /// Removes a segment that the checkpoint in force does not list.
    pub(crate) fn remove_segment(&self, number: u64) -> Result<(), DiskFailure> {
        let bytes = self.files.remove(number)?;
        self.disk_bytes.fetch_sub(bytes, Ordering::Relaxed);
        Ok(())
    }

    /// Gives back the room that a failed attempt took on the disk.
    pub(crate) fn abandon(&self, spill: Spill) {
        self.put_off_reclaim();
        let disk = self.dir.disk();
        for touched in spill.touched {
            let path = self.files.path(touched.number);
            match touched.before {
                // Best effort: the next start cuts what is behind the end.
                Some(bytes) => {
                    if let Ok(open) = disk.open(&path, OpenMode::Write) {
                        drop(open.set_bytes(bytes));
                    }
                }
                None => {
                    let is_left = |error: io::Error| error.kind() != io::ErrorKind::NotFound;
                    if disk.remove(&path).is_err_and(is_left) {
                        let mut files = self.files.lock();
                        files.known.insert(touched.number, Known::ABANDONED);
                    } else {
                        self.files.set_source(touched.number, None);
                        self.dir.links().removed(&self.dir, &path);
                    }
                }
            }
        }
    }
}

impl Spill {
    pub(super) fn has_touched(&self, number: u64) -> bool {
        self.touched.iter().any(|touched| touched.number == number)
    }

    fn end_run(&mut self, current: &Current) -> Option<Run> {
        self.writers.get_mut(&current.target)?.end_run()
    }

    fn finish(&mut self, current: Current) {
        self.changes.push(RunsChange {
            log: current.log,
            removed: current.replaces,
            added: current.written,
            omitted: current.omitted,
        });
    }

    /// Ends writing to a segment, if one is open. The next step syncs it.
    fn retire(&mut self, target: Target) -> Result<(), DiskFailure> {
        let Some(mut writer) = self.writers.remove(&target) else {
            return Ok(());
        };
        writer.finish()?;
        for touched in &mut self.touched {
            if touched.number == writer.number {
                touched.bytes = writer.bytes();
            }
        }
        self.unsynced.push_back(writer);
        Ok(())
    }
}

/// Prepares a task; `None` if there is nothing to write.
fn begin(task: Task, cut: Cut, linkable: Option<&Linkable>) -> Option<Current> {
    let target = |log: &Log, bytes| match bytes >= OWN_BYTES_MIN {
        true => Target::Own(log.id),
        false => Target::Shared,
    };
    match task {
        Task::Spill(log) => {
            let parts = live_parts(&log, cut.0, linkable);
            let bytes: u64 = parts.iter().map(BatchPart::frame_bytes).sum();
            let offsets = parts.first()?.range.start..parts.last()?.range.end;
            let omitted = Omitted::new(&log.lock(), offsets);
            // Bodies that are not linked stay in the run of their neighbours.
            let linked = parts.iter().find_map(|part| part.origin);
            Some(Current {
                target: linked.map_or(target(&log, bytes), |origin| Target::Linked(origin.file)),
                log,
                omitted,
                source: Source::Memory(parts.into_iter().flat_map(BatchPart::frames)),
                replaces: Vec::new(),
                written: Vec::new(),
            })
        }
        Task::Rewrite(rewriting) => {
            let offsets = rewriting.runs.front()?.first..rewriting.runs.back()?.end;
            let omitted = Omitted::new(&rewriting.log.lock(), offsets);
            Some(Current {
                target: target(&rewriting.log, rewriting.bytes),
                log: Arc::clone(&rewriting.log),
                replaces: rewriting.runs.iter().copied().collect(),
                source: Source::Disk(rewriting),
                written: Vec::new(),
                omitted,
            })
        }
    }
}
