//! Decides which Secrets are access keys of a cluster, and derives what brokers get. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use hmac::{Hmac, KeyInit as _, Mac as _};
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::ResourceExt as _;
use sha2::Sha256;

use super::connection::{DERIVED_KEYS, digest};
use crate::brokers::SigningKeys;
use crate::labels::{CREDENTIALS, GENERATE, ROTATE, ROTATED, SERVICE_ACCOUNT, SNS};
use crate::names::{ClusterKey, NEXT_PASSWORD_KEY, PASSWORD_KEY, PREVIOUS_PASSWORD_KEY};

/// Lower bound of a password. A listener on the network can try passwords against a signature
/// without asking a broker.
const PASSWORD_BYTES_MIN: usize = 20;
/// Upper bound of a password: several times what a generator makes.
const PASSWORD_BYTES_MAX: usize = 256;
/// Upper bound for the keys of a cluster, which brokers get in one call.
pub(crate) const KEYS_MAX: usize = 1_000;
/// Upper bound for the keys of one namespace, so that no namespace uses up the cluster's limit.
pub(crate) const NAMESPACE_KEYS_MAX: usize = 100;
/// The days for which brokers get keys, counted from today. Yesterday is for slow clocks. The last
/// one bounds how long keys work without the operator, and how long copies of disks have them.
const DAYS: RangeInclusive<i64> = -1..=7;
/// Upper bound of a value in the cache: more than any valid one has.
const KEPT_BYTES_MAX: usize = 1_024;

/// Why a Secret is no access key. No text has anything of the Secret's data.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unusable {
    #[error("the cluster's spec.tenancy.allowedNamespaces does not allow this namespace")]
    Namespace,
    #[error("the annotation {SERVICE_ACCOUNT} is missing: it names the ServiceAccount")]
    Unnamed,
    #[error("the annotation {SERVICE_ACCOUNT} names no ServiceAccount of this namespace")]
    NoAccount,
    #[error(
        "the key {0} of the Secret needs {PASSWORD_BYTES_MIN} to {PASSWORD_BYTES_MAX} printable \
         ASCII characters without spaces"
    )]
    Password(&'static str),
    #[error("the namespace has {NAMESPACE_KEYS_MAX} older access keys, which is the limit")]
    NamespaceFull,
    #[error("the cluster has {KEYS_MAX} older access keys, which is the limit")]
    ClusterFull,
    /// The password that the Secret has still counts.
    #[error("{0}")]
    Unfilled(String),
}

/// A Secret with its key, or with the reason why it has none.
pub(crate) type KeyVerdict = (Arc<Secret>, Result<SigningKeys, Unusable>);

/// What decides about the Secrets of one cluster.
pub(crate) struct KeyRules {
    /// Names of the ServiceAccounts, by the namespaces that may use the cluster.
    pub(crate) accounts: BTreeMap<String, BTreeSet<String>>,
}

impl KeyRules {
    /// Decides about each Secret, the oldest first: a new one never displaces a key in use.
    pub(crate) fn judge(&self, mut secrets: Vec<Arc<Secret>>, now: Timestamp) -> Vec<KeyVerdict> {
        secrets.sort_by_cached_key(|it| (it.creation_timestamp(), it.namespace(), it.name_any()));
        let (mut all, mut by_namespace) = (0, BTreeMap::<String, usize>::new());
        let mut within_limits = |key: SigningKeys| {
            let here = by_namespace.entry(key.namespace.clone()).or_default();
            if *here >= NAMESPACE_KEYS_MAX {
                return Err(Unusable::NamespaceFull);
            }
            if all >= KEYS_MAX {
                return Err(Unusable::ClusterFull);
            }
            (*here, all) = (*here + 1, all + 1);
            Ok(key)
        };
        let verdict = |secret: Arc<Secret>| {
            let key = self.key(&secret, now).and_then(&mut within_limits);
            (secret, key)
        };
        secrets.into_iter().map(verdict).collect()
    }

