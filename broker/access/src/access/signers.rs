//! Access keys, for protocols whose clients sign requests. Users of the access file have them, and
//! so do ServiceAccounts, for which the operator brings them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use millrace_crds::access::Sensitive;
use millrace_crds::scram::ScramVerifier;
use serde::{Deserialize, Serialize};

use super::{Access, lock};
use crate::audit::{RefusedLogin, Source};
use crate::principal::{Principal, Proof};
use crate::verifier::Unproven;

/// A user that signs its requests, and the secret that verifies the signatures.
#[derive(Clone)]
pub struct Signer {
    /// Verifies the signatures.
    pub secret: SigningSecret,
    /// The user or ServiceAccount that the access key stands for.
    pub principal: Arc<Principal>,
    /// The verifiers for SCRAM that the operator has derived.
    pub scram: Arc<[ScramVerifier]>,
}

/// What a broker knows of the secret part of an access key. Not printable.
#[derive(Clone)]
pub enum SigningSecret {
    /// The secret itself, from the access file.
    Whole(Sensitive),
    /// Keys for some days, which the operator has derived from the secret.
    Daily(Arc<[DayKey]>),
}

/// Verifies the signatures of one day. Not printable.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DayKey {
    /// The day in UTC, as `YYYYMMDD`.
    pub date: String,
    /// HMAC-SHA256 of the date: the first step from a secret to a key of Signature Version 4.
    pub key: [u8; 32],
}

/// An access key that stands for a ServiceAccount. Not printable.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountKey {
    /// Public part, which requests name.
    pub id: String,
    /// Namespace of the ServiceAccount.
    pub namespace: String,
    /// Name of the ServiceAccount.
    pub service_account: String,
    /// A day has several keys while a password is being replaced.
    pub days: Vec<DayKey>,
    /// One for each mechanism and password.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub scram: Vec<ScramVerifier>,
}

impl AccountKey {
    fn signer(&self) -> Signer {
        let (namespace, name) = (&self.namespace, &self.service_account);
        let principal = Principal {
            // The audit log shows this id, and `deny` can name it.
            token_id: Some(self.id.clone()),
            ..Principal::service_account(namespace, name, Proof::AccessKey)
        };
        Signer {
            secret: SigningSecret::Daily(self.days.as_slice().into()),
            principal: Arc::new(principal),
            scram: self.scram.as_slice().into(),
        }
    }
}

impl Access {
    /// The secret and user of an access key; `None` if there is no such key.
    #[must_use]
    pub fn signer(&self, access_key_id: &str) -> Option<Signer> {
        if let Some((secret, principal)) = self.policy().access_key(access_key_id) {
            return Some(Signer {
                secret: SigningSecret::Whole(secret.clone()),
                principal: Arc::clone(principal),
                scram: Arc::default(),
            });
        }
        let keys = lock(&self.0.account_keys);
        keys.as_ref()?.get(access_key_id).cloned()
    }

    /// Replaces all access keys of ServiceAccounts. They stay when the access file changes.
    pub fn replace_account_keys(&self, keys: &[AccountKey]) {
        let signers = keys.iter().map(|key| (key.id.clone(), key.signer()));
        let signers = signers.collect();
        *lock(&self.0.account_keys) = Some(signers);
        lock(&self.0.trail).keys_changed(keys.len());
        // Connections that have logged in with a key check it again.
        self.0.changes.send_modify(|changes| *changes += 1);
    }

    /// Whether an operator has still to bring the access keys, so that an unknown one may exist.
    #[must_use]
    pub fn awaits_account_keys(&self) -> bool {
        self.policy().asks_operator && lock(&self.0.account_keys).is_none()
    }

    /// Notes a signed request that proves no identity. The audit log names only an access key that
    /// exists: a client may have sent its secret in place of the id. Returns how long the refusal
    /// has to wait.
    #[must_use]
    pub fn note_bad_signature(
        &self,
        key_id: &str,
        address: Option<SocketAddr>,
        now: Instant,
    ) -> Duration {
        let (named, why) = match self.signer(key_id) {
            Some(_) => (Some(key_id), Unproven::Signature),
            None => (None, Unproven::Unknown),
        };
        self.0.logins.add(&[Proof::AccessKey.name(), why.cause()]);
        let source = Source {
            address,
            ..Source::default()
        };
        let login = RefusedLogin {
            credential: named,
            why,
            decision: "refused",
        };
        lock(&self.0.trail).unproven(login, source, now);
        self.delay_refusal(source, now)
    }
}
