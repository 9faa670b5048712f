//! Makes a backup: the cut, the marker, the increment, and the manifest last.
//!
//! The order of the requests is the other half of the protocol in `prune`: the marker is written
//! before the base is checked, and looked at again before and after the manifest is written.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use millrace_host::Host;
use millrace_types::{ShardId, Wall};

use crate::hosted::{millis, off_thread, random, wall};
use crate::layout::{PackId, PackSizes, Part};
use crate::listing::{Survey, read_manifest};
use crate::marker::Marker;
use crate::name::{BackupTime, ClusterDirectory};
use crate::pack_list::PackList;
use crate::plan::{ShardBase, ShardPlan};
use crate::prune::delete_all;
use crate::scrub::Scrub;
use crate::source::Source;
use crate::upload::Upload;
use crate::{BACKUP_FORMAT, Backup, BackupError, BackupManifest, BackupName, Bucket};
use crate::{Progress, Stage};

/// Upper bound of a timeout. A killed upload keeps its packs in the bucket for so long.
pub const BACKUP_TIMEOUT_MAX: Duration = Duration::from_hours(30 * 24);

/// How long a failed backup tries to delete what it has written. Pruning deletes the rest.
const CLEANUP_WAIT_MAX: Duration = Duration::from_secs(5);
const PACK_TARGET_MAX: u64 = 64 << 20;

/// How to make a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TakeOptions {
    /// The series that the backup is pruned with.
    pub series: String,
    /// How many backups the series keeps, for other series to know; 0 for all.
    pub keep_last: u32,
    /// No pack of an earlier backup is used beyond this age.
    pub pack_age_max: Duration,
    /// Send everything, and use no pack of an earlier backup.
    pub full: bool,
    /// Upper bound for the average rate of the upload; 0 for none.
    pub bytes_per_second_max: u64,
    /// The backup fails after this time, at most [`BACKUP_TIMEOUT_MAX`].
    pub timeout: Duration,
    /// A pack ends when it has this size, at most 64 MiB. Four are in memory at a time.
    pub pack_bytes: u64,
    /// A chunk ends when it has this size, at most that of a pack.
    pub chunk_bytes: u64,
}

impl Default for TakeOptions {
    fn default() -> Self {
        Self {
            series: "default".into(),
            keep_last: 0,
            // Lifecycle rules seldom archive an object before 30 days.
            pack_age_max: Duration::from_hours(14 * 24),
            full: false,
            bytes_per_second_max: 0,
            timeout: Duration::from_hours(6),
            pack_bytes: 16 << 20,
            chunk_bytes: 1 << 20,
        }
    }
}

/// A backup that is complete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Taken {
    /// `CLUSTER-ID/TIME`.
    pub name: BackupName,
    /// It has everything that was acknowledged before this time.
    pub moment: Wall,
    /// How long the shards took no commands, for the moment.
    pub pause: Duration,
    /// Its size, with what it shares with earlier backups.
    pub bytes: u64,
    /// The part of `bytes` that was uploaded.
    pub bytes_sent: u64,
    /// The backup with which it shares packs.
    pub base: Option<BackupName>,
    /// Names the queues and topics whose messages it lacks.
    pub missing: Option<String>,
}

/// A backup before it has a name.
pub struct Taking<'a> {
    host: &'a Arc<dyn Host>,
    bucket: &'a Arc<dyn Bucket>,
    cluster: ClusterDirectory,
    options: TakeOptions,
    progress: &'a Progress,
}

impl<'a> Taking<'a> {
    /// Brings the options within their bounds.
    ///
    /// # Errors
    /// If the id of the cluster cannot name a directory.
    pub fn new(
        host: &'a Arc<dyn Host>,
        bucket: &'a Arc<dyn Bucket>,
        cluster: &str,
        mut options: TakeOptions,
        progress: &'a Progress,
    ) -> Result<Self, BackupError> {
        options.timeout = options.timeout.min(BACKUP_TIMEOUT_MAX);
        options.pack_bytes = options.pack_bytes.clamp(1, PACK_TARGET_MAX);
        options.chunk_bytes = options.chunk_bytes.clamp(1, options.pack_bytes);
        let directory = ClusterDirectory::of(cluster);
        Ok(Self {
            host,
            bucket,
            cluster: directory.ok_or_else(|| BackupError::bad_cluster(cluster))?,
            options,
            progress,
        })
    }

