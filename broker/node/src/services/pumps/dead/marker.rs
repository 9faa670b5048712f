//! A record in a lane that precedes dead letters whose target could not be asked. The target may
//! have some of them, so the lane's pump recalls their numbers first and skips those.

use bytes::{Buf as _, BufMut as _, Bytes};
use millrace_engine::outbox::LaneTarget;
use millrace_types::LogId;

use super::recall;
use crate::services::pumps::PumpEnd;
use crate::shards::core::Core;

/// No encoded message begins with this byte.
const TAG: u8 = 0;

/// The numbers that the following letters had in the queue in which they died.
pub(in super::super) struct Marker {
    source: LogId,
    numbers: Vec<u64>,
}

impl Marker {
    /// The numbers are those of one step, which begins with `first`.
    pub(super) fn encode(source: LogId, first: u64, numbers: impl Iterator<Item = u64>) -> Bytes {
        let mut record = vec![TAG];
        record.put_u64_le(source.get());
        record.put_u64_le(first);
        record.extend(numbers.map(|it| u8::try_from(it - first).expect("a step is bounded")));
        record.into()
    }

    /// `None` if the record is a letter.
    pub(in super::super) fn decode(record: &[u8]) -> Option<Self> {
        let mut rest = record.strip_prefix(&[TAG])?;
        let source = LogId::new(rest.try_get_u64_le().ok()?);
        let first = rest.try_get_u64_le().ok()?;
        let numbers = rest.iter().map(|it| first.saturating_add(u64::from(*it)));
        let numbers = numbers.collect();
        Some(Self { source, numbers })
    }

    /// Makes the target refuse the letters from their queue. Returns how many of them it has.
    pub(in super::super) async fn recall(
        &self,
        core: &Core,
        target: LaneTarget,
    ) -> Result<u64, PumpEnd> {
        let end = self.numbers.last().map_or(0, |last| last.saturating_add(1));
        let arrived = recall(core, (target.home, target.log), self.source, end).await?;
        let arrived = arrived.unwrap_or(0);
        Ok(self.numbers.partition_point(|it| *it < arrived) as u64)
    }
}
