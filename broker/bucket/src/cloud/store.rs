//! Checks the settings of a bucket, and configures `object_store` with them.
//!
//! Without credentials that library asks the machine's metadata address. So it is built only with a
//! key or for workload identity.

use std::sync::Arc;

use futures::future::BoxFuture;
use object_store::{CredentialProvider, ObjectStore, RetryConfig};
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use super::failure::Target;
use super::transport::Transport;
use super::{Patience, Proxy, azure, google, s3};
use crate::location::{self, CloudPlace, Provider};
use crate::{BucketCredentials, BucketSettings};

type LogIn = dyn Fn() -> BoxFuture<'static, object_store::Result<()>> + Send + Sync;

pub(super) struct CloudStore {
    pub(super) objects: Arc<dyn ObjectStore>,
    /// Gets the credentials for the next request, unless they are cached.
    pub(super) log_in: Box<LogIn>,
}

impl CloudStore {
    pub(super) fn new<T: 'static>(
        credentials: Arc<dyn CredentialProvider<Credential = T>>,
        objects: impl ObjectStore,
    ) -> Self {
        Self {
            objects: Arc::new(objects),
            log_in: Box::new(move || {
                let credentials = Arc::clone(&credentials);
                Box::pin(async move { credentials.get_credential().await.map(drop) })
            }),
        }
    }
}

pub(super) fn build(
    place: CloudPlace,
    settings: &BucketSettings,
    patience: Patience,
    proxy: Option<Proxy>,
) -> Result<(CloudStore, Target), String> {
    let region = match settings.region.trim() {
        "" => "us-east-1",
        region if location::is_name(region) => region,
        _ => return Err("the region is not a valid name, such as eu-west-1".to_owned()),
    };
    let mut endpoint = location::endpoint(&settings.endpoint)?;
    if endpoint.is_empty() {
        endpoint = match place.provider {
            Provider::S3 => s3::amazon_endpoint(region),
            Provider::Google => google::ENDPOINT.to_owned(),
            Provider::Azure => return Err(azure::NO_ACCOUNT.to_owned()),
        };
    }
    let mut roots = given_roots(&settings.ca_pem)?;
    let is_workload = settings.credentials == BucketCredentials::WorkloadIdentity;
    if endpoint.starts_with("https:") || is_workload {
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    }
    let target = Target {
        provider: place.provider,
        bucket: place.bucket,
        endpoint,
        region: region.to_owned(),
        has_roots: !roots.is_empty(),
    };
    let tls = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(|error| format!("cannot set up TLS: {error}"))?
        .with_root_certificates(roots)
        .with_no_client_auth();
    let transport = Transport::new(tls, patience, proxy);
    let store = match target.provider {
        Provider::S3 => s3::build(&target, settings, transport),
        Provider::Google => google::build(&target, &settings.credentials, transport),
        Provider::Azure => azure::build(&target, &settings.credentials, transport),
    };
    Ok((store?, target))
}

pub(super) fn no_retries() -> RetryConfig {
    RetryConfig {
        max_retries: 0,
        ..RetryConfig::default()
    }
}

pub(super) fn no_credentials(provider: Provider, variables: &str) -> String {
    let name = provider.name();
    format!("there are no credentials for {name}; give {variables}, or choose workload identity")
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
