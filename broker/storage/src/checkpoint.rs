//! The checkpoint of a shard: the engine's snapshot at an index, and the places of the message
//! bodies.
//!
//! `DIR/shards/ID/checkpoint-INDEX` is written as a whole beside the previous checkpoint, and
//! replaces it. The newest one counts. If it is damaged, that is an error: no older one is used
//! instead, because the journal no longer has the entries between the two.
//!
//! Payload, version 2: `length of the head 8 | head (postcard) | snapshot`. The head of version 1
//! had no members.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bytes::{Buf, Bytes};
use millrace_types::{LogId, LogIndex, ShardId, Term};
use serde::{Deserialize, Serialize};

use crate::data_dir::DataDir;
use crate::envelope::{self, Kind, Replacement};
use crate::error::{Action, Corruption, DiskFailure, OpenError, failed};
use crate::store::run::Run;

pub(crate) const CHECKPOINT: Kind = Kind {
    magic: *b"MRCHECKP",
    version: 2,
    // Snapshots hold metadata only, so this is far beyond what a node has memory for.
    payload_bytes_max: 1 << 36,
};
/// Offset of the payload in the file, for error messages.
const PAYLOAD_AT: u64 = 24;
const PREFIX: &str = "checkpoint-";

/// The last entry that a checkpoint includes, and the members of the shard at that entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Covered {
    /// Index of the last entry that is included.
    pub index: LogIndex,
    /// Term of that entry.
    pub term: Term,
    /// The members as the consensus encodes them. Empty if the checkpoint is of a version without
    /// members.
    pub members: Bytes,
}

/// A checkpoint that was read from the disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// How far the checkpoint reaches.
    pub covered: Covered,
    /// The encoded state of the engine.
    pub snapshot: Bytes,
    /// The list of bodies, for `Store::open`.
    pub manifest: Manifest,
}

/// Lists the bodies that a checkpoint includes, and where they are. A run takes about 25 bytes: a
/// hundred thousand queues with a few messages each take 3 MB, spread over the shards.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// Index of the checkpoint.
    pub(crate) index: LogIndex,
    /// Number of the next new segment. Segments from this number on belong to no checkpoint yet.
    pub(crate) next_segment: u64,
    /// In ascending order.
    pub(crate) segments: Vec<ListedSegment>,
    /// Segments without live data. They are removed after this checkpoint, so they may still exist.
    pub(crate) retired: Vec<u64>,
    /// The logs that have bodies on disk, in ascending order.
    pub(crate) logs: Vec<ListedLog>,
}

/// A log in a manifest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ListedLog {
    pub(crate) log: LogId,
    /// One past the last offset ever stored.
    pub(crate) end: u64,
    /// In ascending order.
    pub(crate) runs: Vec<Run>,
    /// Discarded ranges within the runs. Everything before the first run is discarded, too.
    pub(crate) discarded: Vec<(u64, u64)>,
}

/// A segment in a manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ListedSegment {
    pub(crate) number: u64,
    /// Size of the valid data.
    pub(crate) bytes: u64,
    /// The log to which the segment belongs; `None` if logs share it.
    pub(crate) owner: Option<LogId>,
}

#[derive(Serialize, Deserialize)]
struct Head {
    shard: ShardId,
    index: LogIndex,
    term: Term,
    members: Vec<u8>,
    manifest: Manifest,
}

/// The head of version 1.
#[cfg_attr(feature = "test-util", derive(Serialize))]
#[derive(Deserialize)]
struct HeadV1 {
    shard: ShardId,
    index: LogIndex,
    term: Term,
    manifest: Manifest,
}

impl From<HeadV1> for Head {
    fn from(head: HeadV1) -> Self {
        let HeadV1 {
            shard,
            index,
            term,
            manifest,
        } = head;
        Self {
            shard,
            index,
            term,
            members: Vec::new(),
            manifest,
        }
    }
}

impl Checkpoint {
    /// Reads the newest checkpoint of a shard; `None` if there is none. Removes older checkpoints
    /// and unfinished ones that a crash left.
    ///
    /// # Errors
    /// If the checkpoint is damaged or has a later format version, or if a disk operation fails.
    pub fn load(dir: &DataDir, shard: ShardId) -> Result<Option<Self>, OpenError> {
        let found = Self::find(dir, shard)?;
        clean_up(dir, shard, found.as_ref().map(|it| it.covered.index))?;
        Ok(found)
    }

    /// Like `load`, but changes no file.
    ///
    /// # Errors
    /// As `load`.
    pub fn find(dir: &DataDir, shard: ShardId) -> Result<Option<Self>, OpenError> {
        let (complete, _) = list(dir, &dir.shard_path(shard))?;
        let Some((index, path)) = complete.last() else {
            return Ok(None);
        };
        let found = match Self::read(dir, shard, path) {
            Err(_) if millrace_types::mutant!(DamagedCheckpointSkipped) => None,
            found => found?,
        };
        let Some(found) = found else {
            return Ok(None);
        };
        if found.covered.index != *index {
            return Err(corrupt(path, Corruption::Content));
        }
        Ok(Some(found))
    }

