//! Configures `object_store` for S3.

use std::sync::Arc;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum};

use super::failure::Target;
use super::store::{CloudStore, no_credentials, no_retries};
use super::transport::Transport;
use crate::location::{Provider, host_name};
use crate::settings::variable;
use crate::{BucketCredentials, BucketSettings};

/// The limit of Amazon's KMS.
const KMS_KEY_BYTES_MAX: usize = 2048;
/// What EKS and ECS set for a workload's identity. Without them, the machine's is used.
const IDENTITY_VARIABLES: [(&str, Key); 9] = [
    ("AWS_WEB_IDENTITY_TOKEN_FILE", Key::WebIdentityTokenFile),
    ("AWS_ROLE_ARN", Key::RoleArn),
    ("AWS_ROLE_SESSION_NAME", Key::RoleSessionName),
    ("AWS_ENDPOINT_URL_STS", Key::StsEndpoint),
    (
        "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
        Key::ContainerCredentialsRelativeUri,
    ),
    (
        "AWS_CONTAINER_CREDENTIALS_FULL_URI",
        Key::ContainerCredentialsFullUri,
    ),
    (
        "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
        Key::ContainerAuthorizationTokenFile,
    ),
    ("AWS_METADATA_ENDPOINT", Key::MetadataEndpoint),
    ("AWS_EC2_METADATA_SERVICE_ENDPOINT", Key::MetadataEndpoint),
];

pub(super) fn amazon_endpoint(region: &str) -> String {
    let country = if region.starts_with("cn-") { ".cn" } else { "" };
    format!("https://s3.{region}.amazonaws.com{country}")
}

pub(super) fn build(
    target: &Target,
    settings: &BucketSettings,
    transport: Transport,
) -> Result<CloudStore, String> {
    let Target {
        bucket, endpoint, ..
    } = target;
    let (options, host) = (&settings.s3, host_name(endpoint));
    let mut builder = with_credentials(&settings.credentials)?.with_endpoint(endpoint);
    // Amazon prefers the bucket in the host's name, but its certificate covers one label only.
    let is_label = |it: u8| it.is_ascii_lowercase() || it.is_ascii_digit() || it == b'-';
    let is_preferred = settings.endpoint.trim().is_empty() && bucket.bytes().all(is_label);
    if options.virtual_hosted || is_preferred {
        host.ok_or("virtual-hosted style needs an endpoint with a name, not an IP address")?;
        builder = builder
            .with_endpoint(endpoint.replacen("://", &format!("://{bucket}."), 1))
            .with_virtual_hosted_style_request(true);
    }
    let is_amazon = |host: &str| host.trim_end_matches(".cn").ends_with(".amazonaws.com");
    // A bucket with Object Lock demands a checksum. Not all other servers know the header.
    if options.checksums || host.is_some_and(is_amazon) {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    let key = &options.kms_key_id;
    if key.len() > KMS_KEY_BYTES_MAX || !key.bytes().all(|it| it.is_ascii_graphic()) {
        return Err("the KMS key is not a valid id, alias or ARN".to_owned());
    }
    if !key.is_empty() {
        builder = builder.with_sse_kms_encryption(key);
    }
    let store = builder
        .with_bucket_name(bucket)
        .with_region(&target.region)
        .with_retry(no_retries())
        .with_disable_bulk_delete(true)
        .with_http_connector(transport)
        .build()
        .map_err(|_| "the settings of the bucket are not valid")?;
    Ok(CloudStore::new(Arc::clone(store.credentials()), store))
}

fn with_credentials(credentials: &BucketCredentials) -> Result<AmazonS3Builder, String> {
    let mut builder = AmazonS3Builder::new();
    match credentials {
        BucketCredentials::WorkloadIdentity => {
            for (name, key) in IDENTITY_VARIABLES {
                if let Some(value) = variable(name) {
                    builder = builder.with_config(key, value);
                }
            }
        }
        BucketCredentials::Keys {
            id,
            secret,
            session_token,
        } => {
            let (id, secret, token) = (id.trim(), secret.trim(), session_token.trim());
            if id.is_empty() {
                return Err("the credentials have no access key id (AWS_ACCESS_KEY_ID)".to_owned());
            }
            if secret.is_empty() {
                return Err("the credentials have no secret (AWS_SECRET_ACCESS_KEY)".to_owned());
            }
            // Both are sent in headers.
            if !id
                .bytes()
                .chain(token.bytes())
                .all(|it| it.is_ascii_graphic())
            {
                return Err(
                    "the access key id or session token has an invalid character".to_owned(),
                );
            }
            builder = builder
                .with_access_key_id(id)
                .with_secret_access_key(secret);
            if !token.is_empty() {
                builder = builder.with_token(token);
            }
        }
        _ => {
            let variables = "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
            return Err(no_credentials(Provider::S3, variables));
        }
    }
    Ok(builder)
}
