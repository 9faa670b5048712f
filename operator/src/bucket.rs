//! Reads the Secret of a bucket, and checks that a directory is a place for backups.
//!
//! Promises: only the documented keys of a Secret are read, and no message has their values.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Component, Path};

use k8s_openapi::api::core::v1::{Secret, VolumeMount};
use kube::{Api, Client};
use millrace_crds::BucketRef;
use millrace_proto::v1::BackupBucket;

const KEY_ID: &str = "AWS_ACCESS_KEY_ID";
const SECRET_KEY: &str = "AWS_SECRET_ACCESS_KEY";
const SESSION_TOKEN: &str = "AWS_SESSION_TOKEN";
const GOOGLE_KEY: &str = "GOOGLE_SERVICE_ACCOUNT_KEY";
const AZURE_KEY: &str = "AZURE_STORAGE_KEY";
const AZURE_SAS: &str = "AZURE_STORAGE_SAS_TOKEN";
/// Key of the Secret with the certificates that the endpoint is verified with.
pub(crate) const CA_KEY: &str = "ca.crt";

/// What the Secret of a bucket holds; empty for a bucket without one.
#[derive(Clone, Default)]
pub(crate) struct BucketSecret {
    /// Changes whenever the Secret does, and tells nothing of its content.
    pub(crate) version: String,
    /// The values that are not empty.
    values: BTreeMap<&'static str, String>,
}

impl fmt::Debug for BucketSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("BucketSecret");
        fields.field("version", &self.version);
        fields.finish_non_exhaustive()
    }
}

impl BucketSecret {
    /// Reads the Secrets that a bucket names. The inner error says what a user has to correct.
    ///
    /// # Errors
    /// When the API server refuses or does not answer.
    pub(crate) async fn read(
        client: &Client,
        namespace: &str,
        bucket: &BucketRef,
    ) -> kube::Result<Result<Self, String>> {
        let api: Api<Secret> = Api::namespaced(client.clone(), namespace);
        let mut read = Self::default();
        for (name, keys) in [
            (&bucket.secret_name, login_keys(bucket)),
            (&bucket.ca_secret_name, &[CA_KEY]),
        ] {
            let Some(name) = name else { continue };
            let Some(secret) = api.get_opt(name).await? else {
                return Ok(Err(format!("there is no Secret {name}")));
            };
            if let Err(why) = read.add(&secret, keys) {
                return Ok(Err(format!("Secret {name} {why}")));
            }
        }
        Ok(Ok(read))
    }

    /// Takes these keys from a Secret, and its certificates if it has any.
    fn add(&mut self, secret: &Secret, keys: &[&'static str]) -> Result<(), String> {
        let mut found = BTreeMap::new();
        for &key in keys.iter().chain(&[CA_KEY]) {
            let value = secret.data.as_ref().and_then(|data| data.get(key));
            let text = str::from_utf8(value.map_or(&[][..], |value| &value.0));
            let text = text.map_err(|_| format!("has no text in the key {key}"))?;
            // A broker that restores gets the values as they are, so they are not trimmed here.
            if text.trim() != text && ![CA_KEY, GOOGLE_KEY].contains(&key) {
                return Err(format!(
                    "has a space or line break around the value of {key}"
                ));
            }
            found.extend((!text.is_empty()).then(|| (key, text.to_owned())));
        }
        let is_required = |key: &str| match key {
            SESSION_TOKEN | AZURE_SAS => false,
            AZURE_KEY => !found.contains_key(AZURE_SAS),
            _ => true,
        };
        if let Some(key) = keys
            .iter()
            .find(|key| is_required(key) && !found.contains_key(*key))
        {
            return Err(format!("has no value for the key {key}"));
        }
        self.values.extend(found);
        let meta = &secret.metadata;
        self.version += &crate::hash::of_json(&(&meta.uid, &meta.resource_version));
        Ok(())
    }

    pub(crate) fn has_ca(&self) -> bool {
        self.values.contains_key(CA_KEY)
    }

    /// The bucket with these credentials, as brokers take it.
    pub(crate) fn unlock(&self, bucket: &BucketRef) -> BackupBucket {
        let value = |key: &str| self.values.get(key).cloned().unwrap_or_default();
        BackupBucket {
            url: bucket.url.clone(),
            endpoint: bucket.endpoint.clone().unwrap_or_default(),
            region: bucket.region.clone().unwrap_or_default(),
            access_key_id: value(KEY_ID),
            secret_access_key: value(SECRET_KEY),
            session_token: value(SESSION_TOKEN),
            workload_identity: bucket.workload_identity.unwrap_or_default(),
            ca_pem: value(CA_KEY),
            google_service_account_key: value(GOOGLE_KEY),
            azure_storage_key: value(AZURE_KEY),
            azure_sas_token: value(AZURE_SAS),
            kms_key_id: bucket.kms_key_id.clone().unwrap_or_default(),
            virtual_hosted: bucket.virtual_hosted.unwrap_or_default(),
            checksums: bucket.checksums.unwrap_or_default(),
        }
    }
}

/// The keys of a bucket's Secret, which a broker also takes as environment variables.
pub(crate) fn login_keys(bucket: &BucketRef) -> &'static [&'static str] {
    match bucket.url.split_once("://") {
        Some(("s3", _)) => &[KEY_ID, SECRET_KEY, SESSION_TOKEN],
        Some(("gs", _)) => &[GOOGLE_KEY],
        Some(("az", _)) => &[AZURE_KEY, AZURE_SAS],
        _ => &[],
    }
}

