//! Keeps the copies from other namespaces within the quota of the queue's namespace.
//!
//! Copies within a namespace never wait: their publish has paid for them, and the topic could not
//! free its messages otherwise.

use millrace_engine::outcome::Room;
use millrace_storage::StoredRecord;
use millrace_types::Wall;

use super::{Lane, TransferStep};
use crate::services::pumps::PumpEnd;

impl Lane<'_> {
    /// As `select`. While any of the quota is left, one message passes whatever its size.
    pub(super) fn select_within_quota(
        &self,
        records: &[StoredRecord],
        mut room: Room,
        now: Wall,
    ) -> Result<TransferStep, String> {
        let Some(left) = self.count_copies(0) else {
            return self.select(records, room, now);
        };
        room.bytes = room.bytes.min(left);
        room.awaited |= left == 0;
        let step = self.select(records, room, now)?;
        self.count_copies(step.records.len() as u64);
        Ok(step)
    }

    /// Why the next message was not selected.
    pub(super) fn why_full(&self) -> PumpEnd {
        match self.count_copies(0) {
            Some(0) => PumpEnd::QuotaFull,
            _ => PumpEnd::StillFull,
        }
    }

    /// Counts copies, and returns how many more bytes may follow; `None` if there is no limit.
    fn count_copies(&self, bytes: u64) -> Option<u64> {
        let (count, namespace) = (self.pumps.copy_quota.get()?, self.address.namespace());
        if namespace == self.bound.topic.namespace() {
            return None;
        }
        count(namespace, bytes)
    }
}
