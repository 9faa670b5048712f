//! A state of a shard that has arrived completely: checked, durable, and ready to replace the
//! present one.

use std::sync::Arc;
use std::time::Duration;

use millrace_engine::Shard;
use millrace_engine::catalogue::Catalogue;
use millrace_replica::{Mark, Members, Point};
use millrace_storage::{DiskFailure, Staged, Store};
use millrace_types::ShardId;

use crate::disk::state::SnapshotState;
use crate::shards::core::Core;
use crate::shards::worker::input::Input;

/// Interval at which a replaced state is checked for readers.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// A state that is ready to be installed.
pub(crate) struct Prepared {
    /// The state on disk.
    pub(crate) staged: Staged,
    /// The last entry that the state covers, and the members as of that entry.
    pub(crate) point: Point,
    /// The state in memory.
    pub(crate) state: SnapshotState,
}

/// Why a staged state cannot be used.
pub(super) enum Unfit {
    /// The state is not valid, or not known to this version.
    State(String),
    /// The disk failed.
    Disk(DiskFailure),
}

/// Replaces the shard's state on disk with a staged one, and tells the shard's worker. A failure of
/// the disk ends the node.
pub(crate) fn promote(core: &Arc<Core>, shard: ShardId, prepared: Box<Prepared>) {
    let of = Arc::clone(core);
    core.host
        .blocking(Box::new(move || match prepared.staged.promote() {
            Ok(()) => {
                let inbox = &of.slots.owned(shard).inbox;
                inbox.send(Input::Promoted(shard, prepared));
            }
            Err(failure) => of.fail(format!("{failure}: {}", failure.source)),
        }));
}

/// Removes the files of a state that a snapshot has replaced, as soon as no read uses them.
pub(crate) fn replaced(
    core: &Arc<Core>,
    shard: ShardId,
    (store, state): (Arc<Store>, impl Send + 'static),
) {
    let of = Arc::clone(core);
    core.host.blocking(Box::new(move || drop(state)));
    let run = core.peers.snapshots.tracker.track_future(async move {
        while Arc::strong_count(&store) > 1 {
            // If the node stops first, its next start removes the files.
            let stopped = of.peers.snapshots.stop.cancelled();
            if of.host.within(LOOK_EVERY, stopped).await.is_some() {
                return;
            }
        }
        let removed = millrace_host::blocking(&of.host, move || store.remove()).await;
        if let Some(Err(failure)) = removed {
            tracing::error!(%shard, %failure, "the replaced state cannot be deleted");
        }
    });
    core.host.spawn(Box::pin(run));
}

impl Prepared {
    /// Reads a staged state, and removes it if it cannot be used. Blocks on the disk.
    ///
    /// # Errors
    /// The reason why the state cannot be used.
    pub(super) fn new(shard: ShardId, staged: Staged) -> Result<Self, Unfit> {
        match read(shard, &staged) {
            Ok((point, state)) => Ok(Self {
                staged,
                point,
                state,
            }),
            Err(why) => {
                staged.discard().map_err(Unfit::Disk)?;
                Err(Unfit::State(why))
            }
        }
    }
}

fn read(shard: ShardId, staged: &Staged) -> Result<(Point, SnapshotState), String> {
    let covered = staged.covered();
    let members = Members::decode(&covered.members).map_err(|error| error.to_string())?;
    let mark = Mark {
        index: covered.index,
        term: covered.term,
    };
    let unreadable = |error| format!("its state cannot be read: {error}");
    let (state, applied) = if shard == ShardId::METADATA {
        let catalogue = Catalogue::restore(staged.snapshot()).map_err(unreadable)?;
        let applied = catalogue.applied();
        (SnapshotState::Metadata(Box::new(catalogue)), applied)
    } else {
        let state = Shard::restore(staged.snapshot()).map_err(unreadable)?;
        if state.id() != shard {
            return Err(format!("it is of shard {}", state.id()));
        }
        let state_bytes = staged.snapshot().len() as u64;
        staged.store().set_state_bytes(state_bytes);
        let applied = state.applied();
        (SnapshotState::Data(Box::new(state)), applied)
    };
    if applied != covered.index {
        return Err(format!(
            "it is of entry {applied}, not of {}",
            covered.index
        ));
    }
    Ok((Point { mark, members }, state))
}
