//! Decides when the node reports that it is ready: on `/readyz`, by gRPC health, and with the ready
//! file.
//!
//! A single node is ready once it leads its shards and has its catalogue, which takes a few syncs.
//!
//! A node that is one of several is ready once it knows the catalogue, its topology file has been
//! applied, and the shards have leaders. It stops being ready if it has known no leader of any
//! shard for [`LEADERLESS_MAX`], because it would refuse every call, while other nodes may still
//! answer. Kubernetes then sends clients to those nodes. Recovery does not depend on readiness:
//! nodes find each other through a Service that includes pods that are not ready, pods start in
//! parallel, and the operator restarts no other broker until this one is ready.
//!
//! No node is ready while the only copy of the catalogue, or of every data shard, is quarantined on
//! it. Damage that other replicas can repair does not count.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use millrace_node::{Broker, CatalogueView};
use millrace_types::ErrorCode;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;
use tracing::{error, info, warn};

use super::{Addresses, set_health, write_ready};
use crate::start_error::StartError;
use crate::state::{State, StateCell};
use crate::topology_file::TopologyFile;
use millrace_cluster::{Kind, Stop, Tasks};

/// A starting node waits this long for leaders of all shards. After that, one leader is enough,
/// because a shard without a majority must not keep clients from the other shards.
const ALL_LED_WITHIN: Duration = Duration::from_secs(10);
const FENCE_LOOK_EVERY: Duration = Duration::from_millis(20);
/// Pause between two checks whether outdated replicas have been replaced, or peers answer.
const PEERS_LOOK_EVERY: Duration = Duration::from_millis(500);
/// Pause between two checks for damage that reads or the scrubber have found.
const DAMAGE_LOOK_EVERY: Duration = Duration::from_secs(5);
/// Longer than an election, so that readiness does not change with each election.
const LEADERLESS_MAX: Duration = Duration::from_secs(5);

/// Waits until a single node can execute calls. A full disk may prevent that, so the wait ends
/// after [`ALL_LED_WITHIN`].
pub(super) async fn wait_alone(broker: &Broker) {
    let has_catalogue = || {
        let view = broker.catalogue().borrow().clone();
        match view.topology() {
            // A new cluster has a feature level once it is founded and its node is registered.
            Ok(_) => view.roster().feature_level() > 0,
            // A damaged catalogue stays so.
            Err(refusal) => refusal.code != ErrorCode::NotLeader,
        }
    };
    let mut changes = broker.map_changes();
    let serves = async {
        while !has_catalogue() || !broker.leaderless().is_empty() {
            changes.next().await;
        }
    };
    tokio::select! {
        biased;
        () = serves => {}
        _ = broker.failed() => {}
        () = sleep(ALL_LED_WITHIN) => warn!("the node serves before it leads all its shards"),
    }
}

/// Reports the state of the node.
#[derive(Clone, Debug)]
pub(super) struct Readiness {
    pub(super) state: StateCell,
    pub(super) health: HealthReporter,
    pub(super) addresses: Addresses,
    pub(super) ready_file: Option<PathBuf>,
}

impl Readiness {
    /// Changes the state and reports it to gRPC health.
    pub(super) async fn tell(&self, next: State) {
        self.state.set(next);
        // Another task may change the state in the meantime, and the last state must be reported.
        loop {
            let now = self.state.now();
            let status = match now {
                State::Serving => ServingStatus::Serving,
                _ => ServingStatus::NotServing,
            };
            set_health(&self.health, status).await;
            if self.state.now() == now {
                return;
            }
        }
    }

    /// Reports that the node is ready.
    ///
    /// # Errors
    /// If the ready file cannot be written.
    pub(super) async fn begin(&self) -> Result<(), StartError> {
        self.tell(State::Serving).await;
        let Addresses {
            clients,
            control,
            metrics,
            peers,
            listeners,
        } = &self.addresses;
        let peers = peers.map(|it| it.to_string()).unwrap_or_default();
        let listeners = listeners.iter().map(|(name, at)| format!("{name}={at}"));
        let listeners = listeners.collect::<Vec<_>>().join(",");
        info!(%clients, %control, %metrics, peers, listeners, "ready");
        match self.ready_file.as_deref() {
            Some(path) => write_ready(path, &self.addresses),
            None => Ok(()),
        }
    }

    /// Reports readiness for a single node, and starts the task that updates it.
    ///
    /// # Errors
    /// As for `begin`.
    pub(super) async fn begin_alone(
        &self,
        broker: &Broker,
        stop: Stop,
        tasks: &Tasks,
    ) -> Result<(), StartError> {
        if !self.report_damage(broker).await {
            self.begin().await?;
            let following = self.clone().follow_alone(broker.clone(), stop);
            tasks.spawn(Kind::Vital, "readiness", following);
        }
        Ok(())
    }

    /// Reports that a single node is not ready once it can serve nothing. Only a restart ends that.
    async fn follow_alone(self, broker: Broker, stop: Stop) -> Result<(), StartError> {
        while !self.report_damage(&broker).await {
            tokio::select! {
                biased;
                () = stop.draining() => return Ok(()),
                () = sleep(DAMAGE_LOOK_EVERY) => {}
            }
        }
        Ok(())
    }

    /// Reports that the node is not ready if damage lets it serve nothing. True if it does.
    async fn report_damage(&self, broker: &Broker) -> bool {
        let Some(why) = broker.total_damage() else {
            return false;
        };
        let state = State::Waiting(why.clone());
        if self.state.now() != state {
            error!(%why, "the node can serve nothing");
            self.tell(state).await;
        }
        true
    }

