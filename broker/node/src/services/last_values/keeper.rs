//! Sends the last values of this node's publishers to their shards. For each shard and exchange one
//! batch is under way, and is repeated until it is decided. What arrives meanwhile is the next one.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use millrace_engine::Needs;
use millrace_engine::last_values::ExchangeLife;
use millrace_types::{Address, Applied, ErrorCode, LIVE_LEVEL, LiveSource, Refusal, ShardId};
use parking_lot::MutexGuard;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::LastValueStore;
use super::batch::ValueBatch;
use crate::base::options::RETRY_AFTER_MS;
use crate::base::partition::shard_of;
use crate::base::pipeline::Pipeline;
use crate::base::refusals::{draining, not_yet};
use crate::services::live::message::LiveMessage;

/// Upper bound of the values that wait at one node. Further publishers wait for room.
pub(super) const WAITING_BYTES_MAX: u32 = 32 << 20;
/// Estimate of the memory that a waiting value takes besides its message.
const OVERHEAD_BYTES: usize = 256;
/// How long a value is repeated: several elections.
const REPEAT_MAX: Duration = Duration::from_secs(20);
/// Pause before a value is sent again to a shard that lacks disk space.
const FULL_PAUSE: Duration = Duration::from_secs(1);

const NEEDS: Needs = Needs {
    level: LIVE_LEVEL,
    field: "a last value",
};

/// Resolves when a last value is synced on a majority of its shard's replicas, or was refused.
#[derive(Debug)]
pub struct LastValueConfirm(oneshot::Receiver<Result<(), Refusal>>);

#[derive(Debug, Default)]
pub(super) struct KeeperState {
    /// Chosen with the first value. Its incarnation is random, because the count of a node's starts
    /// goes back with a restored disk, and shards would take new values for repeated ones.
    source: Option<LiveSource>,
    last_number: u64,
    /// A key is here as long as its task runs.
    lanes: BTreeMap<LaneKey, VecDeque<Waiting>>,
    /// The shards that have refused a value for lack of disk space, and have stored none since.
    full: BTreeSet<ShardId>,
}

type LaneKey = (ShardId, Arc<ExchangeLife>);

#[derive(Debug)]
struct Waiting {
    number: u64,
    message: Arc<LiveMessage>,
    since: Instant,
    confirm: oneshot::Sender<Result<(), Refusal>>,
    _room: OwnedSemaphorePermit,
}

/// The task of one shard and exchange.
struct ValueLane {
    store: Arc<LastValueStore>,
    source: LiveSource,
    shards: u32,
    /// `None` once the lane has left the map.
    key: Option<LaneKey>,
}

impl LastValueStore {
    fn lock(&self) -> MutexGuard<'_, KeeperState> {
        self.state.lock()
    }

    /// See [`crate::Broker::keep_last_value`].
    pub(crate) async fn keep_last_value(
        self: &Arc<Self>,
        exchange: &Address,
        message: Arc<LiveMessage>,
    ) -> LastValueConfirm {
        let queued = self.queue_value(exchange, message).await;
        queued.unwrap_or_else(|refusal| {
            let (confirm, confirmed) = oneshot::channel();
            confirm.send(Err(refusal)).ok();
            LastValueConfirm(confirmed)
        })
    }

    /// See [`crate::Broker::wait_to_keep`].
    pub(crate) async fn wait_to_keep(
        self: &Arc<Self>,
        exchange: &Address,
        message: &Arc<LiveMessage>,
    ) {
        while self.is_full_for(&message.subject) {
            let kept = self.keep_last_value(exchange, Arc::clone(message)).await;
            if !kept.await.is_err_and(|it| it.code == ErrorCode::DiskFull) {
                return;
            }
            self.host.sleep(FULL_PAUSE).await;
        }
    }

    fn is_full_for(&self, subject: &str) -> bool {
        self.ordinary_shards()
            .is_ok_and(|shards| self.lock().full.contains(&shard_of(subject, shards)))
    }

    async fn queue_value(
        self: &Arc<Self>,
        exchange: &Address,
        message: Arc<LiveMessage>,
    ) -> Result<LastValueConfirm, Refusal> {
        self.check_level(Some(NEEDS))?;
        let life = self.exchange_life(exchange)?.ok_or_else(|| {
            let refusal =
                Refusal::new(ErrorCode::NoSuchTopic, format!("{exchange} is no exchange"));
            refusal.with("address", exchange.to_string())
        })?;
        let shards = self.ordinary_shards()?;
        let key = (shard_of(&message.subject, shards), life);
        let bytes = u32::try_from(message.size() + OVERHEAD_BYTES).unwrap_or(u32::MAX);
        let room = Arc::clone(&self.room).acquire_many_owned(bytes.min(WAITING_BYTES_MAX));
        let room = room.await.map_err(|_| draining())?;
        let (confirm, confirmed) = oneshot::channel();
        let mut state = self.lock();
        let source = match state.source {
            Some(source) => source,
            None => *state.source.insert(self.new_source()?),
        };
        state.last_number += 1;
        let waiting = Waiting {
            number: state.last_number,
            message,
            since: self.host.now(),
            confirm,
            _room: room,
        };
        match state.lanes.entry(key) {
            Entry::Occupied(mut lane) => lane.get_mut().push_back(waiting),
            Entry::Vacant(place) => {
                let key = Some(place.key().clone());
                place.insert(VecDeque::from([waiting]));
                drop(state);
                let lane = ValueLane {
                    store: Arc::clone(self),
                    source,
                    shards,
                    key,
                };
                self.spawn(lane.run());
            }
        }
        Ok(LastValueConfirm(confirmed))
    }

    fn new_source(&self) -> Result<LiveSource, Refusal> {
        let random = self.host.random();
        Ok(LiveSource::Node {
            node: self.id(),
            incarnation: random.map_err(|_| not_yet("the system has no random numbers"))?,
        })
    }
}

