//! Starts and finishes the checkpoints of a shard. `CheckpointPlan` decides when one is due.

use std::sync::Arc;
use std::time::Instant;

use millrace_replica::Point;
use millrace_storage::{CheckpointError, Covered, EncodeSnapshot, Pressure, Store};
use millrace_types::{FRAMES_LEVEL, LogIndex, STREAMS_LEVEL, ShardId};

use super::core::Core;
use super::worker::input::Input;
use crate::disk::checkpoint_plan::CheckpointPlan;

/// The pressure on the checkpoint of a busy shard.
pub(crate) fn pressure(core: &Core) -> Pressure {
    Pressure {
        is_quiet: false,
        is_short: core.needs_disk_space(),
        reserve_bytes: core.disk_reserve_bytes(),
    }
}

/// Starts a checkpoint of everything that is applied at `point`. The checkpointer calls `snapshot`
/// on its own thread and reports the result to the shard's inbox.
pub(crate) fn start(
    core: &Core,
    store: &Arc<Store>,
    (shard, point): (ShardId, &Point),
    pressure: Pressure,
    snapshot: EncodeSnapshot,
) {
    let covered = Covered {
        index: point.mark.index,
        term: point.mark.term,
        members: point.members.encode().into(),
    };
    if millrace_types::mutant!(ReleasedBeforeCheckpoint) {
        core.disk.journal.release(shard, covered.index);
    }
    if core.has_level(FRAMES_LEVEL) {
        store.allow_gaps();
    }
    if core.has_level(STREAMS_LEVEL) {
        store.allow_links();
    }
    // `owned` also finds quarantined shards, whose checkpoints must be reported, too.
    let inbox = Arc::clone(&core.slots.owned(shard).inbox);
    let done = Box::new(move |result| inbox.send(Input::Checkpointed(shard, result)));
    core.disk
        .checkpointer
        .checkpoint_under(pressure, store, covered, snapshot, done);
}

/// Notes the result of a checkpoint.
pub(crate) fn finish(
    core: &Core,
    shard: ShardId,
    plan: &mut CheckpointPlan,
    result: Result<LogIndex, CheckpointError>,
    now: Instant,
) {
    match result {
        Ok(index) => {
            if let Some(since) = plan.finished(index) {
                let took = now.saturating_duration_since(since);
                core.figures.checkpoints.add(took);
            }
            tracing::debug!(%shard, %index, "checkpoint made");
        }
        Err(error) => {
            plan.failed(now);
            tracing::warn!(%shard, %error, "no checkpoint; the journal keeps growing");
        }
    }
}
