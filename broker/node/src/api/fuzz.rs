//! Access to delivery tags for the fuzz targets. Tags are private to this crate otherwise.

use bytes::Bytes;

use crate::base::tag::Tag;

/// Decodes a tag and encodes it again; `None` if the bytes are no tag.
#[must_use]
pub fn tag_again(bytes: &[u8]) -> Option<Bytes> {
    Tag::decode(bytes).map(|tag| tag.encode())
}
