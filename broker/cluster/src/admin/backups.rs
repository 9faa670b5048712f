//! The status of backups in its wire format, for the control port, the overview and the metrics.

use std::time::Duration;

use millrace_node::{BackupPhase, BackupRun, BackupSeries};
use millrace_proto::v1;
use millrace_types::Refusal;

use crate::admin::AdminLayer;
use crate::base::wire::{duration, timestamp};

impl AdminLayer {
    /// The backups and the hold of the whole cluster, as this node knows them. Asks no other node,
    /// and checks no rights.
    ///
    /// # Errors
    /// `SHARD_UNAVAILABLE` while the node does not know the catalogue.
    pub fn backup_status(&self) -> Result<v1::BackupStatus, Refusal> {
        let broker = self.broker();
        let status = broker.backup_status()?;
        let restored_from = broker.restored_from().map(|it| v1::RestoredFrom {
            backup: it.backup,
            moment: Some(timestamp(it.moment)),
        });
        Ok(v1::BackupStatus {
            series: status.series.into_iter().map(encoded_series).collect(),
            running: status.running.map(encoded_backup_run),
            restored_from,
            held: broker.is_held(),
        })
    }
}

/// A run in its wire format.
#[must_use]
pub fn encoded_backup_run(run: BackupRun) -> v1::BackupRun {
    let (missing, failure) = run.missing_and_cause();
    let (missing, failure) = (missing.to_owned(), failure.to_owned());
    let progress = run.progress;
    let phase = match progress.phase {
        BackupPhase::Cutting => v1::BackupPhase::Cutting,
        BackupPhase::Uploading => v1::BackupPhase::Uploading,
        BackupPhase::Pruning => v1::BackupPhase::Pruning,
        BackupPhase::Succeeded => v1::BackupPhase::Succeeded,
        BackupPhase::Failed => v1::BackupPhase::Failed,
    };
    let pause = duration(Duration::from_millis(progress.pause_ms));
    v1::BackupRun {
        id: run.id,
        series: run.series,
        order_id: run.order_id,
        url: run.url,
        node_id: run.node.to_string(),
        phase: phase.into(),
        started: Some(timestamp(run.started)),
        ended: run.ended.map(timestamp),
        moment: progress.moment.map(timestamp),
        backup: progress.backup,
        bytes_sent: progress.bytes_sent,
        bytes_to_send: progress.bytes_to_send,
        bytes: progress.bytes,
        failure,
        missing,
        pause: progress.moment.map(|_| pause),
    }
}

fn encoded_series(series: BackupSeries) -> v1::BackupSeries {
    v1::BackupSeries {
        name: series.name,
        last_success: series.last_success.map(encoded_backup_run),
        last_failure: series.last_failure.map(encoded_backup_run),
        failures: series.failures,
        next_due: series.next_due.map(timestamp),
    }
}
