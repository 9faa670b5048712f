//! Runs one backup on this node: takes it, reports its progress, prunes, and records how it ended.
//!
//! The job ends early when the catalogue says that its run is over, at its deadline, and when the
//! node stops. If it cannot record its end, the cluster gives the run up for its silence.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::{FusedFuture as _, FutureExt as _};
use millrace_backup::{
    Bucket, Progress, PruneMode, PruneOptions, PruneScope, Stage, TakeOptions, Taken, prune,
};
use millrace_backup_source::take;
use millrace_cluster::Stop;
use millrace_node::{BackupPhase, BackupProgress, BackupRun, BackupVerdict, Broker};
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};

/// Time between two reports. Each is an entry of the catalogue, and tells whether the run was
/// cancelled.
const REPORT_EVERY: Duration = Duration::from_secs(1);
/// At its timeout, `take` ends by itself, and has this long to delete what it has uploaded.
const CLEAN_UP_WITHIN: Duration = Duration::from_secs(30);
/// A node that stops waits only this long for that.
const CLEAN_UP_AT_STOP_WITHIN: Duration = Duration::from_secs(1);
/// The end of a run is offered to the catalogue for this long, which covers several elections.
const RECORD_WITHIN: Duration = Duration::from_secs(30);
/// A node that stops waits only this long for it.
const RECORD_AT_STOP_WITHIN: Duration = Duration::from_secs(2);
const RECORD_AGAIN_AFTER: Duration = Duration::from_millis(250);

/// A run that the catalogue has given to this node.
pub(super) struct BackupJob {
    broker: Broker,
    run: BackupRun,
    bucket: Arc<dyn Bucket>,
    plan: TakeOptions,
    progress: Progress,
    /// Set once the backup is complete.
    taken: OnceLock<Taken>,
}

impl BackupJob {
    pub(super) fn new(
        broker: Broker,
        run: BackupRun,
        bucket: Arc<dyn Bucket>,
        plan: TakeOptions,
    ) -> Self {
        Self {
            broker,
            run,
            bucket,
            plan,
            progress: Progress::default(),
            taken: OnceLock::new(),
        }
    }

    pub(super) async fn run(self, stop: &Stop) {
        let (run, series, url) = (self.run.id, &self.run.series, &self.run.url);
        info!(run, series, url, "a backup begins");
        let (node, seconds) = (self.run.node, self.plan.timeout.as_secs());
        let mut work = Box::pin(self.work().fuse());
        let was_stopped = || format!("node {node} was stopped while it made the backup");
        let mut failure = tokio::select! {
            biased;
            () = stop.draining() => Some(was_stopped()),
            () = sleep(self.plan.timeout + CLEAN_UP_WITHIN) => {
                Some(format!("the backup has not finished within its timeout of {seconds} s"))
            }
            // The stop can begin while the work is polled, and then the work sees it first.
            done = &mut work => done.err().map(|cause| match stop.is_draining() {
                true => was_stopped(),
                false => cause,
            }),
            cause = self.keep_reporting() => Some(cause),
        };
        if !work.is_terminated() && self.taken.get().is_none() {
            self.progress.cancel();
            tokio::select! {
                biased;
                () = stop.draining().then(|()| sleep(CLEAN_UP_AT_STOP_WITHIN)) => {}
                _ = timeout(CLEAN_UP_WITHIN, &mut work) => {}
            }
        }
        drop(work);
        self.log_end(failure.as_deref());
        if let Some(missing) = self.taken.get().and_then(|it| it.missing.as_ref()) {
            warn!(run, series, missing, "a backup lacks queues or topics");
            failure = Some(BackupRun::lacking(missing) + &failure.unwrap_or_default());
        }
        let stopped = async {
            stop.draining().await;
            sleep(RECORD_AT_STOP_WITHIN).await;
        };
        let is_recorded = tokio::select! {
            biased;
            () = stopped => false,
            recorded = timeout(RECORD_WITHIN, self.record(failure)) => recorded == Ok(true),
        };
        if !is_recorded {
            warn!(run, series, "the end of a backup is not in the status yet");
        }
    }

