//! The options for a bucket. Credentials have none, because a command line is no secret.

use std::path::PathBuf;
use std::sync::Arc;

use millrace_backup::{BackupError, Bucket, BucketError, Host, SystemHost};
use millrace_bucket::{BucketCredentials, BucketSettings, S3Options};
use millrace_proto::v1::BackupBucket;

use crate::exit::Failure;

/// How a bucket is reached.
#[derive(Debug, clap::Args)]
pub(super) struct BucketAccess {
    /// URL of the server, such as https://minio.storage:9000 or
    /// https://ACCOUNT.blob.core.windows.net [default: AWS_ENDPOINT_URL for S3, or the provider's]
    #[arg(long, value_name = "URL")]
    endpoint: Option<String>,
    /// Region of an S3 bucket [default: AWS_REGION, or us-east-1]
    #[arg(long, value_name = "NAME")]
    region: Option<String>,
    /// Put the name of an S3 bucket before the endpoint's host, and not into the path
    #[arg(long)]
    virtual_hosted: bool,
    /// Have S3 encrypt what is written with this key of KMS
    #[arg(long, value_name = "KEY")]
    kms_key_id: Option<String>,
    /// Send the checksums that Object Lock demands, also to an S3 other than Amazon's
    #[arg(long)]
    checksums: bool,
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
    /// Where the backups are: s3://BUCKET/PREFIX, the same with gs or az, or an absolute path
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
            kms_key_id: settings.s3.kms_key_id,
            virtual_hosted: settings.s3.virtual_hosted,
            checksums: settings.s3.checksums,
            ..BackupBucket::default()
        };
        match settings.credentials {
            BucketCredentials::Keys {
                id,
                secret,
                session_token,
            } => {
                (bucket.access_key_id, bucket.secret_access_key) = (id, secret);
                bucket.session_token = session_token;
            }
            BucketCredentials::GoogleKey(key) => bucket.google_service_account_key = key,
            BucketCredentials::AzureKey(key) => bucket.azure_storage_key = key,
            BucketCredentials::AzureSas(token) => bucket.azure_sas_token = token,
            BucketCredentials::WorkloadIdentity => bucket.workload_identity = true,
            BucketCredentials::None => {}
        }
        Ok(bucket)
    }

    fn settings(&self, url: &str) -> Result<BucketSettings, Failure> {
        let read = |file: &PathBuf| {
            let doing = format!("cannot read certificates from {}", file.display());
            std::fs::read_to_string(file).map_err(|error| Failure::local(&doing, &error))
        };
        let credentials = match self.workload_identity {
            true => BucketCredentials::WorkloadIdentity,
            false => BucketCredentials::None,
        };
        let settings = BucketSettings {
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
            s3: S3Options {
                kms_key_id: self.kms_key_id.clone().unwrap_or_default(),
                virtual_hosted: self.virtual_hosted,
                checksums: self.checksums,
            },
        };
        settings.with_environment().map_err(Failure::usage)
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
        BackupError::BadName(_)
        | BackupError::BadCluster(_)
        | BackupError::Ambiguous { .. }
        | BackupError::SharedId { .. } => Failure::usage(error),
        BackupError::Bucket(BucketError::Unavailable(_)) => Failure::unreachable(error),
        _ => Failure::failed(error),
    }
}
