//! Passes the steps of compaction to their partitions.

use millrace_types::LogId;

use super::{Changes, Shard, own};
use crate::command::CompactionStep;
use crate::outcome::Outcome;
use crate::refusal;

impl Shard {
    /// Applies `Command::Compact`.
    #[cold]
    pub(super) fn compact(
        &mut self,
        log: LogId,
        step: Option<&CompactionStep>,
        changes: &mut Changes,
    ) -> Outcome {
        let Some(partition) = own(&mut self.partitions, log) else {
            return Outcome::Refused(refusal::no_such_partition(log));
        };
        match step.map(|step| partition.compact(step, self.stamp.wall, changes)) {
            Some(Err(refusal)) => Outcome::Refused(refusal),
            Some(Ok(())) | None => Outcome::Done,
        }
    }
}