    async fn work(&self) -> Result<(), String> {
        let options = self.plan.clone();
        let taken = take(&self.broker, &self.bucket, options, &self.progress).await;
        let taken = taken.map_err(|error| error.to_string())?;
        let name = &self.taken.get_or_init(|| taken).name;
        // The success is on record before older backups go, and a cancelled run deletes none.
        self.report().await?;
        // Also without `keep_last`, this removes what failed backups have left.
        let options = PruneOptions {
            scope: PruneScope::SeriesOf(name.clone()),
            keep_last: self.plan.keep_last,
            mode: PruneMode::Delete,
        };
        let pruned = prune(&self.broker.host(), &self.bucket, name.cluster(), options).await;
        let warnings = pruned.map_err(|error| error.to_string())?.warnings;
        match warnings.is_empty() {
            true => Ok(()),
            false => Err(warnings.join("; ")),
        }
    }

    /// Returns why the run is over.
    async fn keep_reporting(&self) -> String {
        let deadline = Instant::now() + self.plan.timeout;
        loop {
            sleep(REPORT_EVERY).await;
            if let Err(cause) = self.report().await {
                // The catalogue's deadline is a moment before that of `take`.
                if Instant::now() + REPORT_EVERY >= deadline {
                    sleep(CLEAN_UP_WITHIN).await;
                }
                return cause;
            }
        }
    }

    /// Fails if the run is over. A catalogue without a leader is no reason to give up an upload.
    async fn report(&self) -> Result<(), String> {
        match self.broker.note_backup(self.run.id, self.so_far()).await {
            Ok(BackupVerdict::GoOn) => {}
            Ok(BackupVerdict::Stop(cause)) => return Err(cause),
            Err(error) => debug!(error = error.message, "a backup cannot report its progress"),
        }
        Ok(())
    }

    /// Returns whether the catalogue has the end of the run.
    async fn record(&self, failure: Option<String>) -> bool {
        loop {
            let ended = self
                .broker
                .end_backup(self.run.id, self.so_far(), failure.clone());
            match ended.await {
                Ok(()) => return true,
                Err(error) if error.code.is_retryable() => sleep(RECORD_AGAIN_AFTER).await,
                Err(_) => return false,
            }
        }
    }

    fn so_far(&self) -> BackupProgress {
        let now = self.progress.snapshot();
        let uploading = BackupProgress {
            phase: match now.stage {
                Stage::Cutting => BackupPhase::Cutting,
                Stage::Uploading | Stage::Verifying => BackupPhase::Uploading,
            },
            moment: now.moment,
            pause_ms: u64::try_from(now.pause.as_millis()).unwrap_or(u64::MAX),
            bytes_sent: now.bytes_done,
            bytes_to_send: now.bytes_total,
            ..BackupProgress::default()
        };
        match self.taken.get() {
            None => uploading,
            Some(taken) => BackupProgress {
                phase: BackupPhase::Pruning,
                moment: Some(taken.moment),
                backup: taken.name.to_string(),
                bytes_sent: taken.bytes_sent,
                bytes_to_send: taken.bytes_sent,
                bytes: taken.bytes,
                ..uploading
            },
        }
    }

    fn log_end(&self, cause: Option<&str>) {
        let (run, series) = (self.run.id, &self.run.series);
        let Some(taken) = self.taken.get() else {
            return warn!(run, series, cause, "a backup has failed");
        };
        let (backup, bytes, bytes_sent) = (&taken.name, taken.bytes, taken.bytes_sent);
        info!(run, series, %backup, bytes, bytes_sent, "a backup is complete");
        if cause.is_some() {
            warn!(run, series, cause, "older backups were not pruned");
        }
    }
}
