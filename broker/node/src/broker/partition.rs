//! Maps keys to the partitions of topics that declare no partitioner.

use millrace_engine::Partitioner;

/// The partition of `key` among `partitions`: 64-bit FNV-1a of the key's bytes, modulo the number
/// of partitions. 0 if there are no partitions.
#[must_use]
pub fn partition_for(key: impl AsRef<[u8]>, partitions: u32) -> u32 {
    Partitioner::Fnv.partition(key.as_ref(), partitions)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_partition_of_a_key_never_changes() {
        // Computed with another implementation of FNV-1a.
        let golden = [
            ("", 7, 2),
            ("a", 7, 5),
            ("order-1", 8, 5),
            ("customer/42", 12, 8),
            ("é", 1000, 617),
        ];
        for (key, partitions, partition) in golden {
            assert_eq!(
                partition_for(key, partitions),
                partition,
                "{key:?} of {partitions}"
            );
        }
        assert_eq!(partition_for("anything", 1), 0);
        assert_eq!(partition_for("anything", 0), 0);
    }

    #[test]
    fn keys_spread_over_all_partitions() {
        let mut hits = [0_u32; 8];
        for n in 0..8_000 {
            hits[partition_for(format!("order-{n}"), 8) as usize] += 1;
        }
        assert!(hits.iter().all(|&n| n > 700), "{hits:?}");
    }
}
