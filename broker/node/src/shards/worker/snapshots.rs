//! Handles snapshots that travel from or to a worker's shards.

use std::time::Instant;

use millrace_replica::{Message, SnapshotChunk};
use millrace_types::{NodeId, ReplicaId, ShardId};

use super::Worker;
use crate::shards::peers::snapshots::{self, Prepared, SendOutcome};

impl Worker {
    /// Takes a chunk of a snapshot, if the shard expects it from this node.
    pub(super) fn chunk(&mut self, from: NodeId, shard: ShardId, chunk: SnapshotChunk) {
        let here = self.shards.get(shard);
        let may_come = here.is_some_and(|shard| shard.log().may_come(from, &chunk));
        if may_come {
            if let Some(here) = self.shards.get_mut(shard)
                && chunk.asks_for_offer()
            {
                // Only bodies in segments can be offered. The sender asks again.
                here.checkpoint(true, self.core.host.now());
                if here.is_checkpointing() {
                    return;
                }
            }
            snapshots::receive(&self.core, from, shard, chunk);
        } else {
            let (replica, own) = (chunk.from, chunk.to);
            tracing::debug!(%shard, %from, %replica, %own, "no replica expects this snapshot");
        }
    }

    /// Takes the Raft message that follows a snapshot's chunks. Without their staged state, it is
    /// dropped.
    pub(super) fn snapshot(&mut self, from: NodeId, shard: ShardId, message: Message) {
        if !self.core.peers.snapshots.is_staged(shard, &message) {
            tracing::debug!(%shard, %from, "a snapshot's message came without its state");
            return;
        }
        if let Some(shard) = self.shards.get_mut(shard) {
            shard.log_mut().offer(from, message);
        }
    }

    /// Tells the shard that the transfer of a snapshot to a replica has ended.
    pub(super) fn snapshot_ended(&mut self, shard: ShardId, to: ReplicaId, fate: SendOutcome) {
        if let Some(shard) = self.shards.get_mut(shard) {
            shard.log_mut().snapshot_ended(to, fate);
        }
    }

    /// Tells the shard that the state of a snapshot has replaced the old one on disk.
    pub(super) fn promoted(&mut self, shard: ShardId, prepared: Prepared, now: Instant) {
        if let Some(shard) = self.shards.get_mut(shard) {
            shard.promoted(prepared, now);
        }
        self.core.figures.snapshots_received.add(1);
        self.core.peers.snapshots.installed(shard);
    }
}
