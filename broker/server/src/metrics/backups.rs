//! The metrics of backups and of the hold. Every node reports the whole cluster, as it knows it.

use std::fmt;

use millrace_proto::v1::{BackupRun, BackupSeries, BackupStatus};
use prometheus_client::encoding::DescriptorEncoder;
use prost_types::Timestamp;

use super::tables::{Kind, Metric, count, gauge};
use super::{Labels, describe, family, plain};

const SERIES: [Metric<BackupSeries>; 9] = [
    gauge(
        "backup_moment_timestamp_seconds",
        "Moment of the last successful backup; what was acknowledged later is not in it",
        |it| seconds(it.last_success.as_ref()?.moment),
    ),
    gauge(
        "backup_bytes",
        "Size of the last successful backup, with what it shares with earlier ones",
        |it| count(it.last_success.as_ref()?.bytes),
    ),
    gauge(
        "backup_sent_bytes",
        "Bytes that the last successful backup had to send",
        |it| count(it.last_success.as_ref()?.bytes_sent),
    ),
    gauge(
        "backup_duration_seconds",
        "Time that the last successful backup took",
        |it| {
            let run = it.last_success.as_ref()?;
            Some((seconds(run.ended)? - seconds(run.started)?).max(0.0))
        },
    ),
    gauge(
        "backup_pause_seconds",
        "Time that clients waited for the moment of the last successful backup",
        |it| {
            let pause = std::time::Duration::try_from(it.last_success.as_ref()?.pause?);
            Some(pause.ok()?.as_secs_f64())
        },
    ),
    gauge(
        "backup_failures",
        "Backups that have failed or were refused since the last success",
        |it| Some(it.failures.into()),
    ),
    gauge(
        "backup_prune_failed",
        "1 if older backups could not be deleted after the last success",
        |it| count((!it.last_success.as_ref()?.failure.is_empty()).into()),
    ),
    gauge(
        "backup_incomplete",
        "1 if the last backup lacks queues or topics whose only replica was away",
        |it| count((!it.last_success.as_ref()?.missing.is_empty()).into()),
    ),
    gauge(
        "backup_next_due_timestamp_seconds",
        "When the next backup is due, according to the last order",
        |it| seconds(it.next_due),
    ),
];

const RUNNING: [Metric<Option<BackupRun>>; 3] = [
    gauge("backup_running", "1 while a backup runs", |run| {
        count(run.is_some().into())
    }),
    gauge(
        "backup_running_sent_bytes",
        "Bytes that the running backup has sent",
        |run| count(run.as_ref()?.bytes_sent),
    ),
    gauge(
        "backup_running_total_bytes",
        "Estimate of all bytes that the running backup sends",
        |run| count(run.as_ref()?.bytes_to_send),
    ),
];

/// Writes the metrics, labelled `series`. `status` is `None` while the catalogue is not known.
pub(super) fn figures(
    encoder: &mut DescriptorEncoder<'_>,
    status: Option<&BackupStatus>,
) -> fmt::Result {
    let (mut series, mut running) = (Vec::new(), Vec::new());
    for one in status.iter().flat_map(|it| &it.series) {
        let labels: Labels = vec![("series", one.name.clone())];
        let run = status.map(|it| &it.running);
        let run = run.filter(|run| run.as_ref().is_some_and(|it| it.series == one.name));
        running.push((labels.clone(), run.unwrap_or(&None)));
        series.push((labels, one));
    }
    family(encoder, &SERIES, &series)?;
    family(encoder, &RUNNING, &running)?;
    let help = "1 while a restored cluster is held: no deliveries, expiry or retention";
    let mut held = describe(encoder, "cluster_held", help, Kind::Gauge)?;
    status.map_or(Ok(()), |it| {
        plain(&mut held, Kind::Gauge, u8::from(it.held).into())
    })
}

fn seconds(time: Option<Timestamp>) -> Option<f64> {
    let time = time?;
    Some(count(time.seconds.try_into().ok()?)? + f64::from(time.nanos) / 1e9)
}
