//! The keys that verify a login by SCRAM (RFC 5802). The operator derives them for access keys, and
//! a broker for the users of its access file.
//!
//! The salt follows from the name alone. So all brokers send the same one, an old and a new
//! password share it, and it does not tell whether a user exists.

use hmac::{Hmac, KeyInit, Mac};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256, Sha512};

/// Rounds of PBKDF2: Kafka's default, and the fewest that its clients accept.
pub const ITERATIONS: u32 = 4096;
/// Length of a salt.
const SALT_BYTES: usize = 16;

/// The hash function of a mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScramHash {
    /// `SCRAM-SHA-256`.
    Sha256,
    /// `SCRAM-SHA-512`.
    Sha512,
}

/// What a server keeps of a password. It is not enough to log in. Not printable.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScramVerifier {
    /// The mechanism that the keys are for.
    pub hash: ScramHash,
    /// Verifies the proof of a client.
    pub stored_key: Vec<u8>,
    /// Signs the last message of the server.
    pub server_key: Vec<u8>,
}

impl ScramHash {
    /// All mechanisms.
    pub const ALL: [Self; 2] = [Self::Sha256, Self::Sha512];

    /// The hash of the SASL mechanism with this name.
    #[must_use]
    pub fn of_mechanism(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|hash| hash.mechanism() == name)
    }

    /// The name of the SASL mechanism.
    #[must_use]
    pub const fn mechanism(self) -> &'static str {
        match self {
            Self::Sha256 => "SCRAM-SHA-256",
            Self::Sha512 => "SCRAM-SHA-512",
        }
    }

    /// Length of a digest, and so of keys and proofs.
    #[must_use]
    pub const fn bytes(self) -> usize {
        match self {
            Self::Sha256 => 32,
            Self::Sha512 => 64,
        }
    }

    /// `H` of the RFC.
    #[must_use]
    pub fn digest(self, data: &[u8]) -> Vec<u8> {
        match self {
            Self::Sha256 => Sha256::digest(data).to_vec(),
            Self::Sha512 => Sha512::digest(data).to_vec(),
        }
    }

    /// `HMAC` of the RFC.
    #[must_use]
    pub fn sign(self, key: &[u8], text: &str) -> Vec<u8> {
        match self {
            Self::Sha256 => signed(keyed::<Hmac<Sha256>>(key), text.as_bytes()),
            Self::Sha512 => signed(keyed::<Hmac<Sha512>>(key), text.as_bytes()),
        }
    }

    /// `SaltedPassword` of the RFC. As in Kafka, the password is not normalized.
    #[must_use]
    pub fn salted(self, password: &[u8], salt: Salt) -> Vec<u8> {
        match self {
            Self::Sha256 => pbkdf2(&keyed::<Hmac<Sha256>>(password), salt),
            Self::Sha512 => pbkdf2(&keyed::<Hmac<Sha512>>(password), salt),
        }
    }
}

/// The salt of a password. It is public.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Salt(pub [u8; SALT_BYTES]);

impl Salt {
    /// The salt of the user or access key with this name.
    #[must_use]
    pub fn of(name: &str) -> Self {
        let digest = Sha256::digest(format!("millrace.dev/scram/{name}"));
        Self(std::array::from_fn(|at| digest[at]))
    }
}

impl ScramVerifier {
    /// Derives the keys, which takes some milliseconds.
    #[must_use]
    pub fn new(hash: ScramHash, password: &[u8], salt: Salt) -> Self {
        let salted = hash.salted(password, salt);
        Self {
            hash,
            stored_key: hash.digest(&hash.sign(&salted, "Client Key")),
            server_key: hash.sign(&salted, "Server Key"),
        }
    }

    /// The verifiers of a name and its password, for all mechanisms.
    #[must_use]
    pub fn all(name: &str, password: &[u8]) -> [Self; 2] {
        ScramHash::ALL.map(|hash| Self::new(hash, password, Salt::of(name)))
    }
}

fn keyed<M: KeyInit>(key: &[u8]) -> M {
    M::new_from_slice(key).expect("HMAC takes keys of any length")
}

fn signed(mac: impl Mac, data: &[u8]) -> Vec<u8> {
    mac.chain_update(data).finalize().into_bytes().to_vec()
}

/// The first block of PBKDF2.
fn pbkdf2(mac: &(impl Mac + Clone), salt: Salt) -> Vec<u8> {
    let mut round = signed(mac.clone().chain_update(salt.0), &1_u32.to_be_bytes());
    let mut sum = round.clone();
    for _ in 1..ITERATIONS {
        round = signed(mac.clone(), &round);
        sum.iter_mut().zip(&round).for_each(|(sum, it)| *sum ^= it);
    }
    sum
}
