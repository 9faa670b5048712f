//! The receiving side of a snapshot: takes its bytes in their order, and writes a new state beside
//! the one in force.
//!
//! What `finish` returns is complete, verified and durable, and the state in force was not touched.
//! Memory holds the data written last, the list of bodies and, at the end, the checkpoint, as at a
//! start. The files of an import that fails are removed. If an import after an offer is dropped or
//! crashes, its finished segments stay for the next offer; the next start removes everything else.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, IoSlice};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use millrace_types::{LogId, ShardId};

use super::difference::{DIFFERENCE, Difference};
use super::finished::FinishedSegment;
use super::offer::{KeptRuns, Offer};
use super::sink::{Arrival, Sink};
use super::staged::Staged;
use super::{export, layout};
use crate::checkpoint::{self, CHECKPOINT, Checkpoint, Covered, ListedSegment, Manifest};
use crate::data_dir::DataDir;
use crate::disk::{DiskFile, OpenMode};
use crate::envelope;
use crate::error::{Action, Corruption, DiskFailure, OpenError, failed};
use crate::size::in_memory;
use crate::store::Store;
use crate::store::run::Run;
use crate::store::segment::{self, SegmentHeader};

/// Upper bound of the sender's checkpoint: ten times what half a million logs take. It has to be in
/// memory once, and a larger one could end the node.
const CHECKPOINT_BYTES_MAX: u64 = 4 << 30;
/// The free room on the disk is checked each time this many bytes were written.
const LOOK_BYTES: u64 = 16 << 20;

/// Why a snapshot is refused. The shard continues with the state that it has.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// There is too little room on the disk.
    #[error("a snapshot needs {needed} bytes of disk besides the reserve, and {free} are free")]
    Full {
        /// Number of bytes that are still to come.
        needed: u64,
        /// Number of free bytes, without those that are reserved.
        free: u64,
    },
    /// The snapshot is damaged or not valid.
    #[error("the snapshot is corrupt at byte {at}: {kind}")]
    Unsound {
        /// Approximate place in the snapshot.
        at: u64,
        /// What is wrong there.
        kind: Corruption,
    },
    /// The sender has a later version.
    #[error("the snapshot has format version {found}; this program reads up to {supported}")]
    NewerVersion {
        /// Format version of the snapshot.
        found: u32,
        /// The latest version that this program reads.
        supported: u32,
    },
    /// The disk failed, and it is unknown what is on it. The node has to stop.
    #[error(transparent)]
    Disk(DiskFailure),
}

/// A snapshot that is being received.
pub struct Import {
    store: Arc<Store>,
    /// Bytes of the disk that the import leaves free.
    reserve_bytes: u64,
    total: u64,
    /// Number of bytes received.
    at: u64,
    /// Number of bytes received since the free room was checked.
    unseen: u64,
    /// Number of the first segment that the import writes.
    base: u64,
    offer: Option<Offer>,
    kept: KeptRuns,
    stage: ImportStage,
}

enum ImportStage {
    /// The sender's checkpoint arrives.
    Checkpoint(Arriving),
    /// The answer to the offer arrives.
    Difference(Vec<u8>),
    /// The bodies arrive.
    Bodies(Box<Bodies>),
    /// The import has ended or failed.
    Nothing,
}

/// The sender's checkpoint, which is written as it arrives.
struct Arriving {
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    header: Vec<u8>,
    /// Size of the file; `None` until its header has arrived.
    bytes: Option<u64>,
}

struct Bodies {
    covered: Covered,
    /// The manifest of the new state. Runs that have not arrived are described as at the sender.
    manifest: Manifest,
    /// The runs that have not arrived, in the order in which they are sent.
    waiting: VecDeque<Waiting>,
    /// The owners of the sender's segments, by number.
    owners: BTreeMap<u64, Option<LogId>>,
    sink: Option<(u64, Sink)>,
    run: Option<(Waiting, Arrival)>,
    /// The runs in the sink's segment; `None` if segments get no trailer.
    written: Option<Vec<(LogId, Run)>>,
}

