//! Passes the steps of compaction to their partitions.

use millrace_types::LogId;

use super::{Changes, Shard};
use crate::balance::Fate;
use crate::command::{CompactionAction, CompactionStep};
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
        // A recount finds the messages that a trim has removed from a span with gaps.
        let fate = match step.map(|it| &it.action) {
            Some(CompactionAction::Recount { .. }) => Fate::Retention,
            _ => Fate::Compacted,
        };
        let wall = self.stamp.wall;
        let compacted = self.on_partition(log, fate, changes, |partition, changes| {
            step.map_or(Ok(()), |step| partition.compact(step, wall, changes))
        });
        match compacted {
            None => Outcome::Refused(refusal::no_such_partition(log)),
            Some(Err(refusal)) => Outcome::Refused(refusal),
            Some(Ok(())) => Outcome::Done,
        }
    }
}
