//! Converts batches within the memory budget. The unpacked size is unknown in advance, so the
//! memory for it is taken in steps.

use std::sync::Arc;

use millrace_front::{Link, Reservation, Share};
use millrace_proto::v1;
use millrace_records::{BatchError, KafkaBatch, Limits};
use millrace_types::{ErrorCode, MESSAGE_BYTES_MAX, Refusal};

use super::BatchFault;
use super::appender::Producing;

/// Bounds of what one batch may unpack to. The lower one has room for the largest message.
const UNPACKED_BYTES_MIN: usize = MESSAGE_BYTES_MAX as usize + (1 << 20);
const UNPACKED_BYTES_MAX: usize = 64 << 20;
/// The first attempt has room for this many bytes at least.
const ATTEMPT_BYTES_MIN: usize = 16 << 10;
/// Each attempt has this many times the room of the one before.
const GROWTH: usize = 8;
/// Attempts with more room run on a blocking thread.
const INLINE_BYTES_MAX: usize = 256 << 10;

/// A batch of messages with its memory.
#[derive(Debug)]
pub(super) struct Part {
    pub(super) batch: v1::RecordBatch,
    pub(super) memory: Reservation,
}

pub(super) async fn convert(
    request: &Producing<'_>,
    share: &Arc<Share>,
    batch: &KafkaBatch,
    message_bytes_max: u32,
) -> Result<Vec<Part>, BatchFault> {
    // A compressed batch is in memory twice for a moment: unpacked, and converted.
    let (copies, guess) = match batch.is_compressed() {
        true => (2, batch.sent_bytes() * GROWTH),
        false => (1, batch.sent_bytes() * 2),
    };
    let most = usize::try_from(share.limit() / 2).unwrap_or(usize::MAX);
    let most = most.clamp(UNPACKED_BYTES_MIN, UNPACKED_BYTES_MAX);
    let mut limits = Limits {
        unpacked_bytes_max: guess.clamp(ATTEMPT_BYTES_MIN, most),
        message_bytes_max: message_bytes_max as usize,
    };
    let held = request.memory.map_or(0, Reservation::bytes);
    loop {
        let room = limits.unpacked_bytes_max;
        if let Some(memory) = request.memory {
            let bytes = held + (copies * room) as u64;
            Link::grow(Some(&request.call.link), memory, bytes).await?;
        }
        let converted = attempt(batch, limits).await;
        if let Some(memory) = request.memory {
            memory.shrink(held);
        }
        match converted? {
            Err(BatchError::UnpackedSize { .. }) if room < most => {
                limits.unpacked_bytes_max = most.min(room * GROWTH);
            }
            converted => {
                let part = |batch: v1::RecordBatch| Part {
                    memory: share.enter(batch.records.len() as u64),
                    batch,
                };
                return Ok(converted?.into_iter().map(part).collect());
            }
        }
    }
}

async fn attempt(
    batch: &KafkaBatch,
    limits: Limits,
) -> Result<Result<Vec<v1::RecordBatch>, BatchError>, Refusal> {
    if limits.unpacked_bytes_max <= INLINE_BYTES_MAX {
        tokio::task::consume_budget().await;
        return Ok(batch.convert(limits));
    }
    let batch = batch.clone();
    let converted = tokio::task::spawn_blocking(move || batch.convert(limits)).await;
    converted.map_err(|error| {
        let text = format!("a batch could not be converted: {error}");
        Refusal::new(ErrorCode::Internal, text)
    })
}
