//! This node's view of the catalogue, and what follows from it: where replicas belong, and which
//! changes the data shards have to apply.

pub(crate) mod configuring;
pub(crate) mod leases;
pub(crate) mod logs;
pub(crate) mod placement;
mod positions;
mod queue_addresses;
pub(crate) mod restored;
pub(crate) mod routing;
pub(crate) mod streams;
pub(crate) mod view;

use std::sync::atomic::{AtomicBool, AtomicU32};
use std::sync::{Arc, OnceLock};

use futures::future::BoxFuture;
use millrace_types::{Address, Refusal};
use tokio::sync::{Notify, watch};

use leases::ViewLeases;
use logs::Logs;
use placement::learning::PeerRoster;
use placement::registering::LateFacts;
use queue_addresses::QueueAddresses;
use view::CatalogueView;

type Lister = dyn Fn(&Address) -> Option<BoxFuture<'static, Result<bool, Refusal>>> + Send + Sync;

/// The catalogue as this node knows it, and what this node reports to it.
pub(crate) struct LocalCatalogue {
    pub(crate) view: watch::Sender<Arc<CatalogueView>>,
    pub(crate) leases: ViewLeases,
    pub(crate) logs: Logs,
    pub(crate) queue_addresses: QueueAddresses,
    /// The latest roster that other nodes have sent to this one.
    pub(crate) heard: PeerRoster,
    /// Notified when this node may have to register again, because it has given up a replica or
    /// offers another feature level.
    pub(crate) has_news: Arc<Notify>,
    /// The highest feature level that this node offers.
    pub(crate) feature_level_max: AtomicU32,
    /// The zone and the addresses that this node has learnt since its start.
    pub(crate) late_facts: watch::Sender<LateFacts>,
    /// Whether a topology file is about to be applied: addresses that are unknown now may be
    /// declared soon.
    pub(crate) expects_topology: AtomicBool,
    /// Enters a queue that a node has in memory.
    pub(crate) lister: OnceLock<Box<Lister>>,
}

impl LocalCatalogue {
    /// Creates the catalogue of a node that is starting.
    pub(crate) fn new(view: CatalogueView, feature_level_max: u32) -> Self {
        Self {
            view: watch::Sender::new(Arc::new(view)),
            leases: ViewLeases::default(),
            logs: Logs::default(),
            queue_addresses: QueueAddresses::default(),
            heard: PeerRoster::default(),
            has_news: Arc::new(Notify::new()),
            feature_level_max: AtomicU32::new(feature_level_max),
            late_facts: watch::Sender::default(),
            expects_topology: AtomicBool::new(false),
            lister: OnceLock::new(),
        }
    }
}
