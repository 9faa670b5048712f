//! The options for a bucket. Credentials have none, because a command line is no secret.

use std::path::PathBuf;
use std::sync::Arc;

use millrace_backup::{BackupError, Bucket, BucketError, Host, SystemHost};
use millrace_bucket::{BucketCredentials, BucketSettings};
use millrace_proto::v1::BackupBucket;

use crate::exit::Failure;

/// How a bucket of S3 is reached.
#[derive(Debug, clap::Args)]
pub(super) struct BucketAccess {
    /// URL of an S3 server other than Amazon's, such as https://minio.storage:9000
    #[arg(
        long,
        value_name = "URL",
        env = "AWS_ENDPOINT_URL",
        hide_env_values = true
    )]
    endpoint: Option<String>,
    /// Region of the bucket [default: us-east-1]
    #[arg(long, value_name = "NAME", env = "AWS_REGION")]
    region: Option<String>,
    /// PEM file with certificates that the endpoint is verified with, beside the system's
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// Log in with the identity of the pod or machine, not with a key; for `create`, with that of
    /// the broker
    #[arg(long)]
    workload_identity: bool,
}

/// Options of the commands that read a bucket.
#[derive(Debug, clap::Args)]
pub(super) struct Source {
    /// Where the backups are: s3://BUCKET/PREFIX, or the absolute path of a directory
    #[arg(long, value_name = "URL")]
    from: String,
    #[command(flatten)]
    access: BucketAccess,
}

impl BucketAccess {
    /// The bucket for an order to a broker.
    pub(super) fn ordered(&self, url: &str) -> Result<BackupBucket, Failure> {
        let settings = self.settings(url)?;
        let mut bucket = BackupBucket {
            url: settings.url,
            endpoint: settings.endpoint,
            region: settings.region,
            ca_pem: settings.ca_pem,
            workload_identity: settings.credentials == BucketCredentials::WorkloadIdentity,
            ..BackupBucket::default()
        };
        if let BucketCredentials::Keys {
            id,
            secret,
            session_token,
        } = settings.credentials
        {
            (bucket.access_key_id, bucket.secret_access_key) = (id, secret);
            bucket.session_token = session_token;
        }
        Ok(bucket)
    }

    fn settings(&self, url: &str) -> Result<BucketSettings, Failure> {
        let read = |file: &PathBuf| {
            let doing = format!("cannot read certificates from {}", file.display());
            std::fs::read_to_string(file).map_err(|error| Failure::local(&doing, &error))
        };
        // A key that happens to be in the environment is not sent along with a directory.
        let credentials = match (url.starts_with("s3://"), self.workload_identity) {
            (false, _) => BucketCredentials::None,
            (true, true) => BucketCredentials::WorkloadIdentity,
            (true, false) => BucketCredentials::from_environment(),
        };
        Ok(BucketSettings {
            url: url.to_owned(),
            endpoint: self.endpoint.clone().unwrap_or_default(),
            region: self.region.clone().unwrap_or_default(),
            credentials,
            ca_pem: self
                .ca_file
                .as_ref()
                .map(read)
                .transpose()?
                .unwrap_or_default(),
        })
    }
}

impl Source {
    pub(super) fn open(&self) -> Result<Arc<dyn Bucket>, Failure> {
        millrace_bucket::open(&self.access.settings(&self.from)?).map_err(Failure::usage)
    }
}

pub(super) fn host() -> Arc<dyn Host> {
    Arc::new(SystemHost::current())
}

/// Gives an error its exit code.
pub(super) fn failure(error: BackupError) -> Failure {
    match error {
        BackupError::NotFound { .. } => Failure::not_found(error),
        BackupError::BadName(_) | BackupError::BadCluster(_) | BackupError::Ambiguous { .. } => {
            Failure::usage(error)
        }
        BackupError::Bucket(BucketError::Unavailable(_)) => Failure::unreachable(error),
        _ => Failure::failed(error),
    }
}
