//! The ServiceAccount of the broker pods, and the token of their control port.

use std::collections::BTreeMap;
use std::fmt;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Secret, ServiceAccount};
use millrace_crds::TokenCertificate;

use super::meta;
use crate::cluster::desired::Desired;
use crate::names;

/// The token of the brokers' control ports, and the authorities by which the operator trusts the
/// brokers with it. `Debug` prints neither.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    text: String,
    /// Certificates in PEM; empty if the brokers have none.
    authorities: String,
    /// The name that a broker's certificate must have.
    pub(crate) server_name: &'static str,
    /// True if every broker has the token's own certificate.
    pub(crate) requires_tls: bool,
}

impl Token {
    /// Number of random bytes in a new token: 256 bits cannot be guessed.
    pub const BYTES: usize = 32;

    /// Encodes random bytes as hexadecimal text, which fits into an HTTP header and a file.
    #[must_use]
    pub fn from_random(bytes: [u8; Self::BYTES]) -> Self {
        Self::new(crate::hash::hex(&bytes))
    }

    /// Reads the token from a Secret's data; `None` when it is empty or not UTF-8.
    #[must_use]
    pub fn from_secret(data: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(data).ok()?.trim();
        (!text.is_empty()).then(|| Self::new(text.to_owned()))
    }

    const fn new(text: String) -> Self {
        let authorities = String::new();
        Self {
            text,
            authorities,
            server_name: names::CERTIFIED_NAME,
            requires_tls: false,
        }
    }

    /// The same token, for brokers with certificates of these authorities, in PEM.
    #[must_use]
    pub fn trusting(self, authorities: String) -> Self {
        Self {
            authorities,
            ..self
        }
    }

    /// The same token, for brokers that prove that they know it; `None` if it is too short.
    pub(crate) fn trusting_itself(&self) -> Option<Self> {
        let derived = TokenCertificate::of(self.text.as_bytes())?;
        Some(Self {
            authorities: derived.certificate.pem(),
            server_name: TokenCertificate::NAME,
            ..self.clone()
        })
    }

    /// The certificates of the authorities in PEM; empty if the brokers have none.
    #[must_use]
    pub fn authorities(&self) -> &str {
        &self.authorities
    }

    /// Returns the secret text. Use it for the `authorization` header and the Secret only.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.text
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(…)")
    }
}

/// Mounts no API token, because brokers never call the API server.
pub(super) fn service_account(desired: &Desired) -> ServiceAccount {
    ServiceAccount {
        metadata: meta(desired, desired.key.service_account()),
        automount_service_account_token: Some(false),
        ..ServiceAccount::default()
    }
}

pub(super) fn control_secret(desired: &Desired, token: &Token) -> Secret {
    let data = ByteString(token.reveal().as_bytes().to_vec());
    Secret {
        metadata: meta(desired, desired.key.control_secret()),
        type_: Some("Opaque".to_owned()),
        data: Some(BTreeMap::from([(names::TOKEN_KEY.to_owned(), data)])),
        ..Secret::default()
    }
}