    fn key(&self, secret: &Secret, now: Timestamp) -> Result<SigningKeys, Unusable> {
        let namespace = secret.namespace().unwrap_or_default();
        let accounts = self.accounts.get(&namespace).ok_or(Unusable::Namespace)?;
        let account = secret.annotations().get(SERVICE_ACCOUNT);
        let account = account.ok_or(Unusable::Unnamed)?;
        if !accounts.contains(account) {
            return Err(Unusable::NoAccount);
        }
        let passwords = passwords(secret)?.into_iter();
        let days = passwords.flat_map(|password| DAYS.map(move |day| day_key(password, now, day)));
        Ok(SigningKeys {
            id: format!("{namespace}.{}", secret.name_any()),
            namespace,
            service_account: account.clone(),
            days: days.collect(),
            scram: Vec::new(),
        })
    }
}

/// The cluster that the label of a Secret names; `None` if the Secret is being deleted.
pub(crate) fn cluster_of(secret: &Secret) -> Option<ClusterKey> {
    if secret.metadata.deletion_timestamp.is_some() {
        return None;
    }
    let named = secret.labels().get(CREDENTIALS)?;
    Some(match named.split_once('.') {
        Some((namespace, name)) => ClusterKey::new(namespace, name),
        None => ClusterKey::new(secret.namespace()?, named),
    })
}

/// Removes what an access key does not need, before a Secret goes into the cache. A Secret may have
/// a megabyte.
pub(crate) fn reduce(secret: &mut Secret) {
    secret.metadata.managed_fields = None;
    secret.labels_mut().retain(|name, _| name == CREDENTIALS);
    let annotations = secret.annotations_mut();
    let known = [SERVICE_ACCOUNT, GENERATE, SNS, ROTATE, ROTATED];
    annotations.retain(|name, it| known.contains(&name.as_str()) && it.len() <= KEPT_BYTES_MAX);
    secret.data.get_or_insert_default().retain(|name, value| {
        if DERIVED_KEYS.contains(&name.as_str()) {
            *value = digest(&value.0);
            return true;
        }
        value.0.truncate(KEPT_BYTES_MAX);
        value.0.shrink_to_fit();
        [PASSWORD_KEY, PREVIOUS_PASSWORD_KEY, NEXT_PASSWORD_KEY].contains(&name.as_str())
    });
}

/// The password of a Secret, and the next or else the previous one. Only a Secret that the operator
/// fills may have none.
pub(crate) fn passwords(secret: &Secret) -> Result<Vec<&[u8]>, Unusable> {
    let current = password(secret, PASSWORD_KEY)?;
    let next = match secret.annotations().contains_key(GENERATE) {
        true => password(secret, NEXT_PASSWORD_KEY)?,
        false if current.is_none() => return Err(Unusable::Password(PASSWORD_KEY)),
        false => None,
    };
    let previous = password(secret, PREVIOUS_PASSWORD_KEY)?;
    Ok(current.into_iter().chain(next.or(previous)).collect())
}

/// The password under a key of the Secret, without the line feed that files end with; `None` if it
/// is missing or empty.
pub(crate) fn password<'a>(
    secret: &'a Secret,
    name: &'static str,
) -> Result<Option<&'a [u8]>, Unusable> {
    let value = secret.data.as_ref().and_then(|data| data.get(name));
    let value = value.map(|value| value.0.trim_ascii());
    let Some(value) = value.filter(|value| !value.is_empty()) else {
        return Ok(None);
    };
    let fits = (PASSWORD_BYTES_MIN..=PASSWORD_BYTES_MAX).contains(&value.len());
    match fits && value.iter().all(u8::is_ascii_graphic) {
        true => Ok(Some(value)),
        false => Err(Unusable::Password(name)),
    }
}

/// The first step from a password to a key of Signature Version 4. It depends on the day only, so
/// brokers can go on from it for any region.
pub(crate) fn day_key(password: &[u8], now: Timestamp, day: i64) -> (String, [u8; 32]) {
    let date = now + SignedDuration::from_hours(24 * day);
    let date = date.strftime("%Y%m%d").to_string();
    let mac = Hmac::<Sha256>::new_from_slice(&[b"AWS4".as_slice(), password].concat());
    let mac = mac.expect("HMAC takes keys of any length");
    let key = mac.chain_update(&date).finalize().into_bytes().into();
    (date, key)
}
