//! Finds the backups in a bucket. A backup exists from the moment at which its manifest does.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::{FutureExt as _, StreamExt as _, stream};
use millrace_host::Host;
use millrace_types::FEATURE_LEVEL;

use crate::layout::{Part, PartSizes};
use crate::lineage::{check_one_founding, last_in_line};
use crate::manifest::MANIFEST_BYTES_MAX;
use crate::name::{BackupTime, ClusterDirectory};
use crate::object::fetch;
use crate::{Backup, BackupError, BackupManifest, BackupName, Bucket};

/// Small requests at a time.
pub(crate) const SMALL_REQUESTS_IN_FLIGHT: usize = 16;

const LATEST: &str = "latest";

/// A backup in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// `CLUSTER-ID/TIME`.
    pub name: BackupName,
    /// The manifest, or why the backup cannot be used: the manifest is damaged or of a later
    /// format, or another object in its directory is missing or cut. Packs are not looked at.
    pub manifest: Result<BackupManifest, BackupError>,
}

/// The backups of one cluster.
pub(crate) struct Survey {
    /// All directories, also those without a manifest.
    pub(crate) directories: BTreeMap<BackupTime, PartSizes>,
    /// The backups whose manifests could be read, oldest first.
    pub(crate) readable: Vec<(BackupName, BackupManifest)>,
    /// The others, by time.
    pub(crate) unreadable: Vec<(BackupName, BackupError)>,
}

impl Survey {
    pub(crate) async fn of(
        bucket: &Arc<dyn Bucket>,
        cluster: &ClusterDirectory,
    ) -> Result<Self, BackupError> {
        let directories = cluster.list_backups(&**bucket).await?;
        let mut reads = Vec::new();
        for time in with_manifest(&directories) {
            let (bucket, name) = (Arc::clone(bucket), cluster.backup(time));
            reads.push(async move { (read_manifest(&*bucket, &name).await, name) }.boxed());
        }
        let mut reads = stream::iter(reads).buffered(SMALL_REQUESTS_IN_FLIGHT);
        let (mut readable, mut unreadable) = (Vec::new(), Vec::new());
        while let Some((manifest, name)) = reads.next().await {
            match manifest {
                Ok(manifest) => readable.push((name, manifest)),
                // It was pruned since the listing.
                Err(BackupError::Missing { .. }) => {}
                Err(error) if error.is_transient() => return Err(error),
                Err(error) => unreadable.push((name, error)),
            }
        }
        readable.sort_by_key(|(name, manifest)| (manifest.sequence, name.time));
        Ok(Self {
            directories,
            readable,
            unreadable,
        })
    }

    pub(crate) fn sequence_latest(&self) -> u64 {
        let latest = self.readable.last();
        latest.map_or(0, |(_, manifest)| manifest.sequence)
    }

    /// Checks the sizes of the objects beside a manifest.
    pub(crate) fn check_parts(
        &self,
        name: &BackupName,
        manifest: &BackupManifest,
    ) -> Result<(), BackupError> {
        manifest.check_parts(name, &self.directories[&name.time])
    }

    /// The readable backups in their order, and each of the others behind the last readable one
    /// that has an earlier time.
    pub(crate) fn into_order(self) -> Vec<(BackupName, Result<BackupManifest, BackupError>)> {
        let mut unreadable = self.unreadable;
        let mut all = Vec::new();
        for (name, manifest) in self.readable.into_iter().rev() {
            while let Some((name, error)) = unreadable.pop_if(|(other, _)| other.time > name.time) {
                all.push((name, Err(error)));
            }
            all.push((name, Ok(manifest)));
        }
        let rest = unreadable.into_iter().rev();
        all.extend(rest.map(|(name, error)| (name, Err(error))));
        all.reverse();
        all
    }
}

/// All backups in a bucket: by cluster, and oldest first. A damaged one is listed with its error.
///
/// # Errors
/// If the bucket cannot be listed or does not answer.
pub async fn list(bucket: &Arc<dyn Bucket>) -> Result<Vec<Listed>, BackupError> {
    let mut all = Vec::new();
    for cluster in directories(&**bucket).await? {
        let survey = Survey::of(bucket, &cluster).await?;
        for (name, mut manifest) in checked(survey) {
            // The listing may have begun before the backup was complete, or after it was pruned.
            if matches!(manifest, Err(BackupError::Missing { .. })) {
                let parts = cluster.list_parts(&**bucket, name.time).await?;
                manifest = match read_manifest(&**bucket, &name).await {
                    Ok(again) => again.check_parts(&name, &parts).map(|()| again),
                    Err(BackupError::Missing { .. }) => continue,
                    Err(error) => Err(error),
                };
            }
            all.push(Listed { name, manifest });
        }
    }
    Ok(all)
}

/// The ids of the clusters that have backups in a bucket, or leftovers of some.
///
/// # Errors
/// If the bucket cannot be listed.
pub async fn clusters(bucket: &Arc<dyn Bucket>) -> Result<Vec<String>, BackupError> {
    let mut ids = Vec::new();
    for cluster in directories(&**bucket).await? {
        if !cluster.list_backups(&**bucket).await?.is_empty()
            || !cluster.list_markers(&**bucket).await?.is_empty()
            || !cluster.list_packs(&**bucket).await?.sizes.is_empty()
        {
            ids.push(cluster.id().to_owned());
        }
    }
    Ok(ids)
}

