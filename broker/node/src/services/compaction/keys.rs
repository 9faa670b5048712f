//! The newest offset of each key among some messages, in a bounded table. Pure.
//!
//! The table has 128 bits of a hash in place of each key. A secret of the pass goes into the hash,
//! so that no publisher can make one key remove the messages of another.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher as _};

use bytes::Bytes;
use millrace_storage::StoredRecord;
use millrace_types::Offset;
use prost::Message as _;

/// Memory for one key, with the unused room in the nodes of the map.
const KEY_BYTES: u64 = 48;

/// The fields of a `millrace.v1.Message` that compaction needs.
#[derive(Clone, PartialEq, prost::Message)]
struct KeyFields {
    #[prost(bytes = "bytes", tag = "2")]
    key: Bytes,
    #[prost(bytes = "bytes", optional, tag = "21")]
    binary_key: Option<Bytes>,
    #[prost(bool, tag = "22")]
    no_payload: bool,
}

pub(super) struct KeyTable {
    newest: BTreeMap<[u64; 2], Offset>,
    keys_max: u64,
    secret: u64,
}

/// Neither holds for a message without a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct KeyVerdict {
    /// The table has a later message with the same key.
    pub(super) is_superseded: bool,
    pub(super) is_tombstone: bool,
}

impl KeyTable {
    pub(super) fn new(memory_bytes: u64, secret: u64) -> Self {
        Self {
            newest: BTreeMap::new(),
            keys_max: (memory_bytes / KEY_BYTES).max(1),
            secret,
        }
    }

    /// Adds a message that is later than all before. Returns false if there is no room for its key.
    pub(super) fn add(&mut self, record: &StoredRecord) -> bool {
        let Some((hash, _)) = self.read(record) else {
            return true;
        };
        let fits = (self.newest.len() as u64) < self.keys_max || self.newest.contains_key(&hash);
        if fits {
            self.newest.insert(hash, record.offset);
        }
        fits
    }

    pub(super) fn judge(&self, record: &StoredRecord) -> KeyVerdict {
        let Some((hash, is_tombstone)) = self.read(record) else {
            return KeyVerdict::default();
        };
        KeyVerdict {
            is_superseded: self.newest.get(&hash).is_some_and(|it| *it > record.offset),
            is_tombstone,
        }
    }

    /// The hash of a message's key, and whether the message is a tombstone.
    fn read(&self, record: &StoredRecord) -> Option<([u64; 2], bool)> {
        let fields = KeyFields::decode(record.message.clone()).ok()?;
        let text = Some(fields.key).filter(|key| !key.is_empty());
        let key = fields.binary_key.or(text)?;
        let half = |number: u8| {
            let mut hasher = DefaultHasher::new();
            hasher.write_u64(self.secret);
            hasher.write_u8(number);
            hasher.write(&key);
            hasher.finish()
        };
        Some(([half(0), half(1)], fields.no_payload))
    }
}

#[cfg(test)]
mod tests {
    use millrace_proto::v1::Message;
    use millrace_types::Wall;

    use super::*;

    fn record(offset: u64, text: &str, binary: Option<&'static str>) -> StoredRecord {
        let message = Message {
            key: text.to_owned(),
            binary_key: binary.map(Bytes::from),
            ..Message::default()
        };
        StoredRecord {
            offset: Offset::new(offset),
            stored_at: Wall::default(),
            message: message.encode_to_vec().into(),
        }
    }

    #[test]
    fn keys_are_equal_by_their_bytes_and_a_missing_one_equals_none() {
        let mut table = KeyTable::new(1 << 20, 7);
        let newer = [("", Some("a")), ("", Some("")), ("", None)];
        for (offset, (text, binary)) in (10..).zip(newer) {
            assert!(table.add(&record(offset, text, binary)));
        }
        let older = [("a", None), ("", Some("")), ("", None), ("b", None)];
        let superseded = older.map(|(text, binary)| table.judge(&record(0, text, binary)));
        assert_eq!(
            superseded.map(|it| it.is_superseded),
            [true, true, false, false]
        );
        assert!(!table.judge(&record(10, "a", None)).is_superseded);
    }

    #[test]
    fn a_full_table_takes_only_the_keys_that_it_has() {
        let mut table = KeyTable::new(2 * KEY_BYTES, 7);
        let added = ["a", "b", "a", "c"].map(|key| table.add(&record(1, key, None)));
        assert_eq!(added, [true, true, true, false]);
    }
}