    async fn wait_for_repair(&self, broker: &Broker) {
        while self.report_damage(broker).await {
            sleep(DAMAGE_LOOK_EVERY).await;
        }
    }

    /// Reports readiness for a node that is one of several, and updates it until the node drains.
    ///
    /// # Errors
    /// As for `begin`.
    pub(super) async fn follow(
        self,
        broker: Broker,
        topology: Option<TopologyFile>,
        stop: Stop,
    ) -> Result<(), StartError> {
        tokio::select! {
            biased;
            () = stop.draining() => return Ok(()),
            () = self.prepare(&broker, topology, &stop) => {}
        }
        self.begin().await?;
        tokio::select! {
            biased;
            () = stop.draining() => Ok(()),
            never = self.keep(&broker) => match never {},
        }
    }

    async fn prepare(&self, broker: &Broker, topology: Option<TopologyFile>, stop: &Stop) {
        let mut views = broker.catalogue();
        let is_known = |view: &Arc<CatalogueView>| view.roster().is_founded();
        if !is_known(&views.borrow()) {
            self.wait("waits for the catalogue: this node has no copy of it yet")
                .await;
            // The broker owns the sender, so the channel is open.
            views.wait_for(is_known).await.ok();
        }
        if let Some(topology) = topology {
            self.wait("waits until the topology file is applied").await;
            if let Err(error) = topology.apply_in_time(broker.clone(), stop.clone()).await {
                // This node serves anyway: the cluster still has its previous topology.
                error!(
                    error = crate::report(&error),
                    "the topology file is ignored"
                );
            }
            broker.topology_came();
        }
        let until = Instant::now() + ALL_LED_WITHIN;
        let mut changes = broker.map_changes();
        loop {
            let leaderless = broker.leaderless();
            let is_late = Instant::now() >= until;
            if leaderless.is_empty() || (is_late && broker.knows_leaders()) {
                break;
            }
            let shards = leaderless.iter().map(ToString::to_string);
            let shards = shards.collect::<Vec<_>>().join(", ");
            self.wait(&format!("waits for leaders of shards {shards}"))
                .await;
            tokio::select! {
                () = changes.next() => {}
                () = sleep_until(until), if !is_late => {}
                () = sleep(LEADERLESS_MAX) => {}
            }
        }
        if broker.is_fenced() {
            self.wait("waits until it knows that its disk is its latest")
                .await;
        }
        while broker.is_fenced() {
            sleep(FENCE_LOOK_EVERY).await;
        }
        self.wait_for_new_replicas(broker).await;
        self.wait_for_restored_replicas(broker).await;
        self.wait_for_repair(broker).await;
    }

    /// Waits until the shards of a restored cluster have their replicas. Until then, it refuses
    /// publishes.
    async fn wait_for_restored_replicas(&self, broker: &Broker) {
        let (mut views, mut told) = (broker.catalogue(), String::new());
        loop {
            let roster = Arc::clone(views.borrow_and_update().roster());
            if !roster.awaits_replicas() {
                return;
            }
            let shards = roster.awaited_shards().map(|shard| shard.to_string());
            let shards = shards.collect::<Vec<_>>().join(", ");
            if shards != told {
                self.wait(&format!(
                    "the backup is restored; waits until shards {shards} have their replicas on \
                     the other nodes"
                ))
                .await;
                told = shards;
            }
            // The broker owns the sender, so the channel is open.
            views.changed().await.ok();
        }
    }

    /// Waits until the shards have replaced the outdated replicas of this node. Until then, another
    /// restart could take the majority from a shard.
    async fn wait_for_new_replicas(&self, broker: &Broker) {
        let mut told = Vec::new();
        loop {
            let outdated = broker.outdated();
            if outdated.is_empty() {
                return;
            }
            if outdated != told {
                let shards = outdated.iter().map(ToString::to_string);
                let shards = shards.collect::<Vec<_>>().join(", ");
                self.wait(&format!(
                    "this node's disk is older than what the node had synced: its replicas of \
                     shards {shards} wait to be replaced, which takes a majority of the other \
                     replicas"
                ))
                .await;
                told = outdated;
            }
            sleep(PEERS_LOOK_EVERY).await;
        }
    }

    async fn wait(&self, why: &str) {
        let state = State::Waiting(why.to_owned());
        if self.state.now() != state {
            info!("{why}");
            self.tell(state).await;
        }
    }

    async fn keep(&self, broker: &Broker) -> Infallible {
        let mut changes = broker.map_changes();
        let mut until = None;
        loop {
            self.wait_for_repair(broker).await;
            if broker.knows_leaders() {
                until = None;
                // A draining node does not become ready again when its shards get new leaders.
                if matches!(self.state.now(), State::Waiting(_)) {
                    info!("shards have leaders again");
                    self.tell(State::Serving).await;
                }
                timeout(DAMAGE_LOOK_EVERY, changes.next()).await.ok();
                continue;
            }
            let patience = *until.get_or_insert_with(|| Instant::now() + LEADERLESS_MAX);
            tokio::select! {
                biased;
                () = changes.next() => {}
                () = sleep_until(patience), if self.state.now() == State::Serving => {
                    let why = "no shard has a leader that this node knows of: is a majority of \
                               the nodes up, and can it be reached? If it is lost for good, \
                               `millrace recover` goes on from one node";
                    warn!("{why}");
                    self.tell(State::Waiting(why.to_owned())).await;
                }
                // Peers can answer again without a change of leaders.
                () = sleep(PEERS_LOOK_EVERY) => {}
            }
        }
    }
}
