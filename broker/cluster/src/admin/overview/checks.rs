//! Health checks for monitors. They name no object, so they need no right.

use millrace_types::{ErrorCode, NodeId, OPERATIONS_LEVEL, Refusal};

use crate::admin::AdminLayer;
use crate::auth::connections::{ConnectionSearch, NO_MAJORITY};
use crate::base::tasks::draining;

impl AdminLayer {
    /// Checks that this node can serve clients.
    ///
    /// # Errors
    /// If this node stops, or reaches no leader of the catalogue.
    #[crate::boxed]
    pub async fn check_in_service(&self) -> Result<(), Refusal> {
        if self.tasks().stop().is_draining() {
            return Err(draining());
        }
        if self.is_cut_off() {
            return Err(Refusal::new(ErrorCode::ShardUnavailable, NO_MAJORITY));
        }
        self.broker().current_catalogue().await.map(drop)
    }

    /// This node, if it refuses publishes because its disk is full.
    #[must_use]
    pub fn own_disk_alarm(&self) -> Option<NodeId> {
        let disk = self.broker().disk();
        (disk.free_bytes < disk.reserve_bytes).then(|| self.broker().node_id())
    }

    /// The nodes that answer and have a full disk.
    #[crate::boxed]
    pub async fn disk_alarms(&self) -> Vec<NodeId> {
        if !self.has_level(OPERATIONS_LEVEL).await {
            return Vec::from_iter(self.own_disk_alarm());
        }
        let vitals = self.vitals().await;
        let full = vitals.0.iter().filter_map(|(node, vitals)| {
            let figures = &vitals.as_ref()?.figures;
            (figures.disk_free_bytes < figures.disk_reserve_bytes).then_some(*node)
        });
        full.collect()
    }

    /// The number of replicated shards that would have no majority without this node.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` below feature level 4.
    #[crate::boxed]
    pub async fn critical_shards(&self) -> Result<usize, Refusal> {
        self.require_monitor("the check of the quorum").await?;
        let (vitals, own) = (self.vitals().await, self.broker().node_id());
        let stays = |node: &&NodeId| {
            let vitals = vitals.0.get(*node).and_then(Option::as_ref);
            **node != own && vitals.is_some_and(|it| !it.figures.draining)
        };
        let view = self.broker().catalogue().borrow().clone();
        let critical = view.roster().shards().filter(|(_, replicas)| {
            let nodes = std::collections::BTreeSet::from_iter(replicas.nodes());
            let staying = nodes.iter().filter(stays).count();
            nodes.len() > 1 && nodes.contains(&own) && 2 * staying <= nodes.len()
        });
        Ok(critical.count())
    }

    /// The number of connections of a protocol at this node.
    #[must_use]
    pub fn own_connections(&self, protocol: &str) -> u64 {
        let counts = self.connections_by_protocol(&ConnectionSearch::default());
        counts.get(protocol).copied().unwrap_or(0)
    }
}
