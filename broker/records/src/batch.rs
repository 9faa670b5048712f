//! Checks a batch as a Kafka producer sent it, and converts it to batches of messages.

use bytes::{Buf as _, Bytes};
use millrace_proto::v1;
use millrace_types::{BATCH_BYTES_MAX, BATCH_MESSAGES_MAX};
use prost::Message as _;

use crate::codec::Codec;
use crate::error::BatchError;
use crate::message;
use crate::record::Record;

/// Size of the header before the records.
pub(crate) const HEADER_BYTES: usize = 61;
/// The base offset and the length itself do not count towards the length of a batch.
pub(crate) const UNCOUNTED_BYTES: usize = 12;
/// Place of the attributes, with which the range of the checksum begins.
pub(crate) const CHECKED_FROM: usize = 21;
/// Place of the format, which is the same in all formats.
const FORMAT_AT: usize = 16;
pub(crate) const FORMAT: i8 = 2;
/// The attribute of a batch that belongs to a transaction.
pub(crate) const TRANSACTIONAL: i16 = 1 << 4;
/// The attribute of a marker, which only a broker may write.
pub(crate) const CONTROL: i16 = 1 << 5;

/// A batch whose header and checksum are right. Its records are not read yet.
#[derive(Clone, Debug)]
pub struct KafkaBatch {
    /// Set if the producer is idempotent.
    pub producer: Option<ProducerSequence>,
    /// Number of records, at least 1.
    pub count: u32,
    pub(crate) codec: Codec,
    pub(crate) attributes: i16,
    pub(crate) last_offset_delta: i32,
    pub(crate) base_timestamp: i64,
    /// The header and the records.
    pub(crate) bytes: Bytes,
}

/// The place of a batch among those of an idempotent producer in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerSequence {
    /// As InitProducerId gave it.
    pub id: u64,
    /// The numbers begin anew with each epoch.
    pub epoch: u16,
    /// Number of the first record, below 2^31.
    pub sequence: u32,
}

/// Bounds of one conversion.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Holds for the unpacked records, and again for the messages that are made of them.
    pub unpacked_bytes_max: usize,
    /// The limit of the topic or queue, counted as for any message.
    pub message_bytes_max: usize,
}

impl ProducerSequence {
    /// The place that lies `records` later. The numbers wrap around.
    #[must_use]
    pub const fn after(mut self, records: u32) -> Self {
        self.sequence = self.sequence.wrapping_add(records) & i32::MAX.cast_unsigned();
        self
    }
}

impl KafkaBatch {
    /// Reads the records of one partition in a Produce request, which are exactly one batch.
    ///
    /// # Errors
    /// If the header or the checksum is wrong, or it is a control batch.
    pub fn parse(bytes: Bytes) -> Result<Self, BatchError> {
        Self::read(bytes, |bytes, claimed| match crc32c::crc32c(bytes) {
            actual if actual == claimed => Ok(()),
            actual => Err(BatchError::Checksum { claimed, actual }),
        })
    }

    /// Reads a batch that a topic has stored. The store has verified its own checksum.
    ///
    /// # Errors
    /// If the header is wrong.
    pub fn stored(bytes: Bytes) -> Result<Self, BatchError> {
        Self::read(bytes, |_, _| Ok(()))
    }

