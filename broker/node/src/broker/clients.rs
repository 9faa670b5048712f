//! State that is shared by the calls of all clients.

use std::sync::atomic::{AtomicU32, AtomicU64};
use std::sync::{Arc, OnceLock};

use tokio::sync::Semaphore;

use super::gate::Lobby;
use crate::node::options::NAMES_SOUGHT_MAX;

pub(crate) struct Clients {
    /// Counter that spreads batches without a key over the partitions of all topics.
    pub(crate) spread: AtomicU32,
    /// Memory of publishes that wait for admission.
    pub(crate) lobby: Arc<Lobby>,
    /// Bounds how many calls may look up unknown addresses at the same time.
    pub(crate) seekers: Semaphore,
    /// The limit of memory because of which delayed messages are refused; 0 while they are not.
    pub(crate) delays_refused_at: AtomicU64,
    /// Tells how much memory the connections of clients leave.
    pub(crate) memory_left: OnceLock<Box<dyn Fn() -> u64 + Send + Sync>>,
}

impl Default for Clients {
    fn default() -> Self {
        Self {
            spread: AtomicU32::new(0),
            lobby: Arc::default(),
            seekers: Semaphore::new(NAMES_SOUGHT_MAX),
            delays_refused_at: AtomicU64::new(0),
            memory_left: OnceLock::new(),
        }
    }
}
