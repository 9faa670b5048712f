//! Deduplication ids from the headers of protocols that have no limit for them.

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use millrace_types::TEXT_BYTES_MAX;

/// The id itself if a message can have it, and otherwise its hash.
#[must_use]
pub fn fitted_dedup_id(id: &[u8]) -> String {
    match std::str::from_utf8(id) {
        Ok(text) if text.len() <= TEXT_BYTES_MAX => text.to_owned(),
        _ => format!("sha256:{}", URL_SAFE_NO_PAD.encode(digest(&SHA256, id))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_id_that_does_not_fit_is_hashed() {
        let longest = "a".repeat(TEXT_BYTES_MAX);
        assert_eq!(fitted_dedup_id(longest.as_bytes()), longest);
        assert_eq!(fitted_dedup_id(b""), "");
        // Brokers of all versions have to agree on these.
        let long = fitted_dedup_id(&[b'a'; TEXT_BYTES_MAX + 1]);
        assert_eq!(long, "sha256:wSywJKLlVRzKDgj86PHF4xRVXMP-9jKe6ZSj23UhZq4");
        let binary = fitted_dedup_id(&[0xff]);
        assert_eq!(binary, "sha256:qBAK5qoZQNC2Y7sxzUZhQuu9vVGHExuS2TgYmHgy64k");
    }
}
