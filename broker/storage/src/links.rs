//! Knows which journal files hold bodies of linked segments, and keeps these files.
//!
//! A checkpoint need not copy the large batches of a stream: a linked segment (`store/linked.rs`)
//! says where they are in the journal. The name of such a segment has the number of its journal
//! file, so the names alone tell at a start which files are needed. A shard that cannot be opened
//! may lack some of these names, so it keeps all files that were retained then. Promises:
//!
//! - A journal file that a segment has linked is never reused. When the journal is done with it, it
//!   is *retained*, and it is removed with its last segment.
//! - Only bodies that are synced are linked, and only in files that streams nearly fill.
//! - A retained file of which little is linked is named by `thinnest`, so that its segments can be
//!   copied.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use millrace_types::{LogIndex, ShardId, Term};

use crate::data_dir::DataDir;
use crate::disk::OpenMode;
use crate::error::DiskFailure;
use crate::journal::JournalOptions;
use crate::journal::files::retained_path;
use crate::store::{Store, files, linked};

/// With less free space than this many journal files, nothing is linked. The journal then gets its
/// files back, and needs no new ones when the disk is full.
const FREE_FILES_MIN: u64 = 8;
/// A retained file is thin if its segments have less than this share of its size.
pub(crate) const LINKED_PERCENT_MIN: u64 = 66;
/// The same while the disk is short of space, so that deleting a small topic helps, too.
const SHORT_LINKED_PERCENT_MIN: u64 = 90;
/// Time for which a thin file stays as it is, unless the disk is short of space. Retention often
/// removes the rest of its segments meanwhile.
const THIN_FOR: Duration = Duration::from_secs(60);
/// The same while there are more than `THIN_FILES_MAX` thin files.
const MANY_THIN_FOR: Duration = Duration::from_secs(15);
/// Number of thin files that retention can be expected to leave at the beginning of a stream.
const THIN_FILES_MAX: usize = 2;
/// Time after which a copy that has failed is tried again.
const POSTPONED_FOR: Duration = Duration::from_secs(600);
/// The newest retained files stay in the page cache, for readers that are a little behind. Older
/// ones are dropped, so that the journal gets their pages without waiting for the system to
/// reclaim some.
const CACHED_FILES_MAX: usize = 1;

/// Which bodies a checkpoint leaves in the journal's files instead of copying them.
#[derive(Clone, Copy, Debug)]
pub struct LinkOptions {
    /// Lower bound of a body in bytes. Each linked body takes a read of its own.
    pub body_bytes_min: u64,
    /// Lower bound of the bytes that one log links at one checkpoint. Shorter runs would have to be
    /// joined, which copies them.
    pub log_bytes_min: u64,
    /// Lower bound of the share that such bodies have of a file. The rest stays on the disk with
    /// them.
    pub stream_percent_min: u64,
}

impl LinkOptions {
    /// Every body is copied.
    pub const NEVER: Self = Self {
        body_bytes_min: u64::MAX,
        log_bytes_min: u64::MAX,
        stream_percent_min: 100,
    };
    /// Every body of a stream is linked. For tests.
    pub const ALWAYS: Self = Self {
        body_bytes_min: 1,
        log_bytes_min: 0,
        stream_percent_min: 0,
    };
}

impl Default for LinkOptions {
    fn default() -> Self {
        Self {
            body_bytes_min: 16 << 10,
            log_bytes_min: 1 << 20,
            stream_percent_min: 80,
        }
    }
}

/// Where the journal has written the body of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BodyPlace {
    /// Number of the journal file.
    pub(crate) file: u64,
    pub(crate) at: u64,
    pub(crate) bytes: u64,
    /// Sequence number of the batch.
    pub(crate) sequence: u64,
    pub(crate) term: Term,
}

/// What one checkpoint may link.
pub(crate) struct Linkable {
    files: BTreeSet<u64>,
    synced: u64,
    term: Term,
    pub(crate) log_bytes_min: u64,
}

/// A linked segment that a checkpoint lists.
#[derive(Clone)]
pub(crate) struct ListedLink {
    pub(crate) store: Weak<Store>,
    pub(crate) number: u64,
    pub(crate) bytes: u64,
}

/// A retained file of which little is linked.
pub(crate) struct ThinFile {
    pub(crate) number: u64,
    /// Size of all its segments.
    pub(crate) linked_bytes: u64,
    /// One of its segments.
    pub(crate) segment: ListedLink,
}