    /// Reads a checkpoint file of a shard; `None` if it does not exist.
    ///
    /// # Errors
    /// If the file is damaged or has a later format version, or if a disk operation fails.
    pub(crate) fn read(
        dir: &DataDir,
        shard: ShardId,
        path: &Path,
    ) -> Result<Option<Self>, OpenError> {
        let Some((version, mut payload)) = envelope::read(&**dir.disk(), path, CHECKPOINT)? else {
            return Ok(None);
        };
        let bytes = payload.len();
        let length = payload
            .try_get_u64_le()
            .map_err(|_| corrupt(path, Corruption::Length))?;
        let length = usize::try_from(length)
            .ok()
            .filter(|length| *length <= bytes - 8);
        let head = payload.split_to(length.ok_or_else(|| corrupt(path, Corruption::Length))?);
        let head = match version {
            1 => postcard::from_bytes::<HeadV1>(&head).map(Head::from),
            _ => postcard::from_bytes(&head),
        };
        let head = head.map_err(|_| corrupt(path, Corruption::Content))?;
        if head.shard != shard || !is_sound(&head.manifest) {
            return Err(corrupt(path, Corruption::Content));
        }
        let Head {
            index,
            term,
            members,
            manifest,
            ..
        } = head;
        let covered = Covered {
            index,
            term,
            members: members.into(),
        };
        Ok(Some(Self {
            covered,
            snapshot: payload,
            manifest,
        }))
    }
}

/// Removes unfinished checkpoints and those before `newest`. Creates the directory if needed.
pub(crate) fn clean_up(
    dir: &DataDir,
    shard: ShardId,
    newest: Option<LogIndex>,
) -> Result<(), DiskFailure> {
    let (disk, directory) = (dir.disk(), dir.shard_path(shard));
    disk.create_dir_all(&directory)
        .map_err(failed(Action::Create, &directory))?;
    let (_, incomplete) = list(dir, &directory)?;
    for path in incomplete {
        disk.remove(&path).map_err(failed(Action::Remove, &path))?;
    }
    let Some(index) = newest else {
        return Ok(());
    };
    // The process that wrote the checkpoint may have been killed before its name was durable.
    // It has to be durable before the older checkpoints are removed.
    disk.sync_dir(&directory)
        .map_err(failed(Action::Sync, &directory))?;
    remove_older(dir, shard, index)
}

fn corrupt(path: &Path, kind: Corruption) -> OpenError {
    let (path, at) = (path.into(), PAYLOAD_AT);
    OpenError::Corrupt { path, at, kind }
}

/// Checks that everything ascends, nothing overlaps and runs are within their segments, on which
/// other code relies.
pub(crate) fn is_sound(manifest: &Manifest) -> bool {
    let segments: BTreeMap<u64, u64> = manifest
        .segments
        .iter()
        .map(|segment| (segment.number, segment.bytes))
        .collect();
    let numbers = manifest.segments.iter().map(|segment| segment.number);
    let mut numbers = numbers.chain(manifest.retired.iter().copied());
    segments.len() == manifest.segments.len()
        && numbers.all(|number| number < manifest.next_segment)
        && manifest.logs.is_sorted_by(|one, other| one.log < other.log)
        && manifest.logs.iter().all(|log| {
            let within = |run: &Run| {
                let bytes = segments.get(&run.file);
                run.is_sound() && bytes.is_some_and(|bytes| run.bytes_end() <= *bytes)
            };
            log.runs.iter().all(within)
                && log.runs.is_sorted_by(|one, other| one.end <= other.first)
                && log.runs.last().is_none_or(|last| last.end <= log.end)
                && log.discarded.iter().all(|(start, end)| start < end)
        })
}

/// Prepares writing the checkpoint of a shard. `Replacement::step` does the work.
pub(crate) fn begin(
    dir: &DataDir,
    shard: ShardId,
    covered: Covered,
    manifest: Manifest,
    snapshot: Bytes,
) -> Replacement {
    let path = path(dir, shard, covered.index);
    write(&path, shard, covered, manifest, snapshot)
}

/// Path of the checkpoint at this index, whether it exists or not.
pub(crate) fn path(dir: &DataDir, shard: ShardId, index: LogIndex) -> PathBuf {
    let name = format!("{PREFIX}{:020}", index.get());
    dir.shard_path(shard).join(name)
}

/// Path for a file that is needed only while the process runs. `Checkpoint::load` removes it.
pub(crate) fn scratch_path(dir: &DataDir, shard: ShardId, name: &str) -> PathBuf {
    let name = format!("{PREFIX}{name}.{}", envelope::TEMPORARY);
    dir.shard_path(shard).join(name)
}