/// A run that has not arrived, as its sender describes it.
#[derive(Clone, Copy)]
struct Waiting {
    log: LogId,
    run: Run,
}

impl Import {
    /// Prepares to receive a snapshot of `total` bytes, which is to replace the state of `store`.
    /// Leaves `reserve_bytes` of the disk free. The shard must have no other import and no other
    /// staged snapshot. Blocks on the disk.
    ///
    /// # Errors
    /// If there is too little room, or the disk fails.
    pub fn begin(store: &Arc<Store>, total: u64, reserve_bytes: u64) -> Result<Self, ImportError> {
        Self::begin_after(None, store, total, reserve_bytes)
    }

    /// As `begin`, for a snapshot that may answer the last offer of `store`.
    ///
    /// # Errors
    /// As `begin`.
    pub fn begin_after(
        offer: Option<Offer>,
        store: &Arc<Store>,
        total: u64,
        reserve_bytes: u64,
    ) -> Result<Self, ImportError> {
        if offer.is_none() {
            store.remove_import().map_err(ImportError::Disk)?;
        }
        let base = layout::staged_from(store.next_segment());
        let stage = Arriving::begin(&store.dir, store.shard).map_err(ImportError::Disk)?;
        let mut import = Self {
            store: Arc::clone(store),
            reserve_bytes,
            total,
            at: 0,
            unseen: 0,
            base,
            offer,
            kept: KeptRuns::default(),
            stage: ImportStage::Checkpoint(stage),
        };
        match import.check_room() {
            Ok(()) => Ok(import),
            Err(error) => Err(import.give_up(error)),
        }
    }

    /// Number of bytes received. The next bytes have to start there.
    #[must_use]
    pub const fn received(&self) -> u64 {
        self.at
    }

    /// True if no bytes are missing.
    #[must_use]
    pub const fn is_complete(&self) -> bool {
        self.at == self.total
    }

    /// Takes the next bytes. Blocks on the disk.
    ///
    /// # Errors
    /// If the bytes are not valid, there is too little room, or the disk fails. The import has
    /// failed then, and its files are removed.
    pub fn write(&mut self, data: Bytes) -> Result<(), ImportError> {
        match self.take(data) {
            Ok(()) => Ok(()),
            Err(error) => Err(self.give_up(error)),
        }
    }

    /// Makes the new state from the bytes received. It is not in force yet. Blocks on the disk.
    ///
    /// # Errors
    /// As `write`.
    pub fn finish(mut self) -> Result<Staged, ImportError> {
        match self.stage_all() {
            Ok(staged) => Ok(staged),
            Err(error) => Err(self.give_up(error)),
        }
    }

