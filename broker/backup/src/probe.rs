//! Tries each kind of request that backups need, with one small object.

use std::sync::Arc;

use bytes::Bytes;
use millrace_host::Host;

use crate::hosted::{random, wall};
use crate::marker::CLOCK_SKEW_MS_MAX;
use crate::name::BackupTime;
use crate::object::fetch;
use crate::{BackupError, Bucket};

pub(crate) const DIRECTORY: &str = "probes";
const CONTENT: &[u8] = b"Millrace checks that it can use this bucket.\n";
/// Objects of interrupted probes that one probe deletes, so that it stays quick.
const LEFTOVERS_MAX: usize = 4;

/// Writes, reads, lists and deletes one small object.
///
/// # Errors
/// If the bucket refuses one of these, does not answer, or does not return what was written.
pub async fn probe(host: &Arc<dyn Host>, bucket: &Arc<dyn Bucket>) -> Result<(), BackupError> {
    let now = wall(host);
    let key = key_of(BackupTime::at(now), random(host)?);
    bucket.put(&key, vec![Bytes::from_static(CONTENT)]).await?;
    let found = read_back(&**bucket, &key).await;
    let deleted = bucket.delete(&key).await;
    let mut others = found?;
    deleted?;

    others.retain(|key| {
        time_of(key).is_some_and(|time| time.wall().plus_millis(2 * CLOCK_SKEW_MS_MAX) < now)
    });
    others.truncate(LEFTOVERS_MAX);
    for key in others {
        bucket.delete(&key).await?;
    }
    Ok(())
}

/// Returns the keys in the directory of probes.
async fn read_back(bucket: &dyn Bucket, key: &str) -> Result<Vec<String>, BackupError> {
    if fetch(bucket, key, CONTENT.len() as u64).await? != CONTENT {
        return Err(BackupError::damaged(key, "it is not what was written"));
    }
    let objects = bucket.list(DIRECTORY).await?;
    let keys: Vec<String> = objects.into_iter().map(|object| object.key).collect();
    if !keys.iter().any(|listed| listed == key) {
        let cause = "it was written and is not listed; backups need consistent listings";
        return Err(BackupError::damaged(key, cause));
    }
    Ok(keys)
}

fn key_of(time: BackupTime, id: u64) -> String {
    format!("{DIRECTORY}/{time}_{id:016x}")
}

fn time_of(key: &str) -> Option<BackupTime> {
    let (time, id) = key.rsplit_once('/')?.1.split_once('_')?;
    let (time, id) = (BackupTime::parse(time)?, u64::from_str_radix(id, 16).ok()?);
    (key_of(time, id) == key).then_some(time)
}
