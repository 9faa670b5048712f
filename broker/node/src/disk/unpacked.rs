//! The records of the compressed batches that were read last. A reader takes a large batch in many
//! steps, and a topic may have many readers. Pure.

use std::collections::VecDeque;

use bytes::Bytes;
use millrace_types::{LogId, Offset};

/// Upper bound of the entries, which are searched one by one.
const ENTRIES_MAX: usize = 128;

/// Names a stored batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BatchKey {
    pub(super) log: LogId,
    pub(super) first: Offset,
    /// Tells apart two batches at one offset, of which a recovery has given up the first.
    pub(super) checksum: u32,
}

/// The entries, the most recently used first. The newest stays even if it exceeds the limit.
#[derive(Debug)]
pub(super) struct UnpackedCache {
    entries: VecDeque<(BatchKey, Bytes)>,
    bytes: usize,
    bytes_max: usize,
}

impl UnpackedCache {
    pub(super) const fn new(bytes_max: usize) -> Self {
        Self {
            entries: VecDeque::new(),
            bytes: 0,
            bytes_max,
        }
    }

    pub(super) fn find(&mut self, key: BatchKey) -> Option<Bytes> {
        let place = self.entries.iter().position(|(it, _)| *it == key)?;
        let (_, records) = self.entries.remove(place)?;
        self.entries.push_front((key, records.clone()));
        Some(records)
    }

    pub(super) fn insert(&mut self, key: BatchKey, records: Bytes) {
        self.bytes += records.len();
        while (self.bytes > self.bytes_max || self.entries.len() >= ENTRIES_MAX)
            && let Some((_, oldest)) = self.entries.pop_back()
        {
            self.bytes -= oldest.len();
        }
        self.entries.push_front((key, records));
    }

    pub(super) fn clear(&mut self) {
        *self = Self::new(self.bytes_max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_entry_used_longest_ago_makes_room() {
        let key = |first| BatchKey {
            log: LogId::new(1),
            first: Offset::new(first),
            checksum: 0,
        };
        let kept = |cache: &mut UnpackedCache| [0, 1, 2, 3].map(|it| cache.find(key(it)).is_some());
        let mut cache = UnpackedCache::new(100);
        cache.insert(key(0), vec![0; 40].into());
        cache.insert(key(1), vec![0; 40].into());
        cache.find(key(0)).unwrap();
        cache.insert(key(2), vec![0; 40].into());
        assert_eq!(kept(&mut cache), [true, false, true, false]);
        cache.insert(key(3), vec![0; 400].into());
        assert_eq!(kept(&mut cache), [false, false, false, true]);
    }
}
