//! An ordered map with a limit in bytes, which evicts by the CLOCK algorithm: a hand goes round the
//! keys, and removes the entries that were not used since it passed them last. Pure.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeInclusive};

pub(super) struct ClockCache<K, V> {
    entries: BTreeMap<K, Entry<V>>,
    /// The hand goes on behind this bound.
    hand: Bound<K>,
    bytes: u64,
}

struct Entry<V> {
    value: V,
    bytes: u64,
    was_used: bool,
}

impl<K, V> Default for ClockCache<K, V> {
    fn default() -> Self {
        Self {
            entries: BTreeMap::new(),
            hand: Bound::Unbounded,
            bytes: 0,
        }
    }
}

impl<K: Copy + Ord, V> ClockCache<K, V> {
    /// The entry with the greatest key in a range, if it fits.
    pub(super) fn last_in(
        &mut self,
        keys: RangeInclusive<K>,
        fits: impl FnOnce(&V) -> bool,
    ) -> Option<&V> {
        let last = self.entries.range_mut(keys).next_back();
        let (_, entry) = last.filter(|(_, entry)| fits(&entry.value))?;
        entry.was_used = true;
        Some(&entry.value)
    }

    /// Adds or replaces an entry, and evicts others until all have at most `bytes_max` together.
    /// An entry that would take more than a quarter of that is left out.
    pub(super) fn insert(&mut self, key: K, value: V, bytes: u64, bytes_max: u64) {
        if bytes > bytes_max / 4 {
            return;
        }
        self.remove(key);
        while self.bytes + bytes > bytes_max {
            self.advance();
        }
        self.bytes += bytes;
        let entry = Entry {
            value,
            bytes,
            was_used: true,
        };
        self.entries.insert(key, entry);
    }

    pub(super) fn remove_all(&mut self, keys: &RangeInclusive<K>) {
        while let Some((&key, _)) = self.entries.range(keys.clone()).next() {
            self.remove(key);
        }
    }

    fn remove(&mut self, key: K) {
        self.bytes -= self.entries.remove(&key).map_or(0, |entry| entry.bytes);
    }

    /// Moves the hand until it has evicted an entry or has passed the last key.
    fn advance(&mut self) {
        let mut ahead = self.entries.range_mut((self.hand, Bound::Unbounded));
        let unused =
            ahead.find_map(|(key, entry)| (!std::mem::take(&mut entry.was_used)).then_some(*key));
        self.hand = unused.map_or(Bound::Unbounded, Bound::Excluded);
        if let Some(key) = unused {
            self.remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(cache: &ClockCache<u32, ()>) -> Vec<u32> {
        cache.entries.keys().copied().collect()
    }

    #[test]
    fn an_entry_in_use_outlasts_any_number_of_others() {
        let mut cache = ClockCache::default();
        for key in 0..1_000 {
            cache.insert(key, (), 10, 80);
            assert!(cache.bytes <= 80);
            if key == 8 {
                // The first round of the hand finds all entries used, and evicts the first one.
                assert_eq!(keys(&cache), [1, 2, 3, 4, 5, 6, 7, 8]);
            }
            if key >= 8 {
                assert!(cache.last_in(3..=3, |()| true).is_some(), "at {key}");
            }
        }
        assert_eq!((keys(&cache).len(), cache.bytes), (8, 80));
    }

    #[test]
    fn replaced_removed_and_oversized_entries_do_not_count() {
        let mut cache = ClockCache::default();
        for (key, bytes) in [(1, 10), (1, 20), (2, 5), (3, 6), (4, 7), (5, 21)] {
            cache.insert(key, (), bytes, 80);
        }
        cache.remove_all(&(2..=3));
        assert_eq!((keys(&cache), cache.bytes), (vec![1, 4], 27));
    }
}
