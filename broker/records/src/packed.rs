//! Batches that a topic stores as they came: the check before that, the messages of a stored one,
//! and its header for a consumer. The check copies nothing. Every record of a batch that has passed
//! it can be converted.

use bytes::{Buf as _, BufMut as _, Bytes};
use millrace_types::{BATCH_BYTES_MAX, MESSAGE_BYTES_MAX, Offset, PACKED_MESSAGES_MAX, Wall};
use prost::Message as _;

use crate::batch::{CHECKED_FROM, HEADER_BYTES, KafkaBatch, TRANSACTIONAL, UNCOUNTED_BYTES};
use crate::codec::{CODEC_BITS, Codec};
use crate::error::BatchError;
use crate::message::{self, TIMES};
use crate::record::Record;
use crate::wire::{NULL, take_length, take_number};
use crate::writer::APPEND_TIME;

/// No stored batch unpacks to more.
pub const UNPACKED_BYTES_MAX: usize = 64 << 20;
/// The lowest limit for unpacking has room for the largest message.
const UNPACKED_BYTES_MIN: usize = MESSAGE_BYTES_MAX as usize + (1 << 20);
/// A message can have a header as a header, as a field and in its origin.
const HEADER_COPIES_MAX: usize = 3;
/// Place of the latest time in the header.
const MAX_TIMESTAMP_AT: usize = 35;

/// A batch that can be stored as it is. Only [`KafkaBatch::check`] makes one.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct PackableBatch {
    /// The header and the records.
    pub bytes: Bytes,
    /// Number of records.
    pub count: u32,
    /// Number of records with a time that a message can have.
    pub timed: u32,
    /// The latest of these times.
    pub latest: Wall,
    /// Key, value and headers of the largest record, in bytes.
    pub record_bytes_max: usize,
    /// True if the key of a record is null.
    pub has_keyless: bool,
}

/// Converts records of a stored batch, one after the other.
#[derive(Debug)]
pub struct PackedMessages {
    rest: Bytes,
    base_timestamp: i64,
    /// Index of the first record of `rest`.
    next: u64,
}

/// The limit for unpacking one batch on a node that can spare this much memory for it.
#[must_use]
pub fn unpacked_bytes_max(spare_bytes: u64) -> usize {
    let spare = usize::try_from(spare_bytes).unwrap_or(usize::MAX);
    spare.clamp(UNPACKED_BYTES_MIN, UNPACKED_BYTES_MAX)
}

impl KafkaBatch {
    /// Unpacks the records within `limit` and checks them. `None` if the batch has to be converted
    /// instead: consumers would find other offsets or times in it than the broker gives, or it is
    /// too large for one entry.
    ///
    /// # Errors
    /// If a record is malformed, or the limit is exceeded.
    pub fn check(&self, limit: usize) -> Result<Option<PackableBatch>, BatchError> {
        let is_usual = self.attributes & !(CODEC_BITS | TRANSACTIONAL) == 0
            && i64::from(self.last_offset_delta) + 1 == i64::from(self.count)
            && self.count <= PACKED_MESSAGES_MAX
            && self.bytes.len() <= BATCH_BYTES_MAX as usize;
        if !is_usual {
            return Ok(None);
        }
        let unpacked = self.unpack(limit.min(UNPACKED_BYTES_MAX))?;
        let mut batch = PackableBatch {
            bytes: self.bytes.clone(),
            count: self.count,
            timed: 0,
            latest: Wall::default(),
            record_bytes_max: 0,
            has_keyless: false,
        };
        let mut rest = &unpacked[..];
        for index in 0..self.count {
            let record = take(&mut rest)?.ok_or(NULL)?;
            if !batch.add(record, index, self.base_timestamp)? {
                return Ok(None);
            }
        }
        match rest.is_empty() {
            true => Ok(Some(batch)),
            false => Err(BatchError::Malformed("the number of records is wrong")),
        }
    }

