//! [`Broker`], the handle through which other crates use a node. This file starts and stops the
//! node. The folder has the calls for clients and operators, and `dispatch` answers other nodes.

pub(crate) mod backups;
pub(crate) mod balance;
pub(crate) mod browse;
mod bundle;
mod claims;
pub(crate) mod client_sessions;
mod commits;
mod consume;
pub(crate) mod declare;
mod delays;
mod dispatch;
mod find;
#[cfg(feature = "test-util")]
pub mod fuzz;
pub(crate) mod groups;
mod hold;
mod inspect;
mod links;
pub(crate) mod live;
mod lost_shards;
pub(crate) mod manage;
pub(crate) mod membership;
pub(crate) mod nodes;
mod outboxes;
pub(crate) mod packed;
mod peers;
pub(crate) mod publish;
mod read;
pub(crate) mod route;
pub(crate) mod sampling;
mod seek;
mod start;
pub(crate) mod tag_queues;
pub(crate) mod topology;
mod transactions;
mod trim;
mod unused;
pub(crate) mod work;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use millrace_host::{Host, Join, SystemHost};
use millrace_storage::{CountedDisk, Disk, RealDisk, ScrubberHandle};
use millrace_types::{Address, ErrorCode, Refusal};
use parking_lot::Mutex;
use tokio::sync::{OnceCell, watch};

use crate::base::gate::Lobby;
use crate::base::network::{Alone, Network};
use crate::base::options::{IN_FLIGHT_BYTES_MAX, IN_FLIGHT_ENTRIES_MAX, NodeOptions, StartError};
use crate::base::refusals::not_yet;
use crate::base::retry::{Drain, Retry, RetryPolicy};
use crate::model::facts::Admission;
use crate::services::Services;
use crate::shards::core::{Core, Phase};
use crate::shards::worker::input::Input;
use crate::view::catalogue_view::CatalogueView;
use crate::view::local_catalogue::LateFacts;
use bundle::HeldPublishes;

const LAST_REPORT_WITHIN: std::time::Duration = std::time::Duration::from_secs(1);

/// A running node; cheap to clone. Dropping the last handle without `drain` ends the threads as a
/// kill would, and waits for them.
#[derive(Clone)]
pub struct Broker {
    pub(crate) core: Arc<Core>,
    running: Arc<Running>,
}

/// What all handles of a node share. Its routines stop when the last handle is dropped, or before.
struct Running {
    services: Arc<Services>,
    /// Counter that spreads batches without a key over the partitions of all topics.
    spread: AtomicU32,
    /// Memory of publishes that wait for admission.
    lobby: Arc<Lobby>,
    held: HeldPublishes,
    workers: Mutex<Vec<Box<dyn Join>>>,
    disk: Mutex<Vec<Box<dyn Join>>>,
    scrubber: ScrubberHandle,
    drained: OnceCell<()>,
}

impl Running {
    /// Ends the routines and waits for them, if the host can. A second call does nothing.
    fn stop(&self) {
        let (workers, disk) = (take(&self.workers), take(&self.disk));
        if workers.is_empty() {
            return;
        }
        let core = &self.services.core;
        core.stop.cancel();
        self.services.live.stop();
        core.workers.tell(|| Input::Stop);
        wait_for(workers);
        core.disk.journal.drain();
        core.disk.checkpointer.stop();
        self.scrubber.stop();
        wait_for(disk);
    }
}

fn take(routines: &Mutex<Vec<Box<dyn Join>>>) -> Vec<Box<dyn Join>> {
    std::mem::take(&mut *routines.lock())
}

