//! Reads the status of backups in the same way for the page, the command line and the operator, and
//! keeps the credentials of a bucket out of `Debug` output.

use std::fmt::{self, Debug, Formatter};
use std::time::{Duration, SystemTime};

use crate::v1::{BackupBucket, BackupPhase, BackupRun, BackupSeries, BackupStatus};

/// A backup may start this much after it was due, as after a restart of what orders it.
const LATE_MAX: Duration = Duration::from_mins(15);

impl BackupStatus {
    /// The success with the latest moment, of any series. What was acknowledged later is in no
    /// backup.
    #[must_use]
    pub fn latest_success(&self) -> Option<&BackupRun> {
        let successes = self.series.iter().filter_map(|it| it.last_success.as_ref());
        successes.max_by_key(|run| run.moment.map(|it| (it.seconds, it.nanos)))
    }

    /// True if the next backup of a series is more than 15 minutes late, and none of it runs.
    #[must_use]
    pub fn is_overdue(&self, series: &BackupSeries, now: SystemTime) -> bool {
        let due = series.next_due.and_then(|it| SystemTime::try_from(it).ok());
        let late = due.and_then(|due| now.duration_since(due).ok());
        let runs = (self.running.as_ref()).is_some_and(|run| run.series == series.name);
        late.is_some_and(|late| late > LATE_MAX) && !runs
    }
}

impl BackupPhase {
    /// The name in tables and JSON.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Unspecified => "Unknown",
            Self::Cutting => "Cutting",
            Self::Uploading => "Uploading",
            Self::Pruning => "Pruning",
            Self::Succeeded => "Succeeded",
            Self::Failed => "Failed",
        }
    }
}

impl Debug for BackupBucket {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        // A URL that nobody has checked yet can have a password in it, so it is left out, too.
        f.debug_struct("BackupBucket")
            .field("region", &self.region)
            .field("workload_identity", &self.workload_identity)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;
    use crate::v1::StartBackupRequest;

    #[test]
    fn a_series_is_overdue_a_while_after_its_time_unless_it_runs() {
        let series = BackupSeries {
            name: "hourly".into(),
            next_due: Some(UNIX_EPOCH.into()),
            ..BackupSeries::default()
        };
        let (mut status, later) = (BackupStatus::default(), UNIX_EPOCH + 2 * LATE_MAX);
        assert!(!status.is_overdue(&series, UNIX_EPOCH + LATE_MAX));
        assert!(status.is_overdue(&series, later));
        assert!(!status.is_overdue(&BackupSeries::default(), later));
        status.running = Some(BackupRun {
            series: "hourly".into(),
            ..BackupRun::default()
        });
        assert!(!status.is_overdue(&series, later));
    }

    #[test]
    fn an_order_is_printed_without_its_credentials() {
        let order = StartBackupRequest {
            series: "nightly".into(),
            bucket: Some(BackupBucket {
                url: "s3://me:hidden@backups".into(),
                secret_access_key: "hidden".into(),
                session_token: "hidden".into(),
                ..BackupBucket::default()
            }),
            ..StartBackupRequest::default()
        };
        let text = format!("{order:?}");
        assert!(
            text.contains("nightly") && !text.contains("hidden"),
            "{text}"
        );
    }
}
