//! Makes the calls about backups over gRPC.

use std::net::IpAddr;
use std::time::Duration;

use millrace_proto::membership::v1::IdentifyRequest;
use millrace_proto::membership::v1::membership_client::MembershipClient;
use millrace_proto::v1::backups_client::BackupsClient;
use millrace_proto::v1::{
    BackupBucket, BackupRun, BackupStatus, BackupStatusRequest, CancelBackupRequest,
    CheckBucketRequest, ResumeClusterRequest, StartBackupRequest,
};
use tonic::{Code, Response, Status};

use super::{Wire, authorized, refused};
use crate::brokers::facts::RestoreReport;
use crate::brokers::{BackupCalls, BackupRefusal};
use crate::token::Token;

/// Time limit for a call that tries a bucket. Brokers give up on one after 10 s.
const BUCKET_TIMEOUT: Duration = Duration::from_secs(18);

#[tonic::async_trait]
impl BackupCalls for Wire {
    async fn status(&self, at: IpAddr, token: &Token) -> Result<BackupStatus, BackupRefusal> {
        let request = authorized(BackupStatusRequest {}, token)?;
        let mut client = BackupsClient::new(self.channel(at, token).await?);
        reply(client.status(request).await)
    }

    async fn check_bucket(
        &self,
        at: IpAddr,
        token: &Token,
        bucket: BackupBucket,
    ) -> Result<(), BackupRefusal> {
        let bucket = Some(bucket);
        let request = authorized(CheckBucketRequest { bucket }, token)?;
        let mut client = BackupsClient::new(self.channel_for(at, token, BUCKET_TIMEOUT).await?);
        reply(client.check_bucket(request).await).map(drop)
    }

    async fn start(
        &self,
        at: IpAddr,
        token: &Token,
        order: StartBackupRequest,
    ) -> Result<BackupRun, BackupRefusal> {
        let request = authorized(order, token)?;
        let mut client = BackupsClient::new(self.channel_for(at, token, BUCKET_TIMEOUT).await?);
        reply(client.start(request).await)
    }

    async fn forget(&self, at: IpAddr, token: &Token, series: &str) -> Result<(), BackupRefusal> {
        let request = CancelBackupRequest {
            series: series.to_owned(),
            forget: true,
        };
        let request = authorized(request, token)?;
        let mut client = BackupsClient::new(self.channel(at, token).await?);
        reply(client.cancel(request).await).map(drop)
    }

    async fn resume(&self, at: IpAddr, token: &Token) -> Result<(), BackupRefusal> {
        let request = authorized(ResumeClusterRequest {}, token)?;
        let mut client = BackupsClient::new(self.channel(at, token).await?);
        reply(client.resume(request).await).map(drop)
    }

    async fn restoring(&self, at: IpAddr, token: &Token) -> Result<RestoreReport, BackupRefusal> {
        let request = authorized(IdentifyRequest {}, token)?;
        let mut client = MembershipClient::new(self.channel(at, token).await?);
        let answer = reply(client.identify(request).await)?;
        let restoring = answer.restoring.unwrap_or_default();
        Ok(RestoreReport {
            source: restoring.source,
            backup: restoring.backup,
            bytes_done: restoring.bytes_done,
            bytes: restoring.bytes,
            failure: restoring.failure,
            bucket_is_empty: restoring.bucket_is_empty,
            shards: answer.founding.map(|founding| founding.shards),
        })
    }
}

fn reply<T>(answer: Result<Response<T>, Status>) -> Result<T, BackupRefusal> {
    answer.map(Response::into_inner).map_err(|status| {
        let message = status.message().to_owned();
        match status.code() {
            Code::InvalidArgument => BackupRefusal::Bucket(message),
            Code::Unimplemented if message.is_empty() => BackupRefusal::Refused(
                "the brokers are of a version without backups; upgrade spec.image".to_owned(),
            ),
            Code::Unimplemented | Code::FailedPrecondition | Code::ResourceExhausted => {
                BackupRefusal::Refused(message)
            }
            _ => refused(&status).into(),
        }
    })
}