/// The links of a data directory.
#[derive(Default)]
pub(crate) struct Links {
    is_allowed: AtomicBool,
    /// Sequence number of the last batch that was synced.
    synced: AtomicU64,
    /// `body_bytes_min` of the options, to be read without the lock.
    body_bytes_min: AtomicU64,
    state: Mutex<LinksState>,
    /// See `lock_names`. Locked before `state`.
    names: Mutex<()>,
}

#[derive(Default)]
struct LinksState {
    options: JournalOptions,
    /// The files that the journal has begun since it was opened and still uses, oldest first.
    written: Vec<WrittenFile>,
    /// By number, the files that segments have linked. One that the journal still uses stays here
    /// without segments, too: a read of a removed segment may be under way.
    linked: BTreeMap<u64, LinkedFile>,
    /// The retained files that were not dropped from the page cache, oldest first.
    cached: VecDeque<u64>,
}

#[derive(Default)]
struct WrittenFile {
    number: u64,
    /// The large bodies that no store has claimed.
    places: BTreeMap<(ShardId, LogIndex), BodyPlace>,
    /// Size of the claimed bodies.
    stream_bytes: u64,
    /// End of the last claimed body.
    stream_end: u64,
    /// The file before this one was filled by streams.
    follows_stream: bool,
}

#[derive(Default)]
struct LinkedFile {
    /// By path. `None` if no open store lists the segment, so that it cannot be copied. The
    /// directory of a shard stands for its unknown segments.
    segments: BTreeMap<PathBuf, Option<ListedLink>>,
    is_retained: bool,
    /// When the file was first seen to be thin.
    thin_since: Option<Instant>,
    not_before: Option<Instant>,
}

impl Linkable {
    /// True if the body at `place` is durable, and is the one that the store has.
    ///
    /// The store has found the place by the index of an entry alone, and the journal may have had
    /// another entry with that index before. But an entry with the term of the checkpoint's last
    /// entry, and no higher index, is part of the same log.
    pub(crate) fn has(&self, place: &BodyPlace) -> bool {
        place.term == self.term && place.sequence <= self.synced && self.files.contains(&place.file)
    }
}

impl Links {
    fn lock(&self) -> MutexGuard<'_, LinksState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Held while a copy creates, renames or removes files, and while the files of a replica are
    /// removed. A copy must leave nothing in a directory that the shard's next replica gets.
    pub(crate) fn lock_names(&self) -> MutexGuard<'_, ()> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Finds all linked segments, and removes the retained files that have none. Call it before the
    /// journal reuses any file. Each of the `unopened` shards keeps all retained files until
    /// `release`.
    pub(crate) fn load(
        &self,
        dir: &DataDir,
        options: JournalOptions,
        retained: &[u64],
        unopened: &[ShardId],
    ) -> Result<(), DiskFailure> {
        let found = find_segments(dir)?;
        self.synced.store(0, Ordering::Release);
        let body_bytes_min = options.links.body_bytes_min;
        self.body_bytes_min.store(body_bytes_min, Ordering::Relaxed);
        let mut state = self.lock();
        state.options = options;
        state.written.clear();
        for (path, file) in found {
            let linked = state.linked.entry(file).or_default();
            linked.segments.entry(path).or_default();
        }
        drop(state);
        for file in retained {
            self.change(dir, *file, |linked| {
                linked.is_retained = true;
                let unknown = unopened.iter().map(|shard| (dir.shard_path(*shard), None));
                linked.segments.extend(unknown);
            });
        }
        Ok(())
    }

    /// Notes that a shard has no files any more. Blocks on the disk.
    pub(crate) fn release(&self, dir: &DataDir, shard: ShardId) {
        let path = dir.shard_path(shard);
        let state = self.lock();
        let kept = state
            .linked
            .iter()
            .filter(|(_, it)| it.segments.contains_key(&path));
        let kept: Vec<u64> = kept.map(|(number, _)| *number).collect();
        drop(state);
        for file in kept {
            self.change(dir, file, |linked| drop(linked.segments.remove(&path)));
        }
    }

