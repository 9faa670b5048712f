//! [`Core`], the state that all threads and tasks of a node share: the disk, the slots of the
//! shards, the inboxes of the workers, the catalogue, the other nodes, and whether the node serves.
//! Through it, the services and the API reach any shard. Decides nothing about messages.

mod asking;
pub(crate) mod attempts;
pub(crate) mod figures;
mod finding;
mod homes;
pub(crate) mod levels;
mod outboxes;
pub(crate) mod reporting;
pub(crate) mod room;

use std::sync::{Arc, OnceLock};

use millrace_host::Host;
use millrace_types::{ErrorCode, NodeId, Refusal, ShardId, Wall};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::peers::Peers;
use super::placement::load::LoadMeter;
use super::slots::Slots;
use super::worker::workers::Workers;
use crate::base::clock::{TimeOfDay, WallClock};
use crate::base::options::NodeOptions;
use crate::base::refusals::{DRAIN_RETRY_MS, draining, not_yet};
use crate::disk::LocalDisk;
use crate::disk::bodies::Bodies;
use crate::view::catalogue_view::CatalogueView;
use crate::view::local_catalogue::LocalCatalogue;
use figures::Figures;
use room::{QuotaLeft, SharedMemory};

/// The shared parts of a node.
pub(crate) struct Core {
    pub(crate) options: NodeOptions,
    pub(crate) phase: watch::Sender<Phase>,
    pub(crate) host: Arc<dyn Host>,
    pub(crate) wall_clock: WallClock,
    pub(crate) memory: SharedMemory,
    pub(crate) quota_left: OnceLock<Box<QuotaLeft>>,
    /// The background tasks, including the pumps.
    pub(crate) tasks: TaskTracker,
    /// Cancelled when the background tasks have to end.
    pub(crate) stop: CancellationToken,
    pub(crate) workers: Workers,
    pub(crate) slots: Slots,
    pub(crate) disk: LocalDisk,
    pub(crate) catalogue: LocalCatalogue,
    pub(crate) peers: Peers,
    pub(crate) figures: Figures,
    pub(crate) load_meter: LoadMeter,
    /// Whether all effects are dropped, for tests.
    #[cfg(test)]
    pub(crate) effects_lost: std::sync::atomic::AtomicBool,
    /// Number of commands that configure a queue and are still to be refused, for tests.
    #[cfg(test)]
    pub(crate) refused_configurations: parking_lot::Mutex<u32>,
}

/// Which work a node does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The node takes new work.
    Serving,
    /// No new work, but the node finishes what is under way.
    Draining,
    /// No work, because the node has stopped.
    Stopped,
    /// No work, and the process has to end, for this reason.
    Failed(String),
}

impl Core {
    pub(crate) fn id(&self) -> NodeId {
        self.disk.data_dir.node()
    }

    /// The catalogue as this node knows it. `current_view` makes sure that it is up to date.
    pub(crate) fn view(&self) -> Arc<CatalogueView> {
        self.catalogue.view.borrow().clone()
    }

    /// The time of day, as far as this node trusts the system's clock.
    pub(crate) fn time_of_day(&self) -> TimeOfDay {
        self.wall_clock.read(self.host.now(), self.host.wall())
    }

    /// The system's clock as it is, for times that are only shown to people.
    pub(crate) fn system_time(&self) -> Wall {
        let since = self.host.wall().duration_since(std::time::UNIX_EPOCH);
        Wall::from_millis(
            since.map_or(0, |it| it.as_secs() * 1_000 + u64::from(it.subsec_millis())),
        )
    }

    /// Gives access to the message bodies of a shard.
    ///
    /// # Errors
    /// `SHARD_UNAVAILABLE`; `NOT_LEADER` if this node has no replica of the shard.
    pub(crate) fn bodies(&self, shard: ShardId) -> Result<Bodies, Refusal> {
        let (host, readers) = (Arc::clone(&self.host), Arc::clone(&self.disk.readers));
        let hosted = self.slots.serving(shard)?.serving()?;
        Ok(Bodies::new(hosted, host, readers))
    }

