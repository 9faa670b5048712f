//! The other nodes of the cluster: the network to them, their state as far as this node knows it,
//! and snapshots in transit.

pub(crate) mod fence;
pub(crate) mod neighbours;
pub(crate) mod snapshots;

use std::collections::BTreeMap;
use std::sync::Arc;

use millrace_types::NodeId;
use tokio::sync::watch;

use crate::base::network::Network;
use crate::view::informed::Informed;
use crate::view::leaders::Leaders;
use crate::view::shortages::Shortages;
use fence::Fence;
use neighbours::Neighbours;
use snapshots::Snapshots;

/// The other nodes, as this one knows them.
pub(crate) struct Peers {
    pub(crate) network: Arc<dyn Network>,
    pub(crate) leaders: Leaders,
    pub(crate) neighbours: Neighbours,
    pub(crate) fence: Fence,
    pub(crate) informed: Informed,
    /// The addresses at which other nodes take calls of clients.
    pub(crate) directory: watch::Sender<BTreeMap<NodeId, Arc<str>>>,
    /// Other nodes whose disks are nearly full.
    pub(crate) shortages: Shortages,
    pub(crate) snapshots: Snapshots,
}

impl Peers {
    /// Starts without any knowledge of the other nodes.
    pub(crate) fn new(network: Arc<dyn Network>, snapshots: Snapshots) -> Self {
        Self {
            network,
            leaders: Leaders::new(),
            neighbours: Neighbours::default(),
            fence: Fence::default(),
            informed: Informed::default(),
            directory: watch::Sender::default(),
            shortages: Shortages::default(),
            snapshots,
        }
    }
}
