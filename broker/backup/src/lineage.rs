//! Decides whose backup `latest` means. Each cluster in the bucket has to be restored from the one
//! before it, which has made no backup since its successor's first. Anything else is a fork or a
//! stranger, and a person has to choose.

use std::sync::Arc;

use crate::listing::Survey;
use crate::name::ClusterDirectory;
use crate::{BackupError, BackupManifest, BackupName, Bucket};

/// The last cluster of the line that all of these form; `None` if they form none.
pub(crate) async fn last_in_line(
    bucket: &Arc<dyn Bucket>,
    clusters: &[ClusterDirectory],
) -> Result<Option<ClusterDirectory>, BackupError> {
    let mut line = Vec::new();
    for cluster in clusters {
        match Survey::of(bucket, cluster).await?.into_order().pop() {
            Some((name, Ok(manifest))) => line.push((name, manifest)),
            _ => return Ok(None),
        }
    }
    line.sort_by_key(|(_, manifest)| manifest.moment);
    let is_line = line.is_sorted_by(|(name, earlier), (_, later)| {
        later.provenance.as_ref().is_some_and(|later| {
            let from = later.restored_from.as_deref().unwrap_or_default();
            let is_child = from
                .parse::<BackupName>()
                .is_ok_and(|it| it.cluster == name.cluster);
            is_child && earlier.moment < later.first_moment
        })
    });
    Ok(line.pop().filter(|_| is_line).map(|(name, _)| name.cluster))
}

/// Refuses backups of several foundings: the latest may be of a cluster that came back empty.
pub(crate) fn check_one_founding(survey: &Survey, url: &str) -> Result<(), BackupError> {
    let mut latest: Vec<&BackupManifest> = Vec::new();
    for (_, manifest) in survey.readable.iter().rev() {
        // A founding that has any backups of version 0.3.0 may have forgotten the oldest.
        let is_same = |later: &&BackupManifest| match (&later.provenance, &manifest.provenance) {
            (Some(later), Some(_)) => later.owns(manifest),
            (Some(later), None) => later.inherits_from.is_some(),
            (None, _) => true,
        };
        if !latest.iter().any(is_same) {
            latest.push(manifest);
        }
    }
    if latest.len() > 1 {
        let latest = latest.iter().map(|it| it.name.clone()).collect();
        return Err(BackupError::SharedId {
            url: url.into(),
            latest,
        });
    }
    Ok(())
}
