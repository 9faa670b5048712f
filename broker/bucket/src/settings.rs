//! What a user says about a bucket, and the way from there to a [`Bucket`].

use std::fmt;
use std::sync::Arc;

use millrace_backup::{Bucket, BucketError};

use crate::cloud::{CloudBucket, Patience, Proxy};
use crate::directory::Directory;
use crate::location::{Location, Provider};

/// Stands for text that may have a secret.
const HIDDEN: &str = "(hidden)";

/// Where a bucket is, and how to log in. An empty text means that the setting is not given.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct BucketSettings {
    /// `s3://BUCKET/PREFIX`, the same with `gs` or `az`, `file:///DIRECTORY`, or an absolute path.
    pub url: String,
    /// Such as `https://minio.storage:9000`; empty for Amazon's or Google's. Azure needs that of
    /// the storage account.
    pub endpoint: String,
    /// Empty for `us-east-1`.
    pub region: String,
    /// A directory needs none.
    pub credentials: BucketCredentials,
    /// Certificates in PEM that the endpoint is verified with, beside the system's.
    pub ca_pem: String,
    /// Refused for any other kind of bucket.
    pub s3: S3Options,
}

/// What some buckets of S3 demand.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct S3Options {
    /// Ask for SSE-KMS with this key; empty for the bucket's default encryption.
    pub kms_key_id: String,
    /// Put the bucket's name before the endpoint's host, and not into the path.
    pub virtual_hosted: bool,
    /// Send the checksum that Object Lock demands. Amazon's endpoints always get it.
    pub checksums: bool,
}

/// How requests are signed.
#[derive(Clone, Default, PartialEq, Eq)]
pub enum BucketCredentials {
    /// An access key of S3. White space around the values is ignored.
    Keys {
        /// The access key's id.
        id: String,
        /// The secret access key.
        secret: String,
        /// Empty unless the key is temporary.
        session_token: String,
    },
    /// The key of a Google service account, in JSON.
    GoogleKey(String),
    /// The key of an Azure storage account.
    AzureKey(String),
    /// A shared access signature for an Azure container.
    AzureSas(String),
    /// The identity of the pod or machine. Only with this is a metadata address ever asked.
    WorkloadIdentity,
    /// Enough for a directory only.
    #[default]
    None,
}

/// Checks the settings and returns their bucket. Sends no request, and creates nothing.
///
/// # Errors
/// [`BucketError::Refused`] with the setting that is wrong.
pub fn open(settings: &BucketSettings) -> Result<Arc<dyn Bucket>, BucketError> {
    let location = Location::parse(&settings.url).map_err(BucketError::Refused)?;
    if settings.s3 != S3Options::default() && !settings.url.starts_with("s3://") {
        let text = "a KMS key, virtual-hosted style and checksums are settings for s3:// only";
        return Err(BucketError::Refused(text.to_owned()));
    }
    match location {
        Location::Directory(root) => Ok(Arc::new(Directory::new(root))),
        Location::Cloud(place) => {
            let proxy = Proxy::from_variables(&variable);
            Ok(Arc::new(CloudBucket::new(
                place,
                settings,
                Patience::USUAL,
                proxy,
            )?))
        }
    }
}

impl BucketSettings {
    /// The URL as [`Bucket::url`] has it. An invalid one is hidden, since it may have a password.
    #[must_use]
    pub fn shown_url(&self) -> String {
        Location::parse(&self.url).map_or_else(|_| HIDDEN.to_owned(), |it| it.to_string())
    }

    /// Fills in what is not given from the variables of the provider's own tools. Those of other
    /// providers are ignored, so that no key goes to the wrong server.
    ///
    /// # Errors
    /// If the file in `GOOGLE_APPLICATION_CREDENTIALS` is needed and cannot be read.
    pub fn with_environment(self) -> Result<Self, BucketError> {
        self.with_variables(&variable)
    }

    pub(crate) fn with_variables(mut self, variable: Variables<'_>) -> Result<Self, BucketError> {
        let Some((provider, _)) = Provider::of(&self.url) else {
            return Ok(self);
        };
        if provider == Provider::S3 {
            for (value, name) in [
                (&mut self.endpoint, "AWS_ENDPOINT_URL"),
                (&mut self.region, "AWS_REGION"),
            ] {
                if value.is_empty() {
                    *value = variable(name).unwrap_or_default();
                }
            }
        }
        if self.credentials == BucketCredentials::None {
            self.credentials = credentials(provider, variable)?.unwrap_or_default();
        }
        Ok(self)
    }
}

/// Looks up an environment variable; `None` also for an empty one.
pub(crate) type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|it| !it.is_empty())
}

fn credentials(
    provider: Provider,
    variable: Variables<'_>,
) -> Result<Option<BucketCredentials>, BucketError> {
    Ok(match provider {
        Provider::S3 => {
            let (id, secret) = (
                variable("AWS_ACCESS_KEY_ID"),
                variable("AWS_SECRET_ACCESS_KEY"),
            );
            (id.is_some() || secret.is_some()).then(|| BucketCredentials::Keys {
                id: id.unwrap_or_default(),
                secret: secret.unwrap_or_default(),
                session_token: variable("AWS_SESSION_TOKEN").unwrap_or_default(),
            })
        }
        Provider::Google => {
            let name = "GOOGLE_APPLICATION_CREDENTIALS";
            let key = variable("GOOGLE_SERVICE_ACCOUNT_KEY").map(Ok);
            let key = key.or_else(|| variable(name).map(std::fs::read_to_string));
            let unread = |why| BucketError::Refused(format!("cannot read the file {name}: {why}"));
            key.transpose()
                .map_err(unread)?
                .map(BucketCredentials::GoogleKey)
        }
        Provider::Azure => {
            let key = variable("AZURE_STORAGE_KEY").map(BucketCredentials::AzureKey);
            key.or_else(|| variable("AZURE_STORAGE_SAS_TOKEN").map(BucketCredentials::AzureSas))
        }
    })
}

impl fmt::Debug for BucketSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let endpoint = crate::location::endpoint(&self.endpoint);
        f.debug_struct("BucketSettings")
            .field("url", &self.shown_url())
            .field("endpoint", &endpoint.as_deref().unwrap_or(HIDDEN))
            .field("credentials", &self.credentials)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for BucketCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Keys { .. } => "Keys(..)",
            Self::GoogleKey(_) => "GoogleKey(..)",
            Self::AzureKey(_) => "AzureKey(..)",
            Self::AzureSas(_) => "AzureSas(..)",
            Self::WorkloadIdentity => "WorkloadIdentity",
            Self::None => "None",
        })
    }
}