fn wait_for(routines: Vec<Box<dyn Join>>) {
    for routine in routines {
        if !routine.join() {
            tracing::error!("a routine of the node panicked");
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Why the node stopped by itself; the process must end.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Failure(pub String);

impl Failure {
    /// The text of a node that is sound, and stops to carry out an order at its next start.
    pub const RESTART: &str = "it has to restart to recover shards from its disk, as ordered";
}

impl Broker {
    /// Opens the data directory, replays the journal and starts the threads. Blocks on the disk.
    /// Must be called inside a tokio runtime, whose blocking pool reads message bodies. If one
    /// shard is damaged, the others still serve.
    ///
    /// # Errors
    /// When the data directory belongs to another cluster, is in use, has a newer format, or is
    /// damaged beyond one shard; when a thread cannot be started.
    pub fn start(options: NodeOptions) -> Result<Self, StartError> {
        Self::start_among(Arc::new(Alone), options)
    }

    /// Like `start`, with a network that reaches other nodes.
    ///
    /// # Errors
    /// As `start`.
    pub fn start_among(
        network: Arc<dyn Network>,
        options: NodeOptions,
    ) -> Result<Self, StartError> {
        let disk = Arc::new(CountedDisk::new(RealDisk));
        Self::start_on(disk, Arc::new(SystemHost::current()), network, options)
    }

    /// Like `start_among`, on a given disk and host, which tests and simulations replace.
    ///
    /// # Errors
    /// As `start`.
    pub fn start_on(
        disk: Arc<dyn Disk>,
        host: Arc<dyn Host>,
        network: Arc<dyn Network>,
        options: NodeOptions,
    ) -> Result<Self, StartError> {
        start::start(disk, host, network, options)
    }

    pub(crate) fn services(&self) -> &Services {
        &self.running.services
    }

    /// The node's clocks, random numbers and threads.
    #[must_use]
    pub fn host(&self) -> Arc<dyn Host> {
        Arc::clone(&self.core.host)
    }

    /// The retries of one call, on the host's clock.
    #[must_use]
    pub fn retry<'a>(&'a self, policy: RetryPolicy, drain: &'a dyn Drain) -> Retry<'a> {
        Retry::new(policy, &*self.core.host, drain)
    }

    /// A receiver of the catalogue, which also reports each change.
    #[must_use]
    pub fn catalogue(&self) -> watch::Receiver<Arc<CatalogueView>> {
        self.core.catalogue.view.subscribe()
    }

    /// Upper bounds of the publishes that are in flight in one shard; beyond them, publishes are
    /// refused.
    #[must_use]
    pub const fn admission(&self) -> Admission {
        Admission {
            messages_max: IN_FLIGHT_ENTRIES_MAX,
            bytes_max: IN_FLIGHT_BYTES_MAX,
        }
    }

    /// Begins a checkpoint of each shard that has new entries and is not making one already. Does
    /// not wait; `stats` shows which entries checkpoints cover.
    pub fn checkpoint(&self) {
        self.core.workers.tell(|| Input::Checkpoint);
    }

    /// Limits the feature level that this node offers the cluster from now on. The level that the
    /// cluster has already reached does not go down.
    pub fn offer_feature_level(&self, max: u32) {
        let catalogue = &self.core.catalogue;
        let before = catalogue.feature_level_max.swap(max, Ordering::Relaxed);
        if before != max {
            catalogue.has_news.notify_one();
        }
    }

    /// Sets the zone of a node whose options name none.
    pub fn set_zone(&self, zone: &str) {
        let catalogue = &self.core.catalogue;
        catalogue.late_facts.send_modify(|it| it.zone = zone.into());
        catalogue.has_news.notify_one();
    }

    /// Replaces the address of a listener in the node directory.
    pub fn advertise(&self, listener: &str, address: String) {
        let catalogue = &self.core.catalogue;
        let replace = |it: &mut LateFacts| drop(it.addresses.insert(listener.into(), address));
        catalogue.late_facts.send_modify(replace);
        catalogue.has_news.notify_one();
    }

    /// Refuses new work with `DRAINING` from now on and tells consumers. Messages can still be
    /// settled.
    pub fn begin_drain(&self) {
        let begun = self.core.phase.send_if_modified(|phase| {
            let begin = *phase == Phase::Serving;
            if begin {
                *phase = Phase::Draining;
            }
            begin
        });
        if begun {
            self.core.workers.tell(|| Input::BeginDrain);
        }
    }

    /// Hands the leadership of this node's shards to other nodes while this node still serves, so
    /// that clients can follow the leaders. Returns when the other nodes lead, when no node can
    /// take over, or after a few election timeouts.
    pub async fn leave(&self) {
        for pending in self.core.workers.ask(Input::Leave) {
            // A worker that has stopped leads no shard.
            pending.answer().await.ok();
        }
    }

    /// Resolves when the node takes no new work, because it drains or has failed.
    pub async fn draining(&self) {
        let mut phase = self.core.phase.subscribe();
        // The sender lives as long as this handle.
        phase.wait_for(|phase| *phase != Phase::Serving).await.ok();
    }

    /// Begins the drain if that has not happened, finishes all work in flight, makes checkpoints
    /// and ends the threads. Later calls are refused. Concurrent calls of `drain` all wait for its
    /// end.
    pub async fn drain(&self) {
        self.running.drained.get_or_init(|| self.drain_once()).await;
    }

    async fn drain_once(&self) {
        self.begin_drain();
        self.services().sessions.flush_sessions().await;
        // A node that cannot reach the shard for reports stops without its last counts.
        let report = Box::pin(self.core.report());
        self.core.host.within(LAST_REPORT_WITHIN, report).await;
        self.core.stop_tasks().await;
        self.services().live.leave_exchanges().await;
        self.core.peers.snapshots.stop().await;
        for pending in self.core.workers.ask(Input::Drain) {
            // A worker that has stopped has nothing left to finish.
            pending.answer().await.ok();
        }
        self.stop().await;
    }

    /// Resolves when the node has failed, for example because the disk cannot be written.
    pub async fn failed(&self) -> Failure {
        let mut phase = self.core.phase.subscribe();
        loop {
            if let Phase::Failed(reason) = &*phase.borrow_and_update() {
                return Failure(reason.clone());
            }
            if phase.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Stops at once, as if the process were killed: no work is finished and no checkpoint is made.
    #[cfg(test)]
    pub(crate) async fn abort(self) {
        self.core.stop_tasks().await;
        self.core.peers.snapshots.stop().await;
        self.stop().await;
    }

    async fn stop(&self) {
        let running = Arc::clone(&self.running);
        let stopped = millrace_host::blocking(&self.core.host, move || running.stop()).await;
        if stopped.is_none() {
            tracing::error!("the node's threads could not be ended");
        }
        self.core.phase.send_if_modified(|phase| {
            let stop = !matches!(phase, Phase::Failed(_));
            if stop {
                *phase = Phase::Stopped;
            }
            stop
        });
    }

    /// Turns "no such queue or topic" into a retryable refusal if the catalogue has the address:
    /// then only its shard has not been configured yet.
    fn unconfigured(&self, address: &Address, refusal: Refusal) -> Refusal {
        let unknown = matches!(
            refusal.code,
            ErrorCode::NoSuchQueue | ErrorCode::NoSuchTopic | ErrorCode::NoSuchPartition
        );
        if !unknown || self.core.catalogue.view.borrow().lookup(address).is_none() {
            return refusal;
        }
        let message = format!("{address} was declared just now; its shard does not have it yet");
        not_yet(message).with("address", address.to_string())
    }

    /// From now on message bodies make way for other uses of memory. `left` tells how many bytes
    /// these leave at present; it is called for each publish. Only the first call counts.
    pub fn share_memory(&self, left: impl Fn() -> u64 + Send + Sync + 'static) {
        self.core.memory.left.get_or_init(|| Box::new(left));
    }
}

impl fmt::Debug for Broker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Broker")
            .field("phase", &*self.core.phase.borrow())
            .finish_non_exhaustive()
    }
}