    /// Lets checkpoints link bodies from now on.
    pub(crate) fn allow(&self) {
        self.is_allowed.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_large(&self, body_bytes: usize) -> bool {
        body_bytes as u64 >= self.body_bytes_min.load(Ordering::Relaxed)
    }

    /// Notes that the journal goes on in this file. Files of an unusual size are never linked.
    pub(crate) fn begin_file(&self, number: u64, file_bytes: u64) {
        let mut state = self.lock();
        if file_bytes == state.options.file_bytes {
            let last = state.written.last();
            let follows_stream = last.is_some_and(|file| file.has_much(state.options));
            state.written.push(WrittenFile {
                number,
                follows_stream,
                ..WrittenFile::default()
            });
        }
    }

    /// Notes where the journal has written the large body of an entry.
    pub(crate) fn wrote(&self, shard: ShardId, index: LogIndex, place: BodyPlace) {
        let mut state = self.lock();
        if let Some(file) = state.written.last_mut()
            && file.number == place.file
        {
            file.places.insert((shard, index), place);
        }
    }

    pub(crate) fn set_synced(&self, sequence: u64) {
        self.synced.store(sequence, Ordering::Release);
    }

    /// The place of an entry's body, which a stream has stored. `None` if it is unknown, or the
    /// body there has another size.
    pub(crate) fn claim(&self, shard: ShardId, index: LogIndex, bytes: u64) -> Option<BodyPlace> {
        let mut state = self.lock();
        let mut newest_first = state.written.iter_mut().rev();
        let (place, file) =
            newest_first.find_map(|file| Some((file.places.remove(&(shard, index))?, file)))?;
        (place.bytes == bytes).then(|| {
            file.stream_bytes += bytes;
            file.stream_end = file.stream_end.max(place.at + bytes);
            place
        })
    }

    /// True if streams fill the journal, so that its next file is likely to be retained.
    pub(crate) fn is_streaming(&self) -> bool {
        let state = self.lock();
        let last = state.written.last();
        self.is_allowed.load(Ordering::Relaxed)
            && last.is_some_and(|file| file.follows_stream || file.has_much(state.options))
    }

    /// What a checkpoint whose last entry has this term may link; `None` if nothing.
    pub(crate) fn linkable(&self, dir: &DataDir, term: Term) -> Option<Linkable> {
        if !self.is_allowed.load(Ordering::Relaxed) {
            return None;
        }
        let state = self.lock();
        let options = state.options;
        let files = state.written.iter().filter(|it| it.is_linkable(options));
        let files: BTreeSet<u64> = files.map(|file| file.number).collect();
        drop(state);
        let has_space = || dir.free_bytes().is_ok_and(|free| !is_short(free, options));
        (!files.is_empty() && has_space()).then(|| Linkable {
            files,
            synced: self.synced.load(Ordering::Acquire),
            term,
            log_bytes_min: options.links.log_bytes_min,
        })
    }

    /// Keeps a journal file for a segment that is about to be created at `path`. False if the
    /// journal has given the file up.
    pub(crate) fn add(&self, file: u64, path: &Path) -> bool {
        let mut state = self.lock();
        let is_there = state.written.iter().any(|written| written.number == file);
        if is_there {
            let linked = state.linked.entry(file).or_default();
            linked.segments.insert(path.into(), None);
        }
        is_there
    }

    /// Notes that a checkpoint lists the segment at `path`.
    pub(crate) fn listed(&self, file: u64, path: PathBuf, segment: ListedLink) {
        let mut state = self.lock();
        let linked = state.linked.entry(file).or_default();
        linked.segments.insert(path, Some(segment));
    }

    /// Notes that the file at `path` was removed, if it was a linked segment. Blocks on the disk if
    /// it was the last one of a retained file.
    pub(crate) fn removed(&self, dir: &DataDir, path: &Path) {
        let name = path.file_name().and_then(|name| name.to_str());
        if let Some((_, file)) = name.and_then(linked::parse_name) {
            self.change(dir, file, |linked| drop(linked.segments.remove(path)));
        }
    }

    /// Notes that the journal is done with a file, which cannot be linked from now on. True if it
    /// has to be retained.
    pub(crate) fn end_file(&self, number: u64) -> bool {
        let mut state = self.lock();
        state.written.retain(|file| file.number != number);
        state.linked.contains_key(&number)
    }

    /// Notes that a file has got the name of a retained one. Blocks on the disk.
    pub(crate) fn retained(&self, dir: &DataDir, number: u64) {
        self.change(dir, number, |linked| linked.is_retained = true);
        let mut state = self.lock();
        state.cached.push_back(number);
        let is_over = state.cached.len() > CACHED_FILES_MAX;
        let oldest = state.cached.pop_front_if(|_| is_over);
        drop(state);
        if let Some(oldest) = oldest {
            // Best effort: the file may be gone, and the system drops pages by itself, too.
            let file = dir.disk().open(&retained_path(dir, oldest), OpenMode::Read);
            drop(file.and_then(|file| file.drop_cached()));
        }
    }

    /// Changes what is known of a file, and removes the file if nothing needs it any more.
    fn change(&self, dir: &DataDir, number: u64, change: impl FnOnce(&mut LinkedFile)) {
        let mut state = self.lock();
        let linked = state.linked.entry(number).or_default();
        change(linked);
        if !linked.is_retained || !linked.segments.is_empty() {
            return;
        }
        state.linked.remove(&number);
        drop(state);
        let path = retained_path(dir, number);
        if let Err(error) = dir.disk().remove(&path) {
            tracing::warn!(path = %path.display(), %error,
                "cannot remove a retained journal file; the next start does");
        }
    }

    /// True if any file is linked, so that one may become thin.
    pub(crate) fn has_any(&self) -> bool {
        let state = self.lock();
        state.linked.values().any(|it| !it.segments.is_empty())
    }

    /// Of the thin files whose segments should be copied now, the one with the least to copy.
    /// `free_bytes` is the space that is left for new messages.
    pub(crate) fn thinnest(&self, free_bytes: u64, now: Instant) -> Option<ThinFile> {
        let mut state = self.lock();
        let options = state.options;
        let is_urgent = is_short(free_bytes, options);
        let percent_min = match is_urgent {
            true => SHORT_LINKED_PERCENT_MIN,
            false => LINKED_PERCENT_MIN,
        };
        let bytes_min = options.file_bytes / 100 * percent_min;
        let thin = state
            .linked
            .values()
            .filter_map(|it| it.thin_bytes(bytes_min));
        let thin_for = match thin.count() > THIN_FILES_MAX {
            true => MANY_THIN_FOR,
            false => THIN_FOR,
        };
        let due = state.linked.iter_mut().filter_map(|(number, file)| {
            let bytes = file.thin_bytes(bytes_min)?;
            let since = *file.thin_since.get_or_insert(now);
            let is_due = since + thin_for <= now || is_urgent;
            let is_postponed = file.not_before.is_some_and(|at| now < at);
            (is_due && !is_postponed).then_some((bytes, *number))
        });
        let (linked_bytes, number) = due.min()?;
        let segment = state.linked.get(&number)?.segments.values().next()?;
        Some(ThinFile {
            number,
            linked_bytes,
            segment: segment.clone()?,
        })
    }

    /// Keeps `thinnest` from naming this file for a while.
    pub(crate) fn postpone(&self, number: u64, now: Instant) {
        if let Some(file) = self.lock().linked.get_mut(&number) {
            file.not_before = Some(now + POSTPONED_FOR);
        }
    }
}

impl WrittenFile {
    /// True if streams have half of what would make the whole file linkable.
    const fn has_much(&self, options: JournalOptions) -> bool {
        200 * self.stream_bytes >= options.links.stream_percent_min * options.file_bytes
    }

