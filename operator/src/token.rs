//! The token of the brokers' control ports, and how it is read from its Secret.

use std::fmt;

use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kube::{Api, Client};
use millrace_crds::TokenCertificate;

use crate::names::{self, ClusterKey};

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

/// Reads the token of a cluster's control port, with the authorities of its brokers; `None` if the
/// Secret is missing or has no token.
///
/// # Errors
/// When the API server refuses or does not answer.
pub(crate) async fn token(client: &Client, key: &ClusterKey) -> kube::Result<Option<Token>> {
    let secret = secret(client, key).await?;
    let Some(token) = secret.as_ref().and_then(token_in) else {
        return Ok(None);
    };
    let config_maps: Api<ConfigMap> = Api::namespaced(client.clone(), &key.namespace);
    let settings = config_maps.get_opt(&key.config_map()).await?;
    let settings = settings.and_then(|it| it.data).unwrap_or_default();
    let mut token = token.trusting(authorities(client, key).await?);
    token.requires_tls = settings.contains_key(names::TOKEN_TLS_VARIABLE);
    Ok(Some(token))
}

/// The authorities that have signed the certificates of the brokers, in PEM; empty if there are
/// none.
pub(crate) async fn authorities(client: &Client, key: &ClusterKey) -> kube::Result<String> {
    let config_maps: Api<ConfigMap> = Api::namespaced(client.clone(), &key.namespace);
    let trusted = config_maps.get_opt(&key.authorities()).await?;
    let pem = trusted.and_then(|trusted| trusted.data?.remove(names::AUTHORITIES_KEY));
    Ok(pem.unwrap_or_default())
}

pub(crate) async fn secret(client: &Client, key: &ClusterKey) -> kube::Result<Option<Secret>> {
    let api: Api<Secret> = Api::namespaced(client.clone(), &key.namespace);
    api.get_opt(&key.control_secret()).await
}

pub(crate) fn token_in(secret: &Secret) -> Option<Token> {
    let data = secret.data.as_ref()?.get(names::TOKEN_KEY)?;
    Token::from_secret(&data.0)
}