/// Prepares writing a checkpoint to any path.
pub(crate) fn write(
    path: &Path,
    shard: ShardId,
    covered: Covered,
    manifest: Manifest,
    snapshot: Bytes,
) -> Replacement {
    let Covered {
        index,
        term,
        members,
    } = covered;
    let head = Head {
        shard,
        index,
        term,
        members: members.into(),
        manifest,
    };
    let head = postcard::to_vec(&head).expect("plain data in memory encodes");
    let length = Bytes::copy_from_slice(&(head.len() as u64).to_le_bytes());
    Replacement::new(path, CHECKPOINT, vec![length, head.into(), snapshot])
}

/// Converts a checkpoint file to version 1.
#[cfg(feature = "test-util")]
pub(crate) fn as_version_1(file: &Bytes) -> Option<Bytes> {
    let mut payload = file.slice(usize::try_from(PAYLOAD_AT).ok()?..);
    let length = usize::try_from(payload.try_get_u64_le().ok()?).ok()?;
    let head: Head = postcard::from_bytes(&payload.split_to(length)).ok()?;
    let head = HeadV1 {
        shard: head.shard,
        index: head.index,
        term: head.term,
        manifest: head.manifest,
    };
    let head = postcard::to_vec(&head).ok()?;
    let length = Bytes::copy_from_slice(&(head.len() as u64).to_le_bytes());
    let kind = Kind {
        version: 1,
        ..CHECKPOINT
    };
    let parts = [length, head.into(), payload];
    let header = envelope::header(kind, &parts);
    Some([&header[..], &parts.concat()].concat().into())
}

/// Path of the checkpoint in force; `None` if there is none or the directory cannot be listed.
pub(crate) fn newest(dir: &DataDir, shard: ShardId) -> Option<PathBuf> {
    let (complete, _) = list(dir, &dir.shard_path(shard)).ok()?;
    complete.into_iter().next_back().map(|(_, path)| path)
}

/// Index of the checkpoint in force; `None` if there is none.
pub(crate) fn newest_index(dir: &DataDir, shard: ShardId) -> Result<Option<LogIndex>, DiskFailure> {
    let (complete, _) = list(dir, &dir.shard_path(shard))?;
    Ok(complete.last().map(|(index, _)| *index))
}

/// Removes checkpoints before `index`.
pub(crate) fn remove_older(
    dir: &DataDir,
    shard: ShardId,
    index: LogIndex,
) -> Result<(), DiskFailure> {
    let (complete, _) = list(dir, &dir.shard_path(shard))?;
    for (_, path) in complete.iter().filter(|(older, _)| *older < index) {
        dir.disk()
            .remove(path)
            .map_err(failed(Action::Remove, path))?;
    }
    Ok(())
}

/// Complete checkpoints, oldest first.
type Complete = Vec<(LogIndex, PathBuf)>;

/// Complete checkpoints and unfinished ones.
fn list(dir: &DataDir, directory: &Path) -> Result<(Complete, Vec<PathBuf>), DiskFailure> {
    let names = dir.names(directory)?.unwrap_or_default();
    let (mut complete, mut incomplete) = (Vec::new(), Vec::new());
    for name in names {
        let Some(number) = name.strip_prefix(PREFIX) else {
            continue;
        };
        if number.ends_with(envelope::TEMPORARY) {
            incomplete.push(directory.join(&name));
        } else if let Ok(number) = number.parse() {
            complete.push((LogIndex::new(number), directory.join(&name)));
        }
    }
    complete.sort_unstable();
    Ok((complete, incomplete))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::testing::open_dir;
    use crate::{Crash, Fault, FaultyDisk, MemoryDisk, Operation};

    #[test]
    fn a_checkpoint_that_was_loaded_once_stays_though_its_writer_was_killed() {
        let memory = MemoryDisk::new();
        let disk = FaultyDisk::new(Arc::new(memory.clone()));
        let dir = open_dir(&disk);
        let shard = ShardId::new(1);
        assert!(Checkpoint::load(&dir, shard).unwrap().is_none());
        let manifest = Manifest {
            index: LogIndex::new(7),
            ..Manifest::default()
        };
        let covered = Covered {
            index: manifest.index,
            ..Covered::default()
        };
        let mut file = begin(&dir, shard, covered, manifest, Bytes::new());
        disk.fail(Operation::SyncDir, Fault::Broken, 0, "shards");
        while file.step(&disk).is_ok() {}
        drop(dir);
        let load = || Checkpoint::load(&open_dir(&memory), shard).unwrap();
        // From now on the journal may drop the entries that the checkpoint includes.
        assert_eq!(load().unwrap().covered.index, LogIndex::new(7));

        memory.crash(Crash::DropAll);

        assert_eq!(load().unwrap().covered.index, LogIndex::new(7));
    }
}
