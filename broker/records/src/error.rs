//! The reasons for which a batch of a producer is refused.

use thiserror::Error;

/// Why a batch cannot be converted. No record of such a batch is stored.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum BatchError {
    /// The batch has a format from before Kafka 0.11.
    #[error("the batch has format {0}; only format 2 is read")]
    Format(i8),
    /// The bytes have changed on their way.
    #[error("the checksum of the records is {actual:#010x}, the batch says {claimed:#010x}")]
    Checksum {
        /// The checksum in the header.
        claimed: u32,
        /// The checksum of the bytes.
        actual: u32,
    },
    /// A length, a count or a number is wrong.
    #[error("the batch is malformed: {0}")]
    Malformed(&'static str),
    /// The batch is the marker of a transaction.
    #[error("it is a control batch, which only a broker may write")]
    Control,
    /// The attributes name a compression that Kafka does not define.
    #[error("the batch has the unknown compression {0}")]
    Codec(i16),
    /// The compressed bytes are damaged.
    #[error("the records cannot be unpacked with {codec}: {reason}")]
    Unpack {
        /// Name of the compression.
        codec: &'static str,
        /// The words of the decoder.
        reason: String,
    },
    /// The records take more than [`crate::Limits::unpacked_bytes_max`].
    #[error("the batch unpacks to more than {limit} bytes; send smaller batches")]
    UnpackedSize {
        /// The limit in bytes.
        limit: usize,
    },
    /// One record takes more than [`crate::Limits::message_bytes_max`].
    #[error("record {index} has {actual} bytes; its topic takes at most {limit}")]
    RecordSize {
        /// Index of the record in its batch.
        index: u32,
        /// Its size in bytes.
        actual: usize,
        /// The limit in bytes.
        limit: usize,
    },
}