    /// Gives up the import and removes its files. Blocks on the disk.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn discard(mut self) -> Result<(), DiskFailure> {
        self.stage = ImportStage::Nothing;
        self.store.remove_import()
    }

    fn take(&mut self, mut data: Bytes) -> Result<(), ImportError> {
        let bytes = data.len() as u64;
        if self
            .at
            .checked_add(bytes)
            .is_none_or(|end| end > self.total)
        {
            return Err(self.unsound(Corruption::Length));
        }
        self.unseen += bytes;
        if self.unseen >= LOOK_BYTES {
            self.unseen = 0;
            self.check_room()?;
        }
        while !data.is_empty() {
            let before = data.len();
            match &mut self.stage {
                ImportStage::Checkpoint(arriving) => {
                    let whole = arriving.take(&mut data, self.at, self.total)?;
                    self.at += (before - data.len()) as u64;
                    match (whole, &self.offer) {
                        (false, _) => {}
                        (true, Some(_)) => self.stage = ImportStage::Difference(Vec::new()),
                        (true, None) => self.begin_bodies(None)?,
                    }
                }
                ImportStage::Difference(begun) => {
                    let whole = take_difference(begun, &mut data);
                    self.at += (before - data.len()) as u64;
                    if let Some(difference) = whole.map_err(|kind| self.unsound(kind))? {
                        self.keep(&difference)?;
                        self.begin_bodies(Some(&difference))?;
                    }
                }
                ImportStage::Bodies(bodies) => {
                    bodies.take(&self.store, self.base, &mut data, self.at)?;
                    self.at += (before - data.len()) as u64;
                }
                ImportStage::Nothing => return Err(self.unsound(Corruption::Content)),
            }
        }
        if let ImportStage::Bodies(bodies) = &mut self.stage
            && let Some((_, sink)) = &mut bodies.sink
        {
            sink.flush().map_err(|failure| self.disk(failure))?;
        }
        Ok(())
    }

    /// Gives up what was offered and is not kept.
    fn keep(&mut self, difference: &Difference) -> Result<(), ImportError> {
        let kept = self.offer.take().and_then(|offer| offer.kept(difference));
        self.kept = kept.ok_or_else(|| self.unsound(Corruption::Content))?;
        let mut own = self.kept.numbers();
        let arrived = own.split_off(own.partition_point(|number| *number < self.base));
        self.store.lend(own);
        self.base = arrived.last().map_or(self.base, |last| last + 1);
        layout::remove_segments(&self.store, &arrived).map_err(ImportError::Disk)
    }

    /// Reads the sender's checkpoint, which has arrived and lists the runs that follow.
    fn begin_bodies(&mut self, difference: Option<&Difference>) -> Result<(), ImportError> {
        let (dir, shard) = (&self.store.dir, self.store.shard);
        let path = layout::arriving(dir, shard);
        let found = Checkpoint::read(dir, shard, &path).map_err(|error| self.unread(error))?;
        let Checkpoint {
            covered, manifest, ..
        } = found.ok_or_else(|| self.unsound(Corruption::Missing))?;
        let sent = match difference {
            Some(difference) => difference.apply(manifest),
            None => Some(manifest),
        };
        let sent = sent.ok_or_else(|| self.unsound(Corruption::Content))?;
        let mut bodies = Bodies::new(covered, sent);
        bodies.written = difference.map(|_| Vec::new());
        let follows = bodies
            .waiting
            .iter()
            .map(|waiting| u64::from(waiting.run.bytes));
        if follows.sum::<u64>() != self.total - self.at {
            return Err(self.unsound(Corruption::Length));
        }
        self.stage = ImportStage::Bodies(Box::new(bodies));
        Ok(())
    }

    fn stage_all(&mut self) -> Result<Staged, ImportError> {
        let stage = std::mem::replace(&mut self.stage, ImportStage::Nothing);
        let ImportStage::Bodies(mut bodies) = stage else {
            return Err(self.unsound(Corruption::Content));
        };
        if !self.is_complete() {
            let (expected, found) = (self.total, self.at);
            return Err(self.unsound(Corruption::Short { expected, found }));
        }
        bodies.end_segment().map_err(|failure| self.disk(failure))?;
        let (covered, mut manifest) = (bodies.covered, bodies.manifest);
        manifest.next_segment = self.base + manifest.segments.len() as u64;
        let added = std::mem::take(&mut self.kept).add_to(&mut manifest);
        if added.is_none() || !checkpoint::is_sound(&manifest) {
            return Err(self.unsound(Corruption::Content));
        }
        let path = layout::arriving(&self.store.dir, self.store.shard);
        let read = Checkpoint::read(&self.store.dir, self.store.shard, &path);
        let found = read.map_err(|error| self.unread(error))?;
        let found = found.filter(|found| found.covered == covered);
        let snapshot = found
            .ok_or_else(|| self.unsound(Corruption::Missing))?
            .snapshot;
        Staged::write(&self.store, covered, manifest, snapshot).map_err(|error| self.unread(error))
    }

    /// Checks that the bytes that are missing fit on the disk.
    fn check_room(&self) -> Result<(), ImportError> {
        let free = self.store.dir.free_bytes().map_err(ImportError::Disk)?;
        let free = free.saturating_sub(self.reserve_bytes);
        let needed = self.total - self.at;
        if needed > free {
            return Err(ImportError::Full { needed, free });
        }
        Ok(())
    }

    fn unsound(&self, kind: Corruption) -> ImportError {
        ImportError::Unsound { at: self.at, kind }
    }

    fn disk(&self, failure: DiskFailure) -> ImportError {
        if failure.is_full() {
            let needed = self.total - self.at;
            return ImportError::Full { needed, free: 0 };
        }
        ImportError::Disk(failure)
    }

    fn unread(&self, error: OpenError) -> ImportError {
        match error {
            OpenError::NewerVersion {
                found, supported, ..
            } => ImportError::NewerVersion { found, supported },
            OpenError::Io {
                path,
                action,
                source,
            } => self.disk(DiskFailure {
                path,
                action,
                source,
            }),
            OpenError::Corrupt { kind, .. } => self.unsound(kind),
            _ => self.unsound(Corruption::Content),
        }
    }

    /// Removes the files of the import. If the disk fails at that, its failure is reported instead,
    /// because it is worse.
    fn give_up(&mut self, error: ImportError) -> ImportError {
        self.stage = ImportStage::Nothing;
        match self.store.remove_import() {
            Ok(()) => error,
            Err(failure) => ImportError::Disk(failure),
        }
    }
}

