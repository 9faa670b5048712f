//! Configures `object_store` for Azure Blob Storage. The endpoint names the storage account, as it
//! does for Microsoft's own libraries.

use std::sync::Arc;

use object_store::azure::{AzureConfigKey as Key, MicrosoftAzureBuilder};

use super::failure::Target;
use super::store::{CloudStore, no_credentials, no_retries};
use super::transport::Transport;
use crate::BucketCredentials;
use crate::location::host_name;
use crate::settings::variable;

pub(super) const NO_ACCOUNT: &str =
    "az:// needs the storage account's endpoint, such as https://ACCOUNT.blob.core.windows.net";

/// What AKS sets for a workload's identity. Without them, the machine's is used.
const IDENTITY_VARIABLES: [(&str, Key); 5] = [
    ("AZURE_CLIENT_ID", Key::ClientId),
    ("AZURE_TENANT_ID", Key::AuthorityId),
    ("AZURE_FEDERATED_TOKEN_FILE", Key::FederatedTokenFile),
    ("AZURE_AUTHORITY_HOST", Key::AuthorityHost),
    ("IDENTITY_ENDPOINT", Key::MsiEndpoint),
];

pub(super) fn build(
    target: &Target,
    credentials: &BucketCredentials,
    transport: Transport,
) -> Result<CloudStore, String> {
    let mut builder = MicrosoftAzureBuilder::new();
    match credentials {
        BucketCredentials::AzureKey(key) => builder = builder.with_access_key(key.trim()),
        BucketCredentials::AzureSas(sas) => builder = builder.with_config(Key::SasKey, sas.trim()),
        BucketCredentials::WorkloadIdentity => {
            for (name, key) in IDENTITY_VARIABLES {
                if let Some(value) = variable(name) {
                    builder = builder.with_config(key, value.trim_end_matches('/'));
                }
            }
        }
        _ => {
            let variables = "AZURE_STORAGE_KEY or AZURE_STORAGE_SAS_TOKEN";
            return Err(no_credentials(target.provider, variables));
        }
    }
    let store = builder
        .with_account(account(&target.endpoint).ok_or(NO_ACCOUNT)?)
        .with_endpoint(target.endpoint.clone())
        .with_container_name(&target.bucket)
        .with_retry(no_retries())
        .with_http_connector(transport)
        .build()
        .map_err(|_| "the credentials are not an account key or a SAS token of Azure")?;
    Ok(CloudStore::new(Arc::clone(store.credentials()), store))
}

/// The path, as emulators have it, or else the first label of the host.
fn account(endpoint: &str) -> Option<&str> {
    let path = endpoint.split('/').nth(3);
    path.or_else(|| Some(host_name(endpoint)?.split_once('.')?.0))
}
