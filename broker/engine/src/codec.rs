//! Encoding of commands and states: a version byte, then postcard, then numbered fields. Decoding
//! never panics; it refuses unknown versions, unknown fields and trailing bytes.

pub(crate) mod complete;
pub(crate) mod fields;
pub(crate) mod first;
pub(crate) mod joined;
mod selectors;
pub(crate) mod with;

use alloc::vec::Vec;
use core::convert::Infallible;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use thiserror::Error;

use crate::catalogue::{CatalogueCommand, CatalogueEntry};
use crate::command::{Command, Entry};
use fields::{Numbered, Parts};

/// Format version of `Entry` and `CatalogueEntry`.
const ENTRY_VERSION: u8 = 2;
/// Format version of entries and snapshots written by brokers without replication.
const FIRST_VERSION: u8 = 1;

type PostcardError = postcard::DeserializerError<postcard::UnexpectedEnd, Infallible>;
/// A value that postcard has read, and the bytes after it.
pub(crate) type Read<'a, T> = Result<(T, &'a [u8]), PostcardError>;

/// Why bytes cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum DecodeError {
    /// There are no bytes.
    #[error("no bytes to decode")]
    Empty,
    /// The version is unknown: the bytes come from a newer broker, or not from a broker.
    #[error("format version {found} is unknown, {known} is the newest known")]
    Version {
        /// The version in the first byte.
        found: u8,
        /// The version that this broker writes.
        known: u8,
    },
    /// The bytes do not have the shape of the format.
    #[error("malformed: {0:?}")]
    Malformed(PostcardError),
    /// The value is followed by this number of other bytes.
    #[error("{0} bytes are left over")]
    Trailing(usize),
    /// A numbered field is unknown: a newer broker has written it, and it may change what the value
    /// means.
    #[error("field {number} of {of} is unknown: the bytes come from a newer broker")]
    Field {
        /// The type that has the field.
        of: &'static str,
        /// Number of the field.
        number: u32,
    },
    /// The value can be decoded but contradicts itself.
    #[error("inconsistent: {0}")]
    Inconsistent(&'static str),
}

impl DecodeError {
    pub(crate) const fn field(of: &'static str, number: u32) -> Self {
        Self::Field { of, number }
    }
}

fn encode<T: Serialize>(version: u8, value: &T) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(USUAL_ENTRY_BYTES);
    bytes.push(version);
    postcard::serialize_with_flavor(value, bytes)
        .expect("a vector grows and every collection knows its length")
}

/// An entry that publishes fits, so that encoding it allocates once.
const USUAL_ENTRY_BYTES: usize = 56;

/// Encodes a state. Its numbered fields are the sections behind what version 2 encodes.
pub(crate) fn encode_state<T: Serialize + Numbered>(version: u8, state: &T) -> Vec<u8> {
    Parts::after(encode(version, state), state).into_bytes()
}

/// Decodes a value of the present version and returns the bytes after it, or decodes one of version
/// 1 with `first`.
fn decode<T: DeserializeOwned>(
    version: u8,
    bytes: &[u8],
    first: impl FnOnce(&[u8]) -> Read<'_, T>,
) -> Result<(T, &[u8]), DecodeError> {
    match bytes.split_first() {
        None => Err(DecodeError::Empty),
        Some((&FIRST_VERSION, rest)) => Ok((whole(first(rest))?, &[])),
        Some((&found, rest)) if found == version => {
            postcard::take_from_bytes(rest).map_err(DecodeError::Malformed)
        }
        Some((&found, _)) => {
            let known = version;
            Err(DecodeError::Version { found, known })
        }
    }
}

/// Decodes a state of the present version, or one of version 1 with `first`.
pub(crate) fn decode_state<T: DeserializeOwned + Numbered>(
    version: u8,
    bytes: &[u8],
    first: impl FnOnce(&[u8]) -> Read<'_, T>,
) -> Result<T, DecodeError> {
    let (mut state, sections) = decode(version, bytes, first)?;
    state.read(sections)?;
    Ok(state)
}

/// Decodes an entry of the present version, or one of version 1 with `first`. `C` is its command.
/// Also returns the bytes after the command.
fn decode_entry<T, C>(
    bytes: &[u8],
    first: impl FnOnce(&[u8]) -> Read<'_, T>,
) -> Result<(T, &[u8]), DecodeError>
where
    T: DeserializeOwned,
    C: DeserializeOwned + Numbered,
{
    let decoded = decode(ENTRY_VERSION, bytes, first);
    decoded.map_err(|error| with::unreadable_field::<C>(bytes).unwrap_or(error))
}

/// Refuses a value that is followed by other bytes.
pub(crate) fn whole<T>(read: Read<'_, T>) -> Result<T, DecodeError> {
    let (value, left) = read.map_err(DecodeError::Malformed)?;
    if left.is_empty() {
        Ok(value)
    } else {
        Err(DecodeError::Trailing(left.len()))
    }
}

/// FNV-1a hash of the bytes that `encode_state` would return. For comparing states, not for
/// detecting damage.
pub(crate) fn checksum<T: Serialize + Numbered>(version: u8, state: &T) -> u64 {
    let mut hash = Fnv(FNV_BASIS);
    hash.extend([version]);
    postcard::to_extend(state, &mut hash)
        .expect("hashing takes any bytes and every collection knows its length");
    hash.extend(Parts::of(state).into_bytes());
    hash.0
}

/// FNV-1a hash of the encoding of a value, without its numbered fields.
pub(crate) fn hash(value: &impl Serialize) -> u64 {
    let mut hash = Fnv(FNV_BASIS);
    postcard::to_extend(value, &mut hash)
        .expect("hashing takes any bytes and every collection knows its length");
    hash.0
}

const FNV_BASIS: u64 = 0xcbf2_9ce4_8422_2325;

/// A hash that consumes the encoded bytes, so that they need no buffer.
struct Fnv(u64);

impl Extend<u8> for Fnv {
    fn extend<T: IntoIterator<Item = u8>>(&mut self, bytes: T) {
        const PRIME: u64 = 0x0000_0100_0000_01b3;
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(byte)).wrapping_mul(PRIME);
        }
    }
}

impl Entry {
    /// Encodes the entry as the header of a journal record. Its own numbered fields follow the
    /// command, as those of a state do.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        self.encode_to_vec().into()
    }

    /// As `encode`, for a header that may only be copied: `Bytes` would cost another allocation.
    #[must_use]
    pub fn encode_to_vec(&self) -> Vec<u8> {
        encode_state(ENTRY_VERSION, self)
    }

    /// Decodes an entry from the header of a journal record.
    ///
    /// # Errors
    /// If the bytes are not an entry of a known version.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (mut entry, fields) = decode_entry::<_, Command>(bytes, first::entry)?;
        match entry.read(fields) {
            Ok(()) => Ok(entry),
            Err(unknown @ DecodeError::Field { .. }) => Err(unknown),
            Err(_) => Err(DecodeError::Trailing(fields.len())),
        }
    }
}

impl CatalogueEntry {
    /// Encodes the entry as the header of a journal record.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        encode(ENTRY_VERSION, self).into()
    }

    /// Decodes a catalogue entry from the header of a journal record.
    ///
    /// # Errors
    /// If the bytes are not a catalogue entry of a known version.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let read = decode_entry::<_, CatalogueCommand>(bytes, first::catalogue_entry)?;
        whole(Ok(read))
    }
}
