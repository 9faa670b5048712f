//! Deletes old backups, and then the objects that nothing needs. It takes no lock: it may run
//! beside a backup or another prune, and be killed at any point.
//!
//! The order is what makes it safe:
//!
//! 1. List. Only what this first listing has can be deleted.
//! 2. Delete the manifests of old backups, and expired markers.
//! 3. List the markers, and then the manifests again, until no new manifest has appeared.
//! 4. Delete what none of those needs.
//!
//! A backup writes its marker before any other object and before it checks that its base exists,
//! and removes it after its manifest. So step 3 sees its marker or its manifest; or else it began
//! after step 2, and has a base that stays.

mod retention;

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use millrace_host::Host;
use millrace_types::mutant;

use crate::hosted::{off_thread, wall};
use crate::layout::{PackListing, Part};
use crate::listing::{SMALL_REQUESTS_IN_FLIGHT, Survey, with_manifest};
use crate::marker::Marker;
use crate::name::{BackupTime, ClusterDirectory};
use crate::object::{OBJECT_BYTES_MAX, fetch};
use crate::pack_list::PackList;
use crate::{BackupError, BackupName, Bucket};

/// How often step 3 is repeated while backups keep finishing.
const LISTINGS_MAX: usize = 4;
/// Lists of packs that are read at a time.
const LISTS_IN_FLIGHT: usize = 4;

/// What to prune.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PruneOptions {
    /// The backups that may go.
    pub scope: PruneScope,
    /// Complete backups that stay of a series. 0 keeps all, and removes only leftovers.
    pub keep_last: u32,
    /// Whether to delete.
    pub mode: PruneMode,
}

/// The backups that pruning may delete. Only `Named` deletes one of another founding than that of
/// the latest backup, or the last one that has the messages of a lost shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PruneScope {
    /// The old ones of each series.
    EachSeries,
    /// The old ones of this series.
    Series(String),
    /// The old ones of this backup's series and founding.
    SeriesOf(BackupName),
    /// Exactly these.
    Named(Vec<BackupName>),
}

/// Whether pruning deletes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PruneMode {
    /// It deletes.
    Delete,
    /// It only says what it would delete.
    DryRun,
}

/// What was pruned, or would be.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pruned {
    /// The backups that were removed, oldest first.
    pub removed: Vec<BackupName>,
    /// The backups that stay, oldest first, without those whose manifests cannot be read.
    pub kept: Vec<BackupName>,
    /// The backups in `kept` that go only by name, each with the reason.
    pub protected: Vec<(BackupName, String)>,
    /// Number of deleted objects.
    pub objects: u64,
    /// Their size.
    pub bytes: u64,
    /// Damage that was found, and what stays because of it. Sentences for people.
    pub warnings: Vec<String>,
}

/// Prunes the backups of one cluster. A backup that is found damaged does not count towards
/// `keep_last`. One whose manifest cannot be read is never deleted, nor a pack that it may need.
///
/// # Errors
/// If the bucket fails. Some objects may have been deleted, and every listed backup is whole.
pub async fn prune(
    host: &Arc<dyn Host>,
    bucket: &Arc<dyn Bucket>,
    cluster: &str,
    options: PruneOptions,
) -> Result<Pruned, BackupError> {
    let cluster = ClusterDirectory::of(cluster).ok_or_else(|| BackupError::bad_cluster(cluster))?;
    // Markers come last: a backup that the survey has and whose marker is gone is final.
    let survey = Survey::of(bucket, &cluster).await?;
    let packs = cluster.list_packs(&**bucket).await?;
    let mut expired = cluster.list_markers(&**bucket).await?;
    let now = wall(host);
    expired.retain(|marker| marker.has_expired(now, survey.sequence_latest()));
    let mut pruning = Pruning {
        host,
        bucket,
        cluster,
        options,
        survey,
        unneeded: packs,
        expired,
        pruned: Pruned::default(),
    };
    pruning.retire().await?;
    pruning.sweep().await?;
    Ok(pruning.pruned)
}

struct Pruning<'a> {
    host: &'a Arc<dyn Host>,
    bucket: &'a Arc<dyn Bucket>,
    cluster: ClusterDirectory,
    options: PruneOptions,
    survey: Survey,
    /// The packs of the first listing, less those that `sweep` has found to be needed.
    unneeded: PackListing,
    expired: Vec<Marker>,
    pruned: Pruned,
}

/// What has to stay.
#[derive(Default)]
struct Holders {
    /// Backups with a manifest, and bases of running ones.
    backups: BTreeSet<BackupTime>,
    running: BTreeSet<Marker>,
}

