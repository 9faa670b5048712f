//! The TLS certificate that operator and brokers derive from the control token.
//!
//! A broker that completes a handshake with it has proven that it knows the token, without sending
//! it. The caller then sends the token inside that connection. This needs no CA, so it also works
//! for a broker that is new, or whose own certificate has expired.

use hmac::{Hmac, KeyInit as _, Mac as _};
use rcgen::{CertificateParams, DnType, KeyPair};
use sha2::Sha256;

/// PKCS #8 encoding of an Ed25519 key, up to its 32 bytes (RFC 8410 §7).
const KEY_PREFIX: [u8; 16] = [0x30, 46, 2, 1, 0, 0x30, 5, 6, 3, 43, 101, 112, 4, 34, 4, 32];

/// A self-signed certificate with its key. Equal tokens give equal certificates.
pub struct TokenCertificate {
    /// The certificate, which callers trust as their only root.
    pub certificate: rcgen::Certificate,
    /// The private key, as PKCS #8.
    pub key: Vec<u8>,
}

impl TokenCertificate {
    /// The server name by which callers ask for this certificate.
    pub const NAME: &str = "token.millrace.internal";
    /// A shorter token has no certificate, because guesses can be tested against it offline.
    pub const TOKEN_BYTES_MIN: usize = 32;
    /// Feature level from which every broker of a cluster has this certificate.
    pub const LEVEL: u32 = 5;

    /// `None` if the token is too short.
    #[must_use]
    pub fn of(token: &[u8]) -> Option<Self> {
        (token.len() >= Self::TOKEN_BYTES_MIN).then(|| derive(token))
    }
}

impl std::fmt::Debug for TokenCertificate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TokenCertificate").finish_non_exhaustive()
    }
}

fn derive(token: &[u8]) -> TokenCertificate {
    let name = TokenCertificate::NAME;
    let mac = Hmac::<Sha256>::new_from_slice(token).expect("HMAC takes keys of any length");
    let mut key = KEY_PREFIX.to_vec();
    key.extend(mac.chain_update(name).finalize().into_bytes());
    let pair = KeyPair::try_from(key.as_slice()).expect("any 32 bytes are an Ed25519 key");
    // The default validity, from 1975 to 4096, makes the clocks irrelevant.
    let mut params = CertificateParams::new([name.to_owned()]).expect("the name is ASCII");
    params.distinguished_name.push(DnType::CommonName, name);
    let certificate = params.self_signed(&pair).expect("all fields are constant");
    TokenCertificate { certificate, key }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_version_derives_the_same_key_and_none_from_a_short_token() {
        let derived = TokenCertificate::of(&[b'a'; 32]).unwrap();
        assert_eq!(derived.key[16..24], [146, 208, 104, 88, 38, 92, 196, 11]);
        assert!(TokenCertificate::of(&[b'a'; 31]).is_none());
    }
}