    /// The messages of a stored batch. `unpacked` is the result of [`KafkaBatch::unpack`].
    #[must_use]
    pub fn messages(&self, unpacked: Bytes) -> PackedMessages {
        PackedMessages {
            rest: unpacked,
            base_timestamp: self.base_timestamp,
            next: 0,
        }
    }

    /// The checksum that the header states.
    #[must_use]
    pub fn checksum(&self) -> u32 {
        (&self.bytes[CHECKED_FROM - size_of::<u32>()..]).get_u32()
    }

    /// True for the compression that clients older than Kafka 2.1 do not know.
    #[must_use]
    pub fn is_zstd(&self) -> bool {
        self.codec == Codec::Zstd
    }

    /// The header that a consumer gets before [`KafkaBatch::records`]. With `appended_at`, all
    /// records have that time (`LogAppendTime`).
    #[must_use]
    pub fn header(&self, base_offset: Offset, appended_at: Option<Wall>) -> [u8; HEADER_BYTES] {
        let mut header = [0; HEADER_BYTES];
        header.copy_from_slice(&self.bytes[..HEADER_BYTES]);
        (&mut header[..]).put_u64(base_offset.get());
        let leader_epoch = -1;
        (&mut header[UNCOUNTED_BYTES..]).put_i32(leader_epoch);
        if let Some(time) = appended_at {
            (&mut header[CHECKED_FROM..]).put_i16(self.attributes | APPEND_TIME);
            (&mut header[MAX_TIMESTAMP_AT..]).put_u64(time.as_millis());
            let checksum = crc32c::crc32c(&header[CHECKED_FROM..]);
            let checksum = crc32c::crc32c_append(checksum, &self.bytes[HEADER_BYTES..]);
            (&mut header[CHECKED_FROM - size_of::<u32>()..]).put_u32(checksum);
        }
        header
    }
}

impl PackableBatch {
    /// Checks the record with this index. Returns false if its batch cannot be stored as it is.
    fn add(&mut self, mut rest: &[u8], index: u32, base_time: i64) -> Result<bool, BatchError> {
        let empty = |_| BatchError::Malformed("a record is empty");
        let _attributes = rest.try_get_u8().map_err(empty)?;
        let time = base_time.wrapping_add(take_number(&mut rest)?);
        let offset_delta = take_number(&mut rest)?;
        let (key, value) = (take(&mut rest)?, take(&mut rest)?);
        let size = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
        let (own_bytes, count) = (size(key) + size(value), take_number(&mut rest)?);
        let message_bytes_max = own_bytes + HEADER_COPIES_MAX * rest.len();
        let mut bytes = own_bytes;
        for _ in 0..count {
            bytes += take(&mut rest)?.ok_or(NULL)?.len();
            bytes += size(take(&mut rest)?);
        }
        if count < 0 || !rest.is_empty() {
            return Err(BatchError::Malformed("the number of headers is wrong"));
        }
        if TIMES.contains(&time) {
            self.timed += 1;
            self.latest = self.latest.max(Wall::from_millis(time.cast_unsigned()));
        }
        self.record_bytes_max = self.record_bytes_max.max(bytes);
        self.has_keyless |= key.is_none();
        Ok(offset_delta == i64::from(index) && message_bytes_max <= MESSAGE_BYTES_MAX as usize)
    }
}

impl PackedMessages {
    /// The encoded message of the record with this index, which is above all earlier ones.
    ///
    /// # Errors
    /// If the batch has no such record.
    pub fn at(&mut self, index: u64) -> Result<Bytes, BatchError> {
        for _ in self.next..index {
            let length = take_length(&mut self.rest)?.ok_or(NULL)?;
            self.rest.advance(length);
        }
        self.next = index + 1;
        let record = Record::take(&mut self.rest, self.base_timestamp)?;
        Ok(message::of_record(record)?.encode_to_vec().into())
    }
}

fn take<'a>(rest: &mut &'a [u8]) -> Result<Option<&'a [u8]>, BatchError> {
    Ok(take_length(rest)?.and_then(|length| rest.split_off(..length)))
}