    /// Makes the backup. `known` are the names of the backups that may be the base. `cut` is
    /// awaited only after the bucket has answered.
    ///
    /// # Errors
    /// If the bucket or the source fails, or the time is up.
    pub async fn run(
        self,
        known: &[String],
        cut: impl Future<Output = Result<Source, BackupError>>,
    ) -> Result<Taken, BackupError> {
        let (begun, timeout) = (self.host.now(), self.options.timeout);
        let left = || timeout.saturating_sub(self.host.now().saturating_duration_since(begun));
        let late = || BackupError::TimedOut {
            seconds: timeout.as_secs(),
        };
        // The bucket comes first, so that one that does not work costs the clients nothing.
        let prepared = self.progress.unless_cancelled(Box::pin(async {
            let survey = Survey::of(self.bucket, &self.cluster).await?;
            let base = self.base(&survey, known);
            let scrub = match &base {
                Some(base) => Scrub::of(base, &self.options).await?,
                None => Scrub::default(),
            };
            let markers = self.cluster.list_markers(&**self.bucket).await?;
            Ok((survey, base, scrub, markers, cut.await?))
        }));
        let prepared = self.host.within(timeout, prepared).await;
        let (survey, base, scrub, markers, mut source) = prepared.ok_or_else(late)??;
        source.provenance.first_moment = source.moment;
        source.provenance.complete(&self.options, &survey, known);
        let (moment, pause) = (source.moment, source.pause);
        self.progress.change(|now| {
            (now.stage, now.moment, now.pause) = (Stage::Uploading, Some(moment), pause);
        });

        let base = base.filter(|it| it.manifest().feature_level <= source.feature_level);
        let marker = Marker {
            time: free_time(moment, &survey, &markers)?,
            run: PackId::run_at(wall(self.host), random(self.host)?),
            // A manifest that cannot be read now may have a later number than all others.
            sequence: (survey.sequence_latest()).saturating_add(1 + survey.unreadable.len() as u64),
            deadline: BackupTime::at(wall(self.host).plus_millis(millis(left()))),
            base: base.as_ref().map(|base| base.name().time),
        };
        let upload = self.upload(&marker);
        let shards: Vec<ShardId> = source.shards.iter().map(|it| it.outline().shard).collect();
        let written = Box::pin(write(&upload, &marker, base, &scrub, source));
        let written = self
            .host
            .within(left(), self.progress.unless_cancelled(written));
        let manifest = match written.await.unwrap_or_else(|| Err(late())) {
            Ok(manifest) => manifest,
            Err(error) => {
                clean_up(&upload, &marker, &shards).await;
                return Err(error);
            }
        };
        commit(&upload, &marker, &manifest).await?;
        Ok(Taken {
            name: upload.name,
            moment,
            pause,
            bytes: manifest.bytes,
            bytes_sent: manifest.bytes_sent,
            missing: manifest.missing(),
            base: manifest.base.and_then(|base| base.parse().ok()),
        })
    }

    /// The latest backup that this history has made. Another history of the same cluster, such as
    /// one from before a disk was put back, has other messages at the same offsets.
    fn base(&self, survey: &Survey, known: &[String]) -> Option<Backup> {
        let (name, manifest) = survey.readable.iter().rev().find(|(name, manifest)| {
            !self.options.full
                && known.contains(&manifest.name)
                && survey.check_parts(name, manifest).is_ok()
        })?;
        let (name, manifest) = (name.clone(), manifest.clone());
        Some(Backup::new(self.host, self.bucket, name, manifest))
    }

    fn upload(&self, marker: &Marker) -> Upload<'_> {
        Upload {
            host: self.host,
            bucket: self.bucket,
            progress: self.progress,
            options: &self.options,
            name: self.cluster.backup(marker.time),
            run: marker.run,
            started: self.host.now(),
            packs: 0.into(),
            paced: 0.into(),
        }
    }
}

/// The first time from the moment on that no backup has, finished or not.
fn free_time(moment: Wall, survey: &Survey, markers: &[Marker]) -> Result<BackupTime, BackupError> {
    let taken = (survey.directories.len() + markers.len()) as u64;
    let mut times = (0..=taken).map(|later| BackupTime::at(moment.plus_millis(later)));
    let free = times.find(|time| {
        !survey.directories.contains_key(time) && markers.iter().all(|other| other.time != *time)
    });
    free.ok_or_else(|| BackupError::Internal("the clock is beyond the year 9999".into()))
}

/// Writes all objects but the manifest, and checks that they are all there.
async fn write(
    upload: &Upload<'_>,
    marker: &Marker,
    base: Option<Backup>,
    scrub: &Scrub,
    source: Source,
) -> Result<BackupManifest, BackupError> {
    let (bucket, name) = (&**upload.bucket, &upload.name);
    let marker_key = name.cluster.marker_key(marker);
    bucket.put(&marker_key, vec![Bytes::new()]).await?;
    let plans = plan(upload, base.as_ref(), scrub, &source).await?;
    let is_increment = plans.iter().any(|plan| !plan.packs.is_empty());
    let to_send = plans.iter().map(|plan| plan.bytes_to_send).sum();
    upload.progress.change(|now| now.bytes_total = to_send);

    let (mut shards, mut packs) = (Vec::new(), Vec::new());
    for (shard, plan) in source.shards.into_iter().zip(plans) {
        let (shard, needed) = upload.shard(shard, plan).await?;
        shards.push(shard);
        packs.extend(needed);
    }
    packs.sort_by_key(|pack| pack.id);
    let (time, run) = (name.time(), upload.run);
    let list = PackList { time, run, packs };
    let mut manifest = BackupManifest {
        format: BACKUP_FORMAT,
        name: name.to_string(),
        sequence: marker.sequence,
        moment: source.moment,
        cut: source.cut,
        version: env!("CARGO_PKG_VERSION").into(),
        feature_level: source.feature_level,
        base: base
            .filter(|_| is_increment)
            .map(|it| it.name().to_string()),
        bytes: list.bytes(),
        bytes_sent: 0,
        provenance: Some(source.provenance),
        checked_until: scrub.checked_until.map(|it| it.to_string()),
        packs: upload.part(Part::PackList, list.encode().into()).await?,
        shards,
    };
    let own: u64 = manifest.parts().iter().map(|(_, facts)| facts.bytes).sum();
    let sent = list.packs.iter().filter(|pack| pack.id.run == run);
    manifest.bytes_sent = own + sent.map(|pack| u64::from(pack.bytes)).sum::<u64>();
    manifest.bytes += own;
    upload.progress.change(|now| now.bytes_total = 0);

    // What a reader would refuse is not written.
    BackupManifest::decode(name, &manifest.encode())?;
    let packs = name.cluster.list_packs(bucket).await?;
    let parts = name.cluster.list_parts(bucket, name.time).await?;
    check_marker(bucket, &marker_key).await?;
    list.check_trusted(name, &packs)?;
    manifest.check_parts(name, &parts)?;
    Ok(manifest)
}