/// True if the bucket has no directory, apart from what a probe or a new file system leaves. Even
/// the remains of a backup, or a URL that is one level too high, make it false.
///
/// # Errors
/// If the bucket cannot be listed.
pub async fn is_unused(bucket: &Arc<dyn Bucket>) -> Result<bool, BackupError> {
    let names = bucket.directories("").await?;
    Ok(names
        .iter()
        .all(|it| it == crate::probe::DIRECTORY || it == "lost+found"))
}

/// Opens the backup `latest`, `CLUSTER-ID/latest`, `TIME` or `CLUSTER-ID/TIME`. If the latest one
/// is damaged, that is the error: an older one is never taken in silence.
///
/// # Errors
/// If the name fits no backup or those of several clusters; if the manifest is damaged, or has a
/// later format or feature level; if the bucket fails.
pub async fn choose(
    host: &Arc<dyn Host>,
    bucket: &Arc<dyn Bucket>,
    wanted: &str,
) -> Result<Backup, BackupError> {
    let bad_name = || BackupError::bad_name(wanted);
    let (cluster, which) = match wanted.split_once('/') {
        Some((cluster, which)) => {
            let cluster = ClusterDirectory::parse(cluster).ok_or_else(bad_name)?;
            (Some(cluster), which)
        }
        None => (None, wanted),
    };
    let time = match which {
        LATEST => None,
        _ => Some(BackupTime::parse(which).ok_or_else(bad_name)?),
    };
    let not_found = || BackupError::NotFound {
        url: bucket.url().to_owned(),
        wanted: wanted.to_owned(),
        key: format!(
            "{}/backups/{}/{}",
            wanted.split_once('/').map_or("*", |(cluster, _)| cluster),
            time.map_or("*", |_| which),
            Part::Manifest
        ),
    };
    let cluster = match cluster {
        None => only_cluster(bucket, time, wanted).await?,
        given => given,
    };
    let cluster = cluster.ok_or_else(not_found)?;
    let (name, manifest) = if let Some(time) = time {
        let name = cluster.backup(time);
        match read_manifest(&**bucket, &name).await {
            Err(BackupError::Missing { .. }) => return Err(not_found()),
            manifest => (name, manifest),
        }
    } else {
        let survey = Survey::of(bucket, &cluster).await?;
        if wanted == LATEST {
            check_one_founding(&survey, bucket.url())?;
        }
        survey.into_order().pop().ok_or_else(not_found)?
    };
    let manifest = manifest?;
    if manifest.feature_level > FEATURE_LEVEL {
        let (name, found) = (manifest.name, manifest.feature_level);
        return Err(BackupError::LaterLevel { name, found });
    }
    Ok(Backup::new(host, bucket, name, manifest))
}

pub(crate) async fn read_manifest(
    bucket: &dyn Bucket,
    name: &BackupName,
) -> Result<BackupManifest, BackupError> {
    let content = fetch(bucket, &name.key(Part::Manifest), MANIFEST_BYTES_MAX).await?;
    BackupManifest::decode(name, &content)
}

/// The directories that have a manifest.
pub(crate) fn with_manifest(directories: &BTreeMap<BackupTime, PartSizes>) -> Vec<BackupTime> {
    let complete = directories.iter();
    let complete = complete.filter(|(_, parts)| parts.contains_key(&Part::Manifest));
    complete.map(|(time, _)| *time).collect()
}

/// The backups in their order, with an error for each whose directory lacks something.
fn checked(mut survey: Survey) -> Vec<(BackupName, Result<BackupManifest, BackupError>)> {
    let directories = std::mem::take(&mut survey.directories);
    let all = survey.into_order().into_iter().map(|(name, manifest)| {
        let manifest = manifest.and_then(|manifest| {
            manifest.check_parts(&name, &directories[&name.time])?;
            Ok(manifest)
        });
        (name, manifest)
    });
    all.collect()
}

async fn directories(bucket: &dyn Bucket) -> Result<Vec<ClusterDirectory>, BackupError> {
    let names = bucket.directories("").await?;
    let clusters = names.iter().map(|name| ClusterDirectory::parse(name));
    Ok(clusters.flatten().collect())
}

/// The cluster that has a backup of this time, or the latest one if there is no time.
async fn only_cluster(
    bucket: &Arc<dyn Bucket>,
    time: Option<BackupTime>,
    wanted: &str,
) -> Result<Option<ClusterDirectory>, BackupError> {
    let mut found = Vec::new();
    for cluster in directories(&**bucket).await? {
        let times = with_manifest(&cluster.list_backups(&**bucket).await?);
        if time.map_or(!times.is_empty(), |time| times.contains(&time)) {
            found.push(cluster);
        }
    }
    if found.len() > 1 {
        if time.is_none()
            && let Some(last) = last_in_line(bucket, &found).await?
        {
            return Ok(Some(last));
        }
        return Err(BackupError::Ambiguous {
            url: bucket.url().to_owned(),
            wanted: wanted.to_owned(),
            clusters: found.iter().map(ToString::to_string).collect(),
        });
    }
    Ok(found.pop())
}
