//! Brings this node's replica of a shard up to date for many readers at once. One confirmation of
//! the leader is under way for each shard, and all who arrive meanwhile share the next one. So ten
//! thousand subscribers cost a few round trips, and do not fill the shard's queue of questions.

use std::collections::BTreeMap;
use std::sync::Arc;

use millrace_engine::Shard;
use millrace_types::{LogIndex, Refusal, ShardId};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

use super::LastValueStore;
use crate::base::refusals::draining;

type WaitingReads = Vec<oneshot::Sender<Result<LogIndex, Refusal>>>;

/// The readers that wait for the next confirmation. A shard is here as long as its task runs.
#[derive(Debug, Default)]
pub(crate) struct ReadBarriers {
    waiting: Mutex<BTreeMap<ShardId, WaitingReads>>,
    /// Number of confirmations so far.
    #[cfg(test)]
    pub(crate) rounds: std::sync::atomic::AtomicU64,
}

/// The task of one shard.
struct Rounds {
    store: Arc<LastValueStore>,
    /// `None` once the shard has left the map.
    shard: Option<ShardId>,
}

impl ReadBarriers {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<ShardId, WaitingReads>> {
        self.waiting.lock()
    }
}

impl LastValueStore {
    /// Returns when this node's replica has applied everything that was committed before the call,
    /// with the index that it has reached.
    ///
    /// # Errors
    /// As `ask_current`.
    pub(crate) async fn catch_up(self: &Arc<Self>, shard: ShardId) -> Result<LogIndex, Refusal> {
        let (reader, index) = oneshot::channel();
        let is_first = {
            let mut waiting = self.barriers.lock();
            let is_first = !waiting.contains_key(&shard);
            waiting.entry(shard).or_default().push(reader);
            is_first
        };
        if is_first {
            let (store, shard) = (Arc::clone(self), Some(shard));
            self.spawn(Rounds { store, shard }.run());
        }
        index.await.unwrap_or_else(|_| Err(draining()))
    }
}

impl Rounds {
    async fn run(mut self) {
        while let Some((shard, readers)) = self.take() {
            #[cfg(test)]
            (self.store.barriers.rounds).fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            let index = self.store.ask_current(shard, Shard::applied).await;
            for reader in readers {
                // The reader may have gone away.
                reader.send(index.clone()).ok();
            }
        }
    }

    fn take(&mut self) -> Option<(ShardId, WaitingReads)> {
        let mut waiting = self.store.barriers.lock();
        let shard = self.shard.take()?;
        let readers = waiting.remove(&shard).filter(|it| !it.is_empty())?;
        waiting.insert(shard, Vec::new());
        self.shard = Some(shard);
        Some((shard, readers))
    }
}

/// A node that stops drops its tasks, and the readers that wait are refused.
impl Drop for Rounds {
    fn drop(&mut self) {
        if let Some(shard) = self.shard.take() {
            self.store.barriers.lock().remove(&shard);
        }
    }
}