/// Plans each shard. What the base has lost is sent anew.
async fn plan(
    upload: &Upload<'_>,
    base: Option<&Backup>,
    scrub: &Scrub,
    source: &Source,
) -> Result<Vec<ShardPlan>, BackupError> {
    let bucket = &**upload.bucket;
    let mut usable = None;
    // The marker protects the base only if that was not pruned before the marker was written.
    if let Some(base) = base
        && unless_damaged(read_manifest(bucket, base.name()).await)?.is_some()
    {
        let mut listed = upload.name.cluster.list_packs(bucket).await?.sizes;
        listed.retain(|pack, _| scrub.fit.contains(pack));
        usable = Some((base, listed));
    }
    let mut plans = Vec::new();
    for shard in &source.shards {
        let mut earlier = None;
        if let Some((base, listed)) = &usable
            && !shard.outline().logs.is_empty()
            && shard.continues(base.manifest().cut)
        {
            earlier = unless_damaged(shard_base(base, shard.outline().shard, listed).await)?;
        }
        let (shard, chunk_bytes) = (Arc::clone(shard), upload.options.chunk_bytes);
        let plan = move || {
            Ok(ShardPlan::new(
                shard.outline(),
                earlier.as_ref(),
                chunk_bytes,
            ))
        };
        plans.push(off_thread(upload.host, plan).await?);
    }
    Ok(plans)
}

async fn shard_base(
    base: &Backup,
    shard: ShardId,
    listed: &PackSizes,
) -> Result<ShardBase, BackupError> {
    let (list, index) = (base.pack_list().await?, base.index(shard).await?);
    let packs = index.packs.iter().map(|id| list.find(*id).copied());
    let packs = packs.map(|pack| pack.filter(|pack| pack.is_in(listed)));
    let packs = packs.collect();
    Ok(ShardBase { index, packs })
}

pub(crate) fn unless_damaged<T>(read: Result<T, BackupError>) -> Result<Option<T>, BackupError> {
    match read {
        Err(error) if error.is_transient() => Err(error),
        read => Ok(read.ok()),
    }
}

/// Writes the manifest, and removes the marker.
async fn commit(
    upload: &Upload<'_>,
    marker: &Marker,
    manifest: &BackupManifest,
) -> Result<(), BackupError> {
    let bucket = &**upload.bucket;
    let key = upload.name.key(Part::Manifest);
    let marker_key = upload.name.cluster.marker_key(marker);
    // After an error the manifest may still appear, so the marker and all else stay.
    bucket.put(&key, vec![manifest.encode().into()]).await?;
    // Pruning deletes an expired marker first, and looks for manifests then. So either it has seen
    // this manifest, or the marker is gone by now.
    if let Err(error @ BackupError::Unprotected { .. }) = check_marker(bucket, &marker_key).await {
        bucket.delete(&key).await?;
        return Err(error);
    }
    // A marker that stays does no harm, and expires.
    bucket.delete(&marker_key).await.ok();
    Ok(())
}

async fn check_marker(bucket: &dyn Bucket, key: &str) -> Result<(), BackupError> {
    match bucket.get(key, None).await.map_err(BackupError::from) {
        Err(BackupError::Missing { .. }) => Err(BackupError::Unprotected { key: key.into() }),
        read => read.map(drop),
    }
}

/// Tries to delete the objects of a backup that has failed before its manifest.
async fn clean_up(upload: &Upload<'_>, marker: &Marker, shards: &[ShardId]) {
    let name = &upload.name;
    let mut keys = vec![name.cluster.marker_key(marker), name.key(Part::PackList)];
    for shard in shards {
        keys.extend([Part::State(*shard), Part::Outline(*shard)].map(|part| name.key(part)));
    }
    keys.extend(upload.pack_keys());
    let deleted = delete_all(upload.bucket, keys);
    // The error that matters is the first one.
    drop(upload.host.within(CLEANUP_WAIT_MAX, deleted).await);
}
