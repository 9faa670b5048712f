//! What a user says about a bucket, and the way from there to a [`Bucket`].

use std::fmt;
use std::sync::Arc;

use millrace_backup::{Bucket, BucketError};

use crate::directory::Directory;
use crate::location::Location;
use crate::s3::{Patience, S3Bucket};

/// Stands for text that may have a secret.
const HIDDEN: &str = "(hidden)";

/// Where a bucket is, and how to log in. An empty text means that the setting is not given.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct BucketSettings {
    /// `s3://BUCKET/PREFIX`, `file:///DIRECTORY`, or an absolute path.
    pub url: String,
    /// Such as `https://minio.storage:9000`; empty for Amazon S3.
    pub endpoint: String,
    /// Empty for `us-east-1`.
    pub region: String,
    /// A directory needs none.
    pub credentials: BucketCredentials,
    /// Certificates in PEM that the endpoint is verified with, beside the system's.
    pub ca_pem: String,
}

/// How requests to S3 are signed.
#[derive(Clone, Default, PartialEq, Eq)]
pub enum BucketCredentials {
    /// An access key. White space around the values is ignored.
    Keys {
        /// The access key's id.
        id: String,
        /// The secret access key.
        secret: String,
        /// Empty unless the key is temporary.
        session_token: String,
    },
    /// The identity of the pod or machine. Only with this is a metadata address ever asked.
    WorkloadIdentity,
    /// Enough for a directory. S3 is refused.
    #[default]
    None,
}

/// Checks the settings and returns their bucket. Sends no request, and creates nothing.
///
/// # Errors
/// [`BucketError::Refused`] with the setting that is wrong.
pub fn open(settings: &BucketSettings) -> Result<Arc<dyn Bucket>, BucketError> {
    match Location::parse(&settings.url).map_err(BucketError::Refused)? {
        Location::Directory(root) => Ok(Arc::new(Directory::new(root))),
        Location::S3(place) => Ok(Arc::new(S3Bucket::new(place, settings, Patience::USUAL)?)),
    }
}

impl BucketSettings {
    /// The URL as [`Bucket::url`] has it. An invalid one is hidden, since it may have a password.
    #[must_use]
    pub fn shown_url(&self) -> String {
        Location::parse(&self.url).map_or_else(|_| HIDDEN.to_owned(), |it| it.to_string())
    }
}

impl BucketCredentials {
    /// The key in `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and `AWS_SESSION_TOKEN`, or `None`.
    #[must_use]
    pub fn from_environment() -> Self {
        let variable = |name| std::env::var(name).unwrap_or_default();
        let id = variable("AWS_ACCESS_KEY_ID");
        let secret = variable("AWS_SECRET_ACCESS_KEY");
        if id.is_empty() && secret.is_empty() {
            return Self::None;
        }
        Self::Keys {
            id,
            secret,
            session_token: variable("AWS_SESSION_TOKEN"),
        }
    }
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
            Self::WorkloadIdentity => "WorkloadIdentity",
            Self::None => "None",
        })
    }
}
