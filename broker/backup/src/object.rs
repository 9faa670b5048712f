//! Sizes and checksums of whole objects.

use std::fmt::Write as _;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::{BackupError, Bucket};

/// Upper bound of a state, an outline and a list of packs. S3 takes 5 GiB in one request.
pub(crate) const OBJECT_BYTES_MAX: u64 = 4 << 30;

/// What a manifest says about an object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectFacts {
    /// Its size.
    pub bytes: u64,
    /// The SHA-256 of its content, in lower-case hex.
    pub sha256: String,
}

impl ObjectFacts {
    pub(crate) fn of(content: &[u8]) -> Self {
        Self {
            bytes: content.len() as u64,
            sha256: sha256_hex(content),
        }
    }

    pub(crate) fn is_sound(&self) -> bool {
        let is_hex = self.sha256.bytes().all(|byte| byte.is_ascii_hexdigit());
        self.bytes <= OBJECT_BYTES_MAX && self.sha256.len() == 64 && is_hex
    }

    pub(crate) fn check(&self, key: &str, content: &[u8]) -> Result<(), BackupError> {
        check_size(key, self.bytes, Some(content.len() as u64))?;
        if sha256_hex(content) != self.sha256 {
            return Err(BackupError::altered(key));
        }
        Ok(())
    }
}

pub(crate) fn sha256_hex(content: &[u8]) -> String {
    let mut hex = String::with_capacity(64);
    for byte in Sha256::digest(content) {
        write!(hex, "{byte:02x}").expect("a string takes any text");
    }
    hex
}

/// Compares the size of an object, `None` if it does not exist, with what it should be.
pub(crate) fn check_size(key: &str, expected: u64, found: Option<u64>) -> Result<(), BackupError> {
    let cause = match found {
        None => return Err(BackupError::Missing { key: key.into() }),
        Some(found) if found < expected => format!("it ends after {found} of {expected} bytes"),
        Some(found) if found > expected => format!("it has more than its {expected} bytes"),
        Some(_) => return Ok(()),
    };
    Err(BackupError::damaged(key, cause))
}

/// Reads an object. Of one that is larger than `bytes_max` it reads one byte more than that.
pub(crate) async fn fetch(
    bucket: &dyn Bucket,
    key: &str,
    bytes_max: u64,
) -> Result<Bytes, BackupError> {
    let range = 0..bytes_max.saturating_add(1);
    Ok(bucket.get(key, Some(range)).await?)
}
