//! Derives what a BrokerBackup asks for; no later step reads the raw spec. Pure.

use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt as _;
use millrace_crds::{BACKUP_REQUEST, BrokerBackup, BucketRef, Size, Span};

use super::series;
use crate::names::ClusterKey;
use crate::schedule::Schedule;

/// Upper bound for the value of the annotation that asks for a backup: status repeats it.
const REQUEST_BYTES_MAX: usize = 256;

/// A valid BrokerBackup.
#[derive(Clone, Debug)]
pub(super) struct BackupPolicy {
    pub(super) cluster: ClusterKey,
    /// The name by which brokers know the backups of this resource.
    pub(super) series: String,
    pub(super) uid: String,
    pub(super) generation: i64,
    pub(super) created: Timestamp,
    pub(super) to: BucketRef,
    pub(super) schedule: Option<Schedule>,
    pub(super) is_suspended: bool,
    /// Value of the annotation that asks for a backup now.
    pub(super) request: Option<String>,
    /// 0 keeps all.
    pub(super) keep_last: u32,
    pub(super) timeout: Duration,
    /// `None` for the brokers' default.
    pub(super) pack_age_max: Option<Duration>,
    /// 0 for no bound.
    pub(super) bytes_per_second_max: u64,
}

impl BackupPolicy {
    /// # Errors
    /// The text names the field that is invalid.
    pub(super) fn of(backup: &BrokerBackup) -> Result<Self, String> {
        let (meta, spec) = (&backup.metadata, &backup.spec);
        let time_zone = spec.time_zone.as_deref().unwrap_or("UTC");
        let schedule = spec.schedule.as_ref();
        let schedule = schedule.map(|cron| Schedule::parse(cron, time_zone));
        let request = backup.annotations().get(BACKUP_REQUEST);
        if request.is_some_and(|request| request.len() > REQUEST_BYTES_MAX) {
            return Err(format!(
                "the annotation {BACKUP_REQUEST} has more than {REQUEST_BYTES_MAX} bytes"
            ));
        }
        let rate = spec.max_bytes_per_second.as_ref().map(Size::bytes);
        let created = meta.creation_timestamp.as_ref();
        Ok(Self {
            cluster: ClusterKey::new(backup.namespace().unwrap_or_default(), &spec.cluster.name),
            series: series::name(&backup.name_any()),
            uid: meta.uid.clone().unwrap_or_default(),
            generation: meta.generation.unwrap_or_default(),
            created: created.map_or(Timestamp::UNIX_EPOCH, |at| at.0),
            to: spec.to.clone(),
            schedule: schedule
                .transpose()
                .map_err(|problem| format!("spec.schedule: {problem}"))?,
            is_suspended: spec.suspend,
            request: request.cloned(),
            keep_last: spec.keep.as_ref().map_or(0, |keep| keep.last),
            timeout: spec
                .timeout
                .duration()
                .map_err(|error| format!("spec.timeout: {error}"))?,
            pack_age_max: spec
                .max_pack_age
                .as_ref()
                .map(Span::duration)
                .transpose()
                .map_err(|error| format!("spec.maxPackAge: {error}"))?,
            bytes_per_second_max: rate
                .transpose()
                .map_err(|error| format!("spec.maxBytesPerSecond: {error}"))?
                .unwrap_or_default(),
        })
    }

    /// The first time of the schedule after a given one, unless the schedule is suspended.
    pub(super) fn scheduled_after(&self, after: Timestamp) -> Option<Timestamp> {
        let schedule = self.schedule.as_ref().filter(|_| !self.is_suspended)?;
        schedule.next_after(after)
    }
}
