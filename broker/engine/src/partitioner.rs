//! Maps keys to partitions. This mapping is part of the contract with clients: a key has the same
//! partition on every broker and in every version, as long as the topic has as many partitions and
//! the same partitioner.

use serde::{Deserialize, Serialize};

/// The hash by which a key chooses its partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Partitioner {
    /// 64-bit FNV-1a, which is public, easy to write in any language, and good for short keys.
    #[default]
    Fnv,
    /// The default of Kafka's client for Java.
    Murmur2,
    /// The default of librdkafka: the CRC-32 of zlib, which is not the CRC-32C of batches.
    Crc32,
}

impl Partitioner {
    /// The partition of `key` among `partitions`; 0 if there are none.
    #[inline]
    #[must_use]
    pub fn partition(self, key: &[u8], partitions: u32) -> u32 {
        let hash = match self {
            Self::Fnv => fnv(key),
            Self::Murmur2 => u64::from(murmur2(key) & 0x7fff_ffff),
            Self::Crc32 => u64::from(crc32fast::hash(key)),
        };
        hash.checked_rem(u64::from(partitions))
            .and_then(|partition| u32::try_from(partition).ok())
            .unwrap_or(0)
    }
}

#[inline]
fn fnv(key: &[u8]) -> u64 {
    const OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0000_0100_0000_01b3;
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(PRIME);
    key.iter().fold(OFFSET, step)
}

/// 32-bit `MurmurHash2`, with the seed that Kafka uses.
fn murmur2(key: &[u8]) -> u32 {
    const SEED: u32 = 0x9747_b28c;
    const FACTOR: u32 = 0x5bd1_e995;
    let (words, rest) = key.as_chunks::<4>();
    let mut hash = SEED ^ u32::try_from(key.len()).unwrap_or(u32::MAX);
    for word in words {
        let word = u32::from_le_bytes(*word).wrapping_mul(FACTOR);
        hash = hash.wrapping_mul(FACTOR) ^ (word ^ (word >> 24)).wrapping_mul(FACTOR);
    }
    if !rest.is_empty() {
        let bytes = rest.iter().rev();
        let word = bytes.fold(0_u32, |word, byte| (word << 8) | u32::from(*byte));
        hash = (hash ^ word).wrapping_mul(FACTOR);
    }
    hash = (hash ^ (hash >> 13)).wrapping_mul(FACTOR);
    hash ^ (hash >> 15)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_has_the_partition_that_kafkas_clients_choose() {
        // Among 1000 partitions, by Kafka's client for Java 4.4 and by librdkafka 2.16.
        let golden: [(&[u8], u32, u32); 9] = [
            (b"", 681, 0),
            (b"a", 524, 907),
            (b"ab", 434, 885),
            (b"abc", 107, 578),
            (b"abcd", 100, 369),
            (b"order-1", 326, 79),
            (b"customer/42", 151, 707),
            (b"\xff\xfe\x80", 251, 300),
            (b"a-much-longer-key-\xc3\xa9-0123456789", 541, 770),
        ];
        for (key, java, librdkafka) in golden {
            assert_eq!(Partitioner::Murmur2.partition(key, 1000), java, "{key:?}");
            assert_eq!(
                Partitioner::Crc32.partition(key, 1000),
                librdkafka,
                "{key:?}"
            );
        }
    }
}