    /// Refuses if the node takes no new work.
    ///
    /// # Errors
    /// `DRAINING`; `SHARD_UNAVAILABLE` if the node has failed.
    pub(crate) fn check_serving(&self) -> Result<(), Refusal> {
        match &*self.phase.borrow() {
            Phase::Serving => Ok(()),
            Phase::Draining | Phase::Stopped => Err(draining()),
            Phase::Failed(reason) => Err(Refusal::new(
                ErrorCode::ShardUnavailable,
                format!("the node has failed: {reason}"),
            )
            .retry_after_millis(DRAIN_RETRY_MS)),
        }
    }

    /// Whether to drop the next effect. A node has to work even if effects are lost, so tests and
    /// simulations drop some.
    pub(crate) fn loses_effect(&self) -> bool {
        #[cfg(test)]
        if self.effects_lost.load(std::sync::atomic::Ordering::Acquire) {
            return true;
        }
        self.host.loses_effect()
    }

    /// Stops the node, because it cannot go on. The first reason is kept.
    pub(crate) fn fail(&self, reason: String) {
        fail(&self.phase, reason);
    }

    /// Id of the cluster that this node belongs to. A node does not run before it belongs to one.
    pub(crate) fn cluster_id(&self) -> String {
        let cluster = self.disk.data_dir.cluster();
        cluster.map(|cluster| cluster.id).unwrap_or_default()
    }

    /// Number of data shards, as far as this node knows.
    pub(crate) fn data_shards(&self) -> u32 {
        let known = self.catalogue.view.borrow().data_shards();
        known.max(self.disk.data_dir.data_shards())
    }

    pub(crate) fn hold_ended(&self) -> impl Future<Output = ()> + Send + Sync + use<> {
        let mut views = self.catalogue.view.subscribe();
        // A node that has lost its catalogue cannot tell.
        let has_ended = |view: &Arc<CatalogueView>| view.topology().is_ok_and(|it| !it.is_held());
        let is_held = views.borrow().is_held();
        async move {
            // The node owns the sender, so the channel is open.
            while is_held && !has_ended(&views.borrow_and_update()) {
                if views.changed().await.is_err() {
                    return;
                }
            }
        }
    }

    /// Number of the data shards with which the cluster was founded. It never changes.
    ///
    /// # Errors
    /// `SHARD_UNAVAILABLE` while this node does not know it.
    pub(crate) fn ordinary_shards(&self) -> Result<u32, Refusal> {
        match self.disk.data_dir.data_shards() {
            0 => Err(not_yet("this node does not know its cluster yet")),
            shards => Ok(shards),
        }
    }

    /// Runs a background task until it ends or the node stops.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.clone();
        let run = self.tasks.track_future(async move {
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = task => {}
            }
        });
        self.host.spawn(Box::pin(run));
    }

    /// Stops all background tasks, and waits until they have ended.
    pub(crate) async fn stop_tasks(&self) {
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }

    /// Waits without a limit until this node's catalogue meets a condition, and returns it.
    pub(crate) async fn await_view(
        &self,
        holds: impl Fn(&CatalogueView) -> bool,
    ) -> Arc<CatalogueView> {
        let mut views = self.catalogue.view.subscribe();
        let view = views.wait_for(|view| holds(view)).await;
        Arc::clone(&view.expect("the core owns the sender"))
    }

    pub(crate) fn random(&self) -> Result<u64, Refusal> {
        self.host.random().map_err(|error| {
            let text = format!("the system gives no random numbers: {error}");
            Refusal::new(ErrorCode::Internal, text)
        })
    }
}

/// Notes that the node cannot go on. The first reason is kept.
pub(crate) fn fail(phase: &watch::Sender<Phase>, reason: String) {
    phase.send_if_modified(|phase| {
        if matches!(phase, Phase::Failed(_)) {
            return false;
        }
        tracing::error!(%reason, "the node stops");
        *phase = Phase::Failed(reason);
        true
    });
}