impl Arriving {
    /// Creates an empty file, or empties that of an earlier import, whose segments it marks.
    fn begin(dir: &DataDir, shard: ShardId) -> Result<Self, DiskFailure> {
        let (disk, directory) = (dir.disk(), dir.shard_path(shard));
        let path = layout::arriving(dir, shard);
        let file = match disk.open(&path, OpenMode::CreateNew) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                let file = disk.open(&path, OpenMode::Write);
                file.and_then(|file| file.set_bytes(0).map(|()| file))
            }
            created => created,
        };
        let file = file.map_err(failed(Action::Create, &path))?;
        // If a crash leaves a segment of the import, this file must exist, too, because it marks
        // the import.
        let synced = disk.sync_dir(&directory);
        synced.map_err(failed(Action::Sync, &directory))?;
        Ok(Self {
            file,
            path,
            header: Vec::new(),
            bytes: None,
        })
    }

    /// Takes the bytes that belong to the file. True if it is complete.
    fn take(&mut self, data: &mut Bytes, at: u64, total: u64) -> Result<bool, ImportError> {
        let unsound = |kind| ImportError::Unsound { at, kind };
        let wanted = match self.bytes {
            None => envelope::HEADER_BYTES - self.header.len(),
            Some(bytes) => usize::try_from(bytes - at).unwrap_or(usize::MAX),
        };
        let piece = data.split_to(wanted.min(data.len()));
        if self.bytes.is_none() {
            self.header.extend_from_slice(&piece);
            if self.header.len() == envelope::HEADER_BYTES {
                let bytes = envelope::length(&self.header, CHECKPOINT).map_err(unsound)?;
                if bytes > total.min(CHECKPOINT_BYTES_MAX) {
                    return Err(unsound(Corruption::Length));
                }
                self.bytes = Some(bytes);
            }
        }
        let written = self.file.write_all_at(&[IoSlice::new(&piece)], at);
        written
            .map_err(failed(Action::Write, &self.path))
            .map_err(|failure| full_or(failure, total - at))?;
        Ok(self.bytes == Some(at + piece.len() as u64))
    }
}

/// Takes the bytes that belong to the difference, and returns it once it is complete.
fn take_difference(
    begun: &mut Vec<u8>,
    data: &mut Bytes,
) -> Result<Option<Difference>, Corruption> {
    let size = |begun: &[u8]| match begun.get(..envelope::HEADER_BYTES) {
        Some(header) => envelope::length(header, DIFFERENCE).map(in_memory),
        None => Ok(envelope::HEADER_BYTES),
    };
    let missing = size(begun)? - begun.len();
    begun.extend_from_slice(&data.split_to(missing.min(data.len())));
    if begun.len() < size(begun)? {
        return Ok(None);
    }
    let decoded = Difference::decode(begun);
    decoded.map(Some).ok_or(Corruption::Checksum)
}

fn full_or(failure: DiskFailure, needed: u64) -> ImportError {
    if failure.is_full() {
        return ImportError::Full { needed, free: 0 };
    }
    ImportError::Disk(failure)
}

