//! Orders for backups. No refusal repeats the text of a bucket's field, which may be a secret.

use std::time::Duration;

use millrace_backup::TakeOptions;
use millrace_bucket::{BucketCredentials, BucketSettings, S3Options};
use millrace_cluster::argument::{invalid, length, millis, wall};
use millrace_node::BackupOrder;
use millrace_proto::v1;
use millrace_types::Refusal;

const SERIES_DEFAULT: &str = "default";
/// The name is a label of many metrics.
const SERIES_BYTES_MAX: usize = 128;
const TIMEOUT_DEFAULT: Duration = Duration::from_hours(6);
const TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// What a killed backup has uploaded is protected from pruning for its timeout.
const TIMEOUT_MAX: Duration = Duration::from_hours(7 * 24);
const PACK_AGE_MAX: Duration = Duration::from_hours(3650 * 24);

/// An order whose fields are valid. Its bucket has not been checked.
#[derive(Debug)]
pub(crate) struct WantedBackup {
    /// What the catalogue records.
    pub(crate) order: BackupOrder,
    pub(crate) bucket: BucketSettings,
    pub(crate) plan: TakeOptions,
}

impl TryFrom<v1::StartBackupRequest> for WantedBackup {
    type Error = Refusal;

    fn try_from(request: v1::StartBackupRequest) -> Result<Self, Refusal> {
        let given = request.timeout.unwrap_or(prost_types::Duration {
            seconds: TIMEOUT_DEFAULT.as_secs().cast_signed(),
            nanos: 0,
        });
        let timeout_ms = millis("timeout", &given, TIMEOUT_MAX)?;
        let timeout = Duration::from_millis(timeout_ms);
        if timeout < TIMEOUT_MIN {
            let why = format!("is {timeout:?}; want at least {TIMEOUT_MIN:?}");
            return Err(invalid("timeout", why));
        }
        let next_due = request.next_due.map(|it| wall("next_due", it));
        let bucket = bucket(request.bucket)?;
        let order = BackupOrder {
            series: series(request.series)?,
            order_id: request.order_id,
            url: bucket.shown_url(),
            timeout_ms,
            next_due: next_due.transpose()?,
        };
        order.check()?;
        let mut plan = TakeOptions {
            series: order.series.clone(),
            keep_last: request.keep_last,
            timeout,
            bytes_per_second_max: request.bytes_per_second_max,
            full: request.full,
            ..TakeOptions::default()
        };
        if let Some(age) = &request.pack_age_max {
            plan.pack_age_max = Duration::from_millis(millis("pack_age_max", age, PACK_AGE_MAX)?);
        }
        Ok(Self {
            order,
            bucket,
            plan,
        })
    }
}

/// Decodes the name of a series.
///
/// # Errors
/// `INVALID_ARGUMENT` if it is too long, or has a character that a label would have to escape.
pub(crate) fn series(name: String) -> Result<String, Refusal> {
    length("series", &name, SERIES_BYTES_MAX)?;
    if !(name.bytes()).all(|it| it.is_ascii_alphanumeric() || b"._-:/".contains(&it)) {
        let why = "may have only ASCII letters, digits and . _ - : /";
        return Err(invalid("series", why));
    }
    Ok(match name.is_empty() {
        true => SERIES_DEFAULT.to_owned(),
        false => name,
    })
}

/// Decodes a bucket.
///
/// # Errors
/// `INVALID_ARGUMENT` if there is none, or it has two kinds of credentials.
pub(crate) fn bucket(bucket: Option<v1::BackupBucket>) -> Result<BucketSettings, Refusal> {
    let bucket = bucket.ok_or_else(|| invalid("bucket", "is missing"))?;
    let has_keys = !bucket.access_key_id.is_empty() || !bucket.secret_access_key.is_empty();
    let text = |text: String| Some(text).filter(|it| !it.is_empty());
    let given = [
        has_keys.then_some(BucketCredentials::Keys {
            id: bucket.access_key_id,
            secret: bucket.secret_access_key,
            session_token: bucket.session_token,
        }),
        text(bucket.google_service_account_key).map(BucketCredentials::GoogleKey),
        text(bucket.azure_storage_key)
            .map(BucketCredentials::AzureKey)
            .or(text(bucket.azure_sas_token).map(BucketCredentials::AzureSas)),
        bucket
            .workload_identity
            .then_some(BucketCredentials::WorkloadIdentity),
    ];
    let mut given = given.into_iter().flatten();
    let credentials = given.next().unwrap_or_default();
    if given.next().is_some() {
        let why = "has two ways to log in; give one key, or ask for workload identity";
        return Err(invalid("bucket", why));
    }
    Ok(BucketSettings {
        url: bucket.url,
        endpoint: bucket.endpoint,
        region: bucket.region,
        credentials,
        ca_pem: bucket.ca_pem,
        s3: S3Options {
            kms_key_id: bucket.kms_key_id,
            virtual_hosted: bucket.virtual_hosted,
            checksums: bucket.checksums,
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(change: fn(&mut v1::StartBackupRequest)) -> Result<WantedBackup, Refusal> {
        let mut request = v1::StartBackupRequest {
            bucket: Some(v1::BackupBucket {
                url: "s3://backups/main/".into(),
                access_key_id: "id".into(),
                secret_access_key: "sesame".into(),
                ..v1::BackupBucket::default()
            }),
            ..v1::StartBackupRequest::default()
        };
        change(&mut request);
        request.try_into()
    }

    #[test]
    fn an_order_gets_its_defaults_and_prints_no_secret() {
        let wanted = read(|_| {}).unwrap();
        let order = &wanted.order;
        assert_eq!(
            (&*order.series, &*order.url),
            ("default", "s3://backups/main")
        );
        assert_eq!((order.timeout_ms, order.next_due), (21_600_000, None));
        assert!(!format!("{wanted:?}").contains("sesame"));
    }

    #[test]
    fn a_wrong_field_is_named() {
        let field = |change| read(change).unwrap_err().metadata["field"].clone();
        assert_eq!(field(|it| it.series = "a\"b".into()), "series");
        assert_eq!(field(|it| it.series = "a".repeat(129)), "series");
        assert_eq!(field(|it| it.bucket = None), "bucket");
        assert_eq!(
            field(|it| it.bucket.as_mut().unwrap().workload_identity = true),
            "bucket"
        );
        assert_eq!(
            field(|it| it.timeout = Some(prost_types::Duration::default())),
            "timeout"
        );
        assert_eq!(
            field(|it| it.timeout = (TIMEOUT_MAX * 2).try_into().ok()),
            "timeout"
        );
        assert_eq!(
            field(|it| it.next_due.get_or_insert_default().seconds = -1),
            "next_due"
        );
    }
}
