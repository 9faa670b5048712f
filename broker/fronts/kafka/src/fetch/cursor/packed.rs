//! Hands packed batches out as they are stored. The first may begin before the offset that was
//! asked for; clients skip those records.

use millrace_records::KafkaBatch;
use millrace_types::{ErrorCode, Refusal};

use super::{Allowance, PartitionCursor};
use crate::call::Call;

/// The first version of Fetch whose clients know zstd.
const ZSTD_VERSION: i16 = 10;

impl PartitionCursor {
    /// Adds the packed batches that come next. Returns true if other messages may follow them.
    pub(super) async fn read_packed(
        &mut self,
        call: &Call,
        mut allowance: Allowance,
    ) -> Result<bool, Refusal> {
        let has_room = !self.is_full && (allowance.bytes > 0 || allowance.is_first);
        let (Ok((address, partition)), true) = (&self.source, has_room) else {
            return Ok(true);
        };
        let (place, bytes_max) = ((address, *partition), allowance.bytes as u64);
        let read =
            call.cluster
                .read_packed(&call.caller, place, self.next, bytes_max, self.isolation);
        let Some(answer) = read.await? else {
            return Ok(true);
        };
        self.available = answer.available;
        for stored in answer.batches {
            let bytes = stored.bytes.len();
            let batch = KafkaBatch::stored(stored.bytes).map_err(|error| {
                let text = format!("a stored batch cannot be read: {error}");
                Refusal::new(ErrorCode::Internal, text)
            })?;
            if batch.is_zstd() && call.version < ZSTD_VERSION {
                return Ok(true);
            }
            if bytes > allowance.bytes && !allowance.is_first {
                self.is_full = true;
                return Ok(false);
            }
            (allowance.bytes, allowance.is_first) = (allowance.bytes.saturating_sub(bytes), false);
            let appended_at = self.has_append_time.then_some(stored.stored_at);
            let header = batch.header(stored.offsets.start, appended_at);
            self.batches.tail().extend_from_slice(&header);
            self.batches.push(batch.records());
            let wanted = self.next.until(stored.offsets.end).min(batch.count.into());
            self.records += usize::try_from(wanted).unwrap_or(0);
            self.next = stored.offsets.end;
        }
        self.is_full = answer.is_full;
        Ok(!self.is_full && self.next < self.available.end)
    }
}
