//! Gives the fuzz targets access to the checks of messages and batches.

use millrace_proto::v1;
use millrace_types::Refusal;

use crate::base::content::{self, Rules};

const fn rules(message_bytes_max: u32) -> Rules {
    Rules {
        message_bytes_max,
        feature_level: u32::MAX,
    }
}

/// Checks a message as a publish does.
///
/// # Errors
/// If a publish would refuse the message.
pub fn message(message: &v1::Message, bytes_max: u32) -> Result<(), Refusal> {
    content::message("messages[0]", message, rules(bytes_max))
}

/// Checks a batch as a publish does, and returns its keys.
///
/// # Errors
/// If a publish would refuse the batch.
pub fn batch(batch: &v1::RecordBatch, bytes_max: u32) -> Result<Vec<Vec<u8>>, Refusal> {
    Ok(content::batch("batches[0]", batch, rules(bytes_max))?.keys)
}
