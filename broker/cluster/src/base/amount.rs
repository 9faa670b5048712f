//! Number and size of the messages in a stream of publishes, as credit counts them.

use millrace_node::Batch;
use millrace_proto::v1;
use millrace_proto::v1::record_batch::Codec;
use millrace_types::BATCH_MESSAGES_MAX;
use prost::Message as _;

/// A batch for the broker. `wire` is its original encoding if a client sent it as a batch.
#[derive(Clone, Debug)]
pub(crate) struct OutgoingBatch {
    pub(crate) batch: Batch,
    pub(crate) wire: Option<v1::RecordBatch>,
}

/// A number of messages and their size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amount {
    /// Number of messages.
    pub messages: u32,
    /// Size of the encoded messages, or of the records of the batches.
    pub bytes: u64,
}

impl Amount {
    pub(crate) fn of_messages(messages: &[v1::Message]) -> Self {
        let bytes: usize = messages.iter().map(v1::Message::encoded_len).sum();
        Self {
            messages: u32::try_from(messages.len()).unwrap_or(u32::MAX),
            bytes: u64::try_from(bytes).unwrap_or(u64::MAX),
        }
    }

    /// Counts batches whose number of messages was checked against their records.
    pub(crate) fn of_checked(batches: &[OutgoingBatch]) -> Self {
        let messages: u64 = batches.iter().map(|one| u64::from(one.batch.count)).sum();
        let bytes: usize = batches.iter().map(|one| one.batch.records.len()).sum();
        Self {
            messages: u32::try_from(messages).unwrap_or(u32::MAX),
            bytes: u64::try_from(bytes).unwrap_or(u64::MAX),
        }
    }

    pub(crate) fn of_batches(batches: &[v1::RecordBatch]) -> Self {
        // A packed batch can have more messages than a stream ever has credit for.
        let counted = |batch: &v1::RecordBatch| match batch.codec == Codec::Kafka as i32 {
            true => u64::from(batch.count.min(BATCH_MESSAGES_MAX)),
            false => u64::from(batch.count),
        };
        let messages: u64 = batches.iter().map(counted).sum();
        let bytes: usize = batches.iter().map(|batch| batch.records.len()).sum();
        Self {
            messages: u32::try_from(messages).unwrap_or(u32::MAX),
            bytes: u64::try_from(bytes).unwrap_or(u64::MAX),
        }
    }
}
