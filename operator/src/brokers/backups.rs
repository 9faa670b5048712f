//! The calls to single brokers that concern backups and restores.

use std::net::IpAddr;

use millrace_proto::v1::{BackupBucket, BackupRun, BackupStatus, StartBackupRequest};

use super::Unanswered;
use crate::brokers::facts::RestoreReport;
use crate::token::Token;

/// Why a broker did not do what it was asked. The texts have no secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BackupRefusal {
    /// The broker cannot use the bucket.
    #[error("{0}")]
    Bucket(String),
    /// The brokers refuse for another reason, such as their version or another backup.
    #[error("{0}")]
    Refused(String),
    /// The call may have had its effect, and another broker may answer.
    #[error(transparent)]
    Unanswered(#[from] Unanswered),
}

/// Calls a broker at the address of its pod.
#[tonic::async_trait]
pub(crate) trait BackupCalls: Send + Sync {
    /// Asks any broker for the backups of the whole cluster, and whether it is held.
    async fn status(&self, at: IpAddr, token: &Token) -> Result<BackupStatus, BackupRefusal>;

    /// Has a broker write, read and delete a small object.
    async fn check_bucket(
        &self,
        at: IpAddr,
        token: &Token,
        bucket: BackupBucket,
    ) -> Result<(), BackupRefusal>;

    /// Starts a backup that this broker uploads. A repeated order starts no second one.
    async fn start(
        &self,
        at: IpAddr,
        token: &Token,
        order: StartBackupRequest,
    ) -> Result<BackupRun, BackupRefusal>;

    /// Ends the backup of a series if one runs, and removes the series from status and metrics.
    async fn forget(&self, at: IpAddr, token: &Token, series: &str) -> Result<(), BackupRefusal>;

    /// Ends the hold of a restored cluster. Idempotent.
    async fn resume(&self, at: IpAddr, token: &Token) -> Result<(), BackupRefusal>;

    /// Asks a broker which backup it was started with, and how far it is.
    async fn restoring(&self, at: IpAddr, token: &Token) -> Result<RestoreReport, BackupRefusal>;
}

/// Calls the brokers one after the other until one answers or refuses.
///
/// # Errors
/// The refusal, or the error of the last broker when none answers.
pub(crate) async fn first_reply<T, F>(
    addresses: &[IpAddr],
    ask: impl Fn(IpAddr) -> F + Send,
) -> Result<T, BackupRefusal>
where
    F: Future<Output = Result<T, BackupRefusal>> + Send,
{
    let mut last = Unanswered("no broker is ready".to_owned());
    for address in addresses {
        match ask(*address).await {
            Err(BackupRefusal::Unanswered(unanswered)) => last = unanswered,
            reply => return reply,
        }
    }
    Err(last.into())
}