impl Bodies {
    /// Prepares to receive the runs that the sender's checkpoint lists.
    fn new(covered: Covered, mut manifest: Manifest) -> Self {
        let waiting = export::runs(&manifest).into_iter();
        let waiting = waiting.map(|(log, run)| Waiting { log, run });
        let listed = std::mem::take(&mut manifest.segments).into_iter();
        let owners = listed.map(|segment| (segment.number, segment.owner));
        manifest.retired.clear();
        Self {
            covered,
            waiting: waiting.collect(),
            owners: owners.collect(),
            manifest,
            sink: None,
            run: None,
            written: None,
        }
    }

    /// Takes bytes of the current run, or of the next one.
    fn take(
        &mut self,
        store: &Store,
        base: u64,
        data: &mut Bytes,
        at: u64,
    ) -> Result<(), ImportError> {
        let unsound = |kind| ImportError::Unsound { at, kind };
        let needed = data.len() as u64;
        let full = |failure| full_or(failure, needed);
        let (waiting, mut run) = match self.run.take() {
            Some(run) => run,
            None => {
                let next = self.waiting.pop_front();
                let next = next.ok_or_else(|| unsound(Corruption::Length))?;
                let sink = self.sink(store, base, next.run.file).map_err(full)?;
                let seed = segment::seed(store.shard, next.log);
                (next, sink.begin_run(next.run, seed).map_err(unsound)?)
            }
        };
        let Some((_, sink)) = &mut self.sink else {
            return Err(unsound(Corruption::Content));
        };
        sink.take(&mut run, data).map_err(unsound)?;
        if !run.is_complete() {
            self.run = Some((waiting, run));
            return Ok(());
        }
        let here = sink.end_run(run).map_err(unsound)?;
        let bytes = sink.bytes();
        self.note(waiting, here, bytes).map_err(unsound)
    }

    /// Enters the place of a received run into the manifest.
    fn note(&mut self, waiting: Waiting, here: Run, bytes: u64) -> Result<(), Corruption> {
        let logs = &mut self.manifest.logs;
        let log = logs.binary_search_by_key(&waiting.log, |listed| listed.log);
        let log = log.map_err(|_| Corruption::Content)?;
        let runs = &mut logs[log].runs;
        let run = runs.binary_search_by_key(&waiting.run.first, |run| run.first);
        runs[run.map_err(|_| Corruption::Content)?] = here;
        let listed = self.manifest.segments.last_mut();
        let listed = listed.filter(|listed| listed.number == here.file);
        listed.ok_or(Corruption::Content)?.bytes = bytes;
        if let Some(written) = &mut self.written {
            written.push((waiting.log, here));
        }
        Ok(())
    }

    /// Makes the current segment durable, if there is one.
    fn end_segment(&mut self) -> Result<(), DiskFailure> {
        let Some(((_, sink), &segment)) = self.sink.take().zip(self.manifest.segments.last())
        else {
            return Ok(());
        };
        let runs = self.written.as_mut().map(std::mem::take);
        sink.finish(runs.map(|runs| FinishedSegment { segment, runs }.encode()))
    }

    /// The segment that receives the runs of the sender's segment `theirs`.
    fn sink(&mut self, store: &Store, base: u64, theirs: u64) -> Result<&mut Sink, DiskFailure> {
        let goes_on = self.sink.as_ref().is_some_and(|(of, _)| *of == theirs);
        if !goes_on {
            self.end_segment()?;
            let number = base + self.manifest.segments.len() as u64;
            let owner = self.owners.get(&theirs).copied().flatten();
            let path = store.segment_path(number);
            let file = store.dir.disk().open(&path, OpenMode::CreateNew);
            let file = file.map_err(failed(Action::Create, &path))?;
            let shard = store.shard;
            let header = SegmentHeader { shard, number }.encode(store.segment_version());
            let sink = Sink::new((file, path), number, header);
            let bytes = sink.bytes();
            self.manifest.segments.push(ListedSegment {
                number,
                bytes,
                owner,
            });
            self.sink = Some((theirs, sink));
        }
        let (_, sink) = self.sink.as_mut().expect("made above");
        Ok(sink)
    }
}