impl ValueLane {
    async fn run(mut self) {
        while let Some((life, taken)) = self.take() {
            let numbered = taken.iter().map(|it| (it.number, Arc::clone(&it.message)));
            let batch = ValueBatch::new(&life, self.source, self.shards, &Vec::from_iter(numbered));
            let since = taken.first().map_or(self.store.host.now(), |it| it.since);
            let results = self.decide(&batch, since + REPEAT_MAX).await;
            if matches!(&results, Err(it) if it.code == ErrorCode::DiskFull) {
                self.store.lock().full.insert(batch.shard);
            } else if results.is_ok() && !batch.body.is_empty() {
                self.store.lock().full.remove(&batch.shard);
            }
            let results = results.unwrap_or_else(|refusal| vec![Err(refusal); taken.len()]);
            for (waiting, result) in taken.into_iter().zip(results) {
                // The publisher may have gone away.
                waiting.confirm.send(result).ok();
            }
        }
    }

    /// The values of the next batch. Without any, the lane ends.
    fn take(&mut self) -> Option<(Arc<ExchangeLife>, Vec<Waiting>)> {
        let mut state = self.store.lock();
        let key = self.key.take()?;
        let Some(waiting) = state.lanes.get_mut(&key).filter(|it| !it.is_empty()) else {
            state.lanes.remove(&key);
            return None;
        };
        let count = ValueBatch::fitting(waiting.iter().map(|it| &*it.message));
        let life = Arc::clone(&key.1);
        self.key = Some(key);
        Some((life, waiting.drain(..count).collect()))
    }

    async fn decide(
        &self,
        batch: &ValueBatch,
        until: Instant,
    ) -> Result<Vec<Result<(), Refusal>>, Refusal> {
        let (host, mut applied) = (&self.store.host, Applied::No);
        loop {
            let refusal = match batch.attempt(&self.store).await {
                Ok(results) => return Ok(results),
                Err(refusal) => refusal,
            };
            if refusal.applied == Applied::Unknown {
                applied = Applied::Unknown;
            }
            if !Pipeline::is_broken_by(&refusal) || host.now() >= until {
                return Err(Refusal { applied, ..refusal });
            }
            host.sleep(Duration::from_millis(RETRY_AFTER_MS)).await;
        }
    }
}

/// A node that stops drops its tasks, and the values that wait are refused.
impl Drop for ValueLane {
    fn drop(&mut self) {
        if let Some(key) = self.key.take() {
            self.store.lock().lanes.remove(&key);
        }
    }
}

impl LastValueConfirm {
    /// Takes the result if it is there. The confirmation must not be used afterwards.
    pub fn now(&mut self) -> Option<Result<(), Refusal>> {
        match self.0.try_recv() {
            Ok(result) => Some(result),
            Err(TryRecvError::Empty) => None,
            Err(TryRecvError::Closed) => Some(Err(draining().unknown())),
        }
    }
}

impl Future for LastValueConfirm {
    type Output = Result<(), Refusal>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let result = self.0.poll_unpin(cx);
        result.map(|it| it.unwrap_or_else(|_| Err(draining().unknown())))
    }
}
