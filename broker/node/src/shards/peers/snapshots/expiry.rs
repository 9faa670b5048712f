//! Removes what an interrupted transfer has left, unless another one continues from it in time.

use std::sync::Arc;
use std::time::Duration;

use millrace_types::ShardId;

use super::Transfers;
use crate::shards::core::Core;

/// Longer than a sender takes to restart and try again. A replica that has caught up from the log
/// of another leader gets no further transfer.
const KEPT_FOR: Duration = Duration::from_secs(600);

/// Removes the files of the shard's import after a while. Does nothing if a transfer has them.
pub(crate) fn expire_later(core: &Arc<Core>, shard: ShardId) {
    let snapshots = &core.peers.snapshots;
    let stop = snapshots.stop.child_token();
    let files = {
        let mut transfers = snapshots.lock();
        if transfers.incoming.contains_key(&shard) {
            return;
        }
        transfers.cancel_expiry(shard);
        transfers.expiring.insert(shard, stop.clone());
        Arc::clone(transfers.files.entry(shard).or_default())
    };
    let of = Arc::clone(core);
    let run = snapshots.tracker.track_future(async move {
        of.host.within(KEPT_FOR, stop.cancelled()).await;
        if stop.is_cancelled() {
            return;
        }
        let _files = files.lock().await;
        let store = of.slots.owned(shard).store();
        let Some(store) = store.filter(|_| !stop.is_cancelled()) else {
            return;
        };
        let removed = millrace_host::blocking(&of.host, move || store.remove_import()).await;
        if let Some(Err(failure)) = removed {
            of.fail(format!("{failure}: {}", failure.source));
        }
    });
    core.host.spawn(Box::pin(run));
}

impl Transfers {
    /// Leaves the files to a new transfer, or to the removal of the replica.
    pub(super) fn cancel_expiry(&mut self, shard: ShardId) {
        if let Some(stop) = self.expiring.remove(&shard) {
            stop.cancel();
        }
    }
}
