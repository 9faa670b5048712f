//! The place where backups are kept, as BrokerBackup and `spec.restore` of BrokerCluster name it.
#![expect(
    unreachable_pub,
    reason = "the derive repeats the types inside functions"
)]

use kube::KubeSchema;
use kube::core::Rule;
use serde::{Deserialize, Serialize};

use crate::cluster::SUBDOMAIN_PATTERN;
use crate::rules::form;

/// Pattern of a bucket's URL. It has no place for credentials, since status and events repeat it.
const URL_FORM: &str = "^(s3://[A-Za-z0-9][A-Za-z0-9._-]*(/[A-Za-z0-9._=+-]+)*\
     |file://(/[A-Za-z0-9._=+-]+)+)/?$";
/// Pattern of an endpoint, without credentials for the same reason.
const ENDPOINT_FORM: &str = "^(https?://[^@?#[:space:]]+)?$";
/// Pattern of a region.
const REGION_FORM: &str = "^[A-Za-z0-9_-]*$";

/// A bucket with backups, and how brokers log in to it.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = one_login())]
pub struct BucketRef {
    /// `s3://BUCKET/PREFIX`; or `file:///DIRECTORY` in a volume of the cluster's
    /// `spec.pod.volumeMounts` that all brokers share.
    #[schemars(length(min = 1, max = 512))]
    #[x_kube(validation = form(
        URL_FORM,
        "must be s3://BUCKET/PREFIX or file:///DIRECTORY, like s3://backups/main",
    ))]
    pub url: String,
    /// Address of the S3 server, such as `https://minio.storage:9000`. Default: Amazon S3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512))]
    #[x_kube(validation = form(
        ENDPOINT_FORM,
        "must be an address without credentials, like https://minio.storage:9000",
    ))]
    pub endpoint: Option<String>,
    /// Region of the bucket. Default: us-east-1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    #[x_kube(validation = form(REGION_FORM, "must be a region like eu-central-1"))]
    pub region: Option<String>,
    /// Name of a Secret in this namespace with the keys `AWS_ACCESS_KEY_ID` and
    /// `AWS_SECRET_ACCESS_KEY`. It may also have `AWS_SESSION_TOKEN`, and `ca.crt` to verify the
    /// endpoint with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = SUBDOMAIN_PATTERN))]
    pub secret_name: Option<String>,
    /// Whether brokers log in with the identity of their pod or machine instead of a Secret. Only
    /// then do they ask a metadata address. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workload_identity: Option<bool>,
}

/// Rule: S3 needs exactly one way to log in, and a directory none.
fn one_login() -> Rule {
    Rule::new(
        "(has(self.secretName) ? 1 : 0) + \
         (has(self.workloadIdentity) && self.workloadIdentity ? 1 : 0) == \
         (self.url.startsWith('file:') ? 0 : 1)",
    )
    .message("an s3 URL needs either secretName or workloadIdentity, and a file URL neither")
    .field_path(".secretName")
}
