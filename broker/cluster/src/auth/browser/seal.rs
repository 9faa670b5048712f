//! Encrypts and authenticates cookies with AES-256-GCM. A cookie is the id of the node that has
//! made it, and then nonce, content and tag in Base64.
//!
//! The key follows from the control token, so all nodes have it, also after a restart. Without that
//! token, each process draws a key, and the others ask for it at the peer port.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use millrace_types::{ErrorCode, Refusal};
use prost::Message as _;

use super::{BrowserSession, node_in, random};
use crate::auth::AuthLayer;
use crate::base::caller::Caller;
use crate::forward::operation::Operation;

pub(super) type CookieKey = [u8; 32];

/// Browsers send no larger cookie.
const COOKIE_BYTES_MAX: usize = 4_096;

impl AuthLayer {
    pub(super) fn seal_cookie(&self, session: &BrowserSession) -> Result<String, Refusal> {
        let key = self.shared_key().map_or_else(|| self.own_key(), Ok)?;
        let node = self.broker().node_id().to_string();
        let sealed = seal(&key, &node, random()?, session.encode_to_vec());
        sealed.ok_or_else(|| Refusal::new(ErrorCode::Internal, "a cookie cannot be sealed"))
    }

    /// Returns `None` unless a node of this cluster has sealed exactly this text.
    pub(super) async fn unseal_cookie(&self, cookie: &str) -> Option<BrowserSession> {
        let node = node_in(cookie).filter(|_| cookie.len() <= COOKIE_BYTES_MAX)?;
        let key = match self.shared_key() {
            Some(key) => Some(key),
            None => {
                // The cookie of a node that is gone is of no use, and a new login mends that.
                let fetched = self.ask_node::<FetchCookieKey>(node, ()).await;
                fetched.ok().flatten().and_then(|key| key.try_into().ok())
            }
        };
        BrowserSession::decode(&unseal(&key?, cookie)?[..]).ok()
    }

    fn shared_key(&self) -> Option<CookieKey> {
        let token = self.pool().token()?;
        let secret = hmac::Key::new(hmac::HMAC_SHA256, token.as_encoded_bytes());
        let purpose = format!("cookies of {}", self.cluster_id());
        let key = hmac::sign(&secret, purpose.as_bytes());
        key.as_ref().try_into().ok()
    }

    fn own_key(&self) -> Result<CookieKey, Refusal> {
        let drawn = random()?;
        Ok(*self.browsers().own_key.get_or_init(|| drawn))
    }
}

/// Tells the key that a node uses while the cluster has no control token.
pub(crate) struct FetchCookieKey;

impl Operation for FetchCookieKey {
    const NAME: &'static str = "FetchCookieKey";
    const IS_READ_ONLY: bool = true;
    type Layer = AuthLayer;
    type Request = ();
    type Reply = Vec<u8>;

    async fn run(cluster: &AuthLayer, _: &Caller, (): ()) -> Result<Vec<u8>, Refusal> {
        Ok(cluster.own_key()?.to_vec())
    }
}

fn cipher(key: &CookieKey) -> Option<LessSafeKey> {
    UnboundKey::new(&AES_256_GCM, key)
        .ok()
        .map(LessSafeKey::new)
}

fn seal(
    key: &CookieKey,
    node: &str,
    nonce: [u8; NONCE_LEN],
    mut content: Vec<u8>,
) -> Option<String> {
    let unique = Nonce::assume_unique_for_key(nonce);
    let sealed = cipher(key)?.seal_in_place_append_tag(unique, Aad::from(node), &mut content);
    sealed.ok()?;
    let encoded = URL_SAFE_NO_PAD.encode([&nonce[..], &content[..]].concat());
    Some(format!("{node}{encoded}"))
}

fn unseal(key: &CookieKey, cookie: &str) -> Option<Vec<u8>> {
    let (node, encoded) = cookie.split_at_checked(16)?;
    let mut bytes = URL_SAFE_NO_PAD.decode(encoded).ok()?;
    let (nonce, sealed) = bytes.split_at_mut_checked(NONCE_LEN)?;
    let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
    let content = cipher(key)?.open_in_place(nonce, Aad::from(node), sealed);
    content.ok().map(|it| it.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_whole_cookie_opens_and_only_with_its_key() {
        let (key, content) = ([1; 32], b"a token".to_vec());
        let cookie = seal(&key, "00000000000000ab", [2; NONCE_LEN], content.clone()).unwrap();
        assert_eq!(unseal(&key, &cookie), Some(content));
        assert_eq!(unseal(&[3; 32], &cookie), None);
        for at in 0..cookie.len() {
            assert_eq!(unseal(&key, &cookie[..at]), None);
            for other in ["A", "B", "=", "é", ""] {
                let mut altered = cookie.clone();
                altered.replace_range(at..=at, other);
                assert!(altered == cookie || unseal(&key, &altered).is_none());
            }
        }
    }
}
