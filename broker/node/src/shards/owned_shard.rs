//! Operations of a worker on each of its shards, for metadata and data shards alike.

use std::time::Instant;

use millrace_replica::ReadyNumber;
use millrace_storage::CheckpointError;
use millrace_types::{LogIndex, Refusal};

use super::peers::snapshots::Prepared;
use super::shard_log::ShardLog;
use super::shard_replica::cutting::CutStep;
use super::worker::outbound::Outbound;
use crate::model::facts::ShardFacts;

/// A metadata or data shard of a worker.
pub(crate) trait OwnedShard {
    fn log(&self) -> &ShardLog;

    fn log_mut(&mut self) -> &mut ShardLog;

    /// Collects records and messages to submit, and notices changes of the leader.
    ///
    /// # Errors
    /// Why the shard must not continue.
    fn gather(&mut self, now: Instant, out: &mut Outbound) -> Result<(), String>;

    /// Notes that this write and all earlier ones are synced.
    fn synced(&mut self, number: ReadyNumber);

    /// Applies committed entries; a data shard stops when its part of the turn is over.
    ///
    /// # Errors
    /// If a command cannot be decoded. The shard must not continue.
    fn apply(&mut self, now: Instant) -> Result<(), String>;

    /// Refuses all waiting callers and closes all connections.
    fn close(&mut self, refusal: &Refusal);

    /// Starts a checkpoint if it is due, or if it is possible and `wanted`.
    fn checkpoint(&mut self, wanted: bool, now: Instant);

    /// Notes the result of a checkpoint.
    fn checkpointed(&mut self, result: Result<LogIndex, CheckpointError>, now: Instant);

    /// Whether a checkpoint is running.
    fn is_checkpointing(&self) -> bool;

    /// Whether a checkpoint covers all applied entries, or none is possible now.
    fn is_covered(&self, now: Instant) -> bool;

    /// Replaces the state in memory, after the state of a snapshot has replaced the old one on
    /// disk.
    fn promoted(&mut self, prepared: Prepared, now: Instant);

    /// Discards a received snapshot, unless it is already replacing the state on disk.
    fn abandon_install(&mut self);

    /// Whether commands or entries are in flight.
    fn is_writing(&self) -> bool;

    /// Whether no commands or entries are in flight and no checkpoint is running.
    fn is_idle(&self) -> bool {
        !self.is_writing() && !self.is_checkpointing()
    }

    /// Makes the shard compare its members with the catalogue in the next turn.
    fn mark_dirty(&mut self);

    /// Whether `housekeeping` has anything to do.
    fn needs_housekeeping(&self) -> bool;

    /// Does periodic work. Called about once a second.
    fn housekeeping(&mut self, now: Instant);

    /// Takes a step of the cut with this id.
    fn on_cut(&mut self, cut: u64, step: CutStep, now: Instant);

    /// When the pause for a cut ends by itself. Ends it if that time has come.
    fn resume_at(&mut self, now: Instant) -> Option<Instant>;

    fn facts(&self) -> ShardFacts;
}
