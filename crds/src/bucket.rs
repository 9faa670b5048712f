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
const URL_FORM: &str = "^((s3|gs|az)://[A-Za-z0-9][A-Za-z0-9._-]*(/[A-Za-z0-9._=+-]+)*\
     |file://(/[A-Za-z0-9._=+-]+)+)/?$";
/// Pattern of an endpoint, without credentials for the same reason.
const ENDPOINT_FORM: &str = "^(https?://[^@?#[:space:]]+)?$";
/// Pattern of a region.
const REGION_FORM: &str = "^[A-Za-z0-9_-]*$";

/// A bucket with backups, and how brokers log in to it.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = one_login(), validation = s3_only(), validation = azure_endpoint())]
pub struct BucketRef {
    /// `s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX` or `az://CONTAINER/PREFIX`; or
    /// `file:///DIRECTORY` in a volume of the cluster's
    /// `spec.pod.volumeMounts` that all brokers share.
    #[schemars(length(min = 1, max = 512))]
    #[x_kube(validation = form(
        URL_FORM,
        "must be s3://BUCKET/PREFIX, the same with gs:// or az://, or file:///DIRECTORY",
    ))]
    pub url: String,
    /// Address of the server, such as `https://minio.storage:9000`. Azure needs it:
    /// `https://ACCOUNT.blob.core.windows.net`. Default: Amazon's or Google's.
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
    /// Name of a Secret in this namespace. For S3 it has `AWS_ACCESS_KEY_ID`,
    /// `AWS_SECRET_ACCESS_KEY` and perhaps `AWS_SESSION_TOKEN`; for Google
    /// `GOOGLE_SERVICE_ACCOUNT_KEY`; for Azure `AZURE_STORAGE_KEY` or `AZURE_STORAGE_SAS_TOKEN`. It
    /// may also have `ca.crt` to verify the endpoint with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = SUBDOMAIN_PATTERN))]
    pub secret_name: Option<String>,
    /// Whether brokers log in with the identity of their pod or machine instead of a Secret. Only
    /// then do they ask a metadata address. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workload_identity: Option<bool>,
    /// Name of a Secret in this namespace whose `ca.crt` the endpoint is verified with. Default:
    /// that of `secretName`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = SUBDOMAIN_PATTERN))]
    pub ca_secret_name: Option<String>,
    /// Id, alias or ARN of the KMS key with which S3 encrypts. Default: the bucket's encryption.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 2048))]
    pub kms_key_id: Option<String>,
    /// Whether the name of an S3 bucket goes before the host of `endpoint`. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub virtual_hosted: Option<bool>,
    /// Whether an S3 other than Amazon's gets the checksums for Object Lock. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checksums: Option<bool>,
}

/// Rule: the options of S3 are for no other kind of bucket.
fn s3_only() -> Rule {
    Rule::new(
        "self.url.startsWith('s3:') || \
         !(has(self.kmsKeyId) || has(self.virtualHosted) || has(self.checksums))",
    )
    .message("kmsKeyId, virtualHosted and checksums need an s3 URL")
    .field_path(".url")
}

/// Rule: only the endpoint names Azure's storage account.
fn azure_endpoint() -> Rule {
    Rule::new("!self.url.startsWith('az:') || (has(self.endpoint) && self.endpoint != '')")
        .message("an az URL needs an endpoint like https://ACCOUNT.blob.core.windows.net")
        .field_path(".endpoint")
}

/// Rule: a bucket needs exactly one way to log in, and a directory none.
fn one_login() -> Rule {
    Rule::new(
        "(has(self.secretName) ? 1 : 0) + \
         (has(self.workloadIdentity) && self.workloadIdentity ? 1 : 0) == \
         (self.url.startsWith('file:') ? 0 : 1)",
    )
    .message("a bucket needs either secretName or workloadIdentity, and a file URL neither")
    .field_path(".secretName")
}
