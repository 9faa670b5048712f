//! The parts of a node that its threads and tasks share: the disk, the slots of the shards, the
//! inboxes of the workers, the catalogue, the other nodes, and whether the node serves. Decides
//! nothing about messages.

mod asking;
pub(crate) mod concurrency;
pub(crate) mod figures;
mod finding;
pub(crate) mod leader_wait;
pub(crate) mod levels;
pub(crate) mod options;
mod outboxes;
mod refusals;
mod room;
pub(crate) mod start;

use std::sync::Arc;

use millrace_types::{ErrorCode, Refusal, ShardId, Wall};
use tokio::sync::watch;

use crate::backups::Backups;
use crate::broker::bundle::HeldPublishes;
use crate::broker::clients::Clients;
use crate::catalogue::LocalCatalogue;
use crate::catalogue::placement::load::LoadMeter;
use crate::client_sessions::ClientSessions;
use crate::disk::LocalDisk;
use crate::disk::bodies::Bodies;
use crate::host::Host;
use crate::host::clock::{TimeOfDay, WallClock};
use crate::last_values::{ReadBarriers, ValueKeeper};
use crate::live::LiveState;
use crate::mirrors::Mirrors;
use crate::peers::Peers;
use crate::pumps::Pumps;
use crate::shards::slots::Slots;
use crate::worker::workers::Workers;
use figures::Figures;
use options::NodeOptions;
use refusals::DRAIN_RETRY_MS;
pub(crate) use refusals::{draining, not_leader, quarantined, unanswered};

/// The shared parts of a node.
pub(super) struct Node {
    pub(super) options: NodeOptions,
    pub(super) phase: watch::Sender<Phase>,
    pub(super) host: Arc<dyn Host>,
    pub(super) wall_clock: WallClock,
    pub(super) clients: Clients,
    pub(super) workers: Workers,
    pub(super) slots: Slots,
    pub(super) disk: LocalDisk,
    pub(super) pumps: Pumps,
    pub(super) held: HeldPublishes,
    pub(super) live: LiveState,
    pub(super) sessions: ClientSessions,
    pub(super) values: ValueKeeper,
    pub(super) barriers: ReadBarriers,
    pub(super) catalogue: LocalCatalogue,
    pub(super) peers: Peers,
    pub(super) backups: Backups,
    pub(super) mirrors: Mirrors,
    pub(super) figures: Figures,
    pub(super) load_meter: LoadMeter,
    /// Whether all effects are dropped, for tests.
    #[cfg(test)]
    pub(super) effects_lost: std::sync::atomic::AtomicBool,
}

/// Which work a node does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The node takes new work.
    Serving,
    /// No new work, but the node finishes what is under way.
    Draining,
    /// No work, because the node has stopped.
    Stopped,
    /// No work, and the process has to end, for this reason.
    Failed(String),
}

impl Node {
    /// The time of day, as far as this node trusts the system's clock.
    pub(super) fn time_of_day(&self) -> TimeOfDay {
        self.wall_clock.read(self.host.now(), self.host.wall())
    }

    /// The system's clock as it is, for times that are only shown to people.
    pub(super) fn system_time(&self) -> Wall {
        let since = self.host.wall().duration_since(std::time::UNIX_EPOCH);
        Wall::from_millis(
            since.map_or(0, |it| it.as_secs() * 1_000 + u64::from(it.subsec_millis())),
        )
    }

    /// Gives access to the message bodies of a shard.
    ///
    /// # Errors
    /// `SHARD_UNAVAILABLE`; `NOT_LEADER` if this node has no replica of the shard.
    pub(super) fn bodies(&self, shard: ShardId) -> Result<Bodies, Refusal> {
        let (host, readers) = (Arc::clone(&self.host), Arc::clone(&self.disk.readers));
        let hosted = self.slots.serving(shard)?.serving()?;
        Ok(Bodies::new(hosted, host, readers))
    }

    /// Refuses if the node takes no new work.
    ///
    /// # Errors
    /// `DRAINING`; `SHARD_UNAVAILABLE` if the node has failed.
    pub(super) fn check_serving(&self) -> Result<(), Refusal> {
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
    pub(super) fn loses_effect(&self) -> bool {
        #[cfg(test)]
        if self.effects_lost.load(std::sync::atomic::Ordering::Acquire) {
            return true;
        }
        self.host.loses_effect()
    }

    /// Stops the node, because it cannot go on. The first reason is kept.
    pub(super) fn fail(&self, reason: String) {
        fail(&self.phase, reason);
    }

    /// Id of the cluster that this node belongs to. A node does not run before it belongs to one.
    pub(super) fn cluster_id(&self) -> String {
        let cluster = self.disk.data_dir.cluster();
        cluster.map(|cluster| cluster.id).unwrap_or_default()
    }

    /// Number of data shards, as far as this node knows.
    pub(super) fn data_shards(&self) -> u32 {
        let known = self.catalogue.view.borrow().data_shards();
        known.max(self.disk.data_dir.data_shards())
    }
}

/// Notes that the node cannot go on. The first reason is kept.
pub(super) fn fail(phase: &watch::Sender<Phase>, reason: String) {
    phase.send_if_modified(|phase| {
        if matches!(phase, Phase::Failed(_)) {
            return false;
        }
        tracing::error!(%reason, "the node stops");
        *phase = Phase::Failed(reason);
        true
    });
}