    /// True if streams have nearly filled the file so far, and are more than a short burst.
    const fn is_linkable(&self, options: JournalOptions) -> bool {
        100 * self.stream_bytes >= options.links.stream_percent_min * self.stream_end
            && (self.follows_stream || self.has_much(options))
    }
}

impl LinkedFile {
    /// Size of the segments, if it is below `bytes_min`, the file is retained, and all of them can
    /// be copied.
    fn thin_bytes(&self, bytes_min: u64) -> Option<u64> {
        let sizes = self.segments.values();
        let sizes = sizes.map(|segment| Some(segment.as_ref()?.bytes));
        let bytes = sizes.sum::<Option<u64>>()?;
        (self.is_retained && bytes < bytes_min).then_some(bytes)
    }
}

const fn is_short(free_bytes: u64, options: JournalOptions) -> bool {
    free_bytes / FREE_FILES_MIN < options.file_bytes
}

/// All linked segments, with the numbers of their journal files. Those that were set aside count,
/// too.
fn find_segments(dir: &DataDir) -> Result<Vec<(PathBuf, u64)>, DiskFailure> {
    let list = |directory: &Path| dir.names(directory).map(Option::unwrap_or_default);
    let shards = list(&dir.path().join("shards"))?;
    let shards = shards.iter().filter_map(|name| name.parse().ok());
    let shards = shards.map(|shard| files::directory(dir, ShardId::new(shard)));
    let mut found = Vec::new();
    for directory in shards.chain([dir.aside_path()]) {
        for name in list(&directory)? {
            found.extend(linked::source_in(&name).map(|file| (directory.join(&name), file)));
        }
    }
    Ok(found)
}
