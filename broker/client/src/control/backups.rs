//! The calls of the service `Backups`. They need feature level 4.

use std::time::Duration;

use millrace_proto::v1::backups_client::BackupsClient;
use millrace_proto::v1::{
    BackupBucket, BackupRun, BackupStatus, BackupStatusRequest, CancelBackupRequest,
    CancelBackupResponse, CheckBucketRequest, ResumeClusterRequest, ResumeClusterResponse,
    StartBackupRequest,
};

use super::Control;
use crate::error::Error;
use crate::routing::Route;

impl Control {
    /// Has the broker check the bucket and start a backup. Returns while the backup runs;
    /// [`Self::backup_status`] tells how it ends. An order with an `order_id` can be repeated.
    ///
    /// # Errors
    /// `IN_USE` while another backup runs, and `INVALID_ARGUMENT` with the cause if the bucket
    /// cannot be used. Also when the server refuses the token, or no server can be reached.
    pub async fn start_backup(&self, order: StartBackupRequest) -> Result<BackupRun, Error> {
        let ask = |route: Route| {
            let request = self.request(order.clone());
            async move { rpc(&route).start(request).await }
        };
        self.client.call(None, Duration::ZERO, ask).await
    }

    /// Has the broker write, read and delete a small object in a bucket.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` with the cause if the bucket cannot be used. Also when the server refuses
    /// the token, or no server can be reached.
    pub async fn check_bucket(&self, bucket: BackupBucket) -> Result<(), Error> {
        let ask = |route: Route| {
            let bucket = Some(bucket.clone());
            let request = self.request(CheckBucketRequest { bucket });
            async move { rpc(&route).check_bucket(request).await }
        };
        self.client.call(None, Duration::ZERO, ask).await.map(drop)
    }

    /// The running backup, the last success and failure of each series, and the hold. Any broker
    /// answers for the whole cluster.
    ///
    /// # Errors
    /// When the server refuses the call or the token, or no server can be reached.
    pub async fn backup_status(&self) -> Result<BackupStatus, Error> {
        let ask = |route: Route| {
            let request = self.request(BackupStatusRequest {});
            async move { rpc(&route).status(request).await }
        };
        self.client.call(None, Duration::ZERO, ask).await
    }

    /// Ends the backup of a series, if one runs. Deletes no finished backup.
    ///
    /// # Errors
    /// When the server refuses the call or the token, or no server can be reached.
    pub async fn cancel_backup(
        &self,
        asked: CancelBackupRequest,
    ) -> Result<CancelBackupResponse, Error> {
        let ask = |route: Route| {
            let request = self.request(asked.clone());
            async move { rpc(&route).cancel(request).await }
        };
        self.client.call(None, Duration::ZERO, ask).await
    }

    /// Ends the hold of a restored cluster. A repetition does no harm.
    ///
    /// # Errors
    /// When the server refuses the call or the token, or no server can be reached.
    pub async fn resume_cluster(&self) -> Result<ResumeClusterResponse, Error> {
        let ask = |route: Route| {
            let request = self.request(ResumeClusterRequest {});
            async move { rpc(&route).resume(request).await }
        };
        self.client.call(None, Duration::ZERO, ask).await
    }
}

fn rpc(route: &Route) -> BackupsClient<tonic::transport::Channel> {
    BackupsClient::new(route.channel())
}
