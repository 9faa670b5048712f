//! Checks a batch of Kafka that arrives as bytes: from another node, or from a client of gRPC.

use millrace_records::{BatchError, KafkaBatch};
use millrace_types::{ErrorCode, Refusal};

use super::Entries;
use crate::base::argument::invalid;
use crate::publish::PublishLayer;

const FIELD: &str = "batches[0].records";

impl PublishLayer {
    /// Checks the only batch of `entries`, and notes the result in them.
    pub(super) async fn check_packed(&self, entries: &mut Entries) -> Result<(), Refusal> {
        let refusal = |error: BatchError| match error {
            BatchError::UnpackedSize { .. } => {
                Refusal::new(ErrorCode::MessageTooLarge, error.to_string()).with("field", FIELD)
            }
            _ => invalid(FIELD, error.to_string()),
        };
        let Some(wire) = entries.batches().first() else {
            return Ok(());
        };
        let batch = KafkaBatch::parse(wire.records.clone()).map_err(refusal)?;
        if batch.count != wire.count {
            let text = format!(
                "the batch says {}, its records are {}",
                wire.count, batch.count
            );
            return Err(invalid("batches[0].count", text));
        }
        let checked = self.broker().check_packed(&batch).await.map_err(refusal)?;
        let text = "has offsets or attributes of its own, or is too large to be stored as it is";
        entries.packed = Some(Box::new(checked.ok_or_else(|| invalid(FIELD, text))?));
        Ok(())
    }
}
