//! Reads the Secret of a bucket, and checks that a directory is a place for backups.
//!
//! Promises: only the four documented keys of a Secret are read, and no message has their values.

use std::fmt;
use std::path::{Component, Path};

use k8s_openapi::api::core::v1::{Secret, VolumeMount};
use kube::{Api, Client};
use millrace_crds::BucketRef;
use millrace_proto::v1::BackupBucket;

/// Keys of the Secret that a broker also takes as environment variables.
pub(crate) const LOGIN_KEYS: [&str; 3] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
];
/// Key of the Secret with the certificates that the endpoint is verified with.
pub(crate) const CA_KEY: &str = "ca.crt";

/// What the Secret of a bucket holds; empty for a bucket without one.
#[derive(Clone, Default)]
pub(crate) struct BucketSecret {
    /// Changes whenever the Secret does, and tells nothing of its content.
    pub(crate) version: String,
    key_id: String,
    secret_key: String,
    session_token: String,
    ca_pem: String,
}

impl fmt::Debug for BucketSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("BucketSecret");
        fields.field("version", &self.version);
        fields.finish_non_exhaustive()
    }
}

impl BucketSecret {
    /// Reads the Secret that a bucket names. The inner error says what a user has to correct.
    ///
    /// # Errors
    /// When the API server refuses or does not answer.
    pub(crate) async fn read(
        client: &Client,
        namespace: &str,
        bucket: &BucketRef,
    ) -> kube::Result<Result<Self, String>> {
        let Some(name) = &bucket.secret_name else {
            return Ok(Ok(Self::default()));
        };
        let api: Api<Secret> = Api::namespaced(client.clone(), namespace);
        Ok(match api.get_opt(name).await? {
            Some(secret) => Self::parse(&secret).map_err(|why| format!("Secret {name} {why}")),
            None => Err(format!("there is no Secret {name}")),
        })
    }

    fn parse(secret: &Secret) -> Result<Self, String> {
        let optional = |key: &str| {
            let value = secret.data.as_ref().and_then(|data| data.get(key));
            let text = str::from_utf8(value.map_or(&[][..], |value| &value.0));
            text.map_err(|_| format!("has no text in the key {key}"))
        };
        // A broker that restores gets the values as they are, so they are not trimmed here either.
        let word = |key: &str| match optional(key)? {
            text if text.trim() == text => Ok(text.to_owned()),
            _ => Err(format!(
                "has a space or line break around the value of {key}"
            )),
        };
        let required = |key: &str| match word(key)? {
            text if text.is_empty() => Err(format!("has no value for the key {key}")),
            text => Ok(text),
        };
        let [key_id, secret_key, session_token] = LOGIN_KEYS;
        let meta = &secret.metadata;
        Ok(Self {
            version: crate::hash::of_json(&(&meta.uid, &meta.resource_version)),
            key_id: required(key_id)?,
            secret_key: required(secret_key)?,
            session_token: word(session_token)?,
            ca_pem: optional(CA_KEY)?.to_owned(),
        })
    }

    pub(crate) fn has_ca(&self) -> bool {
        !self.ca_pem.is_empty()
    }

    /// The bucket with these credentials, as brokers take it.
    pub(crate) fn unlock(&self, bucket: &BucketRef) -> BackupBucket {
        BackupBucket {
            url: bucket.url.clone(),
            endpoint: bucket.endpoint.clone().unwrap_or_default(),
            region: bucket.region.clone().unwrap_or_default(),
            access_key_id: self.key_id.clone(),
            secret_access_key: self.secret_key.clone(),
            session_token: self.session_token.clone(),
            workload_identity: bucket.workload_identity.unwrap_or_default(),
            ca_pem: self.ca_pem.clone(),
            ..BackupBucket::default()
        }
    }
}

/// Refuses a directory outside the volumes that the cluster's author has added to its pods. Any
/// other one is lost with the pod or the disk, or belongs to the broker.
///
/// # Errors
/// The text says what is wrong with the URL.
pub(crate) fn check_place(bucket: &BucketRef, mounts: &[VolumeMount]) -> Result<(), String> {
    let url = &bucket.url;
    if url.starts_with("s3://") {
        return Ok(());
    }
    let Some(path) = url.strip_prefix("file://").map(Path::new) else {
        return Err("must be s3://BUCKET/PREFIX or file:///DIRECTORY".to_owned());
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
