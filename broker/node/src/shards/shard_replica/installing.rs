//! Installs a snapshot in the order that `shard_log/install.rs` describes, when no checkpoint of
//! the old state is running.

use super::ShardReplica;
use crate::shards::owned_shard::OwnedShard;
use crate::shards::peers::snapshots;
use crate::shards::shard_work::ShardWork;

impl<W: ShardWork> ShardReplica<W> {
    /// Passes a staged snapshot to the replica, unless a checkpoint is running.
    ///
    /// # Errors
    /// Why the shard must not continue.
    pub(super) fn take_offered(&mut self) -> Result<(), String> {
        if self.plan.is_running() {
            return Ok(());
        }
        let Some((from, message)) = self.log.take_offered() else {
            return Ok(());
        };
        // Take the staged state first: if it was discarded meanwhile, the replica must not get the
        // message.
        self.prepared = self.core.peers.snapshots.take_staged(self.id, &message);
        if self.prepared.is_none() {
            return Ok(());
        }
        self.core.peers.snapshots.confirm(&self.core, self.id);
        self.log.step(from, message)
    }

    /// Discards the staged state if the replica does not install it.
    pub(super) fn return_unwanted(&mut self) {
        if !self.log.is_installing() {
            self.abandon_install();
        }
    }

    /// Replaces the state on disk, after the journal has recorded the snapshot.
    pub(super) fn promote(&mut self) {
        if let Some(prepared) = self.prepared.take() {
            snapshots::promote(&self.core, self.id, prepared);
        }
    }
}