impl Pruning<'_> {
    /// Deletes the manifests of old backups, oldest first, and the expired markers.
    async fn retire(&mut self) -> Result<(), BackupError> {
        for (name, error) in &self.survey.unreadable {
            let warning = format!("{name} stays until its directory is deleted: {error}");
            self.pruned.warnings.push(warning);
        }
        let old = self.choose_old().await?;
        let names = self.survey.readable.iter().map(|(name, _)| name.clone());
        (self.pruned.removed, self.pruned.kept) = names.partition(|name| old.contains(name));

        let mut objects = Vec::new();
        for name in &self.pruned.removed {
            let bytes = self.survey.directories[&name.time][&Part::Manifest];
            objects.push((name.key(Part::Manifest), bytes));
        }
        for marker in &self.expired {
            objects.push((self.cluster.marker_key(marker), 0));
        }
        self.delete(objects).await
    }

    /// Deletes the packs and directories of the first listing that nothing needs.
    async fn sweep(&mut self) -> Result<(), BackupError> {
        let Some(holders) = self.holders().await? else {
            let warning = "no pack was deleted, because backups keep finishing; prune again";
            self.pruned.warnings.push(warning.into());
            return Ok(());
        };
        let listed = self.unneeded.sizes.clone();
        self.keep_needed(&holders).await?;
        let mut objects = Vec::new();
        for (pack, bytes) in &self.unneeded.sizes {
            objects.push((self.cluster.pack_key(*pack), *bytes));
        }
        for (time, parts) in &self.survey.directories {
            let is_running = holders.running.iter().any(|marker| marker.time == *time);
            if !is_running && !holders.backups.contains(time) {
                let name = self.cluster.backup(*time);
                let parts = parts.iter().filter(|(part, _)| **part != Part::Manifest);
                objects.extend(parts.map(|(part, bytes)| (name.key(*part), *bytes)));
            }
        }
        for pack in &self.unneeded.damaged {
            if self.unneeded.sizes.contains_key(pack) || !listed.contains_key(pack) {
                objects.push((self.cluster.damage_key(*pack), 0));
            }
        }
        self.delete(objects).await
    }

    /// Lists what has to stay; `None` if each listing had a new backup.
    async fn holders(&self) -> Result<Option<Holders>, BackupError> {
        let mut seen = BTreeSet::from_iter(with_manifest(&self.survey.directories));
        let mut holders = Holders::default();
        for _ in 0..LISTINGS_MAX {
            let mut markers = self.cluster.list_markers(&**self.bucket).await?;
            let directories = self.cluster.list_backups(&**self.bucket).await?;
            let mut backups = BTreeSet::from_iter(with_manifest(&directories));
            if self.options.mode == PruneMode::DryRun {
                markers.retain(|marker| !self.expired.contains(marker));
                for name in &self.pruned.removed {
                    backups.remove(&name.time);
                }
            }
            let is_settled = backups.is_subset(&seen);
            seen.extend(&backups);
            backups.extend(markers.iter().filter_map(|marker| marker.base));
            holders.backups.extend(backups);
            holders.running.extend(markers);
            if is_settled {
                return Ok(Some(holders));
            }
        }
        Ok(None)
    }

    /// Takes the packs that the holders need, or may need, out of `unneeded`.
    async fn keep_needed(&mut self, holders: &Holders) -> Result<(), BackupError> {
        let runs: BTreeSet<u64> = holders.running.iter().map(|marker| marker.run).collect();
        self.unneeded
            .sizes
            .retain(|pack, _| !runs.contains(&pack.run));
        let is_later = |error: &BackupError| matches!(error, BackupError::LaterFormat { .. });
        if let Some((name, error)) = self.survey.unreadable.iter().find(|(_, why)| is_later(why)) {
            let (name, error) = (name.clone(), error.clone());
            self.keep_all(&name, &error);
        }
        let mut reads = Vec::new();
        for time in holders.backups.iter().rev() {
            let (host, bucket) = (Arc::clone(self.host), Arc::clone(self.bucket));
            let name = self.cluster.backup(*time);
            reads.push(async move { (read_list(&host, &*bucket, &name).await, name) }.boxed());
        }
        let mut reads = stream::iter(reads).buffered(LISTS_IN_FLIGHT);
        while !self.unneeded.sizes.is_empty()
            && let Some((list, name)) = reads.next().await
        {
            match list {
                Ok(mut list) => {
                    if mutant!(NeededPackPruned) {
                        let run = list.run;
                        list.packs.retain(|pack| pack.id.run == run);
                    }
                    self.unneeded
                        .sizes
                        .retain(|pack, _| list.find(*pack).is_none());
                }
                Err(error) if error.is_transient() => return Err(error),
                Err(error) => self.keep_all(&name, &error),
            }
        }
        Ok(())
    }

    fn keep_all(&mut self, name: &BackupName, error: &BackupError) {
        self.unneeded.sizes.clear();
        let warning = format!("no pack was deleted, because {name} may need any: {error}");
        self.pruned.warnings.push(warning);
    }

    /// Deletes objects, which are given with their sizes.
    async fn delete(&mut self, objects: Vec<(String, u64)>) -> Result<(), BackupError> {
        self.pruned.objects += objects.len() as u64;
        self.pruned.bytes += objects.iter().map(|(_, bytes)| bytes).sum::<u64>();
        if self.options.mode == PruneMode::DryRun {
            return Ok(());
        }
        let keys = objects.into_iter().map(|(key, _)| key).collect();
        delete_all(self.bucket, keys).await
    }
}

/// Deletes objects, several at a time. Stops at the first error.
pub(crate) async fn delete_all(
    bucket: &Arc<dyn Bucket>,
    keys: Vec<String>,
) -> Result<(), BackupError> {
    let bucket = Arc::clone(bucket);
    let deletes = keys.into_iter().map(move |key| {
        let bucket = Arc::clone(&bucket);
        async move { bucket.delete(&key).await }
    });
    let deletes = stream::iter(deletes).buffer_unordered(SMALL_REQUESTS_IN_FLIGHT);
    Ok(deletes.boxed().try_collect::<()>().await?)
}

/// Reads a list of packs without its manifest.
async fn read_list(
    host: &Arc<dyn Host>,
    bucket: &dyn Bucket,
    name: &BackupName,
) -> Result<PackList, BackupError> {
    let content = fetch(bucket, &name.key(Part::PackList), OBJECT_BYTES_MAX).await?;
    let name = name.clone();
    off_thread(host, move || PackList::decode(&name, &content)).await
}
