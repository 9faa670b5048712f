//! Names and numbers of the files that an import writes.
//!
//! The segments of a snapshot are in the same directory as those of the shard, with numbers of a
//! later era that the state in force never reaches. They need no renaming when they come into
//! force, and cannot be confused with others. Numbers of an earlier era than that of a checkpoint's
//! next segment belong to a state that a snapshot has replaced, unless the checkpoint lists them.

use std::path::PathBuf;

use millrace_types::{LogIndex, ShardId};

use crate::data_dir::DataDir;
use crate::error::{Action, DiskFailure, failed};
use crate::store::{Store, files, segment};

/// Number of segments in an era: more than a shard ever writes, and few enough for as many eras.
const ERA: u64 = 1 << 32;
/// The sender's checkpoint as it arrives. The file exists as long as the import does, and its name
/// is durable before the first segment is written.
const ARRIVING: &str = "incoming";
/// Beginning of the name of the checkpoint that will be in force.
const READY: &str = "incoming-";

/// The first number of the era to which a number belongs.
pub(crate) const fn era_of(number: u64) -> u64 {
    number & !(ERA - 1)
}

/// The first number for the segments of an import. `next` is the next number of the state in force.
pub(crate) const fn staged_from(next: u64) -> u64 {
    era_of(next) + ERA
}

/// Path of the sender's checkpoint as it arrives.
pub(super) fn arriving(dir: &DataDir, shard: ShardId) -> PathBuf {
    dir.shard_path(shard).join(ARRIVING)
}

/// Path of the checkpoint that will be in force.
pub(super) fn ready(dir: &DataDir, shard: ShardId, index: LogIndex) -> PathBuf {
    let name = format!("{READY}{:020}", index.get());
    dir.shard_path(shard).join(name)
}

/// True if an import has begun and its files were not removed yet.
pub(crate) fn is_importing(dir: &DataDir, shard: ShardId) -> Result<bool, DiskFailure> {
    Ok(names(dir, shard)?.iter().any(|name| name == ARRIVING))
}

/// Removes the files of imports, except their segments, which have to be removed before.
pub(crate) fn clean(dir: &DataDir, shard: ShardId) -> Result<(), DiskFailure> {
    for name in names(dir, shard)? {
        if name == ARRIVING || name.starts_with(READY) {
            let path = dir.shard_path(shard).join(name);
            let removed = dir.disk().remove(&path);
            removed.map_err(failed(Action::Remove, &path))?;
        }
    }
    Ok(())
}

/// The numbers of the segments that imports have written beside a store, in ascending order.
pub(super) fn staged_segments(store: &Store) -> Result<Vec<u64>, DiskFailure> {
    let directory = files::directory(&store.dir, store.shard);
    let names = store.dir.disk().list(&directory);
    let names = names.map_err(failed(Action::List, &directory))?;
    let from = staged_from(store.next_segment());
    let numbers = names.iter().filter_map(|name| segment::parse_name(name));
    Ok(numbers.filter(|number| *number >= from).collect())
}

/// Removes these segments for good, except those in `kept`, which ascends.
pub(super) fn remove_segments(store: &Store, kept: &[u64]) -> Result<(), DiskFailure> {
    let (disk, directory) = (store.dir.disk(), files::directory(&store.dir, store.shard));
    let mut numbers = staged_segments(store)?;
    numbers.retain(|number| kept.binary_search(number).is_err());
    if numbers.is_empty() {
        return Ok(());
    }
    for number in numbers {
        let path = directory.join(segment::name(number));
        disk.remove(&path).map_err(failed(Action::Remove, &path))?;
    }
    let synced = disk.sync_dir(&directory);
    synced.map_err(failed(Action::Sync, &directory))
}

fn names(dir: &DataDir, shard: ShardId) -> Result<Vec<String>, DiskFailure> {
    let directory = dir.shard_path(shard);
    let names = dir.disk().list(&directory);
    names.map_err(failed(Action::List, &directory))
}
