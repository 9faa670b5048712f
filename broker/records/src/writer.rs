//! Writes stored messages as one batch for a Kafka consumer, without compression.

use bytes::{BufMut as _, Bytes};
use millrace_proto::v1;
use millrace_types::{Offset, Wall};
use prost::Message as _;

use crate::batch::{CHECKED_FROM, CONTROL, FORMAT, HEADER_BYTES, TRANSACTIONAL, UNCOUNTED_BYTES};
use crate::message;
use crate::record::Record;
use crate::wire::{nullable_bytes, put_length};

/// The attribute which says that `max_timestamp` is the time at which all records were stored.
pub(crate) const APPEND_TIME: i16 = 1 << 3;

/// A batch that is being written. It has no producer, and its leader epoch is -1.
#[derive(Debug)]
pub struct BatchWriter {
    /// Room for the header, then the records.
    bytes: Vec<u8>,
    base_offset: Offset,
    base_timestamp: i64,
    max_timestamp: i64,
    last_offset_delta: i32,
    count: u32,
    attributes: i16,
    /// With `APPEND_TIME`: the finished batches of records that were stored at other times.
    earlier: Vec<u8>,
}

impl Default for BatchWriter {
    fn default() -> Self {
        Self {
            bytes: vec![0; HEADER_BYTES],
            base_offset: Offset::default(),
            base_timestamp: 0,
            max_timestamp: i64::MIN,
            last_offset_delta: 0,
            count: 0,
            attributes: 0,
            earlier: Vec::new(),
        }
    }
}

impl BatchWriter {
    /// A writer whose records have the times at which they were stored (`LogAppendTime`). It writes
    /// a batch for each such time.
    #[must_use]
    pub fn with_append_time() -> Self {
        Self {
            attributes: APPEND_TIME,
            ..Self::default()
        }
    }

    /// A batch with the marker of an aborted transaction. Clients move past its offset and give
    /// the application nothing.
    #[must_use]
    pub fn abort_marker(offset: Offset) -> Vec<u8> {
        let mut writer = Self {
            attributes: TRANSACTIONAL | CONTROL,
            ..Self::default()
        };
        let marker = Record {
            timestamp: 0,
            // Version 0, and the type "abort".
            key: Some(Bytes::from_static(&[0; 4])),
            // Version 0, and the coordinator's epoch.
            value: Some(Bytes::from_static(&[0; 6])),
            headers: Bytes::from_static(&[0]),
        };
        writer.push_record(offset, &marker, usize::MAX);
        writer.finish()
    }

    /// Makes room for records of about this size, so that the batch is not copied while it grows.
    pub fn reserve(&mut self, bytes: usize) {
        self.bytes.reserve_exact(bytes);
    }

    /// Adds an encoded message, whose offset is above all earlier ones. Returns false, and adds
    /// nothing, if the batch would have more than `bytes_max` or span more than 2^31 offsets.
    ///
    /// # Errors
    /// If the bytes are no message.
    pub fn push(
        &mut self,
        offset: Offset,
        stored_at: Wall,
        message: Bytes,
        bytes_max: usize,
    ) -> Result<bool, prost::DecodeError> {
        let mut record = message::to_record(v1::Message::decode(message)?, stored_at);
        if self.attributes == APPEND_TIME {
            record.timestamp = stored_at.as_millis().cast_signed();
            if self.count > 0 && record.timestamp != self.base_timestamp {
                self.earlier = std::mem::replace(self, Self::with_append_time()).finish();
            }
        }
        let bytes_max = bytes_max.saturating_sub(self.earlier.len());
        Ok(self.push_record(offset, &record, bytes_max))
    }

    pub(crate) fn push_record(&mut self, offset: Offset, record: &Record, limit: usize) -> bool {
        if self.count == 0 {
            (self.base_offset, self.base_timestamp) = (offset, record.timestamp);
        }
        let Ok(offset_delta) = i32::try_from(self.base_offset.until(offset)) else {
            return false;
        };
        let length = record.encoded_bytes(self.base_timestamp, offset_delta);
        let end = self.bytes.len() + nullable_bytes(Some(length));
        if end > limit {
            return false;
        }
        put_length(&mut self.bytes, length);
        record.put(&mut self.bytes, self.base_timestamp, offset_delta);
        assert_eq!(self.bytes.len(), end, "the length of a record is wrong");
        self.max_timestamp = self.max_timestamp.max(record.timestamp);
        self.last_offset_delta = offset_delta;
        self.count += 1;
        true
    }

    /// The batch; no bytes if it has no record.
    #[must_use]
    pub fn finish(mut self) -> Vec<u8> {
        if self.count == 0 {
            return self.earlier;
        }
        let length = u32::try_from(self.bytes.len() - UNCOUNTED_BYTES).unwrap_or(u32::MAX);
        let mut checked = &mut self.bytes[CHECKED_FROM..];
        let (attributes, sequence) = (self.attributes, -1);
        // Some clients look for a marker only in batches with a producer.
        let (producer_id, producer_epoch) = match attributes & CONTROL {
            0 => (-1, -1),
            _ => (0, 0),
        };
        checked.put_i16(attributes);
        checked.put_i32(self.last_offset_delta);
        checked.put_i64(self.base_timestamp);
        checked.put_i64(self.max_timestamp);
        checked.put_i64(producer_id);
        checked.put_i16(producer_epoch);
        checked.put_i32(sequence);
        checked.put_u32(self.count);
        let (checksum, leader_epoch) = (crc32c::crc32c(&self.bytes[CHECKED_FROM..]), -1);
        let mut unchecked = &mut self.bytes[..CHECKED_FROM];
        unchecked.put_u64(self.base_offset.get());
        unchecked.put_u32(length);
        unchecked.put_i32(leader_epoch);
        unchecked.put_i8(FORMAT);
        unchecked.put_u32(checksum);
        if self.earlier.is_empty() {
            return self.bytes;
        }
        self.earlier.append(&mut self.bytes);
        self.earlier
    }
}
