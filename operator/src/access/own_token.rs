//! Checks whether the published keys can verify the operator's own token. If they cannot, the
//! tokens of clients are probably no better off, and users should know before a client is refused.

use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use millrace_crds::access::Issuer;
use serde_json::Value;

use crate::scope::Scope;

/// Where the kubelet puts the token of a pod.
const IN_POD: &str = "/var/run/secrets/kubernetes.io/serviceaccount/token";

/// The file with the operator's token.
pub(super) struct OwnToken {
    pub(super) path: PathBuf,
    /// What happens to tokens that brokers cannot verify.
    pub(super) consequence: &'static str,
}

impl OwnToken {
    pub(super) fn of_pod(scope: &Scope) -> Self {
        let consequence = match scope {
            Scope::All => "each new token of that kind needs the operator and a TokenReview",
            Scope::Only(_) => {
                "tokens of that kind are refused, since only an operator with watch.scope=cluster \
                 can have them reviewed"
            }
        };
        let path = IN_POD.into();
        Self { path, consequence }
    }

    /// What the published keys lack; `None` if nothing, or if there is no such token. The text has
    /// nothing that changes when the token is renewed.
    pub(super) async fn gap(&self, published: &Issuer) -> Option<String> {
        let token = tokio::fs::read_to_string(&self.path).await.ok()?;
        let mut parts = token
            .trim()
            .split('.')
            .map(|part| serde_json::from_slice::<Value>(&URL_SAFE_NO_PAD.decode(part).ok()?).ok());
        let (header, claims) = (parts.next()??, parts.next()??);
        let (issuer, id) = (claims["iss"].as_str()?, &header["kid"]);
        let mut keys = published.keys["keys"].as_array().into_iter().flatten();
        let lack = if issuer != published.issuer {
            let named = &published.issuer;
            format!("has the issuer {issuer:?}, and the API server publishes only {named:?}")
        } else if id.is_string() && !keys.any(|key| key["kid"] == *id) {
            "is signed by a key that the API server does not publish".to_owned()
        } else {
            return None;
        };
        Some(format!(
            "the operator's own token {lack}: {}",
            self.consequence
        ))
    }
}