/// Refuses a directory outside the volumes that the cluster's author has added to its pods. Any
/// other one is lost with the pod or the disk, or belongs to the broker.
///
/// # Errors
/// The text says what is wrong with the URL.
pub(crate) fn check_place(bucket: &BucketRef, mounts: &[VolumeMount]) -> Result<(), String> {
    let url = &bucket.url;
    if !login_keys(bucket).is_empty() {
        return Ok(());
    }
    let Some(path) = url.strip_prefix("file://").map(Path::new) else {
        return Err("must begin with s3://, gs://, az:// or file:///".to_owned());
    };
    let climbs = path.components().any(|it| it == Component::ParentDir);
    match !climbs && mounts.iter().any(|it| path.starts_with(&it.mount_path)) {
        true => Ok(()),
        false => Err(format!(
            "{url} is in no volume of the BrokerCluster's spec.pod.volumeMounts"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_keys_of_the_urls_provider_are_read() {
        let data = [(GOOGLE_KEY, "{}\n"), (AZURE_SAS, "sig=1")];
        let data = data.map(|(key, value)| (key.into(), k8s_openapi::ByteString(value.into())));
        let secret = Secret {
            data: Some(data.into()),
            ..Secret::default()
        };
        let sent = |url: &str| {
            let (mut bucket, mut read) = <(BucketRef, BucketSecret)>::default();
            bucket.url = url.into();
            read.add(&secret, login_keys(&bucket))?;
            let sent = read.unlock(&bucket);
            Ok::<_, String>([sent.google_service_account_key, sent.azure_sas_token])
        };
        assert_eq!(sent("gs://b").unwrap(), ["{}\n", ""]);
        assert_eq!(sent("az://b").unwrap(), ["", "sig=1"]);
        assert!(sent("s3://b").unwrap_err().ends_with(KEY_ID));
    }

    #[test]
    fn a_directory_has_to_be_in_a_volume_that_the_cluster_mounts() {
        let mounts = [VolumeMount {
            mount_path: "/backups".to_owned(),
            ..VolumeMount::default()
        }];
        for (url, is_allowed) in [
            ("s3://bucket/main", true),
            ("file:///backups", true),
            ("file:///backups/main", true),
            ("file:///backups2", false),
            ("file:///backups/../data", false),
            ("file:///data/backups", false),
            ("/backups", false),
        ] {
            let bucket = BucketRef {
                url: url.to_owned(),
                ..BucketRef::default()
            };
            assert_eq!(check_place(&bucket, &mounts).is_ok(), is_allowed, "{url}");
        }
    }
}
