//! Checks the settings for S3, and configures `object_store` with them.
//!
//! Without credentials that library asks the machine's metadata address. So it is built only with a
//! key or for workload identity, and reads no environment variable by itself.

use std::sync::Arc;

use object_store::RetryConfig;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum};
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use super::Patience;
use super::failure::Target;
use super::transport::Transport;
use crate::{BucketCredentials, BucketSettings, location};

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

pub(super) fn build(
    bucket: String,
    settings: &BucketSettings,
    patience: Patience,
) -> Result<(AmazonS3, Target), String> {
    let region = match settings.region.trim() {
        "" => "us-east-1",
        region if location::is_name(region) => region,
        _ => return Err("the region is not a valid name, such as eu-west-1".to_owned()),
    };
    let mut endpoint = location::endpoint(&settings.endpoint)?;
    let mut builder = with_credentials(&settings.credentials)?;
    if endpoint.is_empty() {
        endpoint = format!("https://s3.{region}.amazonaws.com");
        // Amazon prefers the bucket in the host's name, but its certificate covers one label only.
        let is_label = |it: u8| it.is_ascii_lowercase() || it.is_ascii_digit() || it == b'-';
        builder = builder.with_virtual_hosted_style_request(bucket.bytes().all(is_label));
    } else {
        builder = builder.with_endpoint(&endpoint);
    }
    if endpoint.ends_with(".amazonaws.com") {
        // A bucket with Object Lock demands a checksum. Not all other servers know the header.
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    let mut roots = given_roots(&settings.ca_pem)?;
    let is_workload = settings.credentials == BucketCredentials::WorkloadIdentity;
    if endpoint.starts_with("https:") || is_workload {
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    }
    let target = Target {
        bucket,
        endpoint,
        region: region.to_owned(),
        has_roots: !roots.is_empty(),
    };
    let tls = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(|error| format!("cannot set up TLS: {error}"))?
        .with_root_certificates(roots)
        .with_no_client_auth();
    let once = RetryConfig {
        max_retries: 0,
        ..RetryConfig::default()
    };
    let store = builder
        .with_bucket_name(&target.bucket)
        .with_region(region)
        .with_retry(once)
        .with_disable_bulk_delete(true)
        .with_http_connector(Transport::new(tls, patience))
        .build()
        .map_err(|_| "the settings of the bucket are not valid".to_owned())?;
    Ok((store, target))
}

fn with_credentials(credentials: &BucketCredentials) -> Result<AmazonS3Builder, String> {
    let mut builder = AmazonS3Builder::new();
    match credentials {
        BucketCredentials::None => {
            return Err(
                "there are no credentials for S3; give AWS_ACCESS_KEY_ID and \
                        AWS_SECRET_ACCESS_KEY, or choose workload identity"
                    .to_owned(),
            );
        }
        BucketCredentials::WorkloadIdentity => {
            for (name, key) in IDENTITY_VARIABLES {
                if let Some(value) = std::env::var(name).ok().filter(|it| !it.is_empty()) {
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
    }
    Ok(builder)
}

fn given_roots(pem: &str) -> Result<RootCertStore, String> {
    let invalid = || "the CA of the bucket is not a certificate in PEM".to_owned();
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(pem.as_bytes()) {
        roots
            .add(certificate.map_err(|_| invalid())?)
            .map_err(|_| invalid())?;
    }
    if roots.is_empty() && !pem.trim().is_empty() {
        return Err(invalid());
    }
    Ok(roots)
}
