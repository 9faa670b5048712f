//! The rules of a destination for a batch that is stored as a Kafka producer sent it.

use millrace_engine::Needs;
use millrace_engine::command::ProducedTimes;
use millrace_node::check_level;
use millrace_proto::v1;
use millrace_records::PackableBatch;
use millrace_types::{ErrorCode, Refusal, STREAMS_LEVEL};

use super::{AddressRules, Checked};
use crate::base::argument::invalid;
use crate::base::content::missing_key;
use crate::publish::{Partitioning, dedup};

const FIELD: &str = "batches[0]";

impl AddressRules {
    /// `wire` has the bytes of `batch`.
    #[inline(never)]
    pub(super) fn check_packed(
        &self,
        wire: &v1::RecordBatch,
        batch: &PackableBatch,
    ) -> Result<Checked, Refusal> {
        let (level, field) = (STREAMS_LEVEL, "the codec KAFKA");
        check_level(self.content.feature_level, Needs { level, field })?;
        let (Some(_), Partitioning::All(partition)) = (self.partitions, self.partitioning) else {
            let text = "KAFKA is for a topic, and needs partition and ignore_keys";
            return Err(invalid(format!("{FIELD}.codec"), text));
        };
        if self.is_compacted && batch.has_keyless {
            return Err(missing_key(&FIELD));
        }
        // Kafka's limit is for the compressed batch, so a larger record may be in one that fits.
        let limit = self.content.message_bytes_max as usize;
        let actual = batch.record_bytes_max;
        if actual > limit && batch.bytes.len() > limit {
            let text = format!("a record has {actual} bytes; its topic takes at most {limit}");
            return Err(Refusal::new(ErrorCode::MessageTooLarge, text)
                .with("field", FIELD)
                .with("limit", limit.to_string())
                .with("actual", actual.to_string()));
        }
        Ok(Checked {
            partition: Some(partition),
            dedup: dedup::of_batch(FIELD, wire, None)?,
            produced: (batch.timed > 0).then_some(ProducedTimes {
                latest: batch.latest,
                is_partial: batch.timed < batch.count,
            }),
        })
    }
}