    fn read(
        bytes: Bytes,
        verify: impl FnOnce(&[u8], u32) -> Result<(), BatchError>,
    ) -> Result<Self, BatchError> {
        let format = bytes.get(FORMAT_AT).map(|it| it.cast_signed());
        if let Some(format) = format.filter(|it| *it != FORMAT) {
            return Err(BatchError::Format(format));
        }
        let Some(mut header) = bytes.get(..HEADER_BYTES) else {
            return Err(BatchError::Malformed("the header is cut off"));
        };
        let (_base_offset, length) = (header.get_i64(), header.get_u32());
        if length as usize != bytes.len() - UNCOUNTED_BYTES {
            let text = "the records of a partition are not exactly one batch";
            return Err(BatchError::Malformed(text));
        }
        let (_leader_epoch, _format) = (header.get_i32(), header.get_i8());
        verify(&bytes[CHECKED_FROM..], header.get_u32())?;
        let (attributes, last_offset_delta) = (header.get_i16(), header.get_i32());
        if attributes & CONTROL != 0 {
            return Err(BatchError::Control);
        }
        let (base_timestamp, _max_timestamp) = (header.get_i64(), header.get_i64());
        let (id, epoch, sequence) = (header.get_i64(), header.get_i16(), header.get_i32());
        let producer = match (id.try_into(), epoch.try_into(), sequence.try_into()) {
            (Err(_), _, _) if attributes & TRANSACTIONAL != 0 => {
                return Err(BatchError::Malformed("a transaction needs a producer id"));
            }
            (Err(_), _, _) => None,
            (Ok(id), Ok(epoch), Ok(sequence)) => Some(ProducerSequence {
                id,
                epoch,
                sequence,
            }),
            _ => return Err(BatchError::Malformed("epoch or sequence is negative")),
        };
        let count = u32::try_from(header.get_i32()).ok().filter(|it| *it > 0);
        Ok(Self {
            producer,
            count: count.ok_or(BatchError::Malformed("there are no records"))?,
            codec: Codec::of(attributes)?,
            attributes,
            last_offset_delta,
            base_timestamp,
            bytes,
        })
    }

    /// True if the batch belongs to a transaction. It has a producer then.
    #[must_use]
    pub const fn is_transactional(&self) -> bool {
        self.attributes & TRANSACTIONAL != 0
    }

    /// True if [`KafkaBatch::convert`] has to unpack the records first.
    #[must_use]
    pub fn is_compressed(&self) -> bool {
        self.codec != Codec::None
    }

    /// Size of the records as they were sent.
    #[must_use]
    pub fn sent_bytes(&self) -> usize {
        self.bytes.len() - HEADER_BYTES
    }

    /// The records as they were sent.
    #[must_use]
    pub fn records(&self) -> Bytes {
        self.bytes.slice(HEADER_BYTES..)
    }

    /// The records without compression.
    ///
    /// # Errors
    /// If they are damaged, or compressed and larger than `limit`.
    pub fn unpack(&self, limit: usize) -> Result<Bytes, BatchError> {
        self.codec.unpack(self.records(), limit)
    }

    /// The messages in their order, in as few batches as the limits of a batch allow. The cuts
    /// depend on the records alone, so a retry has the same. The batches name no producer.
    ///
    /// # Errors
    /// If any record is malformed, or a limit is exceeded.
    pub fn convert(&self, limits: Limits) -> Result<Vec<v1::RecordBatch>, BatchError> {
        let limit = limits.unpacked_bytes_max;
        let mut rest = self.unpack(limit)?;
        let (mut parts, mut total) = (Vec::new(), 0);
        let (mut records, mut count) = (Vec::with_capacity(rest.len().min(limit)), 0);
        for index in 0..self.count {
            let message = message::of_record(Record::take(&mut rest, self.base_timestamp)?)?;
            let actual = message::counted_bytes(&message);
            if actual > limits.message_bytes_max {
                return Err(BatchError::RecordSize {
                    index,
                    actual,
                    limit: limits.message_bytes_max,
                });
            }
            let length = message.encoded_len();
            let framed = length + prost::length_delimiter_len(length);
            total += framed;
            if total > limit {
                return Err(BatchError::UnpackedSize { limit });
            }
            let is_full = records.len() + framed > BATCH_BYTES_MAX as usize;
            if count == BATCH_MESSAGES_MAX || (count > 0 && is_full) {
                parts.push(part(std::mem::take(&mut records), count));
                count = 0;
            }
            let encoded = message.encode_length_delimited(&mut records);
            encoded.expect("a vector grows as needed");
            count += 1;
        }
        if !rest.is_empty() {
            return Err(BatchError::Malformed("the number of records is wrong"));
        }
        parts.push(part(records, count));
        Ok(parts)
    }
}

fn part(mut records: Vec<u8>, count: u32) -> v1::RecordBatch {
    records.shrink_to_fit();
    v1::RecordBatch {
        count,
        crc32c: crc32c::crc32c(&records),
        records: records.into(),
        ..v1::RecordBatch::default()
    }
}
