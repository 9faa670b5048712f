//! The keys of a cluster's objects. Every key is made here, from numbers and a checked cluster id.
//!
//! ```text
//! CLUSTER/backups/TIME/manifest           written last
//! CLUSTER/backups/TIME/packs              the packs that the backup needs
//! CLUSTER/backups/TIME/shard-N.state      the engine's snapshot
//! CLUSTER/backups/TIME/shard-N.outline    live offsets, and the chunks that have them
//! CLUSTER/packs/RUN-NUMBER                chunks of messages
//! CLUSTER/packs/RUN-NUMBER.damaged        no later backup may use that pack
//! CLUSTER/running/MARKER                  a backup that is being written
//! ```
//!
//! A listed key counts as ours only if it is spelled exactly as this module would spell it. All
//! other objects are never read or deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use millrace_types::{ShardId, Wall};
use serde::{Deserialize, Serialize};

use crate::hosted::millis;
use crate::marker::Marker;
use crate::name::{BackupTime, ClusterDirectory};
use crate::{BackupError, BackupName, Bucket};

/// Ends the key of the empty object that marks a pack as damaged.
const DAMAGED: &str = ".damaged";
/// The bits of an upload's id below those with its minute.
const RUN_RANDOM_BITS: u32 = 36;
const MINUTE_MS: u64 = 60_000;

/// Identifies a pack within a cluster. No id is used twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct PackId {
    /// The id of the upload that wrote it: its minute, and random bits.
    pub(crate) run: u64,
    pub(crate) number: u32,
}

impl PackId {
    pub(crate) const fn run_at(now: Wall, random: u64) -> u64 {
        ((now.as_millis() / MINUTE_MS) << RUN_RANDOM_BITS) | (random % (1 << RUN_RANDOM_BITS))
    }

    /// True if the pack is to be replaced. The packs of one upload get there between half of the
    /// age and all of it, so that no backup has to send them all. Version 0.3.0 chose ids at
    /// random, which makes its packs seem far from now.
    pub(crate) fn is_too_old(self, now: Wall, age_max: Duration) -> bool {
        let age = now
            .as_millis()
            .abs_diff((self.run >> RUN_RANDOM_BITS) * MINUTE_MS);
        age > millis(age_max) / 128 * u64::from(128 - self.number % 64)
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (run, number) = text.split_once('-')?;
        let (run, number) = (u64::from_str_radix(run, 16).ok()?, number.parse().ok()?);
        Some(Self { run, number }).filter(|id| id.to_string() == text)
    }
}

impl fmt::Display for PackId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:06}", self.run, self.number)
    }
}

/// An object in the directory of one backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Part {
    Manifest,
    PackList,
    State(ShardId),
    Outline(ShardId),
}

impl Part {
    fn parse(text: &str) -> Option<Self> {
        let part = match text {
            "manifest" => Self::Manifest,
            "packs" => Self::PackList,
            _ => match text.strip_prefix("shard-")?.split_once('.')? {
                (shard, "state") => Self::State(ShardId::new(shard.parse().ok()?)),
                (shard, _) => Self::Outline(ShardId::new(shard.parse().ok()?)),
            },
        };
        (part.to_string() == text).then_some(part)
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Manifest => f.write_str("manifest"),
            Self::PackList => f.write_str("packs"),
            Self::State(shard) => write!(f, "shard-{shard}.state"),
            Self::Outline(shard) => write!(f, "shard-{shard}.outline"),
        }
    }
}

impl BackupName {
    pub(crate) fn key(&self, part: Part) -> String {
        format!("{}/backups/{}/{part}", self.cluster, self.time)
    }
}

/// The sizes of the objects in the directory of one backup.
pub(crate) type PartSizes = BTreeMap<Part, u64>;

/// The sizes of packs.
pub(crate) type PackSizes = BTreeMap<PackId, u64>;

/// The packs of a cluster.
#[derive(Default)]
pub(crate) struct PackListing {
    pub(crate) sizes: PackSizes,
    /// The packs that are marked as damaged.
    pub(crate) damaged: BTreeSet<PackId>,
}

impl ClusterDirectory {
    pub(crate) fn backup(&self, time: BackupTime) -> BackupName {
        let cluster = self.clone();
        BackupName { cluster, time }
    }

    pub(crate) fn pack_key(&self, pack: PackId) -> String {
        format!("{self}/packs/{pack}")
    }

    pub(crate) fn damage_key(&self, pack: PackId) -> String {
        self.pack_key(pack) + DAMAGED
    }

    pub(crate) fn marker_key(&self, marker: &Marker) -> String {
        format!("{self}/running/{marker}")
    }

    /// Lists the directories of all backups, also of those that have no manifest.
    pub(crate) async fn list_backups(
        &self,
        bucket: &dyn Bucket,
    ) -> Result<BTreeMap<BackupTime, PartSizes>, BackupError> {
        let parse = |name: &str| {
            let (time, part) = name.split_once('/')?;
            Some((BackupTime::parse(time)?, Part::parse(part)?))
        };
        let mut backups = BTreeMap::<_, PartSizes>::new();
        for ((time, part), bytes) in listed(bucket, format!("{self}/backups"), parse).await? {
            backups.entry(time).or_default().insert(part, bytes);
        }
        Ok(backups)
    }

    pub(crate) async fn list_parts(
        &self,
        bucket: &dyn Bucket,
        time: BackupTime,
    ) -> Result<PartSizes, BackupError> {
        listed(bucket, format!("{self}/backups/{time}"), Part::parse).await
    }

    pub(crate) async fn list_packs(&self, bucket: &dyn Bucket) -> Result<PackListing, BackupError> {
        let parse = |name: &str| {
            let marked = name.strip_suffix(DAMAGED);
            Some((PackId::parse(marked.unwrap_or(name))?, marked.is_some()))
        };
        let mut packs = PackListing::default();
        for ((id, is_mark), bytes) in listed(bucket, format!("{self}/packs"), parse).await? {
            if is_mark {
                packs.damaged.insert(id);
            } else {
                packs.sizes.insert(id, bytes);
            }
        }
        Ok(packs)
    }

    pub(crate) async fn list_markers(
        &self,
        bucket: &dyn Bucket,
    ) -> Result<Vec<Marker>, BackupError> {
        let markers = listed(bucket, format!("{self}/running"), Marker::parse).await?;
        Ok(markers.into_keys().collect())
    }
}

/// The sizes of those objects below a directory whose names `parse` knows.
async fn listed<T: Ord>(
    bucket: &dyn Bucket,
    directory: String,
    parse: fn(&str) -> Option<T>,
) -> Result<BTreeMap<T, u64>, BackupError> {
    let objects = bucket.list(&directory).await?;
    let known = objects.into_iter().filter_map(|object| {
        let name = object.key.strip_prefix(&directory)?.strip_prefix('/')?;
        Some((parse(name)?, object.bytes))
    });
    Ok(known.collect())
}
