//! Configures `object_store` for Google Cloud Storage. A service account's key signs its own
//! tokens, so only the endpoint is asked.

use std::sync::Arc;

use object_store::gcp::GoogleCloudStorageBuilder;

use super::failure::Target;
use super::store::{CloudStore, no_credentials, no_retries};
use super::transport::Transport;
use crate::BucketCredentials;

pub(super) const ENDPOINT: &str = "https://storage.googleapis.com";

pub(super) fn build(
    target: &Target,
    credentials: &BucketCredentials,
    transport: Transport,
) -> Result<CloudStore, String> {
    let builder = GoogleCloudStorageBuilder::new();
    let builder = match credentials {
        BucketCredentials::GoogleKey(key) => builder.with_service_account_key(key),
        BucketCredentials::WorkloadIdentity => builder,
        _ => {
            let variables = "GOOGLE_SERVICE_ACCOUNT_KEY or GOOGLE_APPLICATION_CREDENTIALS";
            return Err(no_credentials(target.provider, variables));
        }
    };
    let store = builder
        .with_bucket_name(&target.bucket)
        .with_base_url(&target.endpoint)
        .with_disable_bulk_delete(true)
        .with_retry(no_retries())
        .with_http_connector(transport)
        .build()
        .map_err(|_| "the credentials are not the JSON key of a Google service account")?;
    Ok(CloudStore::new(Arc::clone(store.credentials()), store))
}
