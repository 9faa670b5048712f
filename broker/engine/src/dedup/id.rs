//! Turns the ids that clients choose into the keys that are stored. The hash is cryptographic, so
//! that nobody can construct a collision: a message whose key equals that of another would be lost.

use millrace_types::DedupKey;
use sha2::{Digest as _, Sha256};

use crate::command::DedupId;

/// Prefixes that keep the ids of messages and producers apart.
const MESSAGE: &[u8] = b"message";
const PRODUCER: &[u8] = b"producer";

impl DedupId {
    /// The dedup id of a single message.
    #[must_use]
    pub fn of_message(id: &str) -> Self {
        Self::Message(key(MESSAGE, id.as_bytes()))
    }

    /// The dedup id of a producer's batch: `sequence` is its number, `floor` the lowest number that
    /// the producer may still repeat.
    #[must_use]
    pub fn of_batch(producer: &[u8], sequence: u64, floor: u64) -> Self {
        Self::Batch {
            producer: key(PRODUCER, producer),
            sequence,
            floor,
        }
    }

    /// The key of an ordered producer's id.
    #[must_use]
    pub fn key_of_producer(producer: &[u8]) -> DedupKey {
        key(PRODUCER, producer)
    }

    /// A producer id for the copies that an exchange makes, from everything that tells them apart.
    #[must_use]
    pub fn derived_producer(origin: &[u8]) -> [u8; 32] {
        Sha256::digest(origin).into()
    }
}

fn key(kind: &[u8], id: &[u8]) -> DedupKey {
    let hash: [u8; 32] = Sha256::new()
        .chain_update(kind)
        .chain_update(id)
        .finalize()
        .into();
    let mut half = [0; 16];
    for (half, byte) in half.iter_mut().zip(hash) {
        *half = byte;
    }
    DedupKey::new(half)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_ids_have_one_key() {
        let ids = [
            DedupId::of_message(""),
            DedupId::of_message("a"),
            DedupId::of_message("b"),
            DedupId::of_batch(b"", 0, 0),
            DedupId::of_batch(b"a", 0, 0),
        ];
        for (n, id) in ids.iter().enumerate() {
            assert!(ids[n + 1..].iter().all(|other| other.key() != id.key()));
        }
        assert_eq!(DedupId::of_message("a"), ids[1]);
    }
}
