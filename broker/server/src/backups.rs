//! The service `Backups` of the control port. The node that takes an order checks the bucket and
//! runs the backup as a `job`; the catalogue has only the records, without credentials.

mod destination;
mod job;

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;

use millrace_cluster::{Cluster, Kind, draining, encoded_backup_run};
use millrace_engine::Needs;
use millrace_grpc::status;
use millrace_node::{BackupBegun, BackupCancel, BackupOrder, BackupRun, Broker, check_level};
use millrace_proto::v1;
use millrace_proto::v1::backups_server::Backups;
use millrace_types::{BACKUP_LEVEL, ErrorCode, Refusal};
use tokio::sync::oneshot;
use tonic::{Request, Response, Status};
use tracing::{info, warn};

use crate::convert::backups::{self as convert, WantedBackup};
use job::BackupJob;

/// Implements `Backups`.
#[derive(Clone, Debug)]
pub(crate) struct BackupsService {
    cluster: Cluster,
    broker: Broker,
    data_dir: Arc<Path>,
}

impl BackupsService {
    pub(crate) fn new(cluster: &Cluster, broker: &Broker, data_dir: &Path) -> Self {
        Self {
            cluster: cluster.clone(),
            broker: broker.clone(),
            data_dir: data_dir.into(),
        }
    }

    /// Refuses an order on a node that is stopping, and below the feature level of backups.
    async fn admit(&self) -> Result<(), Refusal> {
        if self.cluster.tasks().stop().is_draining() {
            return Err(draining());
        }
        let (level, field) = (BACKUP_LEVEL, "a backup");
        // A new cluster gets its level within a moment.
        self.broker.has_level(level).await;
        check_level(self.broker.feature_level(), Needs { level, field })
    }

    /// Returns the order's run, and the job for it unless an earlier order has begun the run.
    async fn begin(&self, wanted: WantedBackup) -> Result<(BackupRun, Option<BackupJob>), Refusal> {
        let order = wanted.order;
        if let Some(run) = self.run_of(&order) {
            return Ok((run, None));
        }
        let checked = tokio::select! {
            biased;
            () = self.cluster.tasks().stop().draining() => return Err(draining()),
            checked = destination::check(wanted.bucket, &self.data_dir) => checked,
        };
        let bucket = match checked {
            Ok(bucket) => bucket,
            Err(cause) => return Err(self.refuse(order, cause).await),
        };
        match self.broker.begin_backup(order).await? {
            BackupBegun::Repeated(run) => Ok((run, None)),
            BackupBegun::New(run) => {
                let job = BackupJob::new(self.broker.clone(), run.clone(), bucket, wanted.plan);
                Ok((run, Some(job)))
            }
        }
    }

    /// The run that an earlier order with the same id has begun.
    fn run_of(&self, order: &BackupOrder) -> Option<BackupRun> {
        let known = self.broker.backup_status().ok()?;
        let series = known.series.into_iter();
        let ended = series.flat_map(|it| [it.last_success, it.last_failure]);
        ended.chain([known.running]).flatten().find(|run| {
            let is_same = run.series == order.series && run.order_id == order.order_id;
            is_same && !run.order_id.is_empty() && run.runner.is_some()
        })
    }

    /// Records an unusable bucket as a failure of the order's series.
    async fn refuse(&self, order: BackupOrder, cause: String) -> Refusal {
        let (series, url) = (order.series.clone(), order.url.clone());
        warn!(series, url, cause, "a backup is refused");
        if let Err(error) = self.broker.note_backup_refused(order, cause.clone()).await {
            let error = error.message;
            warn!(
                series,
                error, "the refusal of a backup is not in the status"
            );
        }
        unusable(cause)
    }
}

millrace_grpc::serve! {
    impl Backups for BackupsService {
        fn start(v1::StartBackupRequest) -> v1::BackupRun;
        fn check_bucket(v1::CheckBucketRequest) -> v1::CheckBucketResponse;
        fn status(v1::BackupStatusRequest) -> v1::BackupStatus;
        fn cancel(v1::CancelBackupRequest) -> v1::CancelBackupResponse;
        fn resume(v1::ResumeClusterRequest) -> v1::ResumeClusterResponse;
    }
}

impl BackupsService {
    async fn start(
        &self,
        request: Request<v1::StartBackupRequest>,
    ) -> Result<Response<v1::BackupRun>, Status> {
        let wanted = WantedBackup::try_from(request.into_inner()).map_err(status)?;
        self.admit().await.map_err(status)?;
        // A task takes the order, so that a caller that leaves cannot leave a run without its job.
        let (service, (reply, replied)) = (self.clone(), oneshot::channel());
        let task = async move {
            let (begun, job) = match service.begin(wanted).await {
                Ok((run, job)) => (Ok(run), job),
                Err(refusal) => (Err(refusal), None),
            };
            reply.send(begun).ok();
            if let Some(job) = job {
                job.run(service.cluster.tasks().stop()).await;
            }
            Ok::<(), Infallible>(())
        };
        self.cluster.tasks().spawn(Kind::Stream, "backup", task);
        let begun = replied.await.unwrap_or_else(|_| {
            let text = "the task of the backup has failed; the broker's log has the cause";
            Err(Refusal::new(ErrorCode::Internal, text).unknown())
        });
        Ok(Response::new(encoded_backup_run(begun.map_err(status)?)))
    }

    async fn check_bucket(
        &self,
        request: Request<v1::CheckBucketRequest>,
    ) -> Result<Response<v1::CheckBucketResponse>, Status> {
        let bucket = convert::bucket(request.into_inner().bucket).map_err(status)?;
        self.admit().await.map_err(status)?;
        let checked = destination::check(bucket, &self.data_dir).await;
        checked.map_err(unusable).map_err(status)?;
        Ok(Response::new(v1::CheckBucketResponse {}))
    }

    async fn status(
        &self,
        _request: Request<v1::BackupStatusRequest>,
    ) -> Result<Response<v1::BackupStatus>, Status> {
        Ok(Response::new(self.cluster.backup_status().map_err(status)?))
    }

    async fn cancel(
        &self,
        request: Request<v1::CancelBackupRequest>,
    ) -> Result<Response<v1::CancelBackupResponse>, Status> {
        let asked = request.into_inner();
        let series = convert::series(asked.series).map_err(status)?;
        self.admit().await.map_err(status)?;
        let how = match asked.forget {
            true => BackupCancel::ForgetSeries,
            false => BackupCancel::KeepSeries,
        };
        let was_running = self.broker.cancel_backup(&series, how).await;
        let was_running = was_running.map_err(status)?;
        Ok(Response::new(v1::CancelBackupResponse { was_running }))
    }

    async fn resume(
        &self,
        _request: Request<v1::ResumeClusterRequest>,
    ) -> Result<Response<v1::ResumeClusterResponse>, Status> {
        let was_held = self.broker.resume_all().await.map_err(status)?;
        if was_held {
            info!("the hold has ended; deliveries, expiry and retention go on");
        }
        Ok(Response::new(v1::ResumeClusterResponse { was_held }))
    }
}

fn unusable(cause: String) -> Refusal {
    Refusal::new(ErrorCode::InvalidArgument, cause).with("field", "bucket")
}
